//! Comparison of the keys of two stores, both in the order of keys.

use std::cmp::Ordering;
use std::iter::Peekable;

use crate::format::storage_error::Result;
use crate::format::view::StoredKey;

/// Type of a difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DifferenceKind {
    /// Only the second store has the key.
    Added,
    /// Only the first store has the key.
    Removed,
    /// The value differs.
    Changed,
    /// The value is the same, but revisions or the lease differ.
    Touched,
}

/// A key that differs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyDifference {
    /// Type of the difference.
    pub kind: DifferenceKind,
    /// The key in the first store.
    pub a: Option<StoredKey>,
    /// The key in the second store.
    pub b: Option<StoredKey>,
}

impl KeyDifference {
    fn compare(a: Option<StoredKey>, b: Option<StoredKey>) -> Option<Self> {
        let kind = match (&a, &b) {
            (Some(a), Some(b)) if a == b => return None,
            (Some(a), Some(b)) if a.value == b.value => DifferenceKind::Touched,
            (Some(_), Some(_)) => DifferenceKind::Changed,
            (None, _) => DifferenceKind::Added,
            (_, None) => DifferenceKind::Removed,
        };
        Some(KeyDifference { kind, a, b })
    }

    /// Returns the key.
    pub fn key_name(&self) -> &[u8] {
        self.a.as_ref().or(self.b.as_ref()).map_or(&[], |item| &item.key)
    }
}

/// Compares the keys of a first store with those of a second one, which the caller adds one by one from any source. Both are in the order
/// of keys, and have values.
pub struct KeyComparer<A: Iterator> {
    first: Peekable<A>,
}

impl<A: Iterator<Item = Result<StoredKey>>> KeyComparer<A> {
    /// Starts with the keys of the first store.
    pub fn new(first: A) -> Self {
        KeyComparer { first: first.peekable() }
    }

    /// Adds the next key of the second store, and passes the differences up to it to `tell`. Returns `false` as soon as `tell` does.
    ///
    /// # Errors
    /// The first store cannot be read.
    pub fn add_key(&mut self, item: StoredKey, mut tell: impl FnMut(KeyDifference) -> bool) -> Result<bool> {
        loop {
            let order = match self.first.peek() {
                Some(Ok(first)) => first.key.cmp(&item.key),
                Some(Err(_)) => Ordering::Less,
                None => Ordering::Greater,
            };
            let first = if order.is_le() { self.first.next().transpose()? } else { None };
            if order.is_lt() {
                if !KeyDifference::compare(first, None).is_none_or(&mut tell) {
                    return Ok(false);
                }
            } else {
                return Ok(KeyDifference::compare(first, Some(item)).is_none_or(&mut tell));
            }
        }
    }

    /// Passes the remaining keys of the first store to `tell`, after the last key of the second one.
    ///
    /// # Errors
    /// The first store cannot be read.
    pub fn finish(self, mut tell: impl FnMut(KeyDifference) -> bool) -> Result<()> {
        for first in self.first {
            if !KeyDifference::compare(Some(first?), None).is_none_or(&mut tell) {
                break;
            }
        }
        Ok(())
    }
}
