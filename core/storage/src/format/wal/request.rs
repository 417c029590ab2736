//! The type of the request in a WAL entry. It is the number of the one field that is set, apart from the header and ID of the
//! request. Source: etcd's `etcdserverpb/raft_internal.proto`.

use super::record_content::{EntryKind, WalEntry};
use crate::format::proto::{FieldContent, read_fields};

/// The fields that every request may have: its header and its ID.
const COMMON_FIELDS: [u32; 2] = [100, 1];
/// Field numbers with etcd's field names.
const REQUEST_NAMES: [(u32, &str); 31] = [
    (2, "v2"),
    (3, "range"),
    (4, "put"),
    (5, "delete_range"),
    (6, "txn"),
    (7, "compaction"),
    (8, "lease_grant"),
    (9, "lease_revoke"),
    (10, "alarm"),
    (11, "lease_checkpoint"),
    (1000, "auth_enable"),
    (1011, "auth_disable"),
    (1012, "authenticate"),
    (1013, "auth_status"),
    (1100, "auth_user_add"),
    (1101, "auth_user_delete"),
    (1102, "auth_user_get"),
    (1103, "auth_user_change_password"),
    (1104, "auth_user_grant_role"),
    (1105, "auth_user_revoke_role"),
    (1106, "auth_user_list"),
    (1107, "auth_role_list"),
    (1200, "auth_role_add"),
    (1201, "auth_role_delete"),
    (1202, "auth_role_get"),
    (1203, "auth_role_grant_permission"),
    (1204, "auth_role_revoke_permission"),
    (1300, "cluster_version_set"),
    (1301, "cluster_member_attr_set"),
    (1302, "downgrade_info_set"),
    (9900, "downgrade_version_test"),
];
/// An entry without data, from the election of a leader.
const EMPTY_ENTRY: &str = "empty";
/// A request that this version does not know.
const UNKNOWN_REQUEST: &str = "unknown";
/// A request of the v2 API, which older versions wrote as a message of its own.
const V2_REQUEST: &str = "v2_request";
/// The field with the method of such a message, as text. No other request has text in this field.
const V2_METHOD_FIELD: u32 = 2;
/// The field with the path of the request.
const V2_PATH_FIELD: u32 = 3;
/// The field in which newer versions wrap such a message.
const WRAPPED_V2_FIELD: u32 = 2;

/// Returns the name of the request in the data of a normal entry.
pub fn request_name(data: &[u8]) -> &'static str {
    if data.is_empty() {
        return EMPTY_ENTRY;
    }
    let mut name = UNKNOWN_REQUEST;
    for field in read_fields(data) {
        let Ok(field) = field else { return UNKNOWN_REQUEST };
        if COMMON_FIELDS.contains(&field.number) || name != UNKNOWN_REQUEST {
            continue;
        }
        name =
            REQUEST_NAMES.iter().find(|(number, _)| *number == field.number).map_or(UNKNOWN_REQUEST, |(_, name)| name);
        if let (V2_METHOD_FIELD, FieldContent::Bytes(b"PUT" | b"POST" | b"GET" | b"DELETE" | b"QGET" | b"SYNC")) =
            (field.number, field.content)
        {
            name = V2_REQUEST;
        }
    }
    name
}

/// Returns whether a request changes keys, users or roles. Other writes, such as leases and compactions, are no loss without
/// those. Also, etcd 3.4 does not record that it applied them.
pub(super) fn is_data_write(data: &[u8]) -> bool {
    const ONLY_READ: [&str; 6] =
        ["authenticate", "auth_status", "auth_user_get", "auth_user_list", "auth_role_get", "auth_role_list"];
    let name = request_name(data);
    ["put", "delete_range", "txn"].contains(&name) || (name.starts_with("auth_") && !ONLY_READ.contains(&name))
}

/// Returns whether an entry is a user's request to the v2 API. Up to 3.5, etcd itself wrote member attributes and the cluster
/// version with such requests. etcd 3.6 understands only those.
pub fn is_v2_user_request(entry: &WalEntry<'_>) -> bool {
    let field = |data, number: u32| {
        read_fields(data)
            .flatten()
            .find(|field| field.number == number)
            .and_then(|field| field.as_bytes().ok())
            .unwrap_or_default()
    };
    let request = match request_name(entry.data) {
        _ if entry.kind != EntryKind::Normal => return false,
        "v2" => field(entry.data, WRAPPED_V2_FIELD),
        V2_REQUEST => entry.data,
        _ => return false,
    };
    let path = field(request, V2_PATH_FIELD);
    let is_members = path.starts_with(b"/0/members/") && path.ends_with(b"/attributes");
    field(request, V2_METHOD_FIELD) != b"PUT" || !(is_members || path == b"/0/version")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case(b"", "empty")]
    #[case(b"\x22\x00", "put")]
    #[case(b"\x08\x07\x32\x00", "txn")]
    #[case(b"\xa2\x06\x02\x08\x01\xaa\x51\x00", "cluster_member_attr_set")]
    #[case(b"\x08\x07\x12\x03PUT\x1a\x02/a", "v2_request")]
    #[case(b"\x08\x07", "unknown")]
    #[case(b"\xff", "unknown")]
    fn request_is_named(#[case] data: &[u8], #[case] name: &str) {
        assert_eq!(request_name(data), name);
    }

    #[rstest]
    #[case(b"\x08\x07\x12\x03PUT\x1a\x06/1/foo\x22\x01a", true)]
    #[case(b"\x08\x07\x12\x06DELETE\x1a\x0a/0/version", true)]
    #[case(b"\x08\x07\x12\x03PUT\x1a\x0a/0/version\x22\x053.5.0", false)]
    #[case(b"\x08\x07\x12\x03PUT\x1a\x18/0/members/8e/attributes", false)]
    #[case(b"\x12\x0d\x12\x03PUT\x1a\x06/1/foo", true)]
    #[case(b"\x12\x11\x12\x03PUT\x1a\x0a/0/version", false)]
    #[case(b"\x22\x00", false)]
    #[case(b"", false)]
    fn v2_requests_of_users_are_detected(#[case] data: &[u8], #[case] uses: bool) {
        let entry = |kind| WalEntry { kind, term: 1, index: 1, data };
        assert_eq!(
            [EntryKind::Normal, EntryKind::ConfChange].map(|kind| is_v2_user_request(&entry(kind))),
            [uses, false]
        );
    }
}
