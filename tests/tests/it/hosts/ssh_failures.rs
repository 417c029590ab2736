//! `member replace` with ssh connections that fail, each before its command or after it. A resumed or repeated replacement succeeds,
//! and no member starts a cluster of its own.

use etcdsh_core::event::OperationEvent;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{json_to_record, value_to_json as to_json};
use rstest::rstest;
use serde_json::json;

use super::hosted_cluster::{HostKind, HostedCluster};
use super::operations::check_replaced_member;
use etcdsh_tests::failures::error_text;

/// The number of clusters that share the calls of a replacement.
const CLUSTERS: usize = 3;

fn start_cluster(kind: HostKind) -> HostedCluster {
    let fleet = HostedCluster::start("3.6", SandboxOptions { tls: false, ..SandboxOptions::default() }, kind);
    fleet.cluster.run_etcdctl(&["put", "kept", "before"]);
    fleet
}

#[rstest]
#[case(HostKind::RemoteUnit, "before")]
#[ignore = "slow"]
#[case(HostKind::RemotePod, "after")]
fn a_replacement_succeeds_after_a_failed_ssh_call(#[case] kind: HostKind, #[case] when: &str) {
    // The old member is removed then, and the new one must start without data.
    assert!(replace_with_failed_call(&start_cluster(kind), 1, when, "add_member"), "no call has failed");
}

#[rstest]
#[case(HostKind::RemoteUnit, "before")]
#[case(HostKind::RemotePod, "after")]
#[ignore = "slow"]
fn a_replacement_succeeds_whichever_ssh_call_fails(
    #[case] kind: HostKind,
    #[case] when: &str,
    #[values(1, 2, 3)] first: usize,
) {
    let (fleet, numbers) = (start_cluster(kind), (first..).step_by(CLUSTERS));
    let tried = numbers.take_while(|number| replace_with_failed_call(&fleet, *number, when, "")).count();
    assert!(tried > 0, "no call has failed");
}

/// Replaces a member while one ssh call fails: the one with this number, counted from the start or from the end of a step. Returns whether
/// there was such a call.
fn replace_with_failed_call(fleet: &HostedCluster, number: usize, when: &str, behind: &str) -> bool {
    let bin = fleet.cluster.bin();
    let (calls, was_cut) = (bin.join("ssh.calls"), bin.join("was_cut"));
    // The stand-in counts these lines at each call.
    std::fs::write(&calls, "").unwrap();
    fleet.corrupt_database("infra2");
    let old = fleet.member_ids();
    let _ = std::fs::remove_file(&was_cut);
    let cut = || {
        let so_far = std::fs::read_to_string(&calls).unwrap_or_default().lines().count();
        fleet.cluster.write_file("bin/cut", &format!("{} {when}\n", so_far + number));
    };
    if behind.is_empty() {
        cut();
    }
    let args = json_to_record(json!({ "member": "infra2" }));
    let answer = fleet.cluster.caller.call_for_value_with_events(&fleet.profile(), "member replace", args, &|event| {
        if matches!(event, OperationEvent::Outcome { step, .. } if step == behind) {
            cut();
        }
    });
    let mut answer = answer.map(|answer| to_json(&answer));
    let call = std::fs::read_to_string(&was_cut);
    let _ = std::fs::remove_file(bin.join("cut"));
    let mut attempts = format!("{number}, {when}: {call:?}");
    for _ in 0..2 {
        let Err(error) = &answer else { break };
        attempts += &format!("\n{}", error_text(error));
        // A member that was started for a new cluster would end like this.
        assert_ne!(error.code(), "host_member_ended", "{attempts}");
        let run = fleet.call("change list", json!({})).unwrap()[0].clone();
        answer = if run["state"] == "stopped" {
            fleet.call("change resume", json!({ "id": run["id"] }))
        } else {
            fleet.call("member replace", json!({ "member": "infra2" }))
        };
    }
    eprintln!("{attempts}");
    assert!(answer.is_ok_and(|report| report["ok"] == true), "{attempts}");
    fleet.wait_until_healthy();
    check_replaced_member(fleet, "infra2", &old);
    // Hundreds of archives, each with two WAL files of 64 MB, would fill the disk.
    for entry in std::fs::read_dir(fleet.data_dir("infra2")).unwrap().map(Result::unwrap) {
        if entry.file_name().to_string_lossy().starts_with("member.aside-") {
            std::fs::remove_dir_all(entry.path()).unwrap();
        }
    }
    call.is_ok()
}
