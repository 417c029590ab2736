//! SELinux and CRI-O, which the node does not have. A kubectl in front of the real one gives the answers that they are
//! said to give.

use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::statefulset::TestStatefulSet;

use super::{REPLACE, RESTORE, check_failure, create_with_profile};

/// The status never shows the access image in a held pod.
const KUBECTL: &str = r#"#!/bin/sh
case "$*" in
*/attr/current*) echo system_u:system_r:container_t:s0:c1,c2 ;;
*" get "*statefulsets*) "$0.real" "$@" | sed 's|containerd://|cri-o://|; s|"imageID": "|&old|; s|CrashLoopBackOff|Other|' ;;
*) exec "$0.real" "$@" ;;
esac
"#;

fn wrap_kubectl(set: &TestStatefulSet) {
    let kubectl = set.home.bin().join("kubectl");
    std::fs::rename(&kubectl, kubectl.with_extension("real")).unwrap();
    write_program(&kubectl, KUBECTL);
}

#[test]
#[ignore = "slow"]
fn doubtful_hold_is_refused_and_released_if_never_confirmed() {
    let set = create_with_profile("plain");
    let containers = set.list_containers();
    let member_id = set.read_member_id(1);
    set.run_etcdsh("snapshot save saved.db");
    wrap_kubectl(&set);

    set.run_etcdsh("cluster recover");
    check_failure(&set.try_etcdsh(REPLACE), &["--allow runtime_untested"]);
    for command in [REPLACE, RESTORE] {
        check_failure(&set.try_etcdsh(&format!("{command},runtime_untested")), &["--allow selinux_relabel"]);
    }
    assert!(set.list_accessed_members().is_empty());
    assert_eq!(set.list_containers(), containers);

    let forced = set.try_etcdsh(&format!("{REPLACE},runtime_untested,selinux_relabel --wait 15s"));
    check_failure(&forced, &["has not confirmed", "unchanged"]);
    set.check_healthy();
    assert_eq!(set.read_member_id(1), member_id);
}
