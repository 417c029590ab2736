//! Backups in a real S3 server and encrypted ones: saving, expiry, copies, and all commands that read them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use etcdsh_core::file::to_hex;
use etcdsh_tests::failures::file_names;
use etcdsh_tests::s3::{S3Fault, S3Proxy, S3Server, SECRET_KEY};
use etcdsh_tests::{
    ProgramOutput, TestCluster, find_nu, find_program, find_tool, get_column, run_command, wait_until, without_tls,
};
use serde_json::{Value as Json, json};

use crate::data::kube::put_objects;

pub(crate) const HOURS: Duration = Duration::from_secs(2 * 3600);

/// A cluster of one member, and a store behind a proxy.
pub(crate) struct BucketSetup {
    pub(crate) cluster: TestCluster,
    pub(crate) server: S3Server,
    pub(crate) proxy: S3Proxy,
}

impl BucketSetup {
    pub(crate) fn start() -> Self {
        let server = S3Server::start();
        BucketSetup { cluster: TestCluster::start("3.6", without_tls(1)), proxy: S3Proxy::start(&server), server }
    }

    fn program(&self, program: PathBuf) -> Command {
        let mut command = self.cluster.command(program);
        command.envs(self.proxy.variables()).env("ETCDSH_PROFILE", "sandbox");
        command.env("ETCDSH_ETCD_DIR", self.cluster.tools.search_path());
        command.env("ETCDSH_LOG", "trace").env("ETCDSH_LOG_FILE", self.cluster.home().join("state/etcdsh/test.log"));
        command
    }

    /// Returns a CLI command with JSON as its output.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = self.program(find_program("etcdsh"));
        command.args(line.split(' ')).args(["-o", "json"]);
        command
    }

    pub(crate) fn run(&self, line: &str) -> ProgramOutput {
        let output = ProgramOutput::run(&mut self.command(line));
        assert!(!format!("{output:?}").contains(SECRET_KEY), "{output:?}");
        output
    }

    pub(crate) fn call(&self, line: &str) -> Json {
        self.run(line).parse_json()
    }

    /// Runs a command that must fail, and checks that its error has these texts.
    fn check_failure(&self, line: &str, texts: &[&str]) {
        let output = self.run(line);
        let text = format!("{}{}", output.stdout, output.stderr);
        assert!(output.status.code() == Some(1) && texts.iter().all(|part| text.contains(part)), "{line}: {output:?}");
    }

    /// Saves a backup after a write, and returns its address.
    pub(crate) fn save(&self, arguments: &str) -> String {
        self.cluster.run_etcdctl(&["put", "/counter", arguments]);
        path_of(&self.call(&format!("backup run {arguments}"))["saved"])
    }

    fn list_paths(&self, arguments: &str) -> Vec<String> {
        self.call(&format!("backup list {arguments}")).as_array().unwrap().iter().map(path_of).collect()
    }

    /// Creates a private key in this file, and returns its public key.
    pub(crate) fn create_key(&self, name: &str) -> String {
        run_command(self.cluster.command(find_tool("age-keygen")).args(["-o", name]), "").unwrap();
        run_command(self.cluster.command(find_tool("age-keygen")).args(["-y", name]), "").unwrap().trim().to_owned()
    }

    /// Counts the requests that fetched a snapshot since the last rule.
    fn count_fetches(&self) -> usize {
        let is_snapshot = |target: &str| target.ends_with(".db") || target.ends_with(".age");
        self.proxy.requests().iter().filter(|request| request.method == "GET" && is_snapshot(&request.target)).count()
    }

    /// Lists the files of etcdsh that have a text, without those of the running member.
    pub(crate) fn find_text(&self, text: &str) -> String {
        let mut grep = Command::new("grep");
        grep.args(["-rlaF", "--exclude-dir=sandbox", text]).arg(self.cluster.home());
        let output = ProgramOutput::run(&mut grep);
        assert!(matches!(output.status.code(), Some(0 | 1)), "{output:?}");
        output.stdout
    }
}

pub(crate) fn path_of(row: &Json) -> String {
    row["path"].as_str().unwrap_or_else(|| panic!("{row}")).to_owned()
}

pub(crate) fn metadata_of(address: &str) -> String {
    format!("{}.json", address.trim_end_matches(".age").trim_end_matches(".db"))
}

pub(crate) fn hash_file(path: &Path) -> String {
    to_hex(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &std::fs::read(path).unwrap()).as_ref())
}

#[test]
fn backups_in_a_bucket_expire_unless_there_is_doubt() {
    let setup = BucketSetup::start();
    let BucketSetup { cluster, server, proxy } = &setup;
    let first = setup.save("s3://bucket/prod");
    let neighbour = setup.save("s3://bucket/prod-2/");
    let dry = setup.call("backup run s3://bucket/prod --keep-last 1 --dry-run");
    assert_eq!((path_of(&dry["removed"][0]), server.list_names("s3://bucket/prod").len()), (first.clone(), 2));
    // A clock is wrong, either way.
    for shift in [-600, 600] {
        proxy.shift_clock(shift);
        let output = setup.run("backup run s3://bucket/prod --keep-last 1");
        assert!(output.parse_json()["removed"] == json!([]) && output.stderr.contains("clock"), "{output:?}");
    }
    proxy.shift_clock(0);
    // The listing fails, or a metadata file cannot be fetched.
    for part in ["list-type=2".to_owned(), metadata_of(&first).replace("s3:/", "")] {
        proxy.set_rule(move |request| request.target.contains(&part).then_some(S3Fault::Refuse(403)));
        setup.check_failure("backup run s3://bucket/prod --keep-last 1", &["saved s3://bucket/prod/", "store_denied"]);
    }
    proxy.clear();
    let all = setup.list_paths("s3://bucket/prod");
    assert_eq!((all.len(), all.last()), (5, Some(&first)));
    server.put_object(&metadata_of(&all[1]), b"{\"form\": 1");
    let report = setup.call("backup run s3://bucket/prod --keep-last 1");
    assert_eq!((report["removed"].as_array().unwrap().len(), setup.count_fetches()), (4, 0), "{report}");
    assert_eq!(setup.list_paths("s3://bucket/prod"), [path_of(&report["saved"]), all[1].clone()]);
    assert_eq!(setup.list_paths("s3://bucket/prod-2 --check --at 2100-01-01"), [neighbour]);
    let saved = &report["saved"];
    assert_eq!(json!(hash_file(&server.path_of(path_of(saved)))), saved["file_sha256"]);
    // The cluster starts again without data, and passes its old revision with the same number of writes.
    cluster.kill(&["infra1"]);
    cluster.wipe("infra1");
    cluster.call("sandbox restart", json!({ "member": "infra1" })).unwrap();
    wait_until("it serves", || cluster.call("quorum", json!({})).map_err(|error| error.to_single_line()));
    (0..3).for_each(|_| drop(cluster.run_etcdctl(&["put", "/counter", "other"])));
    let output = setup.run("backup run s3://bucket/prod --keep-last 1");
    assert!(output.status.code() == Some(3) && output.stderr.contains(&path_of(saved)), "{output:?}");
    assert!(server.path_of(path_of(saved)).exists());
}

#[test]
fn snapshot_without_metadata_stays_unless_a_run_has_left_it() {
    let setup = BucketSetup::start();
    let server = &setup.server;
    let address = "s3://bucket/prod";

    // One backup has lost its metadata file, and another one is copied without it.
    let lost = setup.save(address);
    server.request("DELETE", metadata_of(&lost).trim_start_matches("s3:/"), &[], b"");
    let original = setup.save("s3://bucket/other --compress");
    let copy = original.replace("/other/", "/prod/");
    server.put_object(&copy, &std::fs::read(server.path_of(&original)).unwrap());

    // A run is killed between the two files of a backup that it deletes.
    let expired = setup.save(address);
    let target = expired.replace("s3:/", "");
    setup.proxy.set_rule(move |request| {
        (request.method == "DELETE" && request.target.ends_with(&target)).then_some(S3Fault::HoldBefore)
    });
    setup.proxy.run_until_held(&mut setup.command("backup run s3://bucket/prod --keep-last 1"));
    setup.proxy.clear();
    server.make_older(address, HOURS);

    let report = setup.call("backup run s3://bucket/prod");
    assert_eq!([&lost, &copy, &expired].map(|path| server.path_of(path).exists()), [true, true, false]);
    assert!([lost, copy].iter().all(|path| report["summary"].as_str().unwrap().contains(path)), "{report}");
}

#[test]
fn doctor_counts_a_snapshot_of_k3s_in_a_bucket_without_verifying_it() {
    let setup = BucketSetup::start();
    let list_findings = || setup.run("doctor --backups s3://bucket/k3s --sample 500ms").stdout;

    setup.server.put_object("s3://bucket/k3s/logs.zip", b"no snapshot");
    assert!(list_findings().contains("backup_old"));

    setup.server.put_object("s3://bucket/k3s/etcd-snapshot-node1-1764212400.zip", b"not read");
    let findings = list_findings();
    assert!(!findings.contains("backup_old") && findings.contains("was not verified"), "{findings}");
}

#[test]
fn locked_backups_stay_and_machines_do_not_overwrite_each_other() {
    let setup = BucketSetup::start();
    setup.server.create_bucket("locked", true);
    let held = [(); 2].map(|()| setup.save("s3://locked"));
    let locks = [held[0].clone(), metadata_of(&held[1])];
    locks.iter().for_each(|address| setup.server.set_legal_hold(address, true));
    let newest = setup.save("s3://locked --keep-last 1");
    assert_eq!(setup.list_paths("s3://locked --check"), [newest, held[1].clone(), held[0].clone()]);
    locks.iter().for_each(|address| setup.server.set_legal_hold(address, false));
    let newest = setup.save("s3://locked --keep-last 1");
    assert_eq!(setup.list_paths("s3://locked"), [newest]);
    // The store refuses to delete a snapshot, without showing a lock.
    let old = setup.save("s3://bucket/a");
    let is_refused = |method: &str, target: &str| method == "DELETE" && target.ends_with(".db");
    setup.proxy.set_rule(move |request| is_refused(&request.method, &request.target).then_some(S3Fault::Refuse(403)));
    setup.check_failure("backup run s3://bucket/a --keep-last 1", &["store_denied"]);
    assert_eq!(setup.call("backup list s3://bucket/a")[1]["path"], json!(old));
    std::thread::scope(|scope| (0..3).for_each(|_| drop(scope.spawn(|| setup.call("backup run s3://bucket/b")))));
    assert_eq!(get_column(&setup.call("backup list s3://bucket/b --check"), "error"), [&Json::Null; 3]);
}

#[test]
fn copies_reach_other_locations_once() {
    let setup = BucketSetup::start();
    let server = &setup.server;
    let home = setup.cluster.home();
    let key = setup.create_key("key.txt");
    let old = setup.save("local");
    for end in ["db", "json"] {
        std::fs::rename(Path::new(&old).with_extension(end), home.join("local/before-upgrade").with_extension(end))
            .unwrap();
    }
    let report = setup.call("backup run local --also s3://bucket/also --also second");
    assert_eq!(get_column(&report["copies"], "file_sha256"), [&report["saved"]["file_sha256"]; 2], "{report}");
    // A place that fails keeps the backup from no other.
    setup.check_failure("backup run local --also s3://missing/a --also second", &["s3://missing/a", "/second/"]);
    setup.check_failure("backup run s3://missing/a --also local", &["bucket_not_found", "/local/"]);
    assert_eq!([setup.list_paths("local").len(), setup.list_paths("second --check").len()], [4, 2]);
    let count = |line: &str| {
        let report = setup.call(&format!("backup copy {line}"));
        (report["copied"].as_array().unwrap().len(), report["present"].as_u64().unwrap())
    };
    assert_eq!([count("local s3://bucket/also --dry-run"), count("local s3://bucket/also")], [(3, 1); 2]);
    assert_eq!([count("local s3://bucket/also"), count("s3://bucket/also back")], [(0, 4), (4, 0)]);
    let sums = |place: &str| json!(get_column(&setup.call(&format!("backup list {place} --check")), "file_sha256"));
    assert_eq!(sums("back"), sums("local"));
    // Encrypted on the way, and copied on without a key.
    assert_eq!(
        [count(&format!("local s3://bucket/safe --encrypt-to {key}")), count("s3://bucket/safe safe")],
        [(4, 0); 2]
    );
    assert_eq!((count("local safe"), sums("safe")), ((0, 4), sums("s3://bucket/safe")));
    assert!(home.join("safe/before-upgrade.db.age").exists(), "{:?}", file_names(&home.join("safe")));
    let report = setup.call(&format!("backup run s3://bucket/safe --also safe --keep-last 1 --encrypt-to {key}"));
    assert_eq!((report["removed"].as_array().unwrap().len(), server.list_names("s3://bucket/safe").len()), (6, 4));
    // A changed backup is not copied, but the others are.
    let changed = setup.list_paths("local").remove(0);
    let mut bytes = std::fs::read(&changed).unwrap();
    bytes[5000] ^= 1;
    std::fs::write(&changed, bytes).unwrap();
    setup.check_failure("backup copy local s3://bucket/new", &["backup_changed", &changed]);
    assert_eq!(server.list_names("s3://bucket/new").len(), 6);
    setup.check_failure("backup copy s3://bucket/none local", &["no_backup"]);
    // Snapshots of other tools are found by their size.
    server.put_object(
        "s3://bucket/k3s/node/etcd-snapshot-1",
        &std::fs::read(home.join("local/before-upgrade.db")).unwrap(),
    );
    server.put_object("s3://bucket/k3s/readme", b"text");
    assert_eq!(get_column(&setup.call("backup list s3://bucket/k3s --others --check"), "verified"), [true]);
}

#[test]
fn all_commands_read_an_encrypted_backup_from_a_bucket() {
    let setup = BucketSetup::start();
    let BucketSetup { cluster, server, proxy } = &setup;
    put_objects(cluster);
    cluster.run_etcdctl(&["put", "/secret", "plain-text-marker"]);
    let keys = ["key.txt", "second.txt"].map(|name| setup.create_key(name));
    cluster.write_file("recipients.txt", &format!("# operators\r\n{}\r\n", keys[0]));
    let file =
        setup.save(&format!("s3://bucket/prod --also local --encrypt-to recipients.txt --encrypt-to {}", keys[1]));
    cluster.run_etcdctl(&["del", "/secret"]);
    proxy.clear();
    setup.check_failure(&format!("snapshot verify {file}"), &["identity_missing"]);
    let call = |line: &str| setup.call(&format!("{} --identity key.txt", line.replace("FILE", &file)));
    let row = call("backup list s3://bucket/prod --check")[0].clone();
    assert_eq!((&row["encrypted"], &row["error"]), (&json!(true), &Json::Null), "{row}");
    for line in ["snapshot verify FILE", "snapshot status FILE"] {
        assert_eq!(call(line)["hash"], row["hash"], "{line}");
    }
    assert!(setup.run(&format!("snapshot diff keys {file} --live --identity key.txt")).stdout.contains("/secret"));
    assert_eq!(call("snapshot drill FILE")["ok"], true);
    assert!(call("get /secret --db FILE").to_string().contains("plain-text-marker"));
    assert_eq!(call("kube get configmap app --namespace prod --db FILE")["data"]["level"], "info");
    let plan = call("snapshot restore plan FILE");
    assert_eq!(plan["snapshot_revision"], row["revision"]);
    // Each of the three checks downloads it again, and the other commands share a copy.
    assert_eq!((setup.count_fetches(), setup.find_text("plain-text-marker")), (4, String::new()));
    call("undelete /secret --snapshot FILE");
    assert!(cluster.run_etcdctl(&["get", "/secret"]).contains("plain-text-marker"));
    call("snapshot restore FILE --data-dir restored");
    assert_eq!(setup.call("snapshot status restored")["total_keys"], row["total_keys"]);
    // The real tool opens both copies, with either key.
    let note: Json = serde_json::from_slice(&std::fs::read(server.path_of(metadata_of(&file))).unwrap()).unwrap();
    for (copy, key) in
        [(server.path_of(&file), "key.txt"), (setup.list_paths("local --check").remove(0).into(), "second.txt")]
    {
        run_command(cluster.command(find_tool("age")).args(["-d", "-o", "opened.db", "-i", key]).arg(copy), "")
            .unwrap();
        assert_eq!(json!(hash_file(&cluster.home().join("opened.db"))), note["plain_sha256"]);
    }
    let private = std::fs::read_to_string(cluster.home().join("key.txt")).unwrap();
    assert_eq!(
        (setup.find_text(SECRET_KEY), setup.find_text(private.lines().last().unwrap()).lines().count()),
        (String::new(), 1)
    );
    // A changed byte is found without a key.
    let mut bytes = std::fs::read(server.path_of(&file)).unwrap();
    bytes[9000] ^= 1;
    server.put_object(&file, &bytes);
    assert!(setup.run("backup list s3://bucket/prod --check").stdout.contains("SHA-256 does not match"));
}

#[test]
fn doctor_hints_recordings_and_scripts_support_object_storage() {
    let setup = BucketSetup::start();
    let cluster = &setup.cluster;
    put_objects(cluster);
    let has_finding = |code: &str| setup.run("doctor --sample 500ms --backups s3://bucket/prod").stdout.contains(code);
    assert!(has_finding("backup_old"));
    let file = setup.save("s3://bucket/prod");
    assert!(!has_finding("\"backup_"));
    setup.call("record prod.json --sample 500ms --backups s3://bucket/prod");
    let mut replay = setup.command("backup list --replay prod.json");
    assert_eq!(path_of(&ProgramOutput::run(replay.env_remove("ETCDSH_PROFILE")).parse_json()[0]), file);
    let script = |name: &str, args: &[&str]| {
        let is_nu = name.ends_with(".nu");
        let mut command = setup.program(if is_nu { find_nu() } else { find_program("etcdsh") });
        let plugin = format!("[{}]", find_program("nu_plugin_etcd").display());
        command.args(if is_nu { vec!["-n", "--no-std-lib", "--plugins", &plugin] } else { vec!["run"] });
        ProgramOutput::run(command.arg(format!("{}/../scripts/{name}", env!("CARGO_MANIFEST_DIR"))).args(args))
    };
    for name in ["restore-object.nu", "restore-object.rhai"] {
        for place in ["s3://bucket/prod", &file] {
            assert_eq!(
                script(name, &[place, "configmap", "app", "--namespace", "prod"]).parse_json()["kind"],
                "ConfigMap"
            );
        }
    }
    assert!(script("backup.nu", &["s3://bucket/nu"]).stdout.starts_with("s3://bucket/nu/"));
    cluster.run_etcdctl(&["del", "/counter"]);
    let revision = cluster.observe().unwrap().newest_revision().unwrap().0;
    cluster.run_etcdctl(&["put", "/later", "v"]);
    cluster.run_etcdctl(&["compact", &(revision + 1).to_string()]);
    setup.check_failure("undelete /counter", &["--snapshot s3://bucket/nu/"]);
}

#[test]
fn a_full_state_directory_is_explained() {
    etcdsh_tests::require_mounts();
    let setup = BucketSetup::start();
    let endpoint = setup.cluster.member("infra1").client_url().to_owned();
    let mut command = setup.program("unshare".into());
    command.args(["-rm", "sh", "-c", "mount -t tmpfs -o size=12k none /mnt && XDG_STATE_HOME=/mnt \"$@\"", "sh"]);
    command.arg(find_program("etcdsh")).args(["backup", "run", "s3://bucket/prod", "--endpoints", &endpoint]);
    let output = ProgramOutput::run(command.env_remove("ETCDSH_PROFILE"));
    assert!(
        ["disk_full", "/mnt/etcdsh", "XDG_STATE_HOME"].iter().all(|part| output.stderr.contains(part)),
        "{output:?}"
    );
    assert_eq!(setup.server.list_names("s3://bucket/prod"), [""; 0]);
}
