//! Changes of healthy sets, and the sets on which they are refused.

use etcdsh_tests::statefulset::{ACCESS_IMAGE, TestStatefulSet};
use rstest::rstest;

use super::{
    REPLACE, RESTART, RESTORE, check_failure, check_mentions, check_replacement, check_restore, create_with_profile,
};

#[rstest]
#[case::plain("plain")]
#[case::secured("plain tls auth ordered")]
#[case::bitnami("bitnami auth")]
#[case::old_bitnami("bitnami old auth")]
#[ignore = "slow"]
fn replace_restart_and_restore(#[case] kind: &str) {
    let set = create_with_profile(kind);
    let list_claims = || set.run_shell("kubectl get pvc -o jsonpath='{.items[*].metadata.uid}'");
    let claims = list_claims();
    // Bitnami's script starts the first member once more than the others.
    check_replacement(&set, 0, || set.run_etcdsh("member replace etcd-0 --allow member_healthy"));

    let containers = set.list_containers();
    let members = set.wait_for_shell("sts etcdctl 0 member list");
    set.run_etcdsh(RESTART);
    set.check_healthy();
    assert!(set.list_containers().iter().all(|id| !containers.contains(id)));
    assert_eq!(set.wait_for_shell("sts etcdctl 0 member list"), members);

    check_restore(&set, || set.run_etcdsh(RESTORE));
    assert_eq!(list_claims(), claims);
}

/// The restore inside stops all pods, and ends the key of the lock with the old cluster.
#[test]
#[ignore = "slow"]
fn lease_keeps_a_second_operator_out() {
    let set = create_with_profile("plain");
    let list_leases = || set.run_shell("kubectl get leases -o name");
    let other = "env -u ETCDSH_CHANGE_LOCK XDG_STATE_HOME=$PWD/other $1";
    set.home.write_file("work", &format!("$1 {RESTORE} && ! {other} member restart etcd-1 --wait 1s"));

    let output = check_restore(&set, || set.run_etcdsh("change lock new-disk -- sh work \"$0\""));
    check_mentions(&output, &["change_under_way", "new-disk"]);
    assert_eq!(list_leases(), "");

    // The Lease of a run that was killed on this host is taken over at once.
    set.try_etcdsh("change lock killed -- sh -c 'kill -9 $PPID'");
    assert_eq!(list_leases(), "lease.coordination.k8s.io/etcdsh-etcd");
    set.run_etcdsh("change lock next --wait 1s -- true");
    assert_eq!(list_leases(), "");
}

#[test]
#[ignore = "slow"]
fn service_keeps_two_endpoints_during_a_rolling_restart() {
    let set = create_with_profile("bitnami delayed");
    set.run_shell("kubectl expose service etcd-headless --name etcd --port 2379");
    let list_ready = "kubectl get endpointslices -l kubernetes.io/service-name=etcd \
                      -o jsonpath='{.items[*].endpoints[*].conditions.ready}'";
    set.wait_for_shell(&format!("{list_ready} | grep 'true true true'"));

    let mut fewest = 3;
    let output = std::thread::scope(|threads| {
        let restart = threads.spawn(|| set.run_etcdsh(RESTART));
        while !restart.is_finished() {
            fewest = fewest.min(set.run_shell(&format!("sleep 1; {list_ready}")).matches("true").count());
        }
        restart.join().unwrap()
    });
    assert_eq!(fewest, 2);

    // The last pod is still within its delay.
    check_mentions(&output, &["is not Ready yet"]);
    check_mentions(&set.run_etcdsh("health"), &["is not Ready yet"]);
    set.check_healthy();
}

#[test]
#[ignore = "slow"]
fn hook_may_remove_the_member_that_is_replaced() {
    let set = create_with_profile("bitnami old hook");
    check_replacement(&set, 1, || set.run_etcdsh(REPLACE));
    assert_eq!(set.list_accessed_members(), [1]);
}

#[test]
#[ignore = "slow"]
fn pod_is_stopped_and_started() {
    let set = create_with_profile("plain");
    let id = set.read_member_id(1);

    set.run_etcdsh("member stop etcd-1 --dry-run");
    set.run_etcdsh("member stop etcd-1");
    assert_eq!(set.list_held_members(), [1]);
    assert_eq!(set.run_etcdsh("member stop etcd-1 -o json").parse_json()["changed"], false);
    check_failure(&set.try_etcdsh("member stop etcd-2"), &["quorum_at_risk"]);
    let findings = set.try_etcdsh("doctor");
    set.wait_for_write();

    set.run_etcdsh("member start etcd-1 --dry-run");
    set.run_etcdsh("member start etcd-1");
    set.check_healthy();
    assert_eq!(set.read_member_id(1), id);
    assert_eq!(set.list_accessed_members(), [1]);

    let members = set.run_etcdsh("member list -o json").parse_json();
    let add =
        format!("add etcd-1 --peer-urls {}", etcdsh_tests::get_row(&members, "etcd-1")["peer_url"].as_str().unwrap());
    check_replacement(&set, 1, || {
        for step in ["stop etcd-1", "remove etcd-1", "archive etcd-1", &add, "start etcd-1", "promote etcd-1"] {
            set.run_etcdsh(&format!("member {step}"));
        }
    });

    check_mentions(&findings, &["change_leftover", "member start etcd-1"]);
    let log = set.run_etcdsh("member logs etcd-1 --lines 5 -o json").parse_json();
    assert_eq!(log.as_array().unwrap().len(), 5);
}

/// Checks that each command fails with these texts before any member stops.
fn check_refused(set: &TestStatefulSet, commands: &[&str], texts: &[&str]) {
    let containers = set.list_containers();
    set.run_etcdsh("snapshot save saved.db");
    for command in commands {
        check_failure(&set.try_etcdsh(command), texts);
    }
    set.check_healthy();
    assert_eq!(set.list_containers(), containers);
}

#[rstest]
#[case::hook("bitnami old hook", &[RESTART, RESTORE], "removeMemberOnContainerTermination")]
#[case::disaster_recovery("bitnami disaster-recovery", &[RESTORE], "disasterRecovery.enabled")]
#[case::operator("plain owned", &[REPLACE, RESTART, RESTORE], "EtcdCluster")]
#[case::empty_dir("plain empty-dir", &[REPLACE, RESTART, RESTORE], "emptyDir")]
#[ignore = "slow"]
fn unsupported_set_is_refused(#[case] kind: &str, #[case] commands: &[&str], #[case] reason: &str) {
    let set = create_with_profile(kind);
    check_refused(&set, commands, &["host_unsupported", reason]);
    for command in commands {
        check_failure(&set.try_etcdsh(&format!("{command} --dry-run")), &[reason]);
    }
}

#[rstest]
#[case::missing("localhost/missing:1")]
#[case::without_a_shell("localhost/etcd:plain")]
#[ignore = "slow"]
fn unusable_access_image_stops_no_member(#[case] image: &str) {
    let set = create_with_profile("plain");
    let file = set.home.path().join("config/etcdsh/config.toml");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace(ACCESS_IMAGE, image)).unwrap();
    check_refused(&set, &[REPLACE, RESTORE], &[image]);
}

#[test]
#[ignore = "slow"]
fn denied_verb_stops_no_member() {
    let set = create_with_profile("plain");
    set.run_shell(
        "kubectl create role limited --verb get,list,watch,create,delete \
         --resource statefulsets,pvc,services,events,pods,pods/log,pods/exec,pods/portforward; \
         kubectl create rolebinding limited --role limited --user operator; kubectl delete rolebinding operator",
    );
    set.wait_for_shell("kubectl auth can-i patch pods --as operator | grep ^no");
    check_refused(&set, &[REPLACE, RESTORE], &["patch"]);
}
