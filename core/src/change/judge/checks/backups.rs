//! The age of the newest backup.

use super::super::code::FindingCode;
use super::super::facts::{BackupFacts, ClusterFacts};
use super::super::finding::ClusterFinding;
use crate::releases::ReleaseSeverity::{Error, Warning};
use crate::units::{ElapsedTime, quote_argument};
use crate::value::Value;

const HOUR: i64 = 3_600_000_000_000;

pub(super) fn check_backups(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    let BackupFacts::Newest { folder, newest } = &facts.backups else { return };
    let remedy = format!("run `backup run {}`, and let a timer repeat it", quote_argument(folder));
    let Some((time, revision)) = newest else {
        let message = format!("{folder} has no sound backup of this cluster");
        found.push(ClusterFinding::new(Error, FindingCode::BackupOld, message, remedy));
        return;
    };
    let age = facts.now.0 - time.0;
    let severity = if age > 48 * HOUR {
        Error
    } else if age > 24 * HOUR {
        Warning
    } else {
        return;
    };
    let missing = facts.newest_view().newest_revision().map_or(0, |newest| (newest.0 - revision.0).max(0));
    let message =
        format!("the newest sound backup is {} old; revisions since then: {missing}", ElapsedTime(age).to_words());
    let finding = ClusterFinding::new(severity, FindingCode::BackupOld, message, remedy);
    found.push(finding.with_evidence("age", Value::Elapsed(age)).with_evidence("missing_revisions", missing));
}
