//! `tests/stored/407ca734/` has a finished and a killed run of each command that writes files on the members' hosts.
//! Each test leaves a cluster as its run did. The journal gets the paths of that cluster, and the checksums of its files
//! where they cannot be the stored ones.

use std::path::{Path, PathBuf};

use etcdsh_core::host::tls_files::FileContent;
use etcdsh_core::observe::local_history::runs::find_run;
use etcdsh_core::rpc::CertificateFacts;
use etcdsh_tests::{TestCluster, with_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

use super::stored_files::find_stored;
use super::stored_origins::{RELEASE, install_run};

const STORED_HOME: &str = "/tmp/operator";
const STORED_SANDBOX: &str = "/tmp/operator/.local/state/etcdsh/sandbox/sandbox";

/// `cert issue --members infra1 --force`.
const FINISHED_ISSUE: &str = "20270110T033355Z-cert-issue-6372";
/// `cert issue --members infra2,infra3 --force --add-san etcd.example`, killed after infra3, as it began with infra2.
const KILLED_ISSUE: &str = "20270110T033414Z-cert-issue-e360";

/// `member put-file infra1 a.conf b.conf --to conf/`, where only `conf/a.conf` existed.
const FINISHED_PUT: &str = "20270110T033407Z-member-put-file-2659";
/// The same for infra2, `c.conf` and `d.conf`, killed while it renamed the files into their places.
const KILLED_PUT: &str = "20270110T033412Z-member-put-file-e59b";

/// A run of `setting set` that gives one member another `listen-peer-urls` and `initial-advertise-peer-urls`.
struct PeerUrlRun {
    id: &'static str,
    member: &'static str,
    old_port: &'static str,
    new_port: &'static str,
}

const FINISHED_SETTING: PeerUrlRun =
    PeerUrlRun { id: "20270110T033407Z-setting-set-3703", member: "infra1", old_port: ":15123", new_port: ":15223" };
/// It was killed after the restart, and before it had updated the member list.
const KILLED_SETTING: PeerUrlRun =
    PeerUrlRun { id: "20270110T033426Z-setting-set-131e", member: "infra3", old_port: ":15166", new_port: ":15266" };

fn start_cluster() -> TestCluster {
    TestCluster::start("3.6", with_tls(3))
}

fn read_text(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).unwrap()
}

fn compute_checksum(text: &str) -> String {
    FileContent::new(text.as_bytes()).checksum()
}

fn change_run(cluster: &TestCluster, operation: &str, run: &str) {
    let report = cluster.call(operation, json!({ "id": run })).unwrap();
    assert_eq!(report["ok"], true, "{report:#}");
}

/// Returns the certificate and the key of a member.
fn list_tls_files(cluster: &TestCluster, member: &str) -> [PathBuf; 2] {
    ["crt", "key"].map(|end| cluster.sandbox.directory().join(format!("certs/{member}.{end}")))
}

/// Gives the member of the first step a new certificate and key, and returns its old ones. No stored certificate can
/// take their place, because it would expire.
fn install_issue(cluster: &TestCluster, run: &str) -> [String; 2] {
    let stored = find_run(&find_stored(RELEASE, "state"), run).unwrap();
    let member = stored.planned[0]["member"].as_str().unwrap();
    let old = list_tls_files(cluster, member).map(read_text);

    cluster.call("cert issue", json!({ "members": [member], "force": true })).unwrap();
    std::fs::remove_dir_all(cluster.dirs.state.join("changes")).unwrap();

    let mut replacements = vec![(STORED_SANDBOX, cluster.sandbox.directory().display().to_string())];
    for step in &stored.planned {
        let is_done = step["member"] == member;
        for (at, path) in list_tls_files(cluster, step["member"].as_str().unwrap()).iter().enumerate() {
            let [before, after] = ["before", "after"].map(|field| step["files"][at][field].as_str().unwrap());
            let current = compute_checksum(&read_text(path));
            if !is_done {
                replacements.push((before, current));
                continue;
            }

            // Today's version may give the copy another name.
            let old_checksum = compute_checksum(&old[at]);
            let copy = format!(".{}.before-{old_checksum:.12}", path.file_name().unwrap().display());
            std::fs::write(path.with_file_name(copy), &old[at]).unwrap();
            replacements.extend([(before, old_checksum), (after, current)]);
        }
    }

    install_run(cluster, run, replacements);
    old
}

#[rstest]
#[case::finished(FINISHED_ISSUE, "infra1")]
#[case::killed(KILLED_ISSUE, "infra3")]
fn issue_of_407ca734_is_undone(#[case] run: &str, #[case] member: &str) {
    let cluster = start_cluster();
    let old = install_issue(&cluster, run);
    assert_ne!(list_tls_files(&cluster, member).map(read_text), old);

    change_run(&cluster, "change undo", run);
    assert_eq!(list_tls_files(&cluster, member).map(read_text), old);
    cluster.run_etcdctl_on(member, &["put", "/key", "v"]);
}

#[test]
fn killed_issue_of_407ca734_is_resumed() {
    let cluster = start_cluster();
    install_issue(&cluster, KILLED_ISSUE);

    change_run(&cluster, "change resume", KILLED_ISSUE);
    for (member, has_name) in [("infra1", false), ("infra2", true)] {
        let [certificate, _] = list_tls_files(&cluster, member).map(read_text);
        let names = CertificateFacts::parse_pem(&certificate).remove(0).names;
        assert_eq!(names.contains(&"etcd.example".to_owned()), has_name, "{member}: {names:?}");
        cluster.run_etcdctl_on(member, &["put", "/key", "v"]);
    }
}

/// The killed run has replaced `c.conf`, and has not created `d.conf` yet.
#[rstest]
#[case::finished_and_undone(FINISHED_PUT, "change undo", [Some("old a\n"), None, Some("new c\n"), None])]
#[case::killed_and_undone(KILLED_PUT, "change undo", [Some("new a\n"), Some("new b\n"), Some("old c\n"), None])]
#[case::killed_and_resumed(KILLED_PUT, "change resume", ["new a\n", "new b\n", "new c\n", "new d\n"].map(Some))]
fn put_file_of_407ca734_is(#[case] run: &str, #[case] operation: &str, #[case] expected: [Option<&str>; 4]) {
    let cluster = start_cluster();
    let files = [
        ("c.conf", "new c\n"),
        ("d.conf", "new d\n"),
        ("conf/a.conf", "new a\n"),
        ("conf/.a.conf.before-c8518d7e5746", "old a\n"),
        ("conf/b.conf", "new b\n"),
        ("conf/c.conf", "new c\n"),
        ("conf/.c.conf.before-7d2a7bd2096f", "old c\n"),
    ];
    for (path, text) in files {
        cluster.write_file(path, text);
    }
    install_run(&cluster, run, vec![(STORED_HOME, cluster.home().display().to_string())]);

    change_run(&cluster, operation, run);
    let read = |name| std::fs::read_to_string(cluster.home().join(format!("conf/{name}.conf"))).ok();
    assert_eq!(["a", "b", "c", "d"].map(read), expected.map(|text| text.map(str::to_owned)));
}

fn read_listed_member(cluster: &TestCluster, name: &str) -> Json {
    let list: Json = cluster.run_etcdctl(&["member", "list", "-w", "json"]).parse().unwrap();
    list["members"].as_array().unwrap().iter().find(|member| member["name"] == name).unwrap().clone()
}

/// Restarts the member with the file that the run has written, and returns its old and its new peer URL.
fn install_setting(cluster: &TestCluster, run: &PeerUrlRun) -> [String; 2] {
    let urls = [cluster.member(run.member).peer_url().to_owned(), cluster.find_free_peer_url()];
    let [old_port, new_port] = urls.each_ref().map(|url| url[url.rfind(':').unwrap()..].to_owned());

    let name = format!("{}.flags", run.member);
    let stored = read_text(find_stored(RELEASE, &name));
    let flags = stored.replace(run.new_port, &new_port);
    std::fs::write(cluster.sandbox.directory().join(name), &flags).unwrap();
    cluster.call("sandbox restart", json!({ "member": run.member })).unwrap();

    // The second line was inserted after the first one, whose length depends on the port.
    let format_range = |flags: &str| {
        let offset = flags.find('\n').unwrap() + 1;
        format!(r#""start":{offset},"end":{offset}"#)
    };
    let stored_range = format_range(&stored);
    let stored_checksum = compute_checksum(&stored);
    let replacements = vec![
        (STORED_SANDBOX, cluster.sandbox.directory().display().to_string()),
        (&stored_range, format_range(&flags)),
        (&stored_checksum, compute_checksum(&flags)),
        (run.old_port, old_port),
        (run.new_port, new_port),
    ];
    install_run(cluster, run.id, replacements);
    urls
}

#[rstest]
#[case::finished_and_undone(FINISHED_SETTING, "change undo")]
#[case::killed_and_undone(KILLED_SETTING, "change undo")]
#[case::killed_and_resumed(KILLED_SETTING, "change resume")]
fn peer_url_setting_of_407ca734_is(#[case] run: PeerUrlRun, #[case] operation: &str) {
    let cluster = start_cluster();
    let [old_url, new_url] = install_setting(&cluster, &run);
    if run.id == FINISHED_SETTING.id {
        let id = format!("{:x}", read_listed_member(&cluster, run.member)["ID"].as_u64().unwrap());
        cluster.run_etcdctl(&["member", "update", &id, "--peer-urls", &new_url]);
    }
    cluster.wait_until_healthy(3);

    change_run(&cluster, operation, run.id);
    let expected = if operation == "change undo" { old_url } else { new_url };
    assert_eq!(read_listed_member(&cluster, run.member)["peerURLs"], json!([expected]));
    assert!(std::net::TcpStream::connect(expected.trim_start_matches("https://")).is_ok(), "{expected} is closed");
}
