//! The keys that a change writes, deletes or restores.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::id::{LeaseId, Revision};
use crate::rpc::{RangeQuery, ReadConsistency, prefix_end};
use crate::units::{KeyBytes, escape_word, printable_text};

/// A key, all keys with a prefix, or a list of keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeySelection {
    /// One key.
    Key(KeyBytes),
    /// All keys that begin with these bytes, which are never empty.
    Prefix(KeyBytes),
    /// These keys, sorted and each once.
    List(Vec<KeyBytes>),
}

impl KeySelection {
    /// Returns the first key, and the end of the range, which is empty for one key. The range of a list has other keys too.
    pub(crate) fn to_range(&self) -> (Vec<u8>, Vec<u8>) {
        match self {
            KeySelection::Key(key) => (key.0.clone(), Vec::new()),
            KeySelection::Prefix(prefix) => (prefix.0.clone(), prefix_end(&prefix.0)),
            KeySelection::List(keys) => {
                (self.first_key().to_vec(), keys.last().map(|last| [&last.0[..], &[0]].concat()).unwrap_or_default())
            }
        }
    }

    /// Returns ranges with exactly the selected keys.
    pub(crate) fn list_ranges(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        match self {
            KeySelection::List(keys) => keys.iter().map(|key| (key.0.clone(), Vec::new())).collect(),
            _ => vec![self.to_range()],
        }
    }

    /// Returns the lowest key that can be selected. A user who may read the selection may read it.
    pub(crate) fn first_key(&self) -> &[u8] {
        match self {
            KeySelection::Key(key) | KeySelection::Prefix(key) => &key.0,
            KeySelection::List(keys) => keys.first().map_or(&[], |key| &key.0),
        }
    }

    /// Returns whether a key is selected.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        match self {
            KeySelection::Key(only) => only.0 == key,
            KeySelection::Prefix(prefix) => key.starts_with(&prefix.0),
            KeySelection::List(keys) => keys.binary_search_by(|listed| listed.0.as_slice().cmp(key)).is_ok(),
        }
    }

    /// Returns the cheapest query for the newest revision, or for whether an older one is readable.
    pub(crate) fn to_probe(&self, revision: Revision) -> RangeQuery {
        RangeQuery { end: Vec::new(), count_only: true, ..self.to_query(revision, true) }
    }

    /// Returns the query for the keys at a revision, or at the newest if it is 0.
    pub(crate) fn to_query(&self, revision: Revision, keys_only: bool) -> RangeQuery {
        let (key, end) = self.to_range();
        let consistency = ReadConsistency::Linearizable;
        RangeQuery { key, end, revision: revision.0, limit: 0, keys_only, count_only: false, consistency }
    }

    /// Returns the key or the prefix for messages.
    pub(crate) fn label(&self) -> String {
        match self {
            KeySelection::Key(key) => label_key(&key.0),
            KeySelection::Prefix(prefix) => format!("{}*", label_key(&prefix.0)),
            KeySelection::List(_) => format!("the list {}, …", label_key(self.first_key())),
        }
    }

    /// Returns the arguments that select the keys in a command.
    pub(crate) fn to_arguments(&self) -> String {
        let quote = |key: &KeyBytes| match printable_text(&key.0) {
            Some(text) => crate::units::quote_argument(text),
            None => "…".to_owned(),
        };
        match self {
            KeySelection::Key(key) => quote(key),
            KeySelection::Prefix(prefix) => format!("--prefix {}", quote(prefix)),
            KeySelection::List(_) => "KEY".to_owned(),
        }
    }
}

/// Maximum number of characters of a key in a message.
const MAX_LABEL: usize = 80;

/// Returns a key for messages: its text, or hex digits if it is not printable. A long key is cut.
pub(crate) fn label_key(key: &[u8]) -> String {
    // A backtick would begin a command.
    let text = match printable_text(key) {
        Some(text) => escape_word(text).replace('`', "\\u{60}"),
        None => key.iter().take(MAX_LABEL).fold("0x".to_owned(), |text, byte| format!("{text}{byte:02x}")),
    };
    match text.char_indices().nth(MAX_LABEL) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text,
    }
}

/// The affected keys, as they were when the change was planned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedKeys {
    /// Revision at which they were read.
    pub revision: Revision,
    /// Number of keys to change.
    pub count: i64,
    /// The first of them.
    pub first: Vec<KeyBytes>,
    /// Revision of the last change, if it is one key that exists.
    pub mod_revision: Option<Revision>,
    /// The use by Kubernetes, if a key has one.
    pub kubernetes: Option<super::guard::KubernetesUse>,
}

impl ObservedKeys {
    /// Describes the number of keys and the first of them.
    pub(crate) fn describe(&self) -> String {
        let names = self.first.iter().map(|key| label_key(&key.0)).collect::<Vec<_>>().join(", ");
        match usize::try_from(self.count) {
            Ok(1) => format!("1 key: {names}"),
            Ok(count) if count > self.first.len() => format!("{count} keys: {names}, …"),
            _ => format!("{} keys: {names}", self.count),
        }
    }
}

/// The value that a change writes. It has no `Serialize`, and its `Debug` hides it: a value may be a secret, and no journal holds one.
#[derive(Clone, PartialEq, Eq)]
pub struct NewValue {
    /// The value.
    pub(crate) value: Arc<[u8]>,
    /// The lease to attach.
    pub(crate) lease: Option<LeaseId>,
}

impl std::fmt::Debug for NewValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NewValue({} bytes)", self.value.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selections_survive_the_journal() {
        for key in [&b"/a"[..], b"/a\xff\x00", b"[1]"] {
            let key = KeyBytes(key.to_vec());
            for selection in [KeySelection::Key(key.clone()), KeySelection::Prefix(key.clone())] {
                let text = serde_json::to_string(&selection).unwrap();
                assert_eq!(serde_json::from_str::<KeySelection>(&text).unwrap(), selection, "{text}");
            }
        }
    }

    #[test]
    fn keys_in_messages_are_short_and_harmless() {
        assert_eq!(label_key(b"/a`health`\n"), "/a\\u{60}health\\u{60}\\n");
        assert_eq!(label_key(&[0xff, 0]), "0xff00");
        assert_eq!(label_key(&[b'x'; 500]).chars().count(), MAX_LABEL + 1);
        let value = NewValue { value: b"secret"[..].into(), lease: None };
        assert_eq!(format!("{value:?}"), "NewValue(6 bytes)");
    }
}
