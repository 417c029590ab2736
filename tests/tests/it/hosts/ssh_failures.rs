//! `member replace` with ssh connections that fail, each before its command or after it. A resumed or repeated
//! replacement succeeds, and no member starts a cluster of its own. `ETCDSH_SSH_SEED` chooses the queries that fail.

use std::hash::{DefaultHasher, Hash, Hasher};

use etcdsh_core::event::OperationEvent;
use etcdsh_tests::{json_to_record, value_to_json as to_json, without_tls};
use rstest::rstest;
use serde_json::json;

use super::hosted_cluster::{HostKind, HostedCluster};
use super::operations::check_replaced_member;
use etcdsh_tests::failures::error_text;

/// The number of clusters that share the calls of a replacement.
const CLUSTERS: usize = 3;
/// The number of queries that fail on each cluster. Each costs a replacement, and most queries are repetitions.
const SAMPLED_QUERIES: usize = 4;

fn start_cluster(kind: HostKind) -> HostedCluster {
    let fleet = HostedCluster::start("3.6", without_tls(3), kind);
    fleet.cluster.run_etcdctl(&["put", "kept", "before"]);
    fleet
}

#[rstest]
#[case(HostKind::RemoteUnit, "before")]
#[ignore = "slow"]
#[case(HostKind::RemotePod, "after")]
fn a_replacement_succeeds_after_a_failed_ssh_call(#[case] kind: HostKind, #[case] when: &str) {
    // The old member is removed then, and the new one must start without data.
    assert!(replace_with_failed_call(&start_cluster(kind), "any", 1, when, "add_member"), "no call has failed");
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
    let seed = std::env::var_os("ETCDSH_SSH_SEED").unwrap_or_default();
    eprintln!("repeat this sample with ETCDSH_SSH_SEED={}", seed.to_string_lossy());
    let fleet = start_cluster(kind);

    // Changes have their own numbers, because the number of queries between them depends on how long each wait takes.
    let mut number = first;
    while replace_with_failed_call(&fleet, "change", number, when, "") {
        number += CLUSTERS;
    }
    assert!(number > first, "no change has failed");

    // No call of the last replacement has failed, so all of them were counted.
    let kinds = std::fs::read_to_string(fleet.cluster.bin().join("ssh.kinds")).unwrap();
    let queries = kinds.matches("query").count();
    eprintln!("a replacement has {} changes and {queries} queries", kinds.matches("change").count());

    let mut has_failed = false;
    for number in choose_queries(&seed, first, queries) {
        has_failed |= replace_with_failed_call(&fleet, "query", number, when, "");
    }
    assert!(has_failed, "no query has failed");
}

/// Chooses among a cluster's share of the queries. Each number has a fixed rank, so a few more queries hardly change
/// the sample.
fn choose_queries(seed: &impl Hash, first: usize, queries: usize) -> Vec<usize> {
    let mut numbers: Vec<usize> = (first..=queries).step_by(CLUSTERS).collect();
    numbers.sort_by_key(|number| {
        let mut hasher = DefaultHasher::new();
        (seed, number).hash(&mut hasher);
        hasher.finish()
    });
    numbers.truncate(SAMPLED_QUERIES);
    numbers
}

/// Replaces a member while one ssh call fails: the one with this number among those of a kind (`query`, `change` or
/// `any`), counted from the start or from the end of a step. Returns whether there was such a call.
fn replace_with_failed_call(fleet: &HostedCluster, call_kind: &str, number: usize, when: &str, behind: &str) -> bool {
    let bin = fleet.cluster.bin();
    let was_cut = bin.join("was_cut");
    let _ = std::fs::remove_file(&was_cut);
    // The stand-in adds a line for each call while the file `cut` exists.
    fleet.cluster.write_file("bin/ssh.kinds", "");

    fleet.corrupt_database("infra2");
    let old = fleet.member_ids();

    let cut = || fleet.cluster.write_file("bin/cut", &format!("{call_kind} {number} {when}\n"));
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

    let mut attempts = format!("{call_kind} {number}, {when}: {call:?}");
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

    // Dozens of archives, each with two WAL files of 64 MB, would fill the disk.
    for entry in std::fs::read_dir(fleet.data_dir("infra2")).unwrap().map(Result::unwrap) {
        if entry.file_name().to_string_lossy().starts_with("member.aside-") {
            std::fs::remove_dir_all(entry.path()).unwrap();
        }
    }
    call.is_ok()
}
