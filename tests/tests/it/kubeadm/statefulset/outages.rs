//! Each outage ends with `profile init` and one `cluster recover`, or the one that it prints.

use etcdsh_tests::ProgramOutput;
use etcdsh_tests::statefulset::TestStatefulSet;
use rstest::rstest;

use super::{CORRUPT_DATABASE, check_failure, check_mentions, find_printed_command};

const HAS_CRASHED: &str = r#""exitCode":[12],"#;

fn recover(set: &TestStatefulSet) -> ProgramOutput {
    set.init_profile();
    let output = set.try_etcdsh("cluster recover");
    if let Some(command) = find_printed_command(&output, "cluster recover --") {
        return set.run_etcdsh(&command);
    }
    assert!(output.status.success(), "the recovery has failed, and offers no command");
    output
}

#[rstest]
#[case::plain("plain")]
#[case::secured("plain tls auth ordered")]
#[case::old_bitnami("bitnami old")]
#[ignore = "slow"]
fn crash_loop_on_a_corrupt_database(#[case] kind: &str) {
    let set = TestStatefulSet::create(kind);
    let stored = set.wait_for_stored_write();
    set.run_shell(&format!("{CORRUPT_DATABASE} 1"));
    // The damage may have hit each copy of the key, by which the archive is recognised.
    set.run_shell(&format!("echo {} >>$(sts data-dir 1)/member/snap/db", stored.key));
    set.wait_for_status(1, HAS_CRASHED);
    recover(&set);
    set.check_healthy();
    set.check_archive(1, &stored);
    assert_eq!(set.list_accessed_members(), [1]);
}

/// The data are intact, and only the start script fails.
#[test]
#[ignore = "slow"]
fn bitnami_fails_on_its_note_of_the_member_id() {
    let set = TestStatefulSet::create("bitnami old");
    set.run_shell("echo none >$(sts data-dir 1)/member_id; kubectl delete pod etcd-1");
    set.wait_for_status(1, r#""restartCount":[3-9]"#);
    set.init_profile();
    check_failure(&set.try_etcdsh("doctor"), &["bad member ID", "member replace etcd-1"]);

    let failed = set.try_etcdsh("cluster recover");
    set.run_etcdsh(&find_printed_command(&failed, "member replace").unwrap());
    set.check_healthy();
    assert!(!set.try_etcdsh("doctor").stdout.contains("restart_loop"));
}

/// The script hides etcd's panic, and the container keeps running.
#[test]
#[ignore = "slow"]
fn bitnami_hangs_on_a_corrupt_database() {
    let set = TestStatefulSet::create("bitnami auth");
    set.run_shell(&format!("{CORRUPT_DATABASE} 1"));
    set.wait_for_shell("kubectl exec etcd-1 -- grep ^panic /tmp/etcd.log");
    recover(&set);
    set.check_healthy();
}

#[test]
#[ignore = "slow"]
fn deleted_volume() {
    let set = TestStatefulSet::create("plain");
    set.run_shell("sts delete-volume 0");
    set.wait_for_status(0, HAS_CRASHED);
    recover(&set);
    set.check_healthy();
}

#[rstest]
#[case::plain("plain")]
#[case::secured("plain tls auth ordered")]
#[case::bitnami("bitnami")]
#[case::hook("bitnami old hook")]
#[ignore = "slow"]
fn two_of_three_wiped(#[case] kind: &str) {
    let set = TestStatefulSet::create(kind);
    set.wait_for_stored_write();
    set.run_shell("sts damage 'rm -rf member wal' 1 2");
    for member in [1, 2] {
        set.wait_for_status(member, HAS_CRASHED);
    }
    // The last write may have reached only the wiped members.
    let readable = set.run_shell("grep -rahoE '/writes/[0-9]+' --include '*.wal' $(sts data-dir 0)");
    let mut destroyed = set.list_writes();
    destroyed.retain(|write| !readable.contains(&write.key));
    let output = recover(&set);
    set.check_healthy_without(&destroyed);
    check_mentions(&output, &["may lack later writes"]);
}

#[rstest]
#[case::by_hand("plain")]
#[case::by_the_hook("bitnami old hook")]
#[ignore = "slow"]
fn removed_members(#[case] kind: &str) {
    let set = TestStatefulSet::create(kind);
    let stored = set.wait_for_stored_write();
    // A leader that removes itself might not respond.
    set.wait_for_shell("sts etcdctl 0,1,2 move-leader $(sts etcdctl 0 member list | grep ', etcd-0,' | cut -d, -f1)");
    for member in [2, 1] {
        if set.has("hook") {
            // The hold runs the hook, and keeps the script from adding the first member again while it finds a quorum.
            set.run_shell(&format!("sts hold {member}"));
        } else {
            let id = format!("sts etcdctl 0 member list | grep ', etcd-{member},' | cut -d, -f1");
            set.wait_for_shell(&format!("sts etcdctl 0 member remove $({id})"));
        }
    }
    assert_eq!(set.wait_for_shell("sts etcdctl 0 member list").lines().count(), 1);
    set.run_shell("kubectl delete pod etcd-1 etcd-2");
    for member in [1, 2] {
        set.wait_for_status(member, "CrashLoopBackOff");
    }
    set.init_profile();
    check_mentions(&set.try_etcdsh("health"), &["is no member", "--rejoin"]);
    check_failure(&set.try_etcdsh("doctor"), &["is degraded", "pod_not_member", "--rejoin"]);
    std::fs::remove_file(set.home.path().join("config/etcdsh/config.toml")).unwrap();
    recover(&set);
    set.check_healthy();
    for member in [1, 2] {
        set.check_archive(member, &stored);
    }
}

#[rstest]
#[case::plain("plain single")]
#[case::bitnami("bitnami single")]
#[ignore = "slow"]
fn single_member_with_a_corrupt_page(#[case] kind: &str) {
    let set = TestStatefulSet::create(kind);
    // The large values keep other keys out of the page. Free pages may have the value too.
    set.run_shell(
        "for key in a b c d damaged e f g h; do sts etcdctl 0 put $key value-of-$key-$(printf %01500d 0); done",
    );
    let stored = set.wait_for_stored_write();
    set.run_shell(
        "sts damage 'size=$(getconf PAGESIZE); for at in $(grep -abo value-of-damaged member/snap/db | cut -d: -f1); do \
         dd if=/dev/zero of=member/snap/db bs=$size seek=$((at / size)) count=1 conv=notrunc; done' 0",
    );
    set.wait_for_status(0, HAS_CRASHED);
    recover(&set);
    set.check_healthy();
    set.check_archive(0, &stored);
    // The WAL still had it.
    set.run_shell("sts etcdctl 0 get damaged | grep -q value-of-damaged");
}

#[test]
#[ignore = "slow"]
fn missing_pods_are_refused_with_advice() {
    let set = TestStatefulSet::create("plain ordered");
    // The first pod must not come back while an old one can still give it a quorum.
    set.run_shell("sts hold 1 && sts hold 2 && kubectl delete pods --all");
    set.wait_for_status(0, "running");
    set.init_profile();
    check_failure(&set.try_etcdsh("cluster recover"), &["host_unsupported", "etcd-1", "OrderedReady"]);
    set.check_released();
}

#[test]
#[ignore = "slow"]
fn doctor_names_no_refused_repair_for_an_empty_dir() {
    let set = TestStatefulSet::create("plain empty-dir");
    set.run_shell("kubectl delete pod etcd-1");
    set.wait_for_status(1, HAS_CRASHED);
    set.init_profile();

    let output = set.try_etcdsh("doctor");

    check_failure(&output, &["emptyDir", "volumeClaimTemplates"]);
    assert_eq!(find_printed_command(&output, "cluster recover"), None);
    assert_eq!(find_printed_command(&output, "member replace"), None);
    set.run_etcdsh(&find_printed_command(&output, "snapshot save").unwrap());
}
