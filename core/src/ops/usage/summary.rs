//! The summary of `usage`, which accounts for the part of the database that its rows do not show.

use etcdsh_base::screen::join_with_and;

use crate::ops::prelude::*;

/// The size below which a database is not worth any advice.
const SMALL_DATABASE: i64 = 1_000_000;

/// The size of a database, and the part of it in free pages.
#[derive(Clone, Copy)]
pub(super) struct DatabaseSpace {
    pub(super) size: i64,
    pub(super) free: i64,
}

/// The sizes of the keys that were read.
#[derive(Clone, Copy)]
pub(super) struct CountedKeys {
    pub(super) live: i64,
    /// The size of their old revisions, which only a file shows.
    pub(super) old: Option<i64>,
    pub(super) has_prefix: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DatabasePart {
    LiveKeys,
    OldRevisions,
    FreePages,
    Overhead,
    OldRevisionsAndOverhead,
    /// The remainder if only a prefix was read.
    Unread,
}

impl DatabasePart {
    fn describe(self, has_prefix: bool) -> &'static str {
        match self {
            DatabasePart::LiveKeys if has_prefix => "live keys with this prefix",
            DatabasePart::LiveKeys => "live keys",
            DatabasePart::OldRevisions if has_prefix => "their old revisions",
            DatabasePart::OldRevisions => "old revisions",
            DatabasePart::FreePages => "free pages",
            DatabasePart::Overhead => "overhead",
            DatabasePart::OldRevisionsAndOverhead => "old revisions and overhead",
            DatabasePart::Unread => "other keys, old revisions and overhead",
        }
    }

    fn suggest_command(self) -> &'static str {
        match self {
            DatabasePart::LiveKeys => "A higher `--depth` divides the live keys further.",
            DatabasePart::OldRevisions => "On a running cluster, `compact` and then `defrag` free the old revisions.",
            DatabasePart::FreePages => "etcd reuses free pages, and `defrag` releases them.",
            DatabasePart::Overhead => "Overhead includes leases, and partly filled pages, which `defrag` packs.",
            DatabasePart::OldRevisionsAndOverhead => {
                "`top keys` shows what is being rewritten, and `usage --db FILE` the old revisions in a snapshot; \
                 `compact` and then `defrag` free them."
            }
            DatabasePart::Unread => "`usage` without `--prefix` counts the other keys too.",
        }
    }
}

fn divide_database(space: DatabaseSpace, keys: CountedKeys) -> Vec<(DatabasePart, i64)> {
    let mut parts = vec![(DatabasePart::LiveKeys, keys.live)];
    parts.extend(keys.old.map(|old| (DatabasePart::OldRevisions, old)));
    parts.push((DatabasePart::FreePages, space.free));

    let remainder = if keys.has_prefix {
        DatabasePart::Unread
    } else if keys.old.is_some() {
        DatabasePart::Overhead
    } else {
        DatabasePart::OldRevisionsAndOverhead
    };
    // The size that a member reports lags behind its newest writes.
    let left = parts.iter().fold(space.size, |left, (_, size)| left.saturating_sub(*size));
    parts.push((remainder, left.max(0)));
    parts
}

/// Lists the parts of a database, with the command that explains or frees the largest.
pub(super) fn describe_database(space: DatabaseSpace, keys: CountedKeys) -> String {
    let parts = divide_database(space, keys);

    let mut total = 0_i64;
    let mut texts = Vec::new();
    for (part, size) in &parts {
        total = total.saturating_add(*size);
        texts.push(format!("{} in {}", ByteSize(*size), part.describe(keys.has_prefix)));
    }
    let sizes = format!("The database takes {}: {}.", ByteSize(total), join_with_and(&texts));

    match parts.iter().max_by_key(|(_, size)| *size) {
        Some((largest, _)) if total >= SMALL_DATABASE => format!("{sizes} {}", largest.suggest_command()),
        _ => sizes,
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::DatabasePart::*;
    use super::*;

    #[rstest]
    #[case::cluster(10, None, false, &[(LiveKeys, 10), (FreePages, 20), (OldRevisionsAndOverhead, 70)])]
    #[case::prefix(10, None, true, &[(LiveKeys, 10), (FreePages, 20), (Unread, 70)])]
    #[case::file(10, Some(65), false, &[(LiveKeys, 10), (OldRevisions, 65), (FreePages, 20), (Overhead, 5)])]
    #[case::prefix_in_file(10, Some(5), true, &[(LiveKeys, 10), (OldRevisions, 5), (FreePages, 20), (Unread, 65)])]
    #[case::outdated_size(90, None, false, &[(LiveKeys, 90), (FreePages, 20), (OldRevisionsAndOverhead, 0)])]
    fn parts_cover_the_database(
        #[case] live: i64,
        #[case] old: Option<i64>,
        #[case] has_prefix: bool,
        #[case] expected: &[(DatabasePart, i64)],
    ) {
        let space = DatabaseSpace { size: 100, free: 20 };
        assert_eq!(divide_database(space, CountedKeys { live, old, has_prefix }), expected);
    }
}
