//! Following `Next:` gets etcd serving in static pods, which real kubelets run without an API server.

use etcdsh_tests::advice::{Supervisor, follow_advice, list_cases};

#[test]
fn advice_for_static_pods_leads_to_health() {
    let mut cases = list_cases(Supervisor::Kubelet);
    cases.truncate(10);
    assert_eq!(follow_advice(cases, 2), [""; 0]);
}
