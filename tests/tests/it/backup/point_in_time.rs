//! Point-in-time recovery: `--at`, `backup extract` and `history`, through the command line, Nushell and Rhai.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use etcdsh_tests::pages::work_tree_root;
use etcdsh_tests::s3::S3Server;
use etcdsh_tests::{
    ETCD_VERSIONS, MemberConfig, ProgramOutput, RestoredCluster, TestCluster, find_tool, get_column, run_command,
    run_on_versions, select_versions, wait_until, without_tls,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};

const CONFIG_MAP: &str = r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"app"},"data":{"a":"then"}}"#;

/// Plain commands of a cluster's user, with some variables.
pub(crate) struct PastUser<'c> {
    pub(crate) cluster: &'c TestCluster,
    pub(crate) variables: Vec<(&'static str, String)>,
}

/// A running `backup follow`. It is killed on drop.
pub(crate) struct RunningFollower(Child);

impl Drop for RunningFollower {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

impl PastUser<'_> {
    fn command(&self, line: &str) -> Command {
        let mut command = self.cluster.etcdsh_command();
        command.args(line.split(' ')).envs(self.variables.clone());
        command
    }

    fn run(&self, line: &str) -> ProgramOutput {
        ProgramOutput::run(&mut self.command(line))
    }

    pub(crate) fn call(&self, line: &str) -> Json {
        self.run(&format!("{line} -o json")).parse_json()
    }

    /// Returns the error of a command that has to fail, as JSON text.
    fn fail(&self, line: &str, code: &str) -> String {
        let output = self.run(&format!("{line} --events"));
        assert!(!output.status.success() && output.stderr.contains(&format!("\"{code}\"")), "{line}: {output:?}");
        output.stderr
    }

    /// Starts `backup follow`, and waits until it has the cluster's revision.
    pub(crate) fn follow(&self, address: &str, options: &str) -> RunningFollower {
        let mut command = self.command(&format!("backup follow {address} --profile sandbox{options}"));
        let follower = RunningFollower(command.stdout(Stdio::null()).spawn().unwrap());
        wait_until("the change log has a recovery window", || {
            let listed = self.run(&format!("backup list {address}")).stderr;
            if listed.contains("recovery window from") { Ok(()) } else { Err(listed) }
        });
        follower
    }

    pub(crate) fn stop_follower(&self, address: &str, mut follower: RunningFollower) {
        self.wait_for_revision(address, self.read_revision());
        kill_process(Pid::from_child(&follower.0), Signal::TERM).unwrap();
        follower.0.wait().unwrap();
    }

    /// Returns the time at which `backup follow` received a revision.
    pub(crate) fn wait_for_revision(&self, address: &str, revision: i64) -> String {
        let line = format!("backup extract {address} waited.db --revision {revision} --force -o json");
        let report = wait_until("the follower has the revision", || run_command(&mut self.command(&line), ""));
        serde_json::from_str::<Json>(&report).unwrap()["time"].as_str().unwrap().to_owned()
    }

    pub(crate) fn read_revision(&self) -> i64 {
        self.read_keys()["header"]["revision"].as_i64().unwrap()
    }

    fn read_keys(&self) -> Json {
        serde_json::from_str(&self.cluster.run_etcdctl(&["get", "", "--prefix", "-w", "json"])).unwrap()
    }
}

/// The second before an accident.
struct RecoveryTarget {
    time: String,
    revision: i64,
    keys: Json,
    lease: String,
}

/// Follows a cluster through an accident and a compaction.
fn follow_accident(user: &PastUser<'_>, address: &str, options: &str) -> RecoveryTarget {
    let etcdctl = |line: &str| user.cluster.run_etcdctl(&line.split(' ').collect::<Vec<_>>());
    etcdctl("put /k/a first");
    etcdctl("put /registry/namespaces/kube-system {}");
    let follower = user.follow(address, options);
    let lease = etcdctl("lease grant 900").split(' ').nth(1).unwrap().to_owned();
    etcdctl(&format!("put /k/leased v --lease {lease}"));
    user.cluster.put_hundred("v");
    etcdctl("del hundred/5 --prefix");
    etcdctl(&format!("put /registry/configmaps/default/app {CONFIG_MAP}"));
    etcdctl("put /k/a second");
    let keys = user.read_keys()["kvs"].clone();
    let revision = user.read_revision();
    // Changes that arrive together have the same time.
    let time = user.wait_for_revision(address, revision);
    etcdctl("del /k/ --prefix");
    etcdctl("del /registry/configmaps/ --prefix");
    etcdctl("put /k/later v");
    user.stop_follower(address, follower);
    etcdctl(&format!("compact {}", revision + 3));
    RecoveryTarget { time, revision, keys, lease }
}

#[test]
fn point_in_time_is_read_and_restored() {
    run_on_versions(select_versions("3.6", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, without_tls(1));
        let user = PastUser { cluster: &cluster, variables: vec![("TZ", "XXX-2".to_owned())] };
        let good = follow_accident(&user, "backups", "");
        check_extracted_files(&user, &good);
        check_reads(&user, &good);
        check_restores(&user, &good);
        check_history(&user, &good);
        check_profile(&user, &good);
        check_refusals(&user, &good);
    });
}

/// etcd's own tool restores the files, and the server has the keys and the lease.
fn check_extracted_files(user: &PastUser<'_>, good: &RecoveryTarget) {
    let cluster = user.cluster;
    let at = &good.time;
    for (name, option) in [("whole", ""), ("compacted", " --compact")] {
        let report = user.call(&format!("backup extract backups --at {at} {name}.db{option}"));
        assert_eq!((report["revision"].as_i64(), &report["changes"]), (Some(good.revision), &json!(114)), "{report}");
        assert!(!report["advice"].to_string().contains("user"), "the cluster has no users: {report}");
        let configs = MemberConfig::for_members(1, &cluster.home().join(name), false);
        let member = &configs[0];
        let is_old = cluster.tools.version.to_string().starts_with("3.4");
        let mut restore = cluster.command(cluster.tools.program(if is_old { "etcdctl" } else { "etcdutl" }));
        restore
            .args(["snapshot", "restore", &format!("{name}.db"), "--name", "m1", "--data-dir"])
            .arg(&member.data_dir);
        restore.args(["--initial-cluster", &format!("m1={}", member.peer_url)]);
        run_command(restore.args(["--initial-advertise-peer-urls", &member.peer_url]), "").unwrap();
        let booted = RestoredCluster::start(&configs, &cluster.tools);
        let keys: Json =
            serde_json::from_str(&booted.run_etcdctl(&["get", "", "--prefix", "-w", "json"]).unwrap()).unwrap();
        assert_eq!((&keys["kvs"], keys["header"]["revision"].as_i64()), (&good.keys, Some(good.revision)));
        let lease = booted.run_etcdctl(&["lease", "timetolive", &good.lease, "--keys"]).unwrap();
        assert!(lease.contains("TTL(900s)") && lease.contains("/k/leased"), "{lease}");
        assert_eq!(booted.run_etcdctl(&["get", "/k/a", "--rev", "2"]).is_ok(), option.is_empty());
    }
    let piped = user.command(&format!("backup extract backups - --at {at}")).output().unwrap();
    assert!(piped.status.success() && piped.stdout == std::fs::read(cluster.home().join("whole.db")).unwrap());
    assert_eq!(user.call("backup extract backups newest.db")["revision"], good.revision + 3);
    let segments = list_files(&cluster.home().join("backups/changes"), ".pb.gz");
    let content = Command::new("gzip").arg("-dc").args(segments).output().unwrap().stdout;
    let text = decode_with_protoc(&content);
    assert_eq!((text.matches("events {").count(), text.matches("type: DELETE").count()), (118, 14), "{text}");
    assert!(text.contains("value: \"second\"") && text.contains("ttl: 900"), "{text}");
}

/// Lists the files with an ending, in the order of their names.
fn list_files(directory: &Path, end: &str) -> Vec<PathBuf> {
    let paths = directory.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let paths = paths.flat_map(|path| if path.is_dir() { list_files(&path, end) } else { vec![path] });
    let mut paths: Vec<_> = paths.filter(|path| path.to_string_lossy().ends_with(end)).collect();
    paths.sort();
    paths
}

fn decode_with_protoc(content: &[u8]) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), content).unwrap();
    let mut protoc = Command::new(protoc_bin_vendored::protoc_bin_path().unwrap());
    protoc.args(["--decode=etcdsh.Segment", "-I", "docs/internals", "segment.proto"]).current_dir(work_tree_root());
    let output = ProgramOutput::run(protoc.stdin(file.reopen().unwrap()));
    // A field that the description lacks is shown by its number.
    let has_unknown =
        output.stdout.lines().any(|line| line.trim_start().starts_with(|first: char| first.is_ascii_digit()));
    assert!(output.status.success() && !has_unknown, "{output:?}");
    output.stdout
}

fn check_reads(user: &PastUser<'_>, good: &RecoveryTarget) {
    let at = &good.time;
    let time_of_day = good.time.split_once('T').unwrap().1.trim_end_matches('Z');
    for source in [format!("backups --at {at}"), format!("backups/ --at {time_of_day}"), format!("backups@{at}")] {
        assert_eq!(user.call(&format!("get /k/a --db {source}"))["value"], "second");
    }
    assert_eq!(user.call(&format!("--db backups --at {at} get /k/a"))["value"], "second");
    assert_eq!(user.call(&format!("--db backups --at {at} eval etcd.get(\"/k/a\")"))["value"], "second");
    assert_eq!(user.call(&format!("kube get configmap app --db backups --at {at}"))["data"]["a"], "then");
    assert_eq!(user.call(&format!("lease list --db backups --at {at}")).as_array().unwrap().len(), 1);
    assert_eq!(user.call(&format!("snapshot status backups --at {at}"))["revision"], good.revision);
    assert_eq!(user.call(&format!("snapshot verify backups --at {at}"))["ok"], true);
    let last = user.wait_for_revision("backups", good.revision + 3);
    for other in ["--live --profile sandbox", "newest.db", &format!("backups@{last}")] {
        let diff = user.call(&format!("snapshot diff backups {other} --at {at}"));
        assert_eq!((&diff["removed"], &diff["added"]), (&json!(3), &json!(1)), "{other}");
    }
    let script = format!(
        "[open_db(\"backups\", #{{ at: \"{at}\" }}).get(\"/k/a\").value, etcd.snapshot_status(\"backups\", #{{ at: \"{at}\" }}).revision]"
    );
    let by_rhai = ProgramOutput::run(user.command("eval -o json").arg(script));
    assert_eq!(by_rhai.parse_json(), json!(["second", good.revision]));
    etcdsh_tests::unless_skipped(|| {
        let by_nu = user.cluster.run_nu(&format!(
        "[(etcd get /k/a --db backups --at {at}).value (etcd backup extract backups nu.db --at '{time_of_day}').revision] | to json"
    ));
        assert_eq!(by_nu.parse_json(), by_rhai.parse_json());
    });
    assert_eq!(user.cluster.dirs.state.join("unpacked").read_dir().unwrap().count(), 0);
}

fn check_restores(user: &PastUser<'_>, good: &RecoveryTarget) {
    let at = &good.time;
    let plan = user.call(&format!("snapshot restore plan backups --at {at}"));
    let moment = plan["moment"].as_str().unwrap();
    assert!(moment.starts_with(&at[..19].replace('T', " ")) && moment.ends_with("+02:00)"), "{moment}");
    assert!(plan["reason"].as_str().unwrap().contains(&format!(" {} ", good.revision + 3)), "{plan}");
    assert!(!plan["advice"].to_string().contains("leases without keys"), "the cluster has none: {plan}");
    // The command of the plan names the same second.
    let command = plan["members"][0]["command"].as_str().unwrap().strip_prefix("etcdsh ").unwrap().replace('\'', "");
    let restored = user.run(&format!("{command} --allow member_answers -o json"));
    assert!(
        !restored.stderr.contains("a user who was removed") && !restored.stderr.contains("--bump-revision"),
        "{restored:?}"
    );
    let restored = restored.parse_json();
    assert_eq!((&restored["revision"], &restored["snapshot_revision"]), (&plan["revision"], &json!(good.revision)));

    // Only a single member has a default bump.
    let restore = format!("snapshot restore backups --at {at} --allow member_answers");
    let raised = user.call(&format!("{restore} --data-dir raised"));
    assert!(raised["revision"].as_i64().unwrap() >= good.revision + 1_000_000_000, "{raised}");
    assert_eq!(user.call(&format!("{restore} --data-dir kept --bump-revision 0"))["revision"], good.revision);
    let members = "--initial-cluster default=http://127.0.0.1:1,b=http://127.0.0.1:2 --initial-cluster-token t";
    let low = user.run(&format!("{restore} --data-dir low {members}"));
    assert!(low.status.success() && low.stderr.contains("--bump-revision 1000000003"), "{low:?}");
}

fn list_changes(rows: &Json) -> Vec<String> {
    let describe = |row: &Json| {
        let time = if row["time"].is_null() { "" } else { " timed" };
        format!("{} {}{time}", row["change"].as_str().unwrap(), row["key"].as_str().unwrap())
    };
    rows.as_array().unwrap().iter().map(describe).collect()
}

fn check_history(user: &PastUser<'_>, good: &RecoveryTarget) {
    let history = |options: &str| list_changes(&user.call(&format!("history {options} --db backups")));
    assert_eq!(history("/k/a"), ["put /k/a", "put /k/a timed", "delete /k/a timed"]);
    assert_eq!(history(&format!("/k/a --at {}", good.time)), ["put /k/a", "put /k/a timed"]);
    assert_eq!(history("--prefix /k/ --deleted"), ["delete /k/a timed", "delete /k/leased timed"]);
    assert_eq!(history("--prefix /k/ --limit 2"), ["delete /k/leased timed", "put /k/later timed"]);
    assert_eq!(history(&format!("--prefix /k/ --since {}", good.time)).len(), 4);
    let table = user.run("history /k/a --db backups");
    assert!(table.stdout.contains(&good.time[..19].replace('T', " ")), "{table:?}");
}

/// With `backups` in the profile, no command needs the address.
fn check_profile(user: &PastUser<'_>, good: &RecoveryTarget) {
    let cluster = user.cluster;
    let at = &good.time;
    let endpoint = &cluster.profile().endpoints[0];
    let backups = cluster.home().join("backups");
    let config = format!("[profiles.prod]\nendpoints = [\"{endpoint}\"]\nbackups = {backups:?}\n");
    cluster.write_config(&config);
    let call = |line: &str| user.call(&format!("{line} --profile prod"));
    assert_eq!(call(&format!("backup extract --at {at} profile.db"))["revision"], good.revision);
    assert_eq!(call(&format!("kube get configmap app --at {at}"))["data"]["a"], "then");
    let dry = call(&format!("undelete --prefix /k/ --at {at} --dry-run"));
    assert!(dry["plan"][0]["reason"].as_str().unwrap().contains("+02:00"), "{dry}");
    call(&format!("undelete --prefix /k/ --snapshot backups --at {at}"));
    assert_eq!(get_column(&call("keys --prefix /k/"), "key"), ["/k/a", "/k/later", "/k/leased"]);
    let merged = ["put /k/a", "put /k/a timed", "delete /k/a timed", "put /k/a"];
    assert_eq!(list_changes(&call("history /k/a")), merged);
    assert_eq!(list_changes(&call("history /k/a --limit 2")), merged[2..]);
    assert_eq!(list_changes(&call("history /k/later")), ["put /k/later timed"]);
    let deleted = call(&format!("history --prefix /k/ --deleted --since {at}"));
    assert_eq!(list_changes(&deleted), ["delete /k/a timed", "delete /k/leased timed"]);
}

fn check_refusals(user: &PastUser<'_>, good: &RecoveryTarget) {
    let cluster = user.cluster;
    let at = &good.time;
    let refuse = |time: &str, reason: &str| {
        let error = user.fail(&format!("get /k/a --db backups --at {time}"), "not_restorable");
        assert!(error.contains(reason) && error.contains("recovery window from"), "{error}");
    };
    refuse("1day", "before the first base");
    refuse("2200-01-01", "in the future");
    refuse("0s", "after the end of the recovery window");
    // The continuous backup misses an event that is compacted.
    cluster.run_etcdctl(&["put", "/k/missed", "1"]);
    let in_gap = etcdsh_core::units::format_rfc3339(etcdsh_core::units::UtcTimestamp::now().0);
    cluster.run_etcdctl(&["put", "/k/missed", "2"]);
    cluster.run_etcdctl(&["compact", &user.read_revision().to_string()]);
    let missing = user.run("history /k/missed --profile prod");
    assert!(missing.stderr.contains("events in between are missing"), "{missing:?}");
    let follower = user.follow("backups", "");
    wait_until("the change log continues after the gap", || {
        let listed = user.run("backup list backups").stderr;
        if listed.contains("with a gap") { Ok(()) } else { Err(listed) }
    });
    user.stop_follower("backups", follower);
    refuse(&in_gap, "in a gap");
    assert!(user.run("history --prefix /k/ --db backups").stderr.contains("has a gap"));
    user.fail(&format!("backup extract backups gap.db --revision {}", good.revision + 4), "not_restorable");
    user.fail(&format!("backup extract backups whole.db --at {at}"), "file_exists");
    user.fail(&format!("get /k/a --db whole.db --at {at}"), "invalid_argument");
    user.fail(&format!("member list --profile sandbox --at {at}"), "invalid_argument");
    user.fail(&format!("snapshot status config --at {at}"), "not_restorable");
    let segments = list_files(&cluster.home().join("backups/changes"), ".pb.gz");
    let largest = segments.iter().max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let mut bytes = std::fs::read(largest).unwrap();
    // The time in the header of gzip: only the SHA-256 covers it.
    bytes[5] ^= 1;
    std::fs::write(largest, bytes).unwrap();
    user.fail(&format!("backup extract backups changed.db --at {at}"), "segment_damaged");
    user.fail("history /k/a --db backups", "segment_damaged");
    assert!(list_files(cluster.home(), ".part").is_empty() && !cluster.home().join("changed.db").exists());
}

#[test]
fn encrypted_point_in_time_is_read_from_a_bucket() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let server = S3Server::start();
    let key = cluster.home().join("key.txt");
    run_command(Command::new(find_tool("age-keygen")).arg("-o").arg(&key), "").unwrap();
    let recipient = run_command(Command::new(find_tool("age-keygen")).arg("-y").arg(&key), "").unwrap();
    let mut user = PastUser { cluster: &cluster, variables: server.variables() };
    user.variables.push(("ETCDSH_IDENTITY", key.to_string_lossy().into_owned()));
    let address = "s3://bucket/prod";
    let at = follow_accident(&user, address, &format!(" --encrypt-to {}", recipient.trim())).time;
    user.variables.pop();
    user.fail(&format!("get /k/a --db {address} --at {at}"), "identity_missing");
    // A file in place of the directory of temporary snapshots shows that none is written to the disk.
    let unpacked = cluster.dirs.state.join("unpacked");
    let _ = std::fs::remove_dir(&unpacked);
    std::fs::write(&unpacked, "").unwrap();
    assert_eq!(user.call(&format!("get /k/a --db {address} --at {at} --identity key.txt"))["value"], "second");
    let plan = user.call(&format!("snapshot restore plan {address} --at {at} --identity key.txt"));
    assert!(plan["members"][0]["command"].as_str().unwrap().contains(".age@"), "{plan}");
    let history = user.call(&format!("history /k/a --db {address} --identity key.txt"));
    assert_eq!(list_changes(&history), ["put /k/a", "put /k/a timed", "delete /k/a timed"]);
    let decrypt = |segment: &PathBuf| {
        let mut pipeline = Command::new("sh");
        pipeline.args(["-c", "\"$0\" -d -i \"$1\" \"$2\" | gzip -dc"]).args([&find_tool("age"), &key, segment]);
        pipeline.output().unwrap().stdout
    };
    let segments = list_files(&server.path_of(format!("{address}/changes")), ".pb.gz.age");
    let content: Vec<u8> = segments.iter().flat_map(decrypt).collect();
    assert!(decode_with_protoc(&content).contains("value: \"second\""));
}
