//! Tests of sandboxes with real etcd processes. Further tests are in the `tests` crate, which relies on sandboxes.

use std::time::{Duration, Instant};

use etcdsh_client::profile::Profile;
use etcdsh_client::rpc::{Cluster, ReadConsistency};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the directories for a test: its own directory for sandboxes, and the etcd binaries of `cargo xtask setup`.
fn dirs(home: &Path) -> CallerDirs {
    #[expect(clippy::disallowed_methods, reason = "a test is its own front end")]
    let mut dirs = CallerDirs::from_env(home.to_owned(), |name| std::env::var(name).ok());
    dirs.state = home.join("state");
    dirs
}

fn options() -> SandboxOptions {
    SandboxOptions { detached: false, ..SandboxOptions::default() }
}

fn names(rows: &[MemberRow]) -> Vec<(&str, ProcessState)> {
    rows.iter().map(|row| (row.name.as_str(), row.state)).collect()
}

async fn serves(sandbox: &Sandbox, member: &str) -> bool {
    let cluster = Cluster::new(sandbox.profile().unwrap()).unwrap();
    let url = sandbox.member(member).unwrap().client_url().to_owned();
    let node = cluster.node(&etcdsh_base::endpoint::Endpoint::parse(&url, false).unwrap()).unwrap();
    // On a busy host the server may need more than half a second to check a password.
    node.probe_read(ReadConsistency::Linearizable, Instant::now() + Duration::from_secs(3)).await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn members_can_be_killed_paused_resumed_restarted_and_stopped() {
    use ProcessState::{Exited, Paused, Running, Stopped};
    let home = tempfile::tempdir().unwrap();
    let dirs = dirs(home.path());
    let sandbox = Sandbox::start(&dirs, "s", options()).await.unwrap().into_guard();
    assert_eq!(names(&sandbox.member_rows().unwrap()), [("infra1", Running), ("infra2", Running), ("infra3", Running)]);
    let error = Sandbox::start(&dirs, "s", options()).await.unwrap_err();
    assert_eq!(error.code(), "sandbox_exists");

    let infra2 = sandbox.member("infra2").unwrap();
    let killed = infra2.kill().await.unwrap();
    assert_eq!((killed.state, killed.pid, killed.exit_code), (Exited, None, Some(137)));
    assert!(!serves(&sandbox, "infra2").await);
    sandbox.wait_ready(&["infra1".to_owned(), "infra3".to_owned()], TIMEOUT).await.unwrap();
    assert_eq!(infra2.pause().await.unwrap_err().code(), "sandbox_state");
    assert_eq!(infra2.restart(TIMEOUT).await.unwrap().state, Running);
    assert!(serves(&sandbox, "infra2").await);

    let infra3 = sandbox.member("infra3").unwrap();
    assert_eq!(infra3.pause().await.unwrap().state, Paused);
    assert!(!serves(&sandbox, "infra3").await);
    assert_eq!(infra3.resume().await.unwrap().state, Running);
    sandbox.wait_ready(&["infra3".to_owned()], TIMEOUT).await.unwrap();

    infra3.pause().await.unwrap();
    let stopped = infra3.stop().await.unwrap();
    assert_eq!((stopped.state, stopped.pid), (Stopped, None));
    assert!(stopped.last_log.is_some());
    infra3.restart(TIMEOUT).await.unwrap();

    let processes: Vec<_> = sandbox.load_state().unwrap().members.into_iter().filter_map(|m| m.process).collect();
    let rows = sandbox.stop(false).await.unwrap();
    assert_eq!(names(&rows), [("infra1", Stopped), ("infra2", Stopped), ("infra3", Stopped)]);
    assert_eq!(processes.len(), 3);
    for process in processes {
        assert!(matches!(process.condition(), process::ProcessCondition::Ended(_)));
    }
    assert!(!sandbox.directory().exists());
    assert!(sandbox.stop(false).await.unwrap().is_empty());
    assert_eq!(sandbox.member_rows().unwrap_err().code(), "sandbox_not_found");
}

#[rstest::rstest]
#[case("3.4", Breakage::Wiped, 1, "has already been bootstrapped")]
#[case("3.5", Breakage::BadDisk, 2, "invalid database")]
#[case("3.6", Breakage::StaleData, 2, "is out of range [lastIndex(")]
#[case("3.7", Breakage::StaleData, 2, "is out of range [lastIndex(")]
#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn broken_member_exits_and_logs_the_cause(
    #[case] etcd: &str,
    #[case] breakage: Breakage,
    #[case] exit_code: i64,
    #[case] why: &str,
) {
    let home = tempfile::tempdir().unwrap();
    let options = SandboxOptions { etcd: Some(etcd.to_owned()), ..options() };
    let sandbox = Sandbox::start(&dirs(home.path()), "s", options).await.unwrap().into_guard();
    let row = sandbox.break_member("infra2", breakage, false).await.unwrap();
    assert_eq!((row.state, row.exit_code), (ProcessState::Exited, Some(exit_code)), "{row:?}");
    assert!(row.last_log.as_ref().is_some_and(|line| line.contains(why)), "{row:?}");
    assert_eq!(sandbox.break_member("infra1", breakage, false).await.unwrap_err().code(), "no_quorum");
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn failed_start_leaves_only_logs() {
    let home = tempfile::tempdir().unwrap();
    let dirs = dirs(home.path());
    let broken = MemberOptions { flags: vec!["--heartbeat-interval=900".to_owned()], ..MemberOptions::default() };
    let only = [("infra2".to_owned(), broken)].into();
    let error = Sandbox::start(&dirs, "s", SandboxOptions { only, ..options() }).await.unwrap_err();
    assert_eq!(error.code(), "sandbox_member_ended");
    let log = dirs.sandbox_dir().join("s/logs/infra2.log");
    let message = error.to_string();
    assert!(message.starts_with("infra2 ") && message.contains(" exit code 1"), "{message}");
    assert!(message.contains("--election-timeout") && message.contains(log.to_str().unwrap()), "{message}");
    let left: Vec<_> =
        std::fs::read_dir(dirs.sandbox_dir().join("s")).unwrap().map(|e| e.unwrap().file_name()).collect();
    assert_eq!(left, ["logs"]);
    assert!(Sandbox::list_names(&dirs).is_empty());
    let one = SandboxOptions { members: 1, tls: false, ..options() };
    Sandbox::start(&dirs, "s", one).await.unwrap().stop(false).await.unwrap();
    assert!(!log.exists());
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn sandboxes_start_in_parallel_and_have_profiles() {
    let home = tempfile::tempdir().unwrap();
    let dirs = dirs(home.path());
    let names = ["a", "b", "c", "d"];
    let start = async |name: &str| {
        let (tls, auth) = (name < "c", matches!(name, "b" | "d"));
        let options = SandboxOptions { members: 1, tls, auth, ..options() };
        Sandbox::start(&dirs, name, options).await.unwrap().into_guard()
    };
    let started = futures_util::future::join_all(names.map(start)).await;
    assert_eq!(Sandbox::list_names(&dirs), names);
    for sandbox in started {
        let flags = [("profile", etcdsh_base::value::Value::from(sandbox.name()))].into_iter().collect();
        let layers = etcdsh_client::profile::SettingLayers { flags, env: &|_| None, shell: None };
        let resolved = etcdsh_client::profile::resolve_profile(layers, &dirs).unwrap();
        // The sources of the settings differ.
        assert_eq!(Profile { settings: Vec::new(), ..resolved }, sandbox.profile().unwrap());
        assert!(serves(&sandbox, "infra1").await);
        let without_user = Profile { user: None, ..sandbox.profile().unwrap() };
        let requires_user = without_user != sandbox.profile().unwrap();
        assert_eq!(requires_user, matches!(sandbox.name(), "b" | "d"));
        let cluster = Cluster::new(without_user).unwrap();
        let node = cluster.node(&cluster.seed_endpoints()[0]).unwrap();
        let answer = node.sandbox_client().put_key("key", "value", Instant::now() + TIMEOUT).await;
        assert_eq!(answer.is_err(), requires_user, "{answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn restart_without_quorum_reports_missing_members() {
    let home = tempfile::tempdir().unwrap();
    let sandbox = Sandbox::start(&dirs(home.path()), "s", options()).await.unwrap().into_guard();
    sandbox.member("infra2").unwrap().kill().await.unwrap();
    sandbox.member("infra3").unwrap().pause().await.unwrap();
    let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
    let handle = Sandbox::clone(&sandbox).with_events(sender);
    let error = handle.restart(Some("infra1"), Duration::from_secs(5)).await.unwrap_err();
    assert_eq!((error.code(), error.is_retryable()), ("wait_timeout", true));
    let message = error.to_string();
    assert!(message.contains("infra2 (exited)") && message.contains("infra3 (paused)"), "{message}");
    let remedy = error.help().unwrap();
    assert!(remedy.contains("`sandbox restart`") && remedy.contains("`sandbox resume`"), "{remedy}");
    drop(handle);
    let mut events = Vec::new();
    while let Some(event) = receiver.recv().await {
        events.push(event.to_string());
    }
    let warned = |event: &String| event.starts_with("warning: ") && event.ends_with(&remedy);
    let waited = |event: &String| event.starts_with("waiting ") && event.contains("1 of 3 members");
    assert!(events.iter().any(warned) && events.iter().any(waited), "{events:?}");
    sandbox.restart(None, TIMEOUT).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn exit_code_after_restart_is_saved() {
    let home = tempfile::tempdir().unwrap();
    let sandbox = Sandbox::start(&dirs(home.path()), "s", options()).await.unwrap().into_guard();
    sandbox.break_member("infra2", Breakage::BadDisk, false).await.unwrap();
    let error = sandbox.restart(Some("infra2"), TIMEOUT).await.unwrap_err();
    assert_eq!(error.code(), "sandbox_member_ended");
    // The process that started the member has saved its exit code, so that other processes can read it.
    let member = sandbox.load_state().unwrap().members.swap_remove(1);
    assert_eq!((member.name.as_str(), member.exit_code), ("infra2", Some(2)));
    let row = sandbox.member("infra2").unwrap().to_row().unwrap();
    assert_eq!((row.state, row.exit_code), (ProcessState::Exited, Some(2)));
    assert!(row.last_log.is_some_and(|line| line.contains("invalid database")));
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn ctrl_c_reports_the_state_that_is_left() {
    let home = tempfile::tempdir().unwrap();
    let sandbox = Sandbox::start(&dirs(home.path()), "s", options()).await.unwrap().into_guard();
    let all = ["infra1", "infra2", "infra3"].map(str::to_owned);
    for name in &all {
        sandbox.member(name).unwrap().kill().await.unwrap();
    }
    let (cancel, (sender, mut receiver)) = (CancellationToken::new(), tokio::sync::mpsc::unbounded_channel());
    let waiting = Sandbox::clone(&sandbox).with_cancellation(&cancel).with_events(sender);
    let pressed = async {
        receiver.recv().await.unwrap();
        cancel.cancel();
        Instant::now()
    };
    let (restarted, pressed) = tokio::join!(waiting.restart(Some("infra1"), TIMEOUT), pressed);
    assert!(pressed.elapsed() < TIMEOUT / 2, "{:?}", pressed.elapsed());
    let error = restarted.unwrap_err();
    assert_eq!(error.code(), "interrupted");
    assert!(error.outcome_text().is_some_and(|left| left.starts_with("infra1 was started")), "{error}");
    let again = Sandbox::with_name(&sandbox.dirs, "t").unwrap().with_cancellation(&cancel);
    let error = again.start_cluster(&SandboxOptions { members: 1, ..options() }).await.unwrap_err();
    assert!(error.outcome_text().is_some_and(|left| left.starts_with("nothing ")), "{error}");
}

// Sandboxes that exist only during one call. If the call is killed, the sandbox's processes keep running, so the next such call
// cleans up.

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn leftovers_of_a_killed_call_are_deleted_by_the_next() {
    let home = tempfile::tempdir().unwrap();
    let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
    let (living, deleted) = EphemeralSandbox::new(&dirs).await.unwrap();
    assert_eq!(deleted, [""; 0]);
    let (dead, _) = EphemeralSandbox::new(&dirs).await.unwrap();
    for sandbox in [&living.sandbox, &dead.sandbox] {
        std::fs::create_dir_all(sandbox.directory.join("logs")).unwrap();
    }
    let (name, alive) = (dead.name().to_owned(), dead.alive.clone());
    // Only the lock is released, as when the process is killed.
    let mut dead = dead;
    dead.ended = true;
    drop(dead);
    assert!(alive.exists());
    let (next, deleted) = EphemeralSandbox::new(&dirs).await.unwrap();
    assert_eq!(deleted, [name]);
    assert!(living.sandbox.directory.exists());
    living.stop_and_delete().await.unwrap();
    drop(next);
    let left = std::fs::read_dir(dirs.sandbox_dir()).unwrap().map(|file| file.unwrap().path());
    assert_eq!(left.collect::<Vec<_>>(), Vec::<PathBuf>::new());
}
