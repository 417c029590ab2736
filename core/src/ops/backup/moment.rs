//! `--at`: opens a past second of a followed cluster like a snapshot.
//!
//! Before an operation runs, its argument and the time become one name, `ADDRESS@TIME`, and a temporary snapshot answers for that name.
//! So no operation knows of segments, and reports and journals have a name that can be passed again. A base in place of the address
//! fixes the file byte for byte, which all members of a restored cluster need.

use std::fs::File;

use super::chain::{ChainListing, ChainRoute, FetchedSegments};
use crate::args::from_value;
use crate::caller_dirs::is_bucket_url;
use crate::change::engine::journal::list_runs;
use crate::codes;
use crate::context::PointInTime;
use crate::data_source::{DbFile, name_point_in_time, split_point_in_time};
use crate::file::{FileWriteError, check_free_space};
use crate::format::archive::DatabaseFile;
use crate::format::changes::{GUESSED_LEASE_TTL, PastCompaction, PastLimit, PastSnapshot, PastStore};
use crate::format::storage_error::{FileLocation, StorageError, StorageFileError};
use crate::operation::CatalogueEntry;
use crate::ops::prelude::*;
use crate::report::OperationOutput;
use crate::units::{format_seconds, format_with_local_time, quote_argument};
use crate::value::parse_elapsed;

/// The argument with the time.
const AT: &str = "at";
const MAX_ATTEMPTS: usize = 3;
/// The time for listing the profile's backups, if the cluster can answer too.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs an operation, after the past seconds in its arguments were opened.
///
/// # Errors
/// A time cannot be restored, or the operation failed.
pub(crate) async fn run_at_moment(
    entry: &CatalogueEntry,
    ctx: &CallContext<'_>,
    mut args: Record,
) -> Result<OperationOutput> {
    let opening = Box::pin(open_moments(entry, ctx, &mut args));
    match ctx.run_cancellable(opening).await.map_err(Error::mark_not_sent)? {
        Some(file) => entry.run(&ctx.with_file(file), args).await,
        None => entry.run(ctx, args).await,
    }
}

/// Opens the past seconds in the arguments, and puts their names there. Returns the file to read, if one takes the place of the source.
///
/// # Errors
/// A time cannot be restored.
pub(crate) async fn open_moments(
    entry: &CatalogueEntry,
    ctx: &CallContext<'_>,
    args: &mut Record,
) -> Result<Option<DbFile>> {
    let Some(first) = entry.spec.read_at.first() else { return Ok(None) };
    if let Some(identity) = args.get("identity").and_then(Value::as_text).filter(|path| !path.is_empty()) {
        ctx.identity.get_or_init(|| ctx.caller_dirs().absolute_path(identity));
    }
    let find_path = |name: &&'static str| match *name {
        "db" => Some((*name, ctx.file.as_ref()?.path.clone())),
        name => Some((name, ctx.caller_dirs().absolute_path(args.get(name)?.as_text()?))),
    };
    let mut paths: Vec<_> = entry.spec.read_at.iter().filter_map(find_path).collect();
    let given = args.get(AT).filter(|at| **at != Value::Null).cloned();
    if let Some(given) = given {
        let time = from_value(given.clone()).map_err(|bad| bad.for_argument(AT))?;
        if entry.has_own_at() && args.get("revision").is_some_and(|revision| *revision != Value::Null) {
            // The operation refuses both.
            return Ok(None);
        }
        let chosen = paths.iter().position(|(_, path)| is_directory(path)).unwrap_or(0);
        match paths.get_mut(chosen) {
            Some((_, path)) if split_point_in_time(path).is_some() => {
                let problem = format!("cannot be combined with the time in {}", path.display());
                return Err(BadArgument::invalid(AT, problem, "give the time once").into());
            }
            Some((_, path)) => {
                *path = find_resumed(ctx, args, path, (time, &given)).unwrap_or_else(|| name_point_in_time(path, time));
            }
            None => match open_from_profile(entry, ctx, time).await? {
                Some(path) => paths.push((first, path)),
                None => return Ok(None),
            },
        }
        args.remove(AT);
    }
    let mut file = None;
    for (argument, path) in paths {
        let Some((address, time)) = split_point_in_time(&path) else { continue };
        let name = name_point_in_time(&address, time);
        if ctx.find_point_in_time(&name).is_none() {
            repeat_if_moved(async || {
                let (chains, route) = find_route(ctx, &address, PastLimit::Time(time)).await?;
                open_route(ctx, &chains, &route, (&name, time)).await
            })
            .await?;
        }
        match argument {
            "db" => file = Some(DbFile { path: name, skip_hash_check: false }),
            _ => args.insert(argument, name.to_string_lossy().into_owned()),
        }
    }
    Ok(file)
}

/// Repeats work whose files a running follower has sent or joined since they were listed.
///
/// # Errors
/// The work failed for another reason, or each time.
pub(super) async fn repeat_if_moved<T>(work: impl AsyncFn() -> Result<T>) -> Result<T> {
    for _ in 1..MAX_ATTEMPTS {
        match work().await {
            Err(error)
                if matches!(error.code(), codes::CHAIN_CHANGED | codes::FILE_UNREADABLE | codes::OBJECT_NOT_FOUND) => {}
            done => return done,
        }
    }
    work().await
}

/// Tells a folder from a backup. In a store, only the name shows that.
pub(crate) fn is_directory(address: &Path) -> bool {
    match is_bucket_url(address) {
        true => !address.extension().is_some_and(|end| ["db", "age", "gz", "zst", "zip"].iter().any(|it| end == *it)),
        false => address.is_dir(),
    }
}

/// Finds the second of the restore that a token resumes. Since then, `10min` has come to mean another time, and another base may serve it.
fn find_resumed(
    ctx: &CallContext<'_>,
    args: &Record,
    address: &Path,
    (time, given): (UtcTimestamp, &Value),
) -> Option<PathBuf> {
    const DAY: i64 = 86_400_000_000_000;
    let token = args.get("initial_cluster_token")?.as_text()?;
    let mut runs = list_runs(&ctx.caller_dirs().state).into_iter().map(|run| run.resume_args);
    let first = runs.find(|first| first.get("initial_cluster_token").and_then(|it| it.as_str()) == Some(token))?;
    let pinned = PathBuf::from(first.get("file")?.as_str()?);
    let (base, before) = split_point_in_time(&pinned)?;
    let is_time_of_day = crate::value::parse_time(given).is_none() && time.0.saturating_sub(before.0) % DAY == 0;
    let is_same = before == time || is_time_of_day || parse_elapsed(given).is_some();
    (is_same && base.starts_with(address)).then_some(pinned)
}

/// Lists the chains at the profile's `backups`, if they have the call's cluster. The cluster can answer without them, so an error is
/// only a warning.
pub(crate) async fn list_profile_chains(ctx: &CallContext<'_>) -> Option<(PathBuf, ChainListing, ClusterId)> {
    let cluster = ctx.cluster.as_ref()?;
    let address = cluster.profile().backups.clone()?;
    let listing = tokio::select! {
        biased;
        listing = ChainListing::read_with_unsent(ctx, &address) => listing.map_err(|error| error.to_single_line()),
        () = crate::wait::sleep(LISTING_TIMEOUT) => Err(format!("no answer within {}", ElapsedTime::from(LISTING_TIMEOUT))),
    };
    let chains = listing.map_err(|problem| warn_not_read(ctx, &address, &problem)).ok()?;
    if chains.spans.is_empty() {
        return None;
    }
    let id = observe_cluster(&cluster.for_keys(), ObserveDepth::Status).await.ok()?.cluster_id;
    chains.list_clusters().contains(&id).then_some((address, chains, id))
}

pub(crate) fn warn_not_read(ctx: &CallContext<'_>, address: &Path, problem: &str) {
    let message = format!("the changes in {} are not used: {problem}", address.display());
    ctx.send_event(&OperationEvent::Warning { message });
}

/// Opens a time of the call's cluster from the profile's backups. An operation with its own `--at` can use the cluster's history instead.
async fn open_from_profile(
    entry: &CatalogueEntry,
    ctx: &CallContext<'_>,
    time: UtcTimestamp,
) -> Result<Option<PathBuf>> {
    let has_own = entry.has_own_at();
    let is_on_cluster = entry.spec.target == OperationTarget::ClusterOrFile;
    // `hash` compares the members, which no backup can.
    let chains = if entry.spec.name == "hash" { None } else { list_profile_chains(ctx).await };
    let Some((address, chains, cluster)) = chains else {
        let help = "pass the folder of `backup follow` as `--db`, or set `backups` in the profile";
        let refusal = BadArgument::invalid(AT, "needs the backups of a followed cluster", help);
        return if is_on_cluster && !has_own { Err(refusal.into()) } else { Ok(None) };
    };
    let (name, limit) = (name_point_in_time(&address, time), PastLimit::Time(time));
    let listed = std::cell::Cell::new(Some(chains));
    let open = async || {
        let chains = match listed.take() {
            Some(chains) => chains,
            None => ChainListing::read_with_unsent(ctx, &address).await?,
        };
        let route = chains.find_route(limit, Some(cluster)).ok_or_else(|| refuse_limit(&address, &chains, limit))?;
        open_route(ctx, &chains, &route, (&name, time)).await
    };
    match repeat_if_moved(open).await {
        Ok(()) => Ok(Some(name)),
        Err(error) if has_own && error.code() != codes::INTERRUPTED => {
            warn_not_read(ctx, &address, &error.to_single_line());
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Lists the chains of a folder, or of the folder of a base. Returns the name of that base with them.
///
/// # Errors
/// The folder or store cannot be read.
async fn list_chains(ctx: &CallContext<'_>, address: &Path) -> Result<(ChainListing, Option<String>)> {
    if !is_bucket_url(address) {
        let unreadable = |source| StorageError::new(FileLocation::for_file(address), StorageFileError::Read(source));
        address.metadata().map_err(unreadable)?;
    }
    let Some((folder, name)) = address.parent().zip(address.file_name()).filter(|_| !is_directory(address)) else {
        return Ok((ChainListing::read_with_unsent(ctx, address).await?, None));
    };
    Ok((ChainListing::read_with_unsent(ctx, folder).await?, Some(name.to_string_lossy().into_owned())))
}

/// Finds the base and the segments for a time or revision. The address is a folder, or a base in it.
///
/// # Errors
/// No chain has that time or revision, or several have it.
pub(super) async fn find_route(
    ctx: &CallContext<'_>,
    address: &Path,
    limit: PastLimit,
) -> Result<(ChainListing, ChainRoute)> {
    let (chains, named_base) = list_chains(ctx, address).await?;
    let mut routes: Vec<ChainRoute> = match (&named_base, limit) {
        (Some(name), _) => {
            let bases: Vec<_> = chains.bases.iter().filter(|base| base.backup == *name).collect();
            if bases.is_empty() {
                let help =
                    "pass the folder of `backup follow`; a snapshot has no times, but `--revision` reads its history";
                return Err(BadArgument::invalid(
                    AT,
                    "needs a running cluster, or the backups of a followed one",
                    help,
                )
                .into());
            }
            bases.iter().rev().find_map(|base| chains.find_route_from(base, limit)).into_iter().collect()
        }
        // A cluster that was restored can have the same revision twice.
        (None, PastLimit::Revision(_)) => {
            chains.bases.iter().rev().filter_map(|base| chains.find_route_from(base, limit)).collect()
        }
        (None, _) => chains.list_clusters().into_iter().filter_map(|id| chains.find_route(limit, Some(id))).collect(),
    };
    routes.sort_by_key(|route| route.base.id);
    routes.dedup_by_key(|route| route.base.id);
    if limit == PastLimit::End {
        drop_ended_routes(&chains, &mut routes);
    }
    if routes.len() > 1 {
        let bases = routes.iter().map(|route| (route.cluster_id, route.base_address.clone())).collect();
        return Err(MomentError::Several { asked: describe_limit(limit), bases }.into());
    }
    match routes.pop() {
        Some(route) => Ok((chains, route)),
        None => Err(refuse_limit(address, &chains, limit)),
    }
}

/// Drops the clusters that had ended when the newest one began, as before a restore.
fn drop_ended_routes(chains: &ChainListing, routes: &mut Vec<ChainRoute>) {
    let list_spans = |route: &ChainRoute| {
        let cluster = route.cluster_id;
        chains.spans.iter().filter(move |span| span.cluster_id == cluster)
    };
    let newest_start = routes.iter().filter_map(|route| list_spans(route).map(|span| span.from).min()).max();
    routes.retain(|route| list_spans(route).map(|span| span.to).max() >= newest_start);
}

fn describe_limit(limit: PastLimit) -> String {
    match limit {
        PastLimit::Time(time) => format_seconds(time.0),
        PastLimit::Revision(revision) => format!("revision {revision}"),
        PastLimit::End => "the newest state".to_owned(),
    }
}

/// Explains why a time or revision cannot be restored, and what can.
fn refuse_limit(address: &Path, chains: &ChainListing, limit: PastLimit) -> Error {
    let (asked, spans) = (describe_limit(limit), &chains.spans);
    let Some(restorable) = chains.describe_spans() else {
        return MomentError::NotFollowed { address: address.to_owned() }.into();
    };
    let (argument, reason, restorable) = match limit {
        PastLimit::Time(time) => {
            let reason = match (spans.iter().any(|span| span.from <= time), spans.iter().any(|span| span.to >= time)) {
                _ if time > UtcTimestamp::now() => "it is in the future",
                _ if spans.iter().any(|span| (span.from..=span.to).contains(&time)) => "another base leads there",
                (false, _) => "it is before the first base",
                (_, false) => "it is after the last change that is known",
                _ => "it is in a gap",
            };
            (AT, reason, restorable.replace('\n', "; "))
        }
        PastLimit::Revision(_) | PastLimit::End => {
            let ranges = spans.iter().map(|span| format!("{} to {}", span.first_revision, span.last_revision));
            (
                "revision",
                "no base leads there",
                format!("restorable revisions: {}", ranges.collect::<Vec<_>>().join(", ")),
            )
        }
    };
    MomentError::NotRestorable { argument, asked, reason, restorable }.into()
}

impl ChainRoute {
    /// Returns true if no copy of its data may reach a disk.
    pub(super) fn is_encrypted(&self) -> bool {
        self.base.backup.ends_with(".age") || self.segments.iter().any(|segment| segment.name.encrypted)
    }
}

/// Builds the snapshot of a route, and lets it answer for a name in the rest of the call.
async fn open_route(
    ctx: &CallContext<'_>,
    chains: &ChainListing,
    route: &ChainRoute,
    (name, time): (&Path, UtcTimestamp),
) -> Result<()> {
    let file = DatabaseFile::create_temporary(name, &ctx.caller_dirs().state.join("unpacked"), route.is_encrypted())?;
    let (snapshot, losses) = write_route(ctx, route, file.data_path(), PastCompaction::Keep).await?;
    // A cluster that was restored has another ID, and its clients are the same.
    let highest = chains.list_clusters().into_iter().filter_map(|cluster| chains.highest_revision(cluster)).max();
    let last_time = chains.spans.iter().map(|span| span.to).max();
    ctx.unpacked.add_point_in_time(PointInTime {
        file,
        pinned: name_point_in_time(&route.base_address, time),
        cluster_id: route.cluster_id,
        time,
        revision: Revision(snapshot.revision),
        newest: (highest.unwrap_or(Revision(snapshot.revision)), last_time.unwrap_or(time)),
        losses,
    });
    Ok(())
}

/// Writes the snapshot of a route into an empty file. Returns it with what it does not have exactly.
///
/// # Errors
/// The base or a segment is damaged or cannot be read, or the file cannot be written.
pub(super) async fn write_route(
    ctx: &CallContext<'_>,
    route: &ChainRoute,
    to: &Path,
    compaction: PastCompaction,
) -> Result<(PastSnapshot, Vec<String>)> {
    let segments = route.fetch_segments(ctx).await?;
    warn_of_pause(ctx, route.limit, &segments);
    let file = File::options().read(true).write(true).truncate(true).open(to);
    let file = file.map_err(|source| FileWriteError::from_io("write", to, source))?;
    if compaction == PastCompaction::Keep {
        // The rows of the changes are larger still, but a base may have free pages.
        let sizes = route.segments.iter().map(|segment| segment.name.size);
        check_free_space(&file, to, sizes.fold(route.base.size, u64::saturating_add))?;
    }
    let (until, path, base_time) = (route.limit, to.to_owned(), route.base.time);
    let write = move |base: &BoltFile| {
        let snapshot = PastStore { base, segments: &segments.files, until }.write_snapshot(&file, &path, compaction)?;
        let losses = list_losses(&snapshot, &ClusterRecords::read_unchecked(base)?, base_time);
        Ok((snapshot, losses))
    };
    // `--skip-hash-check` must not turn a damaged base into a snapshot with a valid SHA-256.
    let strict = ctx.with_file(DbFile { path: route.base_address.clone(), skip_hash_check: false });
    file_source::create_from_file(&strict, AT, &route.base_address, write).await
}

/// Warns if no follower was connected at the time.
fn warn_of_pause(ctx: &CallContext<'_>, limit: PastLimit, segments: &FetchedSegments) {
    let PastLimit::Time(time) = limit else { return };
    if let Some(pause) = segments.pauses.iter().find(|pause| pause.from < time && time < pause.to) {
        let [from, to] = [pause.from, pause.to].map(|time| format_seconds(time.0));
        let message = format!(
            "the follower was not connected from {from} to {to}, so this is the state of {from}. The changes in between have the \
             time {to}; `backup extract` with `--revision` separates them"
        );
        ctx.send_event(&OperationEvent::Warning { message });
    }
}

/// Lists what a snapshot may not have as it was. No watch reports these things.
fn list_losses(snapshot: &PastSnapshot, base: &ClusterRecords, base_time: UtcTimestamp) -> Vec<String> {
    let count = |count: u64| if count == 1 { "1 lease".to_owned() } else { format!("{count} leases") };
    let time = format_seconds(base_time.0);
    let users = match base.users.iter().take(10).map(|user| escape_word(&user.name)).collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => "no users".to_owned(),
        names if base.users.len() > 10 => format!("{names}, …"),
        names => names,
    };
    let kept = match snapshot.keyless_leases {
        0 => String::new(),
        kept => format!(", and those of the base are back until they expire ({})", count(kept)),
    };
    let mut losses = vec![
        format!(
            "users, roles and passwords are those of the base from {time} ({users}): a user who was removed since then is back. \
             Members and alarms are those of the base too"
        ),
        format!(
            "leases without keys cannot be restored exactly: newer ones are missing{kept}. Leases with keys start their TTL again"
        ),
    ];
    if snapshot.guessed_leases > 0 {
        losses.push(format!(
            "the TTL of {} is unknown, so it is {GUESSED_LEASE_TTL} seconds: the follower could not ask in time",
            count(snapshot.guessed_leases)
        ));
    }
    losses
}

/// Describes the second that a name stands for, in UTC and in local time.
pub(crate) fn describe_moment(name: &Path) -> Option<String> {
    split_point_in_time(name)
        .map(|(address, time)| format!("{} at {}", address.display(), format_with_local_time(time.0)))
}

/// Says what a restore is about to lose, if its snapshot is a past second.
pub(crate) fn warn_of_losses(ctx: &CallContext<'_>, file: &Path) {
    for message in ctx.find_point_in_time(file).map(|moment| moment.losses).unwrap_or_default() {
        ctx.send_event(&OperationEvent::Warning { message });
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
pub(crate) enum MomentError {
    #[error("no follower has stored changes in {}", address.display())]
    #[info(code = "not_restorable", argument = AT, sent = SendState::Never)]
    #[help(suggest_backup_list(address))]
    NotFollowed { address: PathBuf },
    #[error("{asked} cannot be restored: {reason}; {restorable}")]
    #[info(code = "not_restorable", argument = *argument, sent = SendState::Never)]
    #[help(
        "choose one that is restorable, or pass a single backup from `backup list`. A time without a zone is in UTC"
    )]
    NotRestorable { argument: &'static str, asked: String, reason: &'static str, restorable: String },
    #[error("several histories have {asked}")]
    #[info(code = "history_ambiguous", sent = SendState::Never)]
    #[help(suggest_bases(bases))]
    Several { asked: String, bases: Vec<(ClusterId, PathBuf)> },
}

fn suggest_backup_list(address: &Path) -> String {
    let address = quote_argument(&address.to_string_lossy());
    format!(
        "only `backup follow` keeps every second; `backup list {address}` shows the backups that can be passed instead"
    )
}

fn suggest_bases(bases: &[(ClusterId, PathBuf)]) -> String {
    let bases = bases.iter().map(|(cluster, base)| format!("{} for cluster {cluster}", base.display()));
    format!("pass the base of one of them in place of the folder: {}", bases.collect::<Vec<_>>().join(", or "))
}
