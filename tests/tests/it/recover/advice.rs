//! Following `Next:` gets etcd serving. The cases of static pods are in `kubeadm::advice`.

use etcdsh_tests::advice::{Supervisor, follow_advice, list_cases};
use etcdsh_tests::is_full_run;

#[test]
fn advice_for_units_leads_to_health_by_the_clock() {
    let mut cases = list_cases(Supervisor::Systemd);
    if !is_full_run() {
        cases.truncate(15);
    }
    assert_eq!(follow_advice(cases, 3), [""; 0]);
}

#[test]
fn advice_for_containers_leads_to_health_by_the_clock() {
    let mut cases = list_cases(Supervisor::Docker);
    cases.truncate(if is_full_run() { 10 } else { 2 });
    assert_eq!(follow_advice(cases, 2), [""; 0]);
}
