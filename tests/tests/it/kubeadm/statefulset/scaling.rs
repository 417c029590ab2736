//! Replicas and claims that do not match the members. Each test follows the commands that are printed.

use etcdsh_tests::ProgramOutput;
use etcdsh_tests::statefulset::TestStatefulSet;

use super::{check_failure, check_mentions, create_with_profile, find_printed_command, join_output};

const REBUILD: &str = "cluster recover --lost etcd-1,etcd-2";

fn scale(set: &TestStatefulSet, replicas: usize) {
    set.run_as_user(&format!("kubectl -n {} scale statefulset etcd --replicas {replicas}", set.namespace));
    wait_for_pods(set, replicas);
}

fn wait_for_pods(set: &TestStatefulSet, count: usize) {
    set.wait_for_shell(&format!("test $(kubectl get pods -l app=etcd -o name | wc -l) = {count}"));
}

fn follow_kubectl(set: &TestStatefulSet, output: &ProgramOutput) {
    set.run_as_user(&find_printed_command(output, "kubectl").unwrap());
}

fn follow_recovery(set: &TestStatefulSet, output: &ProgramOutput) -> ProgramOutput {
    set.run_etcdsh(&find_printed_command(output, "cluster recover --").unwrap())
}

#[test]
#[ignore = "slow"]
fn scaling_back_is_the_repair() {
    let set = TestStatefulSet::create("plain");
    scale(&set, 1);
    check_mentions(&set.init_profile(), &["3 members", "--replicas 3"]);

    for line in ["health", "doctor", "cluster recover --dry-run", "cluster recover", REBUILD] {
        let output = set.try_etcdsh(line);
        check_failure(&output, &["scale statefulset etcd --replicas 3"]);
        assert!(!join_output(&output).contains("pvc/"), "{line}");
    }

    scale(&set, 0);
    for line in ["doctor", "cluster recover"] {
        check_failure(&set.try_etcdsh(line), &["--replicas 3"]);
    }
    follow_kubectl(&set, &set.try_etcdsh("health"));
    set.wait_for_write();
    set.check_healthy();
}

#[test]
#[ignore = "slow"]
fn second_cluster_after_a_forced_rebuild_fails_the_checks() {
    let set = TestStatefulSet::create("plain");
    set.run_shell("sts stop-writer");
    scale(&set, 1);
    set.init_profile();

    let refused = set.try_etcdsh(REBUILD);
    check_failure(&refused, &["claims_remain"]);
    check_mentions(&follow_recovery(&set, &refused), &["delete pvc/data-etcd-1 pvc/data-etcd-2", "destroys"]);
    set.run_etcdsh("put side new");

    scale(&set, 3);
    set.wait_for_shell("sts etcdctl 1 put side old && sts etcdctl 2 get side");
    assert_eq!(set.list_serving_clusters().len(), 2);
    check_mentions(&set.try_etcdsh("quorum"), &["two clusters"]);
    for line in ["health", "doctor"] {
        check_failure(&set.try_etcdsh(line), &["two clusters"]);
    }
    for line in ["cluster recover --dry-run", "cluster recover"] {
        check_failure(&set.try_etcdsh(line), &["--source etcd-0", "--source etcd-1"]);
    }
    assert_eq!(set.list_accessed_members(), [0]);

    follow_recovery(&set, &set.run_etcdsh("cluster recover --source etcd-0"));
    set.run_shell("sts start-writer");
    set.check_healthy();
    assert_eq!(set.run_shell("sts etcdctl 2 get side --print-value-only"), "new");
}

#[test]
#[ignore = "slow"]
fn set_grows_and_shrinks_with_its_first_profile() {
    let set = create_with_profile("plain");
    scale(&set, 4);
    set.wait_for_status(3, "exitCode");
    check_failure(&set.try_etcdsh("doctor"), &["pod_not_member"]);
    follow_recovery(&set, &set.try_etcdsh("health"));
    assert_eq!(set.wait_for_shell("sts etcdctl 3 member list").lines().count(), 4);

    set.run_etcdsh("member remove etcd-3");
    set.wait_for_status(3, "CrashLoopBackOff");
    follow_kubectl(&set, &set.try_etcdsh("health"));
    wait_for_pods(&set, 3);
    follow_kubectl(&set, &set.try_etcdsh("health"));

    assert_eq!(set.run_shell("kubectl get pvc -o name").lines().count(), 3);
    assert!(set.list_accessed_members().is_empty());
    set.check_healthy();
}

#[test]
#[ignore = "slow"]
fn claim_on_a_lost_node_is_deleted_after_its_member() {
    let set = create_with_profile("plain");
    // The scheduler matches this label of a volume with those of the nodes.
    set.run_shell(
        "kubectl label --overwrite node node1 topology.kubernetes.io/zone=here; \
         kubectl label pv $(basename $(sts volume 0)) topology.kubernetes.io/zone=gone; kubectl delete pod etcd-0",
    );
    set.wait_for_shell("kubectl get pod etcd-0 -o jsonpath='{.status.conditions}' | grep Unschedulable");

    let first = set.try_etcdsh("cluster recover");
    assert!(!join_output(&first).contains("pvc/"));
    follow_recovery(&set, &first);

    let deletion = ["delete pvc/data-etcd-0 pod/etcd-0", "destroys"];
    check_failure(&set.try_etcdsh("cluster recover --rejoin etcd-0"), &deletion);
    let health = set.try_etcdsh("health");
    follow_kubectl(&set, &health);
    set.wait_for_status(0, "startedAt");
    follow_recovery(&set, &health);
    set.check_healthy();
}

#[test]
#[ignore = "slow"]
fn rollout_to_a_missing_image_is_undone() {
    let set = create_with_profile("plain ordered");
    set.run_shell("kubectl set image statefulset/etcd etcd=localhost/missing:1");
    set.wait_for_status(2, "ImagePull");

    check_failure(&set.try_etcdsh("doctor"), &["rollout undo"]);
    follow_kubectl(&set, &set.try_etcdsh("health"));
    set.wait_for_shell("kubectl wait statefulset/etcd --for 'jsonpath={.status.observedGeneration}=3'");

    // With OrderedReady, the controller keeps the pod that is not ready.
    follow_kubectl(&set, &set.try_etcdsh("health"));
    set.wait_for_status(2, "\"ready\":true");
    set.run_etcdsh("health");
}
