//! The client that changed an object last, according to its `managedFields`.

use serde::Deserialize;

use super::decode::{decode_text, find_bytes, find_number};
use super::stored_value::StoredValue;
use crate::format::proto::read_fields;

/// The number of `managedFields` in the metadata.
const MANAGED_FIELDS: u32 = 17;

/// Returns the manager with the newest entry. Times have whole seconds, so a tie goes to the later entry.
pub fn find_last_manager(value: &[u8]) -> Option<String> {
    match StoredValue::parse(value) {
        StoredValue::Protobuf { message, .. } => find_in_message(message),
        StoredValue::Json(text) => {
            let object: ManagedObject = serde_json::from_slice(text).ok()?;
            // API servers write all times in UTC, so their texts are in order.
            object.metadata.managed_fields.into_iter().max_by(|one, other| one.time.cmp(&other.time))?.manager
        }
        StoredValue::Cbor | StoredValue::Encrypted { .. } | StoredValue::Unreadable => None,
    }
}

fn find_in_message(message: &[u8]) -> Option<String> {
    let metadata = find_bytes(message, 1).ok()??;

    let mut manager = None;
    let mut newest = None;
    for field in read_fields(metadata) {
        let field = field.ok()?;
        if field.number != MANAGED_FIELDS {
            continue;
        }

        let entry = field.as_bytes().ok()?;
        let time = find_bytes(entry, 4).ok()?.unwrap_or_default();
        let seconds = find_number(time, 1).ok()?;
        if seconds >= newest {
            newest = seconds;
            manager = find_bytes(entry, 1).ok()?.map(decode_text);
        }
    }
    manager
}

#[derive(Deserialize)]
struct ManagedObject {
    metadata: ManagedMetadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ManagedMetadata {
    managed_fields: Vec<ManagerEntry>,
}

#[derive(Deserialize)]
struct ManagerEntry {
    manager: Option<String>,
    time: Option<String>,
}
