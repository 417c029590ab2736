//! `tests/stored/8aea351b/renewal/` has the journal of `cert renew --ca --valid-for 400d --allow quorum_at_risk` on one
//! member, and the extended CA. The run was killed after it had replaced the CA and the member's certificate, and
//! before it had recorded the latter.

use etcdsh_core::change::ChangeAction;
use etcdsh_core::observe::local_history::runs::{RunRecord, list_runs};
use etcdsh_core::rpc::CertificateFacts;
use etcdsh_core::units::UtcTimestamp;
use etcdsh_tests::certs::set_expiry;
use etcdsh_tests::{TestCluster, get_column, with_tls};
use serde_json::json;

use super::stored_files::{check_fields_kept, find_stored};

const RUN: &str = "20270101T060950Z-cert-renew-a702";
const STORED_SANDBOX: &str = "/tmp/operator/.local/state/etcdsh/sandbox/sandbox";
const STORED_MEMBER: &str = "f028bcc8c083c5c8";
/// The files of the first three steps.
const FILES: [&str; 3] = ["ca/ca.crt", "certs/infra1.crt", "certs/client.crt"];
const DAY_SECONDS: i64 = 86_400;

fn read_stored_run() -> RunRecord {
    list_runs(&find_stored("8aea351b", "renewal/state")).remove(0)
}

fn parse_certificate(pem: &str) -> CertificateFacts {
    CertificateFacts::parse_pem(pem).remove(0)
}

fn read_file(cluster: &TestCluster, name: &str) -> String {
    std::fs::read_to_string(cluster.sandbox.directory().join(name)).unwrap()
}

fn read_fingerprints(cluster: &TestCluster) -> [String; 3] {
    FILES.map(|name| parse_certificate(&read_file(cluster, name)).fingerprint())
}

/// Leaves a cluster as the stored run has left its own. Stored certificates would expire, so the journal gets the
/// fingerprints of new ones, and the paths and IDs of this cluster.
fn install_stored_run(cluster: &TestCluster) {
    let run = read_stored_run();
    let view = cluster.observe().unwrap();
    let directory = cluster.sandbox.directory();
    let relocate = |text: &str| text.replace(STORED_SANDBOX, directory.to_str().unwrap());

    let stored =
        std::fs::read_to_string(find_stored("8aea351b", &format!("renewal/state/changes/{RUN}.jsonl"))).unwrap();
    let mut journal = relocate(&stored)
        .replace(&run.cluster_id.to_string(), &view.cluster_id.to_string())
        .replace(STORED_MEMBER, &view.members[0].member.id.to_string());

    let issuer = read_file(cluster, "ca/ca.crt") + &read_file(cluster, "ca/ca.key");
    for (name, step) in FILES[..2].iter().zip(&run.planned) {
        let old = read_file(cluster, name);
        let new = set_expiry(&format!("{old}{issuer}"), 4_000 * DAY_SECONDS);
        std::fs::write(relocate(step["backup"].as_str().unwrap()), &old).unwrap();
        std::fs::write(directory.join(name), &new).unwrap();

        journal = journal.replace(step["old"].as_str().unwrap(), &parse_certificate(&old).fingerprint());
        journal = journal.replace(step["new"].as_str().unwrap(), &parse_certificate(&new).fingerprint());
    }

    cluster.write_file(&format!("state/etcdsh/changes/{RUN}.jsonl"), &journal);
}

/// A resumed run ignores a step that it cannot read, and a certificate whose fingerprint it does not find.
#[test]
fn renewal_of_8aea351b_is_read_whole() {
    let run = read_stored_run();
    assert_eq!((run.planned.len(), run.steps.len()), (5, 2));
    for stored in &run.planned {
        let action: ChangeAction = serde_json::from_value(stored.clone()).unwrap();
        check_fields_kept(stored, &serde_json::to_value(action).unwrap());
    }

    let ca = std::fs::read_to_string(find_stored("8aea351b", "renewal/ca.crt")).unwrap();
    assert_eq!(run.planned[0]["new"], parse_certificate(&ca).fingerprint());
}

#[test]
fn interrupted_renewal_of_8aea351b_is_resumed_and_undone() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let original = read_fingerprints(&cluster);
    install_stored_run(&cluster);
    let interrupted = read_fingerprints(&cluster);

    // Only the journal shows which certificates are new, and that the restart is due and allowed.
    let report = cluster.call("change resume", json!({ "id": RUN })).unwrap();
    assert_eq!(report["ok"], true, "{report:#}");
    assert_eq!(get_column(&report["steps"], "step"), ["replace_certificate", "check_certificates", "restart_member"]);
    assert_eq!(read_fingerprints(&cluster)[..2], interrupted[..2]);

    let client = parse_certificate(&read_file(&cluster, FILES[2]));
    let seconds_left = (client.not_after.0 - UtcTimestamp::now().0) / 1_000_000_000;
    assert_eq!(seconds_left / DAY_SECONDS, 399);
    cluster.run_etcdctl(&["put", "/key", "v"]);

    cluster.call("change undo", json!({ "id": RUN })).unwrap();
    assert_eq!(read_fingerprints(&cluster), original);
}
