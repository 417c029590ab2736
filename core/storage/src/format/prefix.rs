//! Grouping of keys by prefix.

use std::collections::HashMap;

/// Number of prefixes that are counted separately.
pub(super) const MAX_PREFIXES: usize = 100_000;
/// Number of bytes that their names may take.
const MAX_PREFIX_BYTES: usize = 8 << 20;

/// Rule by which keys are grouped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyGrouping {
    /// Separator between the parts of a key.
    pub separator: Vec<u8>,
    /// Number of parts in a prefix.
    pub depth: usize,
    /// Prefix of the keys that are counted.
    pub below: Vec<u8>,
}

impl Default for KeyGrouping {
    fn default() -> Self {
        KeyGrouping { separator: b"/".to_vec(), depth: 2, below: Vec::new() }
    }
}

impl KeyGrouping {
    /// Returns the same grouping for the keys below a prefix. They are grouped by the next level at least.
    #[must_use]
    pub fn for_keys_below(mut self, prefix: Vec<u8>) -> Self {
        let mut rest = prefix.strip_prefix(&*self.separator).unwrap_or(&prefix);
        let mut depth = 1;
        while let Some(part) = self.find_separator(rest) {
            rest = rest.get(part + self.separator.len()..).unwrap_or_default();
            depth += 1;
        }

        if self.depth > 0 {
            self.depth = self.depth.max(depth);
        }
        self.below = prefix;
        self
    }

    /// Returns whether a key is counted.
    pub(super) fn includes_key(&self, key: &[u8]) -> bool {
        key.starts_with(&self.below)
    }

    /// Returns the prefix of a key: its first parts, each followed by the separator. A separator at the beginning of
    /// the key belongs to the first part. The prefix of a key with fewer parts ends with its last separator.
    pub fn prefix_of<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        if self.depth == 0 || self.separator.is_empty() {
            return key.get(..self.below.len()).unwrap_or_default();
        }

        let mut end = if key.starts_with(&self.separator) { self.separator.len() } else { 0 };
        for _ in 0..self.depth {
            let Some(part) = self.find_separator(key.get(end..).unwrap_or_default()) else { break };
            end += part + self.separator.len();
        }
        key.get(..end).unwrap_or_default()
    }

    fn find_separator(&self, bytes: &[u8]) -> Option<usize> {
        match self.separator.as_slice() {
            [byte] => bytes.iter().position(|found| found == byte),
            separator => bytes.windows(separator.len()).position(|window| window == separator),
        }
    }
}

/// One entry for each prefix. Prefixes beyond the first 100,000, or beyond 8 MB of names, share one entry.
#[derive(Debug)]
pub(super) struct PrefixGroups<T> {
    grouping: KeyGrouping,
    names: HashMap<Box<[u8]>, usize>,
    /// The first entry is shared by all prefixes without their own entry.
    entries: Vec<T>,
    bytes: usize,
    most: usize,
}

/// The entry that is shared by all prefixes without their own entry.
pub(super) const SHARED_ENTRY: usize = 0;

impl<T: Default> PrefixGroups<T> {
    pub(super) fn new(grouping: KeyGrouping) -> Self {
        Self::with_max_prefixes(grouping, MAX_PREFIXES)
    }

    pub(super) fn with_max_prefixes(grouping: KeyGrouping, most: usize) -> Self {
        PrefixGroups { grouping, names: HashMap::new(), entries: vec![T::default()], bytes: 0, most }
    }

    /// Returns whether a key is counted.
    pub(super) fn includes_key(&self, key: &[u8]) -> bool {
        self.grouping.includes_key(key)
    }

    /// Returns the number of a key's entry. It never changes.
    pub(super) fn entry_number(&mut self, key: &[u8]) -> usize {
        let prefix = self.grouping.prefix_of(key);
        if let Some(number) = self.names.get(prefix) {
            return *number;
        }

        let bytes = self.bytes.saturating_add(prefix.len());
        if self.names.len() >= self.most || bytes > MAX_PREFIX_BYTES {
            return SHARED_ENTRY;
        }

        let number = self.entries.len();
        self.entries.push(T::default());
        self.names.insert(prefix.into(), number);
        self.bytes = bytes;
        number
    }

    pub(super) fn entry_mut(&mut self, number: usize) -> Option<&mut T> {
        self.entries.get_mut(number)
    }

    /// Returns the entries in the order of their prefixes, and the shared entry.
    pub(super) fn into_entries(self) -> (Vec<(Vec<u8>, T)>, T) {
        let mut names: Vec<_> = self.names.into_iter().collect();
        names.sort_unstable_by_key(|(_, number)| *number);

        let mut entries = self.entries.into_iter();
        let rest = entries.next().unwrap_or_default();
        let mut named: Vec<_> = names.into_iter().map(|(name, _)| name.into()).zip(entries).collect();
        named.sort_unstable_by(|(one, _): &(Vec<u8>, T), (other, _)| one.cmp(other));
        (named, rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("/registry/pods/default/web", "/", 2, "/registry/pods/")]
    #[case("/registry/pods/default/web", "/", 1, "/registry/")]
    #[case("/registry/pods/default/web", "/", 9, "/registry/pods/default/")]
    #[case("registry/pods/x", "/", 2, "registry/pods/")]
    #[case("/registry/x", "/", 2, "/registry/")]
    #[case("/x", "/", 2, "/")]
    #[case("x", "/", 2, "")]
    #[case("", "/", 2, "")]
    #[case("a//b/c", "/", 2, "a//")]
    #[case("//b/c", "/", 1, "//")]
    #[case("a::b::c", "::", 1, "a::")]
    #[case("a:::b", "::", 2, "a::")]
    #[case("/a/b", "/", 0, "")]
    #[case("/a/b", "", 2, "")]
    fn prefix_consists_of_the_first_parts(
        #[case] key: &str,
        #[case] separator: &str,
        #[case] depth: usize,
        #[case] prefix: &str,
    ) {
        let grouping = KeyGrouping { separator: separator.as_bytes().to_vec(), depth, ..KeyGrouping::default() };
        assert_eq!(grouping.prefix_of(key.as_bytes()).escape_ascii().to_string(), prefix);
    }

    #[rstest]
    #[case("/registry/", 2, "/registry/pods/")]
    #[case("/registry/pods/", 2, "/registry/pods/default/")]
    #[case("/registry/po", 2, "/registry/pods/")]
    #[case("/registry/pods/default/", 2, "/registry/pods/default/")]
    #[case("/registry/", 3, "/registry/pods/default/")]
    #[case("/registry/", 1, "/registry/pods/")]
    #[case("/registry/po", 0, "/registry/po")]
    #[case("", 1, "/registry/")]
    fn keys_below_a_prefix_are_grouped_by_the_next_level(
        #[case] below: &str,
        #[case] depth: usize,
        #[case] prefix: &str,
    ) {
        let grouping = KeyGrouping { depth, ..KeyGrouping::default() }.for_keys_below(below.into());
        let key = b"/registry/pods/default/web";
        assert_eq!(grouping.prefix_of(key).escape_ascii().to_string(), prefix);
        assert!(grouping.includes_key(key) && (below.is_empty() || !grouping.includes_key(b"/other")));
    }

    #[test]
    fn prefixes_beyond_the_limit_share_an_entry() {
        let mut groups = PrefixGroups::<u32>::with_max_prefixes(KeyGrouping::default(), 2);
        for key in ["b/1/x", "a/1/y", "b/1/z", "c/1/x", "d/1/x", "a/1/q"] {
            let number = groups.entry_number(key.as_bytes());
            *groups.entry_mut(number).unwrap() += 1;
        }
        assert_eq!(groups.into_entries(), (vec![(b"a/1/".to_vec(), 2), (b"b/1/".to_vec(), 2)], 2));
        let mut groups = PrefixGroups::<u32>::new(KeyGrouping::default());
        let long = [vec![b'x'; MAX_PREFIX_BYTES], b"/y".to_vec()].concat();
        assert!(groups.entry_number(&long) == SHARED_ENTRY && groups.entry_number(b"a/b") != SHARED_ENTRY);
    }
}
