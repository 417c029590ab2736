//! The initial revision of a restored cluster, and the token from which a resumed restore reads it.
//!
//! A client remembers the last revision that it has seen. If the restored cluster reaches that revision a second time,
//! the client mistakes old values for new ones, without any error. So the revision must start above everything that
//! clients have seen: the newest known revision, and the writes since then. etcd's documentation proposes 1000000000,
//! which is enough for a week of 1500 writes per second. A revision has room for nine billion such bumps.

use std::path::Path;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use etcdsh_backup::hints::RestoreSource;
use etcdsh_base::error::Error;
use etcdsh_base::event::OperationEvent;
use etcdsh_base::file::{random_suffix, to_hex};
use etcdsh_base::id::Revision;
use etcdsh_base::units::{ElapsedTime, UtcTimestamp, format_rfc3339};
use etcdsh_base::version::{Version, VersionSpec};
use etcdsh_host::{DataOwner, read_wal_owner};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::call::data_source::split_point_in_time;
use etcdsh_observe::{ClusterView, file_source, revision_samples};

use super::plan::Args;

pub(super) const MIN_BUMP: u64 = 1_000_000_000;
const MAX_BUMP: u64 = i64::MAX.cast_unsigned();
/// The safety factor for estimated writes.
const SAFETY_FACTOR: u64 = 2;
/// The highest plausible number of writes per second. A faster growth comes from an earlier revision bump.
const MAX_WRITE_RATE: u64 = 100_000;

/// A second in nanoseconds.
const SECOND: u64 = 1_000_000_000;

/// A known revision of the old cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
struct KnownRevision {
    revision: Revision,
    time: UtcTimestamp,
    /// The source of this information.
    by: String,
}

/// A recommended revision bump with its reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RevisionBump {
    pub(crate) by: u64,
    pub(super) reason: String,
    /// The known number of revisions that the old cluster was ahead of the snapshot.
    pub(super) ahead: u64,
}

/// Recommends a bump for a snapshot with this revision and time.
fn recommend_bump(
    snapshot: Revision,
    snapshot_time: Option<UtcTimestamp>,
    known: &[KnownRevision],
    now: UtcTimestamp,
) -> RevisionBump {
    let Some(newest) = known.iter().max_by_key(|known| known.revision) else {
        let reason = format!(
            "the snapshot has revision {snapshot}, and the last revision of the old cluster is unknown; a bump of \
             {MIN_BUMP} is enough for a week of 1500 writes per second"
        );
        return RevisionBump { by: MIN_BUMP, reason, ahead: 0 };
    };

    let ahead = u64::try_from(newest.revision.0.saturating_sub(snapshot.0)).unwrap_or(0);
    let since = |from: UtcTimestamp, to: UtcTimestamp| u64::try_from(to.0.saturating_sub(from.0)).unwrap_or(0);
    let span = snapshot_time.map_or(0, |snapshot_time| since(snapshot_time, newest.time));
    let unseen = since(newest.time, now);

    // Assumes the same write rate as before, if that is known.
    let missed = match span {
        0 => None,
        span => {
            let missed = u64::try_from(u128::from(ahead) * u128::from(unseen) / u128::from(span)).unwrap_or(u64::MAX);
            Some(missed.min((unseen / SECOND).saturating_mul(MAX_WRITE_RATE)))
        }
    };

    let doubled = |count: u64| count.saturating_mul(SAFETY_FACTOR);
    let guess = missed.unwrap_or(0);
    let by = if doubled(ahead.saturating_add(guess)) <= MIN_BUMP {
        MIN_BUMP
    } else {
        ahead.saturating_add(doubled(guess).max(MIN_BUMP)).min(MAX_BUMP)
    };

    let missed = missed.map_or_else(String::new, |missed| format!(" (about {missed} at the previous write rate)"));
    let KnownRevision { revision, time, by: source } = newest;
    let reason = if unseen < SECOND {
        format!("the snapshot has revision {snapshot}, and the old cluster is at revision {revision} ({source})")
    } else {
        let unseen = ElapsedTime::from(Duration::from_secs(unseen / SECOND));
        format!(
            "the snapshot has revision {snapshot}, and the old cluster was at revision {revision} at {} ({source}); \
             the number of writes in the {unseen} since then is unknown{missed}",
            format_rfc3339(time.0),
        )
    };
    RevisionBump { by, reason, ahead }
}

/// Returns the names under which a snapshot's origin is recorded: its cluster ID, if the backup's metadata file or the
/// WAL has it, and the SHA-256 of its data.
pub(super) fn list_origin_names(file: &Path, backup: Option<&RestoreSource>, sha256: &str) -> Vec<String> {
    let from_metadata = backup.map(|backup| backup.cluster_id);
    let from_wal = || match read_wal_owner(&file_source::find_wal(&file_source::find_database(file).ok()?)?) {
        DataOwner::Member { cluster, .. } => Some(cluster),
        _ => None,
    };

    let mut names = Vec::new();
    if let Some(cluster) = from_metadata.or_else(from_wal) {
        names.push(cluster.to_string());
    }
    names.push(sha256.to_owned());
    names
}

/// Warns that the restore could not be recorded. The restored data is complete.
pub(crate) fn warn_not_recorded(error: &Error) -> OperationEvent {
    let message = format!(
        "the restore could not be recorded ({}). If you restore this cluster again, set `--bump-revision` above its current revision",
        error.to_single_line()
    );
    OperationEvent::Warning { message }
}

/// Recommends a bump from all locally known revisions of a snapshot's cluster.
pub(crate) fn recommend_for_snapshot(
    ctx: &CallContext<'_>,
    backup: Option<RestoreSource>,
    snapshot: Revision,
    origins: &[String],
    old: Option<&ClusterView>,
) -> RevisionBump {
    let now = UtcTimestamp::now();
    let mut known = Vec::new();
    let origins = origins.iter().cloned().chain(old.map(|view| view.cluster_id.to_string())).collect();
    if let Some((time, revision)) = revision_samples::find_newest_revision(ctx.caller_dirs(), origins) {
        known.push(KnownRevision { revision, time, by: "recorded by etcdsh".to_owned() });
    }
    if let Some(revision) = old.and_then(ClusterView::newest_revision) {
        known.push(KnownRevision { revision, time: now, by: "reported by a running member".to_owned() });
    }

    let snapshot_time = backup.as_ref().map(|backup| backup.time);
    if let Some(backup) = backup {
        let (path, time, revision) = backup.newest;
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let by = if split_point_in_time(&path).is_some() {
            "recorded by the continuous backup".to_owned()
        } else {
            format!("from the backup {name}")
        };
        known.push(KnownRevision { revision, time, by });
    }
    recommend_bump(snapshot, snapshot_time, &known, now)
}

const FINGERPRINT_DIGITS: usize = 8;

/// The inputs that define restored data, except the bump. The token of a restore on hosts depends on all of them, and
/// so do the IDs in the data, by which a resumed restore recognizes restored members.
///
/// The token is `BASE-NONCE-BUMP-FINGERPRINT`. It has the bump, because the recommended one may have grown when the
/// restore is resumed. With the nonce, only a token from an earlier run resumes a restore: reusing the same base starts
/// a new restore.
#[derive(Debug, Clone, Copy)]
pub(super) struct TokenInputs<'c> {
    /// The SHA-256 of the file's data, in hex, and the last entry of a WAL that was applied to it.
    pub(super) content_id: &'c str,
    pub(super) target_version: Option<Version>,
    pub(super) scrub_alarms: bool,
    pub(super) scrub_auth: bool,
    /// The password itself is left out, because the token is no secret.
    pub(super) reset_root_password: bool,
}

impl<'c> TokenInputs<'c> {
    pub(super) fn new(args: &Args, content_id: &'c str) -> Self {
        TokenInputs {
            content_id,
            target_version: args.target_version.map(VersionSpec::cluster_version),
            scrub_alarms: args.scrub_alarms,
            scrub_auth: args.scrub_auth,
            reset_root_password: args.reset_root_password,
        }
    }

    fn compute_fingerprint(&self, bump: u64) -> String {
        let TokenInputs { content_id, target_version, scrub_alarms, scrub_auth, reset_root_password } = self;
        let auth = if *scrub_auth { " scrub_auth" } else { "" };
        let root = if *reset_root_password { " reset_root_password" } else { "" };
        let target = target_version.map_or_else(String::new, |version| version.to_string());
        let sum = digest(&SHA256, format!("{content_id} {bump} {target} {scrub_alarms}{auth}{root}").as_bytes());
        to_hex(sum.as_ref()).chars().take(FINGERPRINT_DIGITS).collect()
    }

    /// Returns a unique token for these inputs.
    pub(super) fn generate_token(&self, base: &str, bump: u64) -> String {
        format!("{base}-{}-{bump}-{}", random_suffix(), self.compute_fingerprint(bump))
    }

    /// Returns the bump in the token of an earlier restore with the same inputs.
    pub(super) fn find_bump(&self, token: &str, given: Option<u64>) -> Option<u64> {
        let (rest, fingerprint) = token.rsplit_once('-')?;
        let bump = rest.rsplit_once('-')?.1.parse().ok()?;
        if fingerprint != self.compute_fingerprint(bump) || given.is_some_and(|given| given != bump) {
            return None;
        }
        Some(bump)
    }
}

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::extract_data;

    use super::*;

    const SECOND: i64 = super::SECOND.cast_signed();

    fn known_revision(revision: i64, second: i64) -> KnownRevision {
        KnownRevision { revision: Revision(revision), time: UtcTimestamp(second * SECOND), by: "b.db".to_owned() }
    }

    #[test]
    fn bump_exceeds_all_revisions_that_clients_saw() {
        let recommend = |snapshot, snapshot_time: Option<i64>, known: &[KnownRevision]| {
            let bump = recommend_bump(
                Revision(snapshot),
                snapshot_time.map(|t| UtcTimestamp(t * SECOND)),
                known,
                UtcTimestamp(7200 * SECOND),
            );
            format!("{}: {}\n", bump.by, extract_data(&bump.reason))
        };
        let cases = [
            recommend(100, None, &[]),
            recommend(100, Some(0), &[known_revision(50, 1800), known_revision(4_000_000_100, 3600)]),
            recommend(100, Some(0), &[known_revision(3700, 3600)]),
            recommend(100, None, &[known_revision(3700, 3600)]),
            recommend(i64::MAX - 1, Some(3600), &[known_revision(i64::MAX, 3600)]),
            recommend(1, Some(1), &[known_revision(i64::MAX, 2)]),
            recommend(21, Some(0), &[known_revision(4_000_000_021, 7200)]),
        ];
        // The data of the reason: the revisions, the time, and the estimated number of writes since then.
        insta::assert_snapshot!(cases.concat(), @"
        1000000000: 100 1000000000 1500
        5000000000: 100 1970-01-01T01:00:00Z 360000000 3600s 4000000100
        1000000000: 100 1970-01-01T01:00:00Z 3600 3600s 3700
        1000000000: 100 1970-01-01T01:00:00Z 3600s 3700
        1000000000: 1970-01-01T01:00:00Z 3600s 9223372036854775806 9223372036854775807
        9223372036854775807: 1 1970-01-01T00:00:02Z 719800000 7198s 9223372036854775807
        5000000000: 21 4000000021
        ");
    }

    #[test]
    fn unrecorded_restore_is_a_warning() {
        let source = std::io::Error::from(std::io::ErrorKind::PermissionDenied);
        let error = etcdsh_base::file::FileWriteError::from_io("write to", "/state/beacons".as_ref(), source).into();
        assert!(warn_not_recorded(&error).to_line().contains("/state/beacons"));
    }

    #[test]
    fn token_resumes_only_the_same_restore() {
        let content = TokenInputs {
            content_id: "ab",
            target_version: None,
            scrub_alarms: false,
            scrub_auth: false,
            reset_root_password: false,
        };
        let token = content.generate_token("again", 1_000_000_000);
        assert!(token.starts_with("again-") && token.contains("-1000000000-"), "{token}");
        assert_ne!(token, content.generate_token("again", 1_000_000_000));
        assert_eq!([None, Some(1_000_000_000)].map(|given| content.find_bump(&token, given)), [Some(1_000_000_000); 2]);
        assert_eq!(content.find_bump(&token, Some(7)), None);
        let others = [
            TokenInputs { content_id: "ac", ..content },
            TokenInputs { target_version: Some(Version::new(3, 6, 0)), ..content },
            TokenInputs { scrub_auth: true, ..content },
            TokenInputs { reset_root_password: true, ..content },
            TokenInputs { scrub_alarms: true, ..content },
        ];
        assert!(others.iter().all(|other| other.find_bump(&token, None).is_none()));
        assert!(["again", "a-b", "a-1-b", "", "--"].iter().all(|text| content.find_bump(text, None).is_none()));
    }
}
