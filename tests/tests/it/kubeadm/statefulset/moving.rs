//! The second example of the guide to moving: from Bitnami's chart to a plain StatefulSet.

use super::*;
use crate::hosts::lifecycle::find_move_command;

#[test]
#[ignore = "slow"]
fn data_move_from_bitnamis_chart_to_a_plain_set() {
    let old = create_with_profile("bitnami auth");
    let new = create_with_profile("plain");
    let granted = old.wait_for_shell("sts etcdctl 0 lease grant 3600");
    let lease = granted.split(' ').nth(1).unwrap();
    old.wait_for_shell(&format!("sts etcdctl 0 put /leased v --lease={lease}; sts etcdctl 0 user add app:word"));

    old.run_shell("sts stop-writer");
    new.run_shell("sts stop-writer");
    let snapshot = new.home.path().join("move.db");
    old.run_etcdsh(&format!("snapshot save {}", snapshot.display()));

    let password = format!("root-password-of-{}", old.namespace);
    new.home.write_file("root.pw", &password);
    new.run_etcdsh(&find_move_command(&new.try_etcdsh("restore cluster move.db"), "root.pw"));
    new.run_etcdsh("profile set user=root password_file=root.pw");
    new.run_etcdsh("health --wait 2min");

    let ask = |line: &str| new.wait_for_shell(&format!("sts etcdctl 2 --user root:{password} {line}"));
    let keys = ask("get /writes/ --prefix --keys-only");
    assert!(old.list_writes().iter().all(|write| keys.contains(&write.key)), "{keys}");
    assert!(ask(&format!("lease timetolive {lease} --keys")).contains("/leased"));
    assert!(ask("user list").contains("app"));
}
