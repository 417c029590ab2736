//! Errors of a watch.

use crate::error::{Error, ErrorInfo};
use crate::id::{ClusterId, Revision};

/// The watch ended before the user ended it.
#[derive(Debug, thiserror::Error, ErrorInfo)]
pub(super) enum WatchError {
    #[error("the watch was interrupted, and no member continued it in time")]
    #[info(code = source.code(), endpoint = source.endpoint())]
    #[help(
        "to continue without a gap, watch again with `--revision {next}`{}",
        source.help().map(|help| format!("; {help}")).unwrap_or_default()
    )]
    Interrupted { next: Revision, source: Error },
    #[error("changes from revision {next} on may be missing, because the store was compacted{}", describe_compacted(*compacted))]
    #[info(code = "compacted")]
    #[help(
        if let Some(compacted) = compacted,
        "read the current keys with `keys`; the oldest revision to watch from is {}", compacted.0 + 1
    )]
    #[help("read the current keys with `keys`, and watch again from now on")]
    Compacted { next: Revision, compacted: Option<Revision> },
    #[error("revision {given} does not exist yet: the newest is {newest}")]
    #[info(code = "future_revision", argument = "revision")]
    #[help("the next revision is {}; omit `--revision` to watch from now on", newest.0 + 1)]
    FutureRevision { given: Revision, newest: Revision },
    #[error("the endpoints lead to another cluster now: {found} instead of {expected}")]
    #[info(code = "cluster_mismatch")]
    #[help("a restored cluster has a new ID: read its keys with `keys`, and watch again from now on")]
    OtherCluster { expected: ClusterId, found: ClusterId },
    /// The cluster lost revisions that the watch has returned, for example because it was restored.
    #[error(
        "the newest revision is {newest} now, but the watch had already reached {seen}: the cluster was restored from older data"
    )]
    #[info(code = "revision_lost")]
    #[help("read the current keys with `keys`, and watch again from now on")]
    WentBack { newest: Revision, seen: Revision },
}

fn describe_compacted(compacted: Option<Revision>) -> String {
    compacted.map_or_else(String::new, |compacted| format!(" to revision {compacted}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::summarize_errors;

    #[test]
    fn errors_say_from_where_to_watch_again() {
        let revision = Revision;
        let errors: [Error; 6] = [
            WatchError::Interrupted { next: revision(7), source: Error::internal("x") }.into(),
            WatchError::Compacted { next: revision(7), compacted: Some(revision(20)) }.into(),
            WatchError::Compacted { next: revision(7), compacted: None }.into(),
            WatchError::FutureRevision { given: revision(90), newest: revision(20) }.into(),
            WatchError::OtherCluster { expected: ClusterId(0xa1), found: ClusterId(0xb2) }.into(),
            WatchError::WentBack { newest: revision(5), seen: revision(20) }.into(),
        ];
        insta::assert_snapshot!(summarize_errors(errors), @r"
        internal:
          because:
          help: `--revision 7`
        compacted: 20 7
          help: 21 `keys`
        compacted: 7
          help: `keys`
        future_revision (revision): 20 90
          help: 21 `--revision`
        cluster_mismatch: a1 b2
          help: `keys`
        revision_lost: 20 5
          help: `keys`
        ");
    }
}
