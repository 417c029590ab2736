//! `backup follow` as a process beside real clusters. The reference is the cluster's own hash at each revision.

mod cost;
mod credentials;
mod proof;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use etcdsh_core::format::hashkv::compute_hashkv;
use etcdsh_core::format::store::open_store;
use etcdsh_core::id::Revision;
use etcdsh_tests::s3::{S3Fault, S3Proxy, S3Server};
use etcdsh_tests::{ProgramOutput, TestCluster, find_tool, run_command, shared_runner, wait_until, without_tls};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};

/// A cluster, an address, and the settings of all commands for them.
struct FollowSetup<'c> {
    cluster: &'c TestCluster,
    address: String,
    variables: Vec<(&'static str, String)>,
}

/// A running `backup follow`, which is killed on drop.
struct RunningFollower {
    child: Child,
    log: tempfile::NamedTempFile,
}

/// The answer of the cluster at a revision.
#[derive(Debug, Clone, Copy)]
struct LiveHash {
    revision: i64,
    compacted: Option<i64>,
    hash: u32,
}

impl<'c> FollowSetup<'c> {
    fn for_dir(cluster: &'c TestCluster) -> Self {
        FollowSetup { cluster, address: cluster.home().join("backups").display().to_string(), variables: Vec::new() }
    }

    /// Returns the same setup with an empty state directory.
    fn on_machine(&self, name: &str) -> Self {
        let state = ("XDG_STATE_HOME", self.cluster.home().join(name).display().to_string());
        let variables = self.variables.iter().cloned().chain([state]).collect();
        FollowSetup { cluster: self.cluster, address: self.address.clone(), variables }
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = self.cluster.etcdsh_command();
        let profile = self.cluster.profile();
        if profile.tls.is_set() || profile.user.is_some() {
            command.env("ETCDSH_PROFILE", "sandbox");
        } else {
            let endpoints: Vec<String> = profile.endpoints.iter().map(ToString::to_string).collect();
            command.env("ETCDCTL_ENDPOINTS", endpoints.join(","));
        }
        command.envs(self.variables.clone()).args(words);
        command
    }

    fn run(&self, words: &[&str]) -> ProgramOutput {
        ProgramOutput::run(&mut self.command(words))
    }

    fn start(&self, flags: &[&str]) -> RunningFollower {
        RunningFollower::spawn(self.command(&["backup", "follow", &self.address]).args(flags))
    }

    /// Returns the line of `backup list` with the restorable times.
    fn describe(&self) -> String {
        let output = self.run(&["backup", "list", &self.address]);
        let lines = output.stdout.lines().chain(output.stderr.lines());
        lines.filter(|line| line.contains("recovery window")).collect()
    }

    /// Waits until the address has all changes of the cluster.
    fn wait_until_stored(&self, follower: &RunningFollower) {
        let revision = read_revision(self.cluster);
        let now = chrono_now();
        wait_until("the changes are stored", || {
            let output = self.on_machine("reader").run(&["backup", "list", &self.address, "-o", "json"]);
            let rows: Json = serde_json::from_str(&output.stdout).unwrap_or_default();
            let is_enough = |row: &Json| {
                row["restorable_revision"].as_i64() >= Some(revision) && row["restorable_to"].as_str() >= Some(&now)
            };
            let has_all = rows.as_array().is_some_and(|rows| rows.iter().any(is_enough));
            if has_all { Ok(()) } else { Err(format!("{revision} {now} {output:?}\n{}", follower.read_log())) }
        });
    }

    /// Extracts a revision, and checks its hash.
    #[track_caller]
    fn check_hash(&self, live: LiveHash) {
        let file = self.cluster.home().join("extracted.db");
        let name = file.to_str().unwrap();
        let revision = live.revision.to_string();
        let output = self.run(&["backup", "extract", &self.address, name, "--revision", &revision]);
        assert!(output.status.success(), "{live:?}: {output:?}");
        let own = compute_hashkv(&open_store(&file, Default::default()).unwrap(), None, live.compacted).unwrap();
        assert_eq!((own.revision, own.hash), (live.revision, live.hash), "{live:?}");
        std::fs::remove_file(file).unwrap();
    }
}

/// Returns the time as JSON output begins it, to the second.
fn chrono_now() -> String {
    etcdsh_core::units::format_rfc3339(etcdsh_core::units::UtcTimestamp::now().0)[..19].to_owned()
}

impl RunningFollower {
    fn spawn(command: &mut Command) -> Self {
        let log = tempfile::NamedTempFile::new().unwrap();
        let output = || File::options().append(true).open(log.path()).unwrap();
        let child = command.stdin(Stdio::null()).stdout(output()).stderr(output()).spawn().unwrap();
        RunningFollower { child, log }
    }

    fn read_log(&self) -> String {
        std::fs::read_to_string(self.log.path()).unwrap()
    }

    /// Waits until a text was reported a number of times.
    fn wait_for(&self, text: &str, times: usize) {
        wait_until(&format!("the follower reports `{text}`"), || {
            let log = self.read_log();
            if log.matches(text).count() >= times { Ok(()) } else { Err(log) }
        });
    }

    /// Ends it with SIGTERM, and returns its output.
    fn stop(mut self) -> String {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
        let status = wait_until("the follower ends", || self.child.try_wait().unwrap().ok_or_else(|| self.read_log()));
        assert_eq!(status.code(), Some(0), "{}", self.read_log());
        self.read_log()
    }
}

impl Drop for RunningFollower {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }
}

fn read_revision(cluster: &TestCluster) -> i64 {
    let answer: Json = serde_json::from_str(&cluster.run_etcdctl(&["get", "none", "-w", "json"])).unwrap();
    answer["header"]["revision"].as_i64().unwrap()
}

fn read_hash(cluster: &TestCluster, revision: i64) -> LiveHash {
    let runner = shared_runner();
    let profile = cluster.profile();
    let connected = runner.get_or_connect(profile).unwrap();
    let answer = wait_until("a member hashes", || {
        let deadline = connected.call_deadline();
        let ask = |node: std::sync::Arc<etcdsh_core::rpc::Node>| async move {
            node.hash_store(Revision(revision), deadline).await
        };
        runner.block_on(connected.read_any(deadline, ask)).map_err(|error| error.to_single_line())
    });
    LiveHash { revision, compacted: answer.compact_revision.map(|revision| revision.0), hash: answer.hash }
}

/// Writes a key, and returns the hash after it.
fn put_and_hash(cluster: &TestCluster, key: &str, value: &str) -> LiveHash {
    cluster.run_etcdctl(&["put", key, value]);
    read_hash(cluster, read_revision(cluster))
}

fn restart(cluster: &TestCluster, member: &str) {
    cluster.call("sandbox restart", json!({ "member": member })).unwrap();
}

fn list_files(directory: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { list_files(&path) } else { vec![path] }).collect()
}

fn copy_dir(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    run_command(Command::new("cp").arg("-a").args([from, to]), "").unwrap();
}

/// etcd 3.4 drops a deletion from a watch that starts at the compacted revision.
#[test]
fn compaction_is_a_gap_only_after_the_last_revision() {
    let cluster = TestCluster::start("3.4", without_tls(1));
    let setup = FollowSetup::for_dir(&cluster);
    let compact = || cluster.run_etcdctl(&["compact", "--physical", &read_revision(&cluster).to_string()]);
    let follower = setup.start(&[]);
    follower.wait_for("saved the base", 1);
    cluster.put_hundred("a");
    cluster.run_etcdctl_with_input(&["txn"], "\ndel hundred/1\nput z z\n\n\n").unwrap();
    assert!(follower.stop().contains("no gap"));
    compact();
    let live = put_and_hash(&cluster, "b", "b");
    let follower = setup.start(&[]);
    follower.wait_for("matches the cluster's", 1);
    assert!(follower.stop().contains("base snapshots saved: 0"));
    setup.check_hash(live);
    // The write while it was stopped has no time, unless the restart was very quick.
    let count_gaps = || {
        let doctor =
            setup.run(&["doctor", "--backups", &setup.address, "--sample", "500ms", "-o", "prometheus"]).stdout;
        let line = doctor.lines().find(|line| line.starts_with("etcdsh_restorable_gaps{")).unwrap();
        line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()
    };
    let before = count_gaps();

    cluster.run_etcdctl_with_input(&["txn"], "\ndel hundred/2\nput y y\n\n\n").unwrap();
    compact();
    let follower = setup.start(&["--max-lag", "5"]);
    follower.wait_for("saved the base", 1);
    let live = put_and_hash(&cluster, "c", "c");
    assert!(follower.stop().contains("compacted") && count_gaps() > before);
    setup.check_hash(live);

    cluster.put_repeatedly("far", 6);
    let output = setup.run(&["backup", "follow", &setup.address, "--max-lag", "5", "--duration", "1s", "-o", "json"]);
    let report = output.parse_json();
    assert_eq!([&report["gaps"], &report["bases"], &report["revisions"]], [1, 1, 0], "{output:?}");
    assert!(count_gaps() >= before + 2);
}

/// The cluster keeps its ID, and passes the last known revision again.
#[test]
fn cluster_restored_in_place_starts_a_new_history() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let setup = FollowSetup::for_dir(&cluster);
    let copy = cluster.home().join("copy");
    let data = cluster.member("infra1").data_dir();
    cluster.kill(&["infra1"]);
    copy_dir(&data, &copy);
    restart(&cluster, "infra1");
    let write =
        |values: &[&str]| values.iter().map(|value| put_and_hash(&cluster, "k", value)).reduce(|_, last| last).unwrap();
    let rewrite = |values: &[&str]| {
        cluster.kill(&["infra1"]);
        copy_dir(&copy, &data);
        restart(&cluster, "infra1");
        write(values)
    };
    let follower = setup.start(&[]);
    follower.wait_for("saved the base", 1);
    let first = write(&["a", "b"]);
    follower.stop();

    rewrite(&["a", "x", "c"]);
    let follower = setup.start(&[]);
    follower.wait_for("saved the base", 1);
    write(&["d"]);
    assert!(follower.stop().contains("now has other events"));
    setup.check_hash(first);

    // The last revision has the same bytes, and a compaction hides the earlier ones. Only the hash shows the other
    // history.
    cluster.kill(&["infra1"]);
    copy_dir(&copy, &data);
    restart(&cluster, "infra1");
    cluster.run_etcdctl_with_input(&["txn"], "\nput k a\nput other y\n\n\n").unwrap();
    write(&["x", "c", "d", "e"]);
    cluster.run_etcdctl(&["compact", "--physical", "5"]);
    let follower = setup.start(&[]);
    follower.wait_for("the hash differs", 1);
    follower.wait_for("saved the base", 1);
    let live = write(&["f"]);
    follower.stop();
    setup.check_hash(live);
    let rows = setup.run(&["backup", "list", &setup.address, "-o", "json"]).parse_json();
    assert_eq!(etcdsh_tests::get_column(&rows, "restorable_revision"), [7, 5, 3], "{rows}");
}

#[test]
fn old_segments_are_merged_and_deleted() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let setup = FollowSetup::for_dir(&cluster);
    let flags = ["--base-every", "6s", "--merge-every", "15s", "--keep-changes", "25s", "--keep-last", "1"];
    let follower = setup.start(&flags);
    follower.wait_for("saved the base", 1);
    let first = list_files(setup.address.as_ref()).into_iter().find(|path| path.extension() == Some("db".as_ref()));
    // The same lease ID comes back with another TTL.
    shared_runner().block_on(async {
        let mut client = etcd_client::Client::connect([cluster.member("infra1").client_url()], None).await.unwrap();
        for ttl in [500, 900] {
            let _ = client.lease_revoke(77).await;
            client.lease_grant(ttl, Some(etcd_client::LeaseGrantOptions::new().with_id(77))).await.unwrap();
            client.put("leased", "v", Some(etcd_client::PutOptions::new().with_lease(77))).await.unwrap();
            etcdsh_core::wait::sleep(std::time::Duration::from_millis(300)).await;
        }
    });
    etcdsh_tests::wait_until_within(std::time::Duration::from_secs(120), "the first base has expired", || {
        cluster.run_etcdctl(&["put", "k", "v"]);
        let log = follower.read_log();
        let is_done = log.contains("deleted merged segments") && log.contains("deleted the expired file");
        if is_done && !first.as_ref().unwrap().exists() { Ok(()) } else { Err(log) }
    });
    let live = put_and_hash(&cluster, "k", "last");
    let log = follower.stop();
    let deletion = format!("deleted the expired base snapshot {}", first.unwrap().display());
    assert!(log.contains(&deletion) && !log.contains("warning"), "{log}");
    setup.check_hash(live);
    let rows = setup.run(&["backup", "list", &setup.address, "--check", "-o", "json"]).parse_json();
    assert!(etcdsh_tests::get_column(&rows, "verdict").iter().all(|verdict| *verdict == "sound"), "{rows}");
    let leases = setup.run(&["lease", "list", "--db", &setup.address, "-o", "json"]);
    assert!(leases.stdout.contains("900000000000"), "{leases:?}");

    // `backup run` keeps the base snapshots that the recovery window needs.
    let before = setup.describe();
    assert!(setup.run(&["backup", "run", &setup.address, "--keep-last", "1"]).status.success());
    assert_eq!(setup.describe(), before);
}

#[test]
fn encrypted_changes_outlast_the_store_the_follower_and_the_cluster() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let server = S3Server::start();
    let proxy = S3Proxy::start(&server);
    let key = cluster.home().join("key.txt");
    run_command(Command::new(find_tool("age-keygen")).arg("-o").arg(&key), "").unwrap();
    let recipient = run_command(Command::new(find_tool("age-keygen")).arg("-y").arg(&key), "").unwrap();
    let flags = ["--encrypt-to", recipient.trim()];
    let setup = FollowSetup { cluster: &cluster, address: "s3://bucket/etcd".to_owned(), variables: proxy.variables() };
    let with_key = |setup: &FollowSetup<'_>, live| {
        let variables = [setup.variables.clone(), vec![("ETCDSH_IDENTITY", key.display().to_string())]].concat();
        FollowSetup { cluster: &cluster, address: setup.address.clone(), variables }.check_hash(live);
    };
    let follower = setup.start(&flags);
    follower.wait_for("saved the base", 1);
    cluster.run_etcdctl(&["put", "first", "v"]);
    setup.wait_until_stored(&follower);
    proxy.set_rule(|_| Some(S3Fault::Refuse(503)));
    let live = put_and_hash(&cluster, "second", "v");
    wait_until("the change is on the disk", || {
        let files = list_files(&cluster.dirs.state.join("follow"));
        let has_it = |path: &PathBuf| std::fs::read(path).is_ok_and(|bytes| bytes.windows(6).any(|it| it == b"second"));
        let is_sealed = |path: &PathBuf| path.to_string_lossy().contains("-2-3-");
        if files.iter().any(|path| has_it(path) || is_sealed(path)) { Ok(()) } else { Err(format!("{files:?}")) }
    });
    drop(follower);
    cluster.kill(&["infra1"]);
    proxy.clear();

    // A restore on that machine finds the change, and the next start sends it.
    with_key(&setup, live);
    let output = setup.run(&[&["backup", "follow", &setup.address, "--duration", "1s"], &flags[..]].concat());
    assert!(output.status.success(), "{output:?}");
    with_key(&setup.on_machine("other"), live);
    for path in list_files(&server.path_of(&setup.address)) {
        let end = path.extension().unwrap().to_str().unwrap();
        assert!(["age", "json", "base"].contains(&end), "{path:?}");
        if path.to_string_lossy().ends_with(".pb.gz.age") {
            let line = format!("{} -d -i {key:?} {path:?} | gunzip | wc -c", find_tool("age").display());
            run_command(Command::new("bash").args(["-o", "pipefail", "-c", &line]), "").unwrap();
        }
    }
}

#[test]
fn second_follower_waits_and_takes_over_without_losing_a_revision() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let setup = FollowSetup::for_dir(&cluster);
    let first = setup.start(&[]);
    first.wait_for("saved the base", 1);
    let refused = setup.run(&["backup", "follow", &setup.address]);
    assert!(refused.stderr.contains("on this host already"), "{refused:?}");
    let second = setup.on_machine("second").start(&[]);
    second.wait_for("takes over", 1);

    // An idle cluster is restorable up to now, without new files.
    let count =
        || list_files(setup.address.as_ref()).iter().filter(|path| path.extension() == Some("gz".as_ref())).count();
    setup.wait_until_stored(&first);
    assert_eq!(count(), 0);

    let lost = put_and_hash(&cluster, "only on the first machine", "v");
    drop(first);
    let live = put_and_hash(&cluster, "k", "v");
    second.wait_for("matches the cluster's", 1);
    cluster.run_etcdctl(&["user", "add", "new:password"]);
    second.wait_for("users or roles have changed", 1);
    assert!(second.stop().contains("base snapshots saved: 1"));
    [lost, live].into_iter().for_each(|live| setup.on_machine("reader").check_hash(live));

    // A lost segment shows at once.
    let segments =
        list_files(setup.address.as_ref()).into_iter().filter(|path| path.extension() == Some("gz".as_ref()));
    segments.for_each(|path| std::fs::remove_file(path).unwrap());
    let listed = setup.on_machine("reader").run(&["backup", "list", &setup.address]);
    assert!(listed.stderr.contains("the segment after revision 1 is missing"), "{listed:?}");
}

#[test]
fn full_disk_loses_nothing_that_the_cluster_still_has() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let setup = FollowSetup::for_dir(&cluster);
    // The follower may write no file of more than 1 MB, until the limit is raised.
    let plain = setup.command(&[]);
    let mut limited = cluster.command("bash".into());
    limited.envs(plain.get_envs().filter_map(|(name, value)| Some((name, value?))));
    limited.args(["-c", "trap '' XFSZ; ulimit -S -f 1000; exec \"$@\"", "bash"]).arg(plain.get_program());
    let follower = RunningFollower::spawn(limited.args(["backup", "follow", &setup.address]));
    follower.wait_for("saved the base", 1);
    cluster.run_etcdctl_with_input(&["put", "large"], &"v".repeat(1_200_000)).unwrap();
    let live = put_and_hash(&cluster, "k", "v");
    follower.wait_for("File too large", 1);
    let unlimited = rustix::process::getrlimit(rustix::process::Resource::Fsize);
    rustix::process::prlimit(Some(Pid::from_child(&follower.child)), rustix::process::Resource::Fsize, unlimited)
        .unwrap();
    setup.wait_until_stored(&follower);
    assert!(follower.stop().contains("base snapshots saved: 1"));
    setup.check_hash(live);
}
