//! A quorum has gone back to older disks, one of them with a changed value, and the stopped infra3 has later writes.

use etcdsh_tests::{CrashOutcome, without_tls};
use rstest::rstest;
use serde_json::json;

use super::by_hand::run_without_hosts;
use super::faults::Fault::{self, *};
use super::faults::{BrokenCluster, MemberFault, damage_disk};

/// If infra3 has no fault, a backup gets its later writes before it is killed.
fn serve_older_data(third: MemberFault) -> BrokenCluster {
    let options = without_tls(3);
    let broken = BrokenCluster::start_with("3.5", options, 2, &[Stale.into(), Stale.into(), third]);
    if third.kind == Nothing {
        broken.cluster.call("backup run", json!({ "folder": broken.backups, "member": "infra3" })).unwrap();
        broken.cluster.kill(&["infra3"]);
    }
    damage_disk(&broken.cluster, (1, "infra2"), ChangedValue);
    for member in ["infra1", "infra2"] {
        broken.cluster.call("sandbox break", json!({ "member": member, "how": "restarted" })).unwrap();
    }
    assert!(!broken.cluster.run_etcdctl_on("infra1", &["get", "--prefix", "/key"]).contains("late"));
    broken
}

#[rstest]
#[case(Killed, "infra3 has revision")]
#[case(CorruptDatabase, "infra3 has a WAL")]
#[case(OwnCluster, "infra3 (cluster")]
fn refusal_names_every_member_whose_writes_are_at_stake(#[case] kind: Fault, #[case] held: &str) {
    let broken = serve_older_data(MemberFault { kind, is_started: kind == OwnCluster });
    let refusal = broken.cluster.call("cluster recover", json!({})).unwrap_err();
    assert!(refusal.to_string().contains(held), "{refusal:?}");
    assert_eq!(refusal.help().unwrap().contains("--source infra3"), kind != CorruptDatabase, "{refusal:?}");
}

#[rstest]
#[ignore = "slow"]
fn writes_that_a_serving_source_gives_up_do_not_return(#[values(false, true)] is_interrupted: bool) {
    let broken = serve_older_data(Nothing.into());
    let cluster = &broken.cluster;
    let args = json!({ "source": "infra1" });
    let before = cluster.run_etcdctl_on("infra1", &["get", "--prefix", "/key"]);
    let mut profile = cluster.profile();
    if is_interrupted {
        let outcome = cluster.run_until_crash("sandbox", &["outcome fence_members"], Some(1), "cluster recover", &args);
        assert_eq!(outcome, CrashOutcome::Crashed);
    }
    profile.backups = Some(broken.backups.clone());
    let report = cluster.call_with_profile(&profile, "cluster recover", args).unwrap();
    assert!(report["steps"].to_string().contains("the database of infra1 is the best copy"), "{report:#}");
    assert!(report["summary"].to_string().contains("gives up the writes that infra1 lacks: infra3 has"), "{report:#}");
    for name in ["infra1", "infra2", "infra3"] {
        assert_eq!(cluster.run_etcdctl_on(name, &["get", "--prefix", "/key"]), before, "{name}");
    }
}

#[test]
fn steps_by_hand_lead_to_the_disk_with_the_later_writes() {
    let broken = serve_older_data(Killed.into());
    let steps = run_without_hosts(&broken.cluster, "cluster recover --dry-run --source infra1").stdout;
    assert!(steps.find("pass that member as `--source`").expect(&steps) < steps.find("snapshot save").unwrap());
    let output = run_without_hosts(&broken.cluster, "cluster recover --dry-run --source infra3");
    assert!(output.stderr.contains("data-dir repair DATA_DIR"), "{output:?}");
}
