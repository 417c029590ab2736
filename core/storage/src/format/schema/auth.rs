//! The buckets `auth`, `authUsers` and `authRoles`.
//!
//! | key of `auth` | value |
//! | ------------- | --- |
//! | `authEnabled` | one byte, 1 or 0 |
//! | `authRevision` | 8 bytes big-endian |
//!
//! | field of a user | type | |
//! | --------------- | ---- | --- |
//! | 1 | bytes | name, which is the row's key too |
//! | 2 | bytes | bcrypt hash of the password, which is not kept here |
//! | 3 | repeated string | roles |
//! | 4 | message | 1: bool, whether the user has no password and authenticates with a certificate |
//!
//! | field of a role | type | |
//! | --------------- | ---- | --- |
//! | 1 | bytes | name, which is the row's key too |
//! | 2 | repeated message | 1: enum 0 READ, 1 WRITE, 2 READWRITE; 2: key; 3: range end |
//!
//! Source: etcd's `api/authpb/auth.proto`.

use zeroize::Zeroizing;

use super::record_error::{RecordError, message_error, parse_text};
use crate::format::bolt::{BoltFile, PageSet, TreeWalk};
use crate::format::proto::{MessageField, ProtobufError, read_fields};
use crate::format::storage_error::{self, StorageError};

/// A user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserRecord {
    /// Name.
    pub name: String,
    /// True if the user has a password. Its hash is not kept.
    pub has_password: bool,
    /// Roles.
    pub roles: Vec<String>,
    /// True if the user authenticates with a certificate instead.
    pub no_password: bool,
}

/// A role.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RoleRecord {
    /// Name.
    pub name: String,
    /// Permissions.
    pub permissions: Vec<PermissionRecord>,
}

/// Permission of a role.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PermissionRecord {
    /// Permitted access.
    pub access: KeyAccess,
    /// Key, or first key of a range.
    pub key: Vec<u8>,
    /// End of the range. Empty for a single key, one zero byte for all keys from `key` on.
    pub range_end: Vec<u8>,
}

crate::choice! {
    /// Type of access to keys.
    pub enum KeyAccess {
        /// Read.
        Read = "read",
        /// Write.
        Write = "write",
        /// Read and write.
        ReadWrite = "readwrite",
    }
}

impl KeyAccess {
    /// Converts etcd's number of a permission type.
    pub fn from_number(number: u64) -> Option<Self> {
        match number {
            0 => Some(KeyAccess::Read),
            1 => Some(KeyAccess::Write),
            2 => Some(KeyAccess::ReadWrite),
            _ => None,
        }
    }
}

/// Returns the bcrypt hash of a user's password, if the user exists and has one. It is read only to check a password.
///
/// # Errors
/// A page or the record of the user is damaged.
pub fn read_password_hash(image: &BoltFile, user: &str) -> storage_error::Result<Option<Zeroizing<String>>> {
    let Some(bucket) = image.find_bucket(b"authUsers")? else { return Ok(None) };
    let mut visited = PageSet::new(image.active_meta().pages);
    let mut walk = TreeWalk::new(image, &bucket, &mut visited, None);
    while let Some(row) = walk.next_row()? {
        if row.key != user.as_bytes() {
            continue;
        }
        let mut hash = Zeroizing::new(String::new());
        let read = for_each_field("the user", row.value, |field| {
            if field.number == 2 {
                *hash = parse_text("the password", field_bytes("the user", field)?)?;
            }
            Ok(())
        });
        // 3.4 stores a password even for a user who may not log in with one.
        let user = read.and_then(|()| UserRecord::parse(row.key, row.value));
        let user = user.map_err(|problem| StorageError::new(image.row_location(&bucket.name, &row), problem))?;
        return Ok(Some(hash).filter(|hash| !hash.is_empty() && !user.no_password));
    }
    Ok(None)
}

/// Returns the memory that the roles of a user or the permissions of a role take in addition to their own bytes.
pub(super) fn list_overhead(bucket: &[u8], value: &[u8]) -> usize {
    let (number, size) = match bucket {
        b"authUsers" => (3, size_of::<String>()),
        _ => (2, size_of::<PermissionRecord>()),
    };
    let listed = read_fields(value).filter(|field| field.is_ok_and(|field| field.number == number));
    listed.count().saturating_mul(size)
}

impl UserRecord {
    pub(super) fn parse(key: &[u8], value: &[u8]) -> Result<Self, RecordError> {
        let mut user = UserRecord::default();
        for_each_field("the user", value, |field| {
            match field.number {
                1 => user.name = parse_name(key, field_bytes("the user", field)?)?,
                2 => user.has_password = !field_bytes("the user", field)?.is_empty(),
                3 => user.roles.push(parse_text("the name of a role", field_bytes("the user", field)?)?),
                4 => for_each_field("the user", field_bytes("the user", field)?, |option| {
                    user.no_password |= option.number == 1 && option.as_u64().map_err(message_error("the user"))? != 0;
                    Ok(())
                })?,
                _ => {}
            }
            Ok(())
        })?;
        if user.name.is_empty() { parse_name(key, b"").map(|_| user) } else { Ok(user) }
    }
}

impl RoleRecord {
    pub(super) fn parse(key: &[u8], value: &[u8]) -> Result<Self, RecordError> {
        let mut role = RoleRecord::default();
        for_each_field("the role", value, |field| {
            match field.number {
                1 => role.name = parse_name(key, field_bytes("the role", field)?)?,
                2 => role.permissions.push(parse_permission(field_bytes("the role", field)?)?),
                _ => {}
            }
            Ok(())
        })?;
        if role.name.is_empty() { parse_name(key, b"").map(|_| role) } else { Ok(role) }
    }
}

fn parse_permission(value: &[u8]) -> Result<PermissionRecord, RecordError> {
    let (mut access, mut key, mut range_end) = (KeyAccess::Read, Vec::new(), Vec::new());
    for_each_field("the permission", value, |field| {
        match field.number {
            1 => {
                let found = field.as_u64().map_err(message_error("the permission"))?;
                access =
                    KeyAccess::from_number(found).ok_or(RecordError::Unknown { what: "the permission type", found })?;
            }
            2 => key = field_bytes("the permission", field)?.to_vec(),
            3 => range_end = field_bytes("the permission", field)?.to_vec(),
            _ => {}
        }
        Ok(())
    })?;
    Ok(PermissionRecord { access, key, range_end })
}

fn for_each_field<'v>(
    what: &'static str,
    value: &'v [u8],
    mut take: impl FnMut(MessageField<'v>) -> Result<(), RecordError>,
) -> Result<(), RecordError> {
    read_fields(value).try_for_each(|field| take(field.map_err(message_error(what))?))
}

fn field_bytes<'v>(what: &'static str, field: MessageField<'v>) -> Result<&'v [u8], RecordError> {
    field.as_bytes().map_err(|source: ProtobufError| message_error(what)(source))
}

/// Checks that the name in a value is the one in the row's key.
fn parse_name(key: &[u8], found: &[u8]) -> Result<String, RecordError> {
    if key != found {
        let escape = crate::format::storage_error::escape_name;
        return Err(RecordError::Mismatch { key: escape(key), found: escape(found) });
    }
    parse_text("the name", found)
}

impl PermissionRecord {
    /// Returns true if the permission is for exactly these keys. etcd stores "all keys" with an empty first key or a zero byte.
    pub fn covers_exactly(&self, key: &[u8], range_end: &[u8]) -> bool {
        let is_first = |key: &[u8]| matches!(key, [] | [0]);
        self.range_end == range_end && (self.key == key || (range_end == [0] && is_first(&self.key) && is_first(key)))
    }
}
