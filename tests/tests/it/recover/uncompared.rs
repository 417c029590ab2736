//! Members that serve, but return no hash.

use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::TestCluster;
use rstest::rstest;
use serde_json::json;

use super::cases::{break_cluster, list_steps};
use super::faults::Fault::Nothing;
use super::faults::{DATABASE, VALUE, find_bytes, overwrite};
use crate::data::access::profile_of;

#[rstest]
fn user_without_the_root_role_is_refused(#[values("3.4", "3.7")] version: &str) {
    let options = SandboxOptions { tls: false, auth: true, ..SandboxOptions::default() };
    let Some(cluster) = TestCluster::start(version, options) else { return };
    cluster.run_etcdctl(&["user", "add", "app:secret"]);
    let error = cluster.call_with_profile(&profile_of(&cluster, "app", "secret"), "cluster recover", json!({}));
    assert_eq!(error.unwrap_err().code(), "permission_denied");
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap()["ok"], true);
}

#[test]
fn member_that_crashes_on_its_hash_is_replaced_in_the_same_run() {
    const PAGE: usize = 4096;
    let broken = break_cluster("3.6", &[Nothing; 3]);
    // Later writes no longer touch the page with the first key.
    for number in 0..12 {
        broken.cluster.run_etcdctl(&["put", &format!("/filler/{number}"), &"v".repeat(1500)]);
    }
    broken.cluster.run_etcdctl(&["endpoint", "hashkv"]);
    let database = broken.cluster.member("infra3").data_dir().join(DATABASE);
    find_bytes(&database, VALUE).into_iter().for_each(|at| overwrite(&database, at / PAGE * PAGE, &[0; PAGE]));
    let report = broken.recover(json!({})).unwrap();
    assert!(report["ok"] == true && list_steps(&report).contains(&"add_member"), "{report:#}");
    broken.check_recovered();
}
