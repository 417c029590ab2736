//! The type of the request in a WAL entry. It is the number of the one field that is set, apart from the header and ID
//! of the request. Source: etcd's `etcdserverpb/raft_internal.proto`.

use super::{EntryKind, WalEntry};
use crate::format::proto::{FieldContent, MessageField, read_fields};
use crate::version::Version;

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
/// The field with its value.
const V2_VALUE_FIELD: u32 = 4;
/// The field in which newer versions wrap such a message.
const WRAPPED_V2_FIELD: u32 = 2;

// The fields of a request.
const PUT_REQUEST: u32 = 4;
const DELETE_REQUEST: u32 = 5;
const TXN_REQUEST: u32 = 6;
const LEASE_GRANT_REQUEST: u32 = 8;
const LEASE_REVOKE_REQUEST: u32 = 9;
const CLUSTER_VERSION_REQUEST: u32 = 1300;

// The fields of a transaction, and of its operations.
const TXN_COMPARE: u32 = 1;
const TXN_SUCCESS: u32 = 2;
const TXN_FAILURE: u32 = 3;
const PUT_OPERATION: u32 = 2;
const DELETE_OPERATION: u32 = 3;
const TXN_OPERATION: u32 = 4;

// The fields of a put or a deletion.
const KEY_FIELD: u32 = 1;
const VALUE_FIELD: u32 = 2;
const RANGE_END_FIELD: u32 = 2;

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

        if field.number == V2_METHOD_FIELD
            && let FieldContent::Bytes(b"PUT" | b"POST" | b"GET" | b"DELETE" | b"QGET" | b"SYNC") = field.content
        {
            name = V2_REQUEST;
        } else if let Some((_, known)) = REQUEST_NAMES.iter().find(|(number, _)| *number == field.number) {
            name = known;
        }
    }
    name
}

/// Returns whether a request changes keys, users or roles. Losing only other writes, such as leases and compactions,
/// loses no data. Also, etcd 3.4 does not record that it applied them.
pub(super) fn is_data_write(data: &[u8]) -> bool {
    const ONLY_READ: [&str; 6] =
        ["authenticate", "auth_status", "auth_user_get", "auth_user_list", "auth_role_get", "auth_role_list"];
    let name = request_name(data);
    let changes_keys = ["put", "delete_range", "txn"].contains(&name);
    let changes_auth = name.starts_with("auth_") && !ONLY_READ.contains(&name);
    changes_keys || changes_auth
}

/// Lists the bytes of each field with this number.
fn list_parts(message: &[u8], number: u32) -> impl Iterator<Item = &[u8]> {
    let parts = read_fields(message).flatten().filter(move |field| field.number == number);
    parts.filter_map(|field| field.as_bytes().ok())
}

/// Lists the operations of both branches of a transaction.
fn list_operations(txn: &[u8]) -> impl Iterator<Item = &[u8]> {
    list_parts(txn, TXN_SUCCESS).chain(list_parts(txn, TXN_FAILURE))
}

fn find_field(message: &[u8], number: u32) -> Option<MessageField<'_>> {
    read_fields(message).flatten().find(|field| field.number == number)
}

/// Lists the keys and values that a request puts, in a transaction if its comparisons hold.
pub fn list_puts(data: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let of_txn = list_parts(data, TXN_REQUEST)
        .flat_map(|txn| list_parts(txn, TXN_SUCCESS))
        .flat_map(|operation| list_parts(operation, PUT_OPERATION));
    let read_part = |put, number| list_parts(put, number).next().unwrap_or_default();
    list_parts(data, PUT_REQUEST).chain(of_txn).map(move |put| (read_part(put, KEY_FIELD), read_part(put, VALUE_FIELD)))
}

/// Returns whether a request puts this key and value in any branch of its transactions. A put without a value may keep
/// the old one.
pub fn may_put(data: &[u8], key: &[u8], value: &[u8]) -> bool {
    let mut puts: Vec<_> = list_parts(data, PUT_REQUEST).collect();
    let mut txns: Vec<_> = list_parts(data, TXN_REQUEST).collect();
    while let Some(txn) = txns.pop() {
        for operation in list_operations(txn) {
            puts.extend(list_parts(operation, PUT_OPERATION));
            txns.extend(list_parts(operation, TXN_OPERATION));
        }
    }

    puts.into_iter()
        .any(|put| list_parts(put, KEY_FIELD).eq([key]) && list_parts(put, VALUE_FIELD).all(|own| own == value))
}

/// Returns whether a request puts a key whatever the store contains: it has no comparison, and only puts of a key and a
/// value.
pub(in crate::format) fn always_puts(data: &[u8]) -> bool {
    match request_name(data) {
        "put" => list_parts(data, PUT_REQUEST).any(is_plain_put),
        "txn" => list_parts(data, TXN_REQUEST).any(is_plain_txn),
        _ => false,
    }
}

/// Returns whether a put has only a key and a value, and no lease or option.
fn is_plain_put(put: &[u8]) -> bool {
    read_fields(put).flatten().all(|field| field.number <= VALUE_FIELD)
}

/// Returns whether a transaction has no comparison, and consists of plain puts.
fn is_plain_txn(txn: &[u8]) -> bool {
    list_parts(txn, TXN_COMPARE).next().is_none()
        && list_parts(txn, TXN_SUCCESS).next().is_some()
        && list_parts(txn, TXN_SUCCESS).all(|operation| list_parts(operation, PUT_OPERATION).any(is_plain_put))
}

/// Returns the cluster version that an entry sets.
pub(in crate::format) fn read_cluster_version(entry: &WalEntry<'_>) -> Option<Version> {
    let text = match read_v2_request(entry) {
        Some((b"PUT", b"/0/version")) => list_parts(entry.data, V2_VALUE_FIELD).next()?,
        _ => list_parts(list_parts(entry.data, CLUSTER_VERSION_REQUEST).next()?, 1).next()?,
    };
    Version::parse(std::str::from_utf8(text).ok()?)
}

/// A request that grants or revokes a lease.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct LeaseRequest {
    pub(super) id: u64,
    pub(super) is_grant: bool,
}

/// Decodes a request if it grants or revokes a lease.
pub(super) fn read_lease_change(data: &[u8]) -> Option<LeaseRequest> {
    const GRANTED_ID_FIELD: u32 = 2;
    const REVOKED_ID_FIELD: u32 = 1;
    let read_id = |request, number| find_field(list_parts(data, request).next()?, number)?.as_u64().ok();

    if let Some(id) = read_id(LEASE_GRANT_REQUEST, GRANTED_ID_FIELD) {
        return Some(LeaseRequest { id, is_grant: true });
    }
    let id = read_id(LEASE_REVOKE_REQUEST, REVOKED_ID_FIELD)?;
    Some(LeaseRequest { id, is_grant: false })
}

/// Returns whether a request can change no other keys than these.
pub(super) fn writes_only(data: &[u8], keys: &[&str]) -> bool {
    match request_name(data) {
        "put" => list_parts(data, PUT_REQUEST).all(|put| names_one_of(put, keys)),
        "delete_range" => list_parts(data, DELETE_REQUEST).all(|deletion| deletes_one_of(deletion, keys)),
        "txn" => list_parts(data, TXN_REQUEST).flat_map(list_operations).all(|operation| changes_only(operation, keys)),
        _ => false,
    }
}

/// Returns whether an operation of a transaction can change no other keys than these. It is a range, a put, a deletion
/// or another transaction.
fn changes_only(operation: &[u8], keys: &[&str]) -> bool {
    list_parts(operation, PUT_OPERATION).all(|put| names_one_of(put, keys))
        && list_parts(operation, DELETE_OPERATION).all(|deletion| deletes_one_of(deletion, keys))
        && list_parts(operation, TXN_OPERATION).next().is_none()
}

fn names_one_of(request: &[u8], keys: &[&str]) -> bool {
    list_parts(request, KEY_FIELD).any(|named| keys.iter().any(|key| key.as_bytes() == named))
}

fn deletes_one_of(deletion: &[u8], keys: &[&str]) -> bool {
    names_one_of(deletion, keys) && list_parts(deletion, RANGE_END_FIELD).all(<[u8]>::is_empty)
}

/// Returns the method and the path of a request to the v2 store.
fn read_v2_request<'e>(entry: &WalEntry<'e>) -> Option<(&'e [u8], &'e [u8])> {
    if entry.kind != EntryKind::Normal {
        return None;
    }

    let read_bytes =
        |message, number| find_field(message, number).and_then(|field| field.as_bytes().ok()).unwrap_or_default();
    let request = match request_name(entry.data) {
        "v2" => read_bytes(entry.data, WRAPPED_V2_FIELD),
        V2_REQUEST => entry.data,
        _ => return None,
    };
    Some((read_bytes(request, V2_METHOD_FIELD), read_bytes(request, V2_PATH_FIELD)))
}

/// Returns whether an entry is a user's request to the v2 API. Up to 3.5, etcd itself wrote member attributes and the
/// cluster version with such requests. etcd 3.6 understands only those.
pub fn is_v2_user_request(entry: &WalEntry<'_>) -> bool {
    let Some((method, path)) = read_v2_request(entry) else { return false };
    let is_attributes = path.starts_with(b"/0/members/") && path.ends_with(b"/attributes");
    let is_from_etcd = method == b"PUT" && (is_attributes || path == b"/0/version");
    !is_from_etcd
}

/// Returns whether an entry writes a key or a user of the v2 API. A health check of etcd 3.4 only reads there.
pub(in crate::format) fn is_v2_write(entry: &WalEntry<'_>) -> bool {
    read_v2_request(entry).is_some_and(|(method, path)| matches!(method, b"PUT" | b"POST") && !path.starts_with(b"/0/"))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::put(b"\x22\x03\x0a\x01k", true)]
    #[case::other_put(b"\x22\x03\x0a\x01x", false)]
    #[case::deletion(b"\x2a\x03\x0a\x01k", true)]
    #[case::deletion_of_range(b"\x2a\x06\x0a\x01k\x12\x01z", false)]
    #[case::txn(b"\x32\x0e\x12\x05\x12\x03\x0a\x01k\x1a\x05\x0a\x03\x0a\x01x", true)]
    #[case::txn_with_other_put(b"\x32\x07\x1a\x05\x12\x03\x0a\x01x", false)]
    #[case::nested_txn(b"\x32\x04\x12\x02\x22\x00", false)]
    fn request_for_one_key_is_recognized(#[case] data: &[u8], #[case] is_own: bool) {
        assert_eq!(writes_only(data, &["k"]), is_own);
    }

    #[rstest]
    #[case::same_value(b"\x22\x06\x0a\x01k\x12\x01v", true)]
    #[case::value_in_the_key(b"\x22\x07\x0a\x02kv\x12\x01x", false)]
    #[case::other_value(b"\x22\x06\x0a\x01k\x12\x01x", false)]
    #[case::kept_value(b"\x22\x05\x0a\x01k\x28\x01", true)]
    #[case::nested_failure_branch(b"\x32\x0b\x1a\x09\x22\x07\x1a\x05\x12\x03\x0a\x01k", true)]
    #[case::deletion(b"\x2a\x03\x0a\x01k", false)]
    fn put_is_found_in_any_branch(#[case] data: &[u8], #[case] is_found: bool) {
        assert_eq!(may_put(data, b"k", b"v"), is_found);
    }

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
