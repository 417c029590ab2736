//! The manifest of a change log has hashes of the `Debug` output of these types. If a type, a field or a variant is
//! renamed, `backup follow` reports a change of the cluster after an upgrade, and saves a needless base snapshot.

use etcdsh_core::format::schema::{Alarm, AlarmKind, KeyAccess, PermissionRecord, RoleRecord};
use etcdsh_core::id::MemberId;

#[test]
fn members_and_alarms_are_hashed_as_in_c63ae7b() {
    let alarm = Alarm { member_id: MemberId(0xabc), kind: AlarmKind::NoSpace };
    assert_eq!(format!("{alarm:?}"), "Alarm { member_id: abc, kind: NoSpace }");
    assert_eq!(format!("{:?}", [AlarmKind::Corrupt, AlarmKind::Unknown]), "[Corrupt, Unknown]");
}

#[test]
fn roles_are_hashed_as_in_c63ae7b() {
    let permission = PermissionRecord { access: KeyAccess::Read, key: vec![1], range_end: vec![2] };
    assert_eq!(
        format!("{:?}", RoleRecord { name: "app".to_owned(), permissions: vec![permission] }),
        r#"RoleRecord { name: "app", permissions: [PermissionRecord { access: Read, key: [1], range_end: [2] }] }"#
    );
    assert_eq!(format!("{:?}", [KeyAccess::Write, KeyAccess::ReadWrite]), "[Write, ReadWrite]");
}
