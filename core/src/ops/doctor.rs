//! The operation `doctor`. It gathers facts about all members at once, and judges them with pure functions.

use tokio::time::timeout;

use crate::change::judge::facts::{BackupFacts, ClusterFacts};
use crate::change::judge::finding::{ClusterFinding, build_rows};
use crate::change::judge::{DoctorRow, FindingCode, checks, facts, visit};
use crate::change::replay::{Recording, Replay};
use crate::change::revision_samples::record_revision;
use crate::change::unreachable_cluster::is_no_answer;
use crate::endpoint::Endpoint;
use crate::ops::backup::list_sound_backups;
use crate::ops::prelude::*;
use crate::ops::space::analyze_space;
use crate::ops::upgrade_check::{ClusterInspection, check_upgrade};
use crate::profile::{Profile, discover_endpoints};
use crate::releases::{NEWEST_KNOWN_VERSION, ReleaseSeverity};

args! {
    pub struct Args() {
        /// Findings to leave out, by code.
        ignore: Vec<FindingCode>,
        /// Time between the two looks at the members. A longer one sees slow disks with few writes.
        sample: ElapsedTime = "4s",
        /// Folder with the backups; by default `backups` of the profile.
        backups: Option<PathBuf>,
        /// Also show advice about etcd's defaults, which concerns nearly every cluster.
        all: bool,
    }
}

pub(crate) struct DoctorOperation;

/// Time limits of the first look. A member that hangs then costs less than the time between the looks.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for reading the current keys of a database near its quota, to tell them from old revisions.
const KEY_SCAN_TIMEOUT: Duration = Duration::from_secs(1);
/// Shortest and longest time between the looks.
const SAMPLE_LIMITS: [i64; 2] = [500_000_000, 3_600_000_000_000];

impl Operation for DoctorOperation {
    const CARD: OperationCard = OperationCard {
        name: "doctor",
        summary: "Find out whether anything is wrong, or about to go wrong.",
        details: "It checks health, quorum, data, alarms, space, certificates, disks, network, clocks, versions, settings and backups, \
                  the gravest finding first. An error is broken now, or breaks at the next restart or within a week. A warning is a \
                  risk that somebody has to decide about. What could not be checked is listed as not_checked. All members are asked \
                  at once, and again after `--sample`. Nothing is written to the cluster. Some counters of each run are kept on \
                  this machine, so that the next run can tell how fast the database grows.",
        search: &["check", "diagnose", "audit", "monitor", "certificates", "expiry", "problems", "morning"],
        target: OperationTarget::Settings(&[]),
        examples: &[
            example!("Check the whole cluster"),
            example!("Leave out what is known", ignore = &["backup_old", "traffic_unencrypted"]),
            example!("Watch the disks for a minute", sample = "1min"),
        ],
        ..READS
    };
    type Args = Args;
    type Report = Vec<DoctorRow>;

    async fn run(ctx: &CallContext<'_>, Args { ignore, sample, backups, all }: Args) -> Result<Vec<DoctorRow>> {
        let sample = check_sample(sample)?;
        let to_rows = |findings: Vec<ClusterFinding>, members: usize, name: Option<String>| {
            let is_wanted = |finding: &ClusterFinding| {
                !ignore.contains(&finding.code) && (all || finding.code != FindingCode::CORRUPTION_CHECKS_OFF)
            };
            let rows = build_rows(findings.into_iter().filter(is_wanted).collect(), members);
            if rows.iter().all(|row| row.severity == ReleaseSeverity::Info) {
                let name = crate::units::escape_word(name.as_deref().unwrap_or("the recording"));
                let message = match members {
                    1 => format!("nothing is wrong with the only member of {name}"),
                    _ => format!("nothing is wrong with the {members} members of {name}"),
                };
                ctx.send_event(&OperationEvent::Summary { message });
            }
            rows
        };
        if let Some(replay) = ctx.replay() {
            backups.map(|folder| replay.choose_backup_folder(Some(&folder))).transpose()?;
            let facts = replay.lock().facts.clone();
            return judge_and_record(ctx, facts).await.map(|(findings, members)| to_rows(findings, members, None));
        }
        let settings = limit_settings(ctx.require_settings()?.clone(), backups).await?;
        let cluster = match Cluster::new(settings) {
            Ok(cluster) => Arc::new(cluster),
            Err(error) => return Ok(build_rows(vec![explain_expired_certificate(error)?], 0)),
        };
        let ctx = &ctx.with_cluster(cluster);
        crate::change::unreachable_cluster::find_other_members(ctx).await?;
        let cluster = ctx.require_cluster()?;
        let read_own_backups =
            async |view: &ClusterView| read_backups(ctx, cluster.profile().backups.as_deref(), view).await;
        let (findings, members) = match facts::gather_facts(ctx, sample, read_own_backups).await {
            Ok(facts) => judge_and_record(ctx, facts).await?,
            Err(error) if is_no_answer(&error) => {
                (vec![checks::judge_silence(&error.to_single_line(), has_asked_all(cluster))], 0)
            }
            Err(error) => match checks::check_endpoints(&facts::read_endpoints(cluster).await) {
                refused if refused.is_empty() => return Err(error),
                refused => (refused, 0),
            },
        };
        let Profile { name, endpoints, .. } = cluster.profile();
        Ok(to_rows(findings, members, name.clone().or_else(|| Some(endpoints.first()?.to_address()))))
    }
}

pub(super) fn check_sample(sample: ElapsedTime) -> Result<Duration> {
    let [shortest, longest] = SAMPLE_LIMITS;
    if !(shortest..=longest).contains(&sample.0) {
        return Err(BadArgument::invalid("sample", "is out of range", "use a time from 500ms to 1hr").into());
    }
    Ok(sample.to_duration())
}

/// Returns all findings in a recording that was just made.
pub(super) async fn judge_recording(ctx: &CallContext<'_>, recording: Recording) -> Result<Vec<DoctorRow>> {
    let (facts, replay) = (recording.facts.clone(), Replay::new(recording));
    judge_and_record(&ctx.with_replay(&replay), facts).await.map(|(findings, members)| build_rows(findings, members))
}

/// Completes the facts and notes the visit. Returns the findings, and the number of members.
async fn judge_and_record(ctx: &CallContext<'_>, mut facts: ClusterFacts) -> Result<(Vec<ClusterFinding>, usize)> {
    facts.upgrade_obstacles = list_upgrade_obstacles(&facts.view);
    let has_finding = |facts: &ClusterFacts, code| checks::run_checks(facts).iter().any(|found| found.code == code);
    if has_finding(&facts, FindingCode::DB_NEAR_QUOTA)
        && let Ok(space) = timeout(KEY_SCAN_TIMEOUT, analyze_space(ctx, &facts.view)).await
    {
        facts.view.inputs.live = space?.and_then(|space| space.current_size);
    }
    // A lower revision would replace the note that shows the loss.
    if ctx.replay().is_none() && !has_finding(&facts, FindingCode::REVISION_LOST) {
        record_revision(ctx.caller_dirs(), facts.newest_view());
    }
    if ctx.replay().is_none() {
        visit::record_visit(ctx.caller_dirs(), &facts);
    }
    Ok((checks::run_checks(&facts), facts.members.len()))
}

pub(super) async fn read_backups(
    ctx: &CallContext<'_>,
    folder: Option<&std::path::Path>,
    view: &ClusterView,
) -> BackupFacts {
    let Some(folder) = folder else { return BackupFacts::NoFolder };
    match list_sound_backups(ctx, folder, view.cluster_id).await {
        Ok(sound) => BackupFacts::Listed { folder: folder.to_string_lossy().into_owned(), sound },
        Err(error) => BackupFacts::Unreadable(error.to_single_line()),
    }
}

/// Lists what the rules of the next minor version have against an upgrade.
pub(crate) fn list_upgrade_obstacles(view: &ClusterView) -> Vec<String> {
    let Some(oldest) = view.oldest_version() else { return Vec::new() };
    let next = Version::new(oldest.major, oldest.minor + 1, 0);
    if next > NEWEST_KNOWN_VERSION || view.members.iter().filter_map(MemberView::etcd_version).any(|v| v >= next) {
        return Vec::new();
    }
    let report = check_upgrade(
        &ClusterFacts::from_view(view),
        VersionSpec { version: next, exact: false },
        &ClusterInspection::default(),
    );
    report.findings.into_iter().filter(|found| found.code == "patch_too_old").map(|found| found.message).collect()
}

/// Resolves the endpoints, and limits the time for an answer.
async fn limit_settings(profile: Profile, backups: Option<PathBuf>) -> Result<Profile> {
    let profile = if profile.discovery.is_some() { discover_endpoints(profile).await? } else { profile };
    Ok(Profile {
        timeout: profile.timeout.min(CALL_TIMEOUT),
        connect_timeout: profile.connect_timeout.min(CONNECT_TIMEOUT),
        backups: backups.or_else(|| profile.backups.clone()),
        ..profile
    })
}

/// Turns an error about the caller's expired certificate into a finding. Other invalid settings stay errors.
fn explain_expired_certificate(error: Error) -> Result<ClusterFinding> {
    if error.code() != "tls_file_expired" || error.argument_name() != Some("cert") {
        return Err(error);
    }
    let message = format!("no member can be asked: {}", error.to_single_line());
    let remedy = "renew the file that `profile show` names as cert";
    Ok(ClusterFinding::new(ReleaseSeverity::Error, FindingCode::CLIENT_CERT_EXPIRING, message, remedy))
}

/// Returns whether the endpoints are those of the members, and not one address in front of them.
fn has_asked_all(cluster: &Cluster) -> bool {
    let is_seed = |url: &String| Endpoint::parse(url, false).is_ok_and(|url| cluster.seed_endpoints().contains(&url));
    let members = cluster.remembered_members().map(|list| list.members).unwrap_or_default();
    cluster.seed_endpoints().len() > 1 || members.iter().flat_map(|member| &member.client_urls).any(is_seed)
}
