//! `snapshot restore`: creates one member's data directory from a snapshot.

mod advice;
pub(crate) mod archive;
mod commands;
mod hosts;
mod kubernetes;
pub(crate) mod leases;
mod moving;
mod newer_data;
pub mod plan;
mod pods;
mod rancher;
pub(crate) mod recovered;
pub(crate) mod replaced;
mod report;
pub(crate) mod revision;
mod screen;
mod source;
#[cfg(test)]
mod tests;
mod voters;
pub(crate) mod wal;

use etcdsh_backup::hints::{RestoreSource, warn_of_losses};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::units::{format_with_local_time, quote_argument};
use etcdsh_change::actions::restore_cluster::check_urls_free;
use etcdsh_change::plan::root_password::{
    RESET_ROOT_PASSWORD, describe_old_tokens, find_reset_capability, hash_root_password,
};
use etcdsh_observe::call::context::PointInTime;
use etcdsh_observe::call::data_source::split_point_in_time;
use etcdsh_observe::revision_samples::record_restore;
use etcdsh_storage::format::changes::PastLimit;
use etcdsh_storage::restore::{
    KeptAlarms, RestoreSpec, RestoredMember, check_has_hash, plan_cluster, restore_data_dir,
};
use itertools::Itertools;

use crate::ops::prelude::*;
use crate::ops::snapshot::restore::leases::{LeaseReview, LeasedPrefix};
use crate::ops::snapshot::restore::replaced::ReplacedCluster;
use crate::ops::snapshot::restore::wal::WalReplay;

etcdsh_base::code_subset! {
    /// Checks of `snapshot restore` that the user can override.
    pub enum MemberRestoreRefusalCode {
        MemberAnswers = MEMBER_ANSWERS,
        WritesMissing = WRITES_MISSING,
        LeaderDiffers = LEADER_DIFFERS,
    }
}

args! {
    /// Parameters of `snapshot restore`.
    pub struct Args(
        /// The snapshot, or a backup location. The data directory of a stopped member works too, with
        /// `--skip-hash-check`; its WAL is applied.
        file: PathBuf,
    ) {
        /// The member's name.
        name: String = "default",
        /// Name and peer URL of every member, as NAME=URL; a single-member cluster by default.
        initial_cluster: Vec<String>,
        /// Cluster token, the same for every member. For a single member it is random by default.
        initial_cluster_token: Option<String>,
        /// The member's peer URLs; by default those in `--initial-cluster`, or http://localhost:2380.
        initial_advertise_peer_urls: Vec<String>,
        /// The data directory to create; NAME.etcd in the current directory by default. It must be empty or not exist.
        data_dir: Option<PathBuf>,
        /// A separate directory for the WAL, which must not exist yet.
        wal_dir: Option<PathBuf>,
        /// Raise the revision by this number, so that clients never see a revision twice with different data.
        /// For a single member at a point in time, the recommended bump is the default; 0 keeps the revision.
        bump_revision: Option<i64>,
        /// Mark older revisions as compacted, so that watchers resync. Needs `--bump-revision`.
        mark_compacted: bool,
        /// The etcd version that will use the data, such as 3.6; the snapshot's version by default.
        target_version: Option<VersionSpec>,
        /// Defragment the database while copying it, which takes longer.
        rewrite: bool,
        /// Remove all alarms.
        scrub_alarms: bool,
        /// Disable authentication. Users and roles are kept.
        scrub_auth: bool,
        /// Give root the password of this login, if the one in the snapshot is lost. A script also needs the capability
        /// auth.
        reset_root_password: bool,
        /// Accept a file with a missing or wrong SHA-256, and check its pages instead.
        skip_hash_check: bool,
        /// Checks to override: member_answers, writes_missing, leader_differs.
        allow: Vec<MemberRestoreRefusalCode>,
    }
}

record! {
    /// A member of the new cluster.
    pub struct NewMember {
        /// The member's name.
        name: String,
        /// The member's ID, in hex.
        member_id: MemberId,
        /// The member's peer URLs.
        peer_urls: Vec<String>,
    }
}

record! {
    /// A data directory created from a snapshot.
    pub struct RestoredDataDir {
        /// The data directory.
        data_dir: String,
        /// The WAL directory.
        wal_dir: String,
        /// The member's name.
        name: String,
        /// The member's ID, in hex.
        member_id: MemberId,
        /// The new cluster's ID, in hex.
        cluster_id: ClusterId,
        /// The cluster token. Restore every member with the same token.
        token: String,
        /// All members of the new cluster.
        members: Vec<NewMember>,
        /// For a point-in-time recovery, the recovery target in UTC and in local time.
        moment: Option<String>,
        /// The revision of the snapshot.
        snapshot_revision: Revision,
        /// The revision after the restore.
        revision: Revision,
        /// The verified SHA-256 of the snapshot's data, in hex; null with `--skip-hash-check`.
        #[role(Detail)]
        data_sha256: Option<String>,
        /// The size of the database.
        size: ByteSize,
        /// The number of removed alarms.
        alarms_dropped: i64,
        /// The leased keys, such as locks and leader keys, that the restore brings back or changes, by prefix.
        leased_keys: Vec<LeasedPrefix>,
        /// Recommendations to read before you start the member.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        advice: Vec<String>,
        /// The duration.
        took: ElapsedTime,
        /// True, because a data directory was created.
        #[role(Detail)]
        changed: bool,
    }
}

pub(crate) struct SnapshotRestore;

impl Operation for SnapshotRestore {
    const SPEC: OperationSpec = OperationSpec {
        name: "snapshot restore",
        summary: "Restore one member's data directory from a snapshot.",
        details: "To restore a whole cluster, prefer `restore cluster`.\n\n\
                  This command takes the same parameters as `etcdutl snapshot restore`. Restore every member from the \
                  same file, with the same `--initial-cluster` and `--initial-cluster-token`.\n\n\
                  The snapshot's SHA-256 and pages are verified; `snapshot verify` also checks each row. The file is \
                  never modified. The data directory appears only when it is complete, and is readable only by its \
                  owner.\n\n\
                  The restore is refused while a peer URL of the new cluster is in use, because members of the old and \
                  the new cluster could connect to each other.",
        search: &["etcdutl", "backup"],
        target: OperationTarget::ClusterIf(&[RESET_ROOT_PASSWORD]),
        read_at: &["file"],
        reads_backup: true,
        examples: &[
            example!("Restore a single-member cluster", file = "backup.db", data_dir = "restored"),
            example!(
                "Restore one of three members, and make watchers resync",
                file = "backup.db",
                name = "infra1",
                initial_cluster =
                    &["infra1=https://10.0.0.1:2380", "infra2=https://10.0.0.2:2380", "infra3=https://10.0.0.3:2380",],
                initial_cluster_token = "prod-2026-11-27",
                data_dir = "/var/lib/etcd",
                bump_revision = 1_000_000_000,
                mark_compacted = true
            ),
        ],
        value_names: &[("data_dir", "DIR"), ("initial_advertise_peer_urls", "URL,…")],
        ..changes(Capability::Restore)
    };
    type Args = Args;
    type Report = RestoredDataDir;

    fn find_extra_capability(_dirs: &CallerDirs, args: &Record) -> Option<Capability> {
        find_reset_capability(args)
    }

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<RestoredDataDir> {
        let start = std::time::Instant::now();
        let mut spec = build_spec(&args, &ctx.caller_dirs().cwd)?;
        if args.reset_root_password {
            spec.root_password_hash = Some(hash_root_password(ctx)?);
        }

        // Invalid arguments are reported before any connection is made.
        let cluster = plan_cluster(&spec)?;
        if !args.allow.contains(&MemberRestoreRefusalCode::MemberAnswers) {
            check_urls_free(ctx, cluster.members.iter().flat_map(|member| &member.peer_urls)).await?;
        }

        let skip = args.skip_hash_check;
        file_source::create_from_file(ctx, "file", &args.file, move |image| check_has_hash(image, skip)).await?;
        let allows_loss = args.allow.contains(&MemberRestoreRefusalCode::WritesMissing);
        Box::pin(WalReplay { path: &args.file, hosts: &[], allows_loss }.apply(ctx)).await?;

        let point = ctx.find_point_in_time(&args.file);
        let source = warn_of_losses(ctx, &args.file).await;
        if let Some(point) = &point {
            if args.bump_revision.is_none() && cluster.members.len() == 1 {
                spec.bump_revision = choose_bump(ctx, point, source.clone());
                spec.mark_compacted = spec.bump_revision.is_some();
            }
            if let Some(warning) = warn_of_low_revision(point, &spec) {
                ctx.send_event(&warning);
            }
        }

        let review = LeaseReview::read(ctx, &args.file, &ReplacedCluster::default()).await?;
        if let Some(warning) = review.check_leaders(args.allow.contains(&MemberRestoreRefusalCode::LeaderDiffers))? {
            ctx.warn(warning);
        }

        let wanted_spec = spec.clone();
        let restored =
            file_source::create_from_file(ctx, "file", &args.file, move |image| restore_data_dir(image, &wanted_spec))
                .await?;
        let origins = source.iter().map(|source| source.cluster_id.to_string()).chain([restored.sha256.clone()]);
        if let Err(error) = record_restore(ctx.caller_dirs(), origins, restored.cluster, Revision(restored.revision)) {
            ctx.send_event(&revision::warn_not_recorded(&error));
        }

        if args.initial_cluster.is_empty()
            && let Some(warning) = warn_of_single_member(restored.members_before)
        {
            ctx.send_event(&warning);
        }
        let moment = point.map(|point| format_with_local_time(point.time.0));
        let user = etcdsh_host::guess_local_user(ctx, &restored.data_dir).await;
        let report = build_report(&spec, restored, user.as_deref(), start.elapsed());
        Ok(RestoredDataDir { moment, leased_keys: review.prefixes, ..report })
    }

    fn build_screen(report: &RestoredDataDir, _cluster: &str) -> Option<ResultScreen> {
        let RestoredDataDir { data_dir, name, cluster_id, snapshot_revision, revision, .. } = report;
        let moment = report.moment.as_ref().map(|moment| format!(" of {moment}")).unwrap_or_default();
        let answer = format!("Restored revision {snapshot_revision}{moment} into {data_dir}.");
        let members = format_count(report.members.len(), "member");
        let identity = format!("It starts as {name} in cluster {cluster_id} of {members}, at revision {revision}.");
        Some(
            ResultScreen::new(answer)
                .with_lines([identity])
                .with_lines(leases::describe_prefixes(&report.leased_keys))
                .with_lines(report.advice.clone()),
        )
    }
}

/// Returns the default bump of a single member at a point in time. The newest state of a location gets none, unless
/// later revisions are known.
fn choose_bump(ctx: &CallContext<'_>, point: &PointInTime, source: Option<RestoreSource>) -> Option<u64> {
    let origins = [point.cluster_id.to_string()];
    let recommended = revision::recommend_for_snapshot(ctx, source, point.revision, &origins, None);

    let names_time = matches!(split_point_in_time(&point.pinned), Some((_, PastLimit::Time(_))));
    if names_time || recommended.ahead > 0 { Some(recommended.by) } else { None }
}

/// Returns a warning if a point-in-time recovery would not start above all revisions of its cluster. Several members
/// have no default bump: all need the same one, and `backup follow` may still be running.
fn warn_of_low_revision(point: &PointInTime, spec: &RestoreSpec) -> Option<OperationEvent> {
    let (newest, _) = point.newest;
    let ahead = u64::try_from(newest.0.saturating_sub(point.revision.0)).unwrap_or(0);
    if ahead == 0 || spec.bump_revision.unwrap_or(0) > ahead {
        return None;
    }

    let message = format!(
        "clients have seen revisions up to {newest}: add `--bump-revision {} --mark-compacted`, or use `snapshot restore plan`",
        ahead.saturating_add(revision::MIN_BUMP)
    );
    Some(OperationEvent::Warning { message })
}

/// Returns a warning if the snapshot's cluster had several members: the default is a single-member cluster.
fn warn_of_single_member(members_before: usize) -> Option<OperationEvent> {
    if members_before <= 1 {
        return None;
    }

    let message = format!(
        "this starts a single-member cluster, but the snapshot has {members_before} members; `snapshot restore plan` restores all, and \
         `member replace` repairs one"
    );
    Some(OperationEvent::Warning { message })
}

/// Converts the arguments to a restore specification.
fn build_spec(args: &Args, directory: &std::path::Path) -> Result<RestoreSpec> {
    let mut initial_cluster = parse_initial_cluster(&args.initial_cluster)?;
    let mut advertised: Vec<String> =
        args.initial_advertise_peer_urls.iter().flat_map(|urls| urls.split(',')).map(str::to_owned).collect();
    if initial_cluster.is_empty() {
        if advertised.is_empty() {
            advertised.push(DEFAULT_PEER_URL.to_owned());
        }
        initial_cluster = advertised.iter().map(|url| (args.name.clone(), url.clone())).collect();
    } else if advertised.is_empty() {
        let own = initial_cluster.iter().filter(|(name, _)| *name == args.name);
        advertised = own.map(|(_, url)| url.clone()).collect();
    }

    let is_alone = initial_cluster.iter().all(|(name, _)| *name == args.name);
    let token = match &args.initial_cluster_token {
        Some(token) => token.clone(),
        None if is_alone => generate_token(),
        None => {
            let help = format!(
                "restore every member with the same token, for example `--initial-cluster-token {}`",
                generate_token()
            );
            return Err(BadArgument::invalid(
                "initial_cluster_token",
                "is required for a cluster with more than one member",
                help,
            )
            .into());
        }
    };

    let data_dir = choose_data_dir(args, directory)?;
    // The default WAL path does not count as a separate directory.
    let wal_dir = args.wal_dir.clone().filter(|wal_dir| *wal_dir != data_dir.join("member/wal"));
    Ok(RestoreSpec {
        name: args.name.clone(),
        initial_cluster,
        initial_cluster_token: token,
        initial_advertise_peer_urls: advertised,
        data_dir,
        wal_dir,
        bump_revision: parse_bump(args.bump_revision)?.filter(|bump| *bump > 0),
        mark_compacted: args.mark_compacted,
        // The data format depends on the minor version only.
        target_version: args.target_version.map(VersionSpec::cluster_version),
        rewrite: args.rewrite,
        kept_alarms: if args.scrub_alarms { KeptAlarms::None } else { KeptAlarms::All },
        without_auth: args.scrub_auth,
        root_password_hash: None,
        skip_hash_check: args.skip_hash_check,
    })
}

/// Returns the path of the data directory. A default path is always in the current directory.
fn choose_data_dir(args: &Args, directory: &std::path::Path) -> Result<PathBuf, BadArgument> {
    match &args.data_dir {
        Some(given) => Ok(given.clone()),
        None if args.name.contains('/') => {
            let problem = format!("is {:?}, which is not a valid directory name", args.name);
            Err(BadArgument::invalid("name", problem, "add `--data-dir`, or choose another name"))
        }
        None => Ok(directory.join(format!("{}.etcd", args.name))),
    }
}

fn parse_bump(value: Option<i64>) -> Result<Option<u64>, BadArgument> {
    let help = "use a number above 0, such as 1000000000";
    let bump = |bump: i64| u64::try_from(bump).map_err(|_| BadArgument::invalid("bump_revision", "is negative", help));
    value.map(bump).transpose()
}

/// Parses a list of NAME=URL.
fn parse_initial_cluster(entries: &[String]) -> Result<Vec<(String, String)>, BadArgument> {
    let mut pairs = Vec::new();
    for entry in entries.iter().flat_map(|entry| entry.split(',')).map(str::trim) {
        if entry.is_empty() {
            let help = "check for an unset shell variable, or omit the argument for a single-member cluster";
            return Err(BadArgument::invalid("initial_cluster", "has an empty item", help));
        }
        let Some((name, url)) = entry.split_once('=') else {
            let help = "write each member as NAME=URL, such as infra1=https://10.0.0.1:2380";
            return Err(BadArgument::invalid("initial_cluster", format!("has {entry:?}, which is not NAME=URL"), help));
        };
        pairs.push((name.to_owned(), url.to_owned()));
    }
    Ok(pairs)
}

/// The default peer URL of a single member, as in etcdutl.
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

/// Returns a unique token: members of two clusters with the same token could mix.
pub(crate) fn generate_token() -> String {
    format!("etcdsh-{:016x}", etcdsh_base::random::random_number())
}

fn build_report(spec: &RestoreSpec, restored: RestoredMember, user: Option<&str>, took: Duration) -> RestoredDataDir {
    let member = |member: etcdsh_base::member::Member| NewMember {
        name: member.display_name(),
        member_id: member.id,
        peer_urls: member.peer_urls,
    };
    let path = |path: &std::path::Path| path.to_string_lossy().into_owned();
    let mut advice =
        list_recommendations(spec.bump_revision, restored.alarms_kept, restored.was_full, spec.wal_dir.as_deref());
    advice.extend(user.map(|user| suggest_chown(user, &restored.data_dir, spec.wal_dir.as_deref())));
    if spec.root_password_hash.is_some() {
        advice.push(describe_old_tokens(false));
    }

    RestoredDataDir {
        data_dir: path(&restored.data_dir),
        wal_dir: path(&restored.wal_dir),
        name: spec.name.clone(),
        member_id: restored.member,
        cluster_id: restored.cluster,
        token: spec.initial_cluster_token.clone(),
        members: restored.members.into_iter().map(member).collect(),
        moment: None,
        snapshot_revision: Revision(restored.revision_before),
        revision: Revision(restored.revision),
        data_sha256: if spec.skip_hash_check { None } else { Some(restored.sha256) },
        size: ByteSize::new(restored.size),
        alarms_dropped: restored.alarms_dropped.try_into().unwrap_or(i64::MAX),
        advice,
        took: took.into(),
        leased_keys: Vec::new(),
        changed: true,
    }
}

/// Returns the recommendations that apply to a restored data directory.
fn list_recommendations(
    bump_revision: Option<u64>,
    alarms: usize,
    was_full: bool,
    wal_dir: Option<&Path>,
) -> Vec<String> {
    let mut advice = Vec::new();
    if bump_revision.is_none() {
        advice.push(
            "restart all clients, or restore with `--bump-revision` (`snapshot restore` also needs `--mark-compacted`): they may have \
             seen newer revisions"
                .to_owned(),
        );
    }
    if alarms > 0 {
        advice.push(
            "the snapshot has active alarms: check them with `alarm list`, or restore with `--scrub-alarms`".to_owned(),
        );
    }
    if was_full {
        advice.push("the data exceed the space quota: run `space recover` on the new cluster".to_owned());
    }
    if let Some(wal_dir) = wal_dir {
        advice.push(format!("start etcd with --wal-dir {}: otherwise etcd creates a new WAL", wal_dir.display()));
    }
    advice
}

/// Suggests a `chown` for data that root has written for another user: etcd could not write to them.
fn suggest_chown(user: &str, data_dir: &Path, wal_dir: Option<&Path>) -> String {
    let separate_wal = wal_dir.filter(|wal_dir| !wal_dir.starts_with(data_dir));
    let paths =
        [data_dir].into_iter().chain(separate_wal).map(|path| quote_argument(&path.to_string_lossy())).join(" ");
    format!(
        "the new data belong to root, but the files around them to another user. If etcd runs as that user, run \
         `chown -R {user} {paths}` first"
    )
}
