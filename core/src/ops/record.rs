//! The operation `record`.

use etcdsh_backup::recorded::record_backups;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::file::NewFile;
use etcdsh_change::actions::{DefragmentMember, RestartMember, StartMember, StopMember};
use etcdsh_change::plan::access::{USERS_AND_ROLES, observe_access, observe_lockout};
use etcdsh_change::plan::cluster_facts::gather_facts;
use etcdsh_change::simulate::replay::name_host_check;
use etcdsh_client::profile::DefaultLimit;
use etcdsh_host::MemberDriver;
use etcdsh_observe::diagnosis::DoctorRow;
use etcdsh_observe::diagnosis::facts::{ClusterFacts, SampleFocus};
use etcdsh_observe::hash::{DATA_COMPARISON, compare_for_plan};
use etcdsh_observe::hash::{MemberHasher, NeededMember, may_scan_keys};
use etcdsh_observe::replay::{RECORDING_FORMAT, Recording};
use etcdsh_observe::{HostAccess, observe_hosts};
use etcdsh_storage::format::prefix::KeyGrouping;
use futures_util::future::join4;
use tokio::time::timeout;

use crate::ops::defrag::{COPY_SPEED, find_copy_speed};
use crate::ops::doctor::{assess_recording, check_sample, read_backups};
use crate::ops::prelude::*;
use crate::ops::space::{SPACE_BREAKDOWN, analyze_space};

args! {
    /// Arguments of `record`.
    pub struct Args(
        /// File to write. An existing file is overwritten only if it is a recording.
        path: PathBuf,
    ) {
        /// Time between the two samples of each member, as for `doctor`.
        sample: ElapsedTime = "4s",
        /// Backup location to record; by default the profile's `backups` setting.
        backups: Option<PathBuf>,
    }
}

record! {
    /// A recording that was written.
    pub struct RecordReport {
        /// One-line summary of the result.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        summary: String,
        /// Path of the recording.
        #[role(Detail)]
        path: String,
        /// Time of the recording. The clock starts at this time during a replay.
        #[role(Detail)]
        time: UtcTimestamp,
        /// Size of the file.
        #[role(Detail)]
        size: ByteSize,
        /// Findings of `doctor` at the time of the recording.
        #[role(Detail)]
        findings: Vec<DoctorRow>,
    }
}

pub(crate) struct RecordOperation;

/// Time limit for each read that goes through all data. The recording works without them.
const SCAN_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(5);
/// Parts of the names of settings whose values stay out of a recording.
const SECRET_WORDS: [&str; 6] = ["pass", "token", "secret", "key", "user", "discovery"];

impl Operation for RecordOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "record",
        summary: "Record the state of the cluster for replays and tests.",
        details: "With `--replay FILE`, commands and scripts run against the recording and send nothing to the \
                  cluster.\n\n\
                  The recording contains what `health`, `doctor` and change plans read: members, metrics, settings, \
                  public certificates, hosts, users and roles, the list of backups, and the time. It contains key \
                  prefixes, but no full keys, values, passwords or private keys. Only the owner of the file can \
                  read it.\n\n\
                  The members receive the same requests as from `doctor` and dry runs, and each member hashes its \
                  data once.",
        search: &["replay", "test", "capture", "fixture", "simulate", "rehearse"],
        capability: Capability::Snapshot,
        examples: &[example!("Record the cluster", path = "prod.json")],
        examines_hosts: true,
        ..READS
    };
    type Args = Args;
    type Report = RecordReport;

    async fn run(ctx: &CallContext<'_>, Args { path, sample, backups }: Args) -> Result<RecordReport> {
        let profile = ctx.require_cluster()?.profile();
        let sample = check_sample(sample)?;
        let mut file = create_recording_file(&path)?;

        let directory = backups.or_else(|| profile.backups.clone());
        let mut facts = gather_facts(ctx, sample, SampleFocus::Health, async |view| {
            read_backups(ctx, directory.as_deref(), view).await
        })
        .await?;
        remove_secrets(&mut facts);
        facts.shorten_keys(&KeyGrouping::default());

        let mut recording = Recording {
            form: RECORDING_FORMAT,
            profile: profile.name.clone(),
            hosts: observe_all_hosts(ctx, &facts.view).await?,
            facts,
            answers: Default::default(),
            former: Vec::new(),
            added: Vec::new(),
            others: Default::default(),
        };
        record_backups(ctx, &mut recording, directory).await;
        record_plan_inputs(ctx, &mut recording).await;

        let text = serde_json::to_string_pretty(&recording).map_err(Error::internal)? + "\n";
        file.write(text.as_bytes())?;
        file.finish()?;

        let path = path.to_string_lossy().into_owned();
        let members = recording.facts.members.len();
        let responding = recording.facts.view.statuses().count();
        Ok(RecordReport {
            summary: format!("recorded to {path}; {responding} of {members} members responded"),
            path,
            time: recording.facts.now,
            size: ByteSize::new(text.len() as u64),
            findings: assess_recording(ctx, recording).await?,
        })
    }
}

/// Creates the file, which may replace only an empty one or another recording.
fn create_recording_file(path: &Path) -> Result<NewFile> {
    let has_content = path.is_file() && path.metadata().is_ok_and(|file| file.len() > 0);
    if has_content && Recording::read(path).is_err() {
        let problem = "refers to an existing file that is not a recording this version of etcdsh can read";
        return Err(BadArgument::invalid("path", problem, "pass another path, or delete the file first").into());
    }

    let may_replace = true;
    NewFile::create(path, may_replace)
}

fn remove_secrets(facts: &mut ClusterFacts) {
    for setting in facts.members.iter_mut().flat_map(|known| known.settings.iter_mut().flatten()) {
        // A URL may have a password before its host.
        if SECRET_WORDS.iter().any(|word| setting.name.to_lowercase().contains(word)) || setting.value.contains('@') {
            "***".clone_into(&mut setting.value);
        }
    }
}

/// Observes the hosts of the members, and those to which a member could move.
async fn observe_all_hosts(ctx: &CallContext<'_>, view: &ClusterView) -> Result<HostAccess> {
    let drivers = MemberDriver::list_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs())?;
    let members = view.members.iter().map(|member| member.member.name.as_str()).filter(|name| !name.is_empty());
    let mut names: Vec<_> = members.chain(drivers.iter().map(MemberDriver::member_name)).map(str::to_owned).collect();
    names.sort();
    names.dedup();

    observe_hosts(ctx, &names).await
}

/// Stores what the plans of changes read besides the members.
async fn record_plan_inputs(ctx: &CallContext<'_>, recording: &mut Recording) {
    let view = &ClusterView { hosting: recording.hosts.clone(), ..recording.facts.view.clone() };
    let steps: Vec<_> = view.members.iter().flat_map(|member| list_host_steps(&member.member)).collect();
    let read_access = async {
        let cluster = ctx.require_cluster()?;
        if may_scan_keys(cluster, view).await { observe_lockout(ctx).await } else { observe_access(cluster).await }
    };

    let limit = ctx.limits().at_least(SCAN_TIMEOUT);
    let (checks, space, comparison, access) = join4(
        join_all(steps.iter().map(|step| step.check_host(ctx, view, &[]))),
        timeout(limit, analyze_space(ctx, view)),
        timeout(limit, compare_for_plan(ctx, view, None, &MemberHasher::new(NeededMember::Skip))),
        timeout(limit, read_access),
    )
    .await;
    if space.is_err() || comparison.is_err() || access.is_err() {
        let limit = ElapsedTime::from(limit);
        ctx.warn(format!("reading the data timed out after {limit}, so the recording lacks the inputs of some plans"));
    }

    for (step, checked) in steps.iter().zip(checks) {
        if let Some(name) = name_host_check(view, step) {
            recording.store(&name, checked);
        }
    }
    recording.store(COPY_SPEED, Ok(find_copy_speed(ctx, view)));
    recording.store(SPACE_BREAKDOWN, space.unwrap_or(Ok(None)));
    if let Ok(answer) = comparison {
        recording.store(DATA_COMPARISON, answer);
    }
    if let Ok(answer) = access {
        recording.store(USERS_AND_ROLES, answer);
    }
}

/// Returns the steps that are checked on the host of a member.
fn list_host_steps(Member { id, name, peer_urls, .. }: &Member) -> Vec<ChangeAction> {
    if name.is_empty() {
        return Vec::new();
    }

    let restart = |defragment| RestartMember { id: *id, name: name.clone(), defragment }.into();
    vec![
        StopMember { id: *id, name: name.clone() }.into(),
        StartMember { name: name.clone(), peer_urls: peer_urls.clone() }.into(),
        DefragmentMember::new(*id).into(),
        restart(false),
        restart(true),
    ]
}
