//! `--reset-root-password`, and the archive of a restore as the way back. The profile keeps its password, and the
//! cluster gets one that etcdsh never sees.

use etcdsh_core::profile::{Profile, SecretText, UserCredentials};
use etcdsh_core::rpc::find_certificate_user;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::load::SteadyClient;
use etcdsh_tests::{
    CrashOutcome, ETCD_VERSIONS, ProgramOutput, TestCluster, add_flags, run_command, run_on_versions, select_versions,
    with_tls, without_tls,
};
use rstest::rstest;
use serde_json::{Value as Json, json};

use super::hosted_cluster::{HostKind, HostedCluster};
use crate::data::rights::add_user;

const LOST: &str = "lost-password";

fn add_auth(options: SandboxOptions) -> SandboxOptions {
    add_flags(SandboxOptions { auth: true, ..options }, &["--bcrypt-cost=4"])
}

fn log_in_as(cluster: &TestCluster, name: &str, password: &str) -> Profile {
    let user = UserCredentials { name: name.to_owned(), password: SecretText::new(password.to_owned()) };
    Profile { user: Some(user), ..cluster.profile() }
}

fn lose_password(cluster: &TestCluster) {
    cluster.run_etcdctl_with_input(&["user", "passwd", "root", "--interactive=false"], LOST).unwrap();
}

fn build_reset() -> Json {
    json!({ "reset_root_password": true, "allow": ["cluster_serves"] })
}

/// Checks that each member accepts the password of the profile, and not the lost one.
fn check_reset(fleet: &HostedCluster) {
    let cluster = &fleet.cluster;
    for name in fleet.member_names() {
        assert!(cluster.run_etcdctl_on(name, &["user", "get", "root"]).contains("Roles: root"));

        let old = Profile { user: log_in_as(cluster, "root", LOST).user, ..cluster.profile_of_members(&[name]) };
        let rejection = run_command(cluster.etcdctl_for_profile(&old).args(["get", "key"]), "").unwrap_err();
        assert!(rejection.contains("authentication failed"), "{rejection}");
    }

    let password = cluster.profile().user.unwrap().password;
    for journal in std::fs::read_dir(cluster.caller.dirs.state.join("changes")).unwrap() {
        let text = std::fs::read_to_string(journal.unwrap().path()).unwrap_or_default();
        assert!(!text.contains(password.expose_secret()) && !text.contains("$2a$"), "{text}");
    }
}

fn check_writes(cluster: &TestCluster, client: &mut SteadyClient) {
    client.stop();
    let keys = cluster.run_etcdctl(&["get", "--prefix", "/client/", "--keys-only"]);
    let mut acknowledged = client.list_puts();
    acknowledged.retain(|put| put.acknowledged_by.is_some());

    assert!(!acknowledged.is_empty());
    assert!(acknowledged.iter().all(|put| keys.contains(&put.key)), "{acknowledged:?} {keys}");
}

/// Lets another user write to a cluster whose root password is lost.
fn lock_out_beside_writer(cluster: &TestCluster) -> SteadyClient {
    add_user(cluster, "ann", &["readwrite --prefix /client/"]);
    lose_password(cluster);
    let client = SteadyClient::start(&log_in_as(cluster, "ann", "pw"));
    client.wait_for_each_endpoint();
    client
}

#[test]
fn lost_root_password_is_reset_beside_a_writer() {
    run_on_versions(select_versions("3.6", ETCD_VERSIONS), |setup| {
        let fleet = HostedCluster::start(setup.version, add_auth(setup.options), HostKind::RemoteScript);
        let cluster = &fleet.cluster;
        let granted = cluster.run_etcdctl(&["lease", "grant", "3600"]);
        let lease = granted.split_whitespace().nth(1).unwrap();
        cluster.run_etcdctl(&["put", "/leased", "1", "--lease", lease]);
        let mut client = lock_out_beside_writer(cluster);
        let processes = fleet.process_ids();

        let help = fleet.call("cluster recover", json!({})).unwrap_err().help().unwrap();
        assert!(help.contains("docs/guides/users.md") && !help.contains('`'), "{help}");
        let refusal = fleet.call("cluster recover", json!({ "reset_root_password": true })).unwrap_err();
        assert_eq!(refusal.code(), "cluster_serves", "{refusal:?}");
        assert_eq!(fleet.process_ids(), processes);

        let report = fleet.call("cluster recover", build_reset()).unwrap();
        assert_eq!((&report["ok"], &report["changed"]), (&json!(true), &json!(true)), "{report:#}");
        assert!(!report["summary"].to_string().contains("signing key"), "{report:#}");
        check_reset(&fleet);
        check_writes(cluster, &mut client);
        assert!(cluster.run_etcdctl(&["lease", "timetolive", lease, "--keys"]).contains("/leased"));
        let mut as_ann = cluster.etcdctl_for_profile(&log_in_as(cluster, "ann", "pw"));
        run_command(as_ann.args(["put", "/client/after", "1"]), "").unwrap();

        assert_eq!(fleet.call("cluster recover", build_reset()).unwrap()["changed"], false);
    });
}

#[test]
fn reset_with_jwt_asks_for_a_new_signing_key() {
    let directory = tempfile::tempdir().unwrap();
    let key = directory.path().join("jwt.key");
    std::fs::write(&key, "shared secret").unwrap();
    let flag = format!("--auth-token=jwt,priv-key={},sign-method=HS256", key.display());
    let cluster = TestCluster::start("3.6", add_flags(add_auth(without_tls(1)), &[&flag]));
    let file = cluster.home().join("saved.db");
    cluster.call("snapshot save", json!({ "path": file })).unwrap();
    lose_password(&cluster);

    let on_hosts = json!({ "file": file, "reset_root_password": true, "allow": ["cluster_serves", "other_cluster"] });
    let peer_urls = [cluster.find_free_peer_url()];
    let alone = json!({ "file": file, "reset_root_password": true, "initial_advertise_peer_urls": peer_urls });
    let calls = [("cluster recover", build_reset()), ("restore cluster", on_hosts), ("snapshot restore", alone)];
    for (operation, args) in calls {
        let report = cluster.call(operation, args).unwrap();
        assert!(report.to_string().contains("signing key"), "{report:#}");
    }
}

#[rstest]
#[case("outcome fence_members", false)]
#[case("intent install_data_dirs", true)]
#[case("outcome install_data_dirs", false)]
#[ignore = "slow"]
fn interrupted_reset_of_the_root_password_is_completed(#[case] crash: &str, #[case] is_resumed: bool) {
    let fleet = HostedCluster::start("3.5", add_auth(without_tls(3)), HostKind::Unit);
    let cluster = &fleet.cluster;
    let mut client = lock_out_beside_writer(cluster);

    let outcome = cluster.run_until_crash("prod", &[crash], Some(1), "cluster recover", &build_reset());
    assert_eq!(outcome, CrashOutcome::Crashed);

    let report = if is_resumed {
        let id = fleet.call("change list", json!({})).unwrap()[0]["id"].take();
        let call = format!("etcd.change_resume({id})");
        assert!(run_script(cluster, "prod", &call, "restore").stderr.contains("--allow auth"));
        fleet.call("change resume", json!({ "id": id }))
    } else {
        fleet.call("cluster recover", build_reset())
    };
    assert_eq!(report.unwrap()["ok"], true);
    check_reset(&fleet);
    check_writes(cluster, &mut client);
}

fn run_script(cluster: &TestCluster, profile: &str, text: &str, allow: &str) -> ProgramOutput {
    cluster.write_file("reset.rhai", text);
    let mut command = cluster.etcdsh_command();
    ProgramOutput::run(command.args(["run", "--profile", profile, "--allow", allow, "reset.rhai"]))
}

#[test]
fn root_password_is_not_reset_where_root_can_act() {
    let cluster = TestCluster::start("3.6", add_auth(with_tls(1)));
    let certificate = find_certificate_user(&Profile { user: None, ..cluster.profile() }).unwrap();
    for user in ["admin", &certificate].into_iter().filter(|user| *user != "root") {
        cluster.run_etcdctl(&["user", "add", &format!("{user}:pw")]);
        cluster.run_etcdctl(&["user", "grant-role", user, "root"]);
    }
    lose_password(&cluster);

    for (profile, way) in [(cluster.profile(), "certificate"), (log_in_as(&cluster, "admin", "pw"), "this login")] {
        let error = cluster.caller.call(&profile, "cluster recover", build_reset()).unwrap_err();
        assert_eq!(error.code(), "invalid_argument", "{error:?}");
        assert!(error.to_string().contains(way) && error.help().unwrap().contains("`user password root`"), "{error:?}");
    }

    for call in ["cluster_recover(", "restore_cluster(\"saved.db\", "] {
        let script = format!("etcd.{call}#{{ reset_root_password: true }})");
        let refused = run_script(&cluster, "sandbox", &script, "restore");
        assert!(refused.stderr.contains("--allow auth"), "{refused:?}");
    }
}

#[test]
fn restore_resets_the_root_password_and_its_archive_is_the_way_back() {
    let fleet = HostedCluster::start_with_wal("3.5", add_auth(without_tls(3)), HostKind::RemoteUnit, true);
    let cluster = &fleet.cluster;
    let file = cluster.home().join("saved.db");
    lose_password(cluster);

    // Only the snapshot keeps the lost password.
    let old = log_in_as(cluster, "root", LOST);
    cluster.caller.call(&old, "snapshot save", json!({ "path": file })).unwrap();
    let mut passwd = cluster.etcdctl_for_profile(&old);
    let password = cluster.profile().user.unwrap().password;
    run_command(passwd.args(["user", "passwd", "root", "--interactive=false"]), password.expose_secret()).unwrap();
    cluster.run_etcdctl(&["put", "later", "1"]);

    let mut args = build_reset();
    args["file"] = json!(file);
    let report = fleet.call("restore cluster", args).unwrap();
    assert_eq!(report["ok"], true, "{report:#}");
    check_reset(&fleet);
    assert_eq!(cluster.run_etcdctl(&["get", "later"]), "");

    let advice = report["advice"].to_string();
    let printed = advice.split('`').find(|part| part.contains("restore cluster")).unwrap();
    let words = printed.trim_start_matches("etcdsh ").split(' ').chain(["--profile", "prod"]);
    let back = ProgramOutput::run(cluster.etcdsh_command().args(words));
    assert!(back.status.success(), "{back:?}");
    assert_eq!(cluster.run_etcdctl(&["get", "later"]), "later\n1\n");
}
