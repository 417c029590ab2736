//! The operations `member list`, `add`, `promote`, `remove` and `update`.

pub(crate) mod archive;
pub(crate) mod exec;
pub(super) mod host_selection;
pub(crate) mod join;
mod learner;
mod like;
pub(crate) mod logs;
pub(crate) mod put_file;
pub(crate) mod replace;
mod retire;
pub(crate) mod start;
pub(crate) mod stop;
pub(crate) mod target;

use etcdsh_base::codes;
use etcdsh_base::endpoint::parse_peer_urls;
use etcdsh_base::member::check_member_name;
use etcdsh_change::actions::disarm_alarm::plan_disarming;
use etcdsh_change::actions::{AddMember, MoveLeader, PromoteMember, RecordPeerUrls, RemoveMember, UpdatePeerUrls};
use etcdsh_change::plan::member_hosts::find_unstarted;
use etcdsh_change::{ChangeOptions, HostRequirements};
use etcdsh_client::profile::Profile;
use etcdsh_client::rpc::AlarmKind;
use etcdsh_host::platform::HostChange;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::{MemberRole, same_urls};

use super::prelude::*;

choice! {
    /// Whether a member has ever started.
    pub enum StartState {
        /// Started at least once.
        Started = "started",
        /// Added, but never started.
        Unstarted = "unstarted",
    }
}

record! {
    /// A member in the membership list.
    pub struct MemberListRow {
        /// Member name; null until the first start.
        name: Option<String>,
        /// Member ID in hex.
        member_id: MemberId,
        /// Start state: started, or unstarted if the member was added but never ran.
        status: StartState,
        /// True for the leader. Always false with `--db`, because a database file does not record the leader.
        is_leader: bool,
        /// True for a learner.
        is_learner: bool,
        /// Peer URLs.
        peer_urls: Vec<String>,
        /// Client URLs.
        client_urls: Vec<String>,
        /// True if the member responded; null with `--db`.
        #[role(Detail)]
        reachable: Option<bool>,
        /// Role: leader, follower, learner, unstarted or unknown; null with `--db`.
        #[role(Detail)]
        role: Option<MemberRole>,
        /// Version of etcd; null if the member did not respond, and with `--db`.
        #[role(Detail)]
        version: Option<String>,
        /// First peer URL, as a string.
        #[role(Detail)]
        peer_url: Option<String>,
        /// First client URL, as a string; null until the first start.
        #[role(Detail)]
        client_url: Option<String>,
    }
}

pub(crate) struct MemberList;

impl Operation for MemberList {
    const SPEC: OperationSpec = OperationSpec {
        name: "member list",
        summary: "List members.",
        details: "The list is confirmed by a quorum. If the cluster has no quorum, the command shows the last list \
                  known to one member; run `quorum` to check.\n\n\
                  With `--db`, the command shows the list stored in the file.",
        search: &["etcdctl", "peers", "nodes", "urls", "ids"],
        target: OperationTarget::ClusterOrFile,
        read_at: &["db"],
        examples: &[example!("List the members"), example!("List the members in a snapshot", db = "backup.db")],
        shows_prediction: true,
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<MemberListRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<MemberListRow>> {
        let view = match ctx.file.as_ref().map(|file| &file.path) {
            Some(path) => {
                let mut records = file_source::read_file(ctx, "db", path, ClusterRecords::read_all).await?;
                records.members.sort_by(Member::compare_by_name);
                let build_row = |member: &Member| build_member_row(member, records.promoted.contains(&member.id));
                return Ok(records.members.iter().map(build_row).collect());
            }
            None => observe_members(ctx, ObserveDepth::Status).await?,
        };

        let build_row = |member: &MemberView| MemberListRow {
            is_leader: view.leader().is_some_and(|leader| leader.member.id == member.member.id),
            reachable: Some(member.known_status().is_some()),
            role: Some(view.member_role(member)),
            version: member.known_status().map(|status| escape_word(&status.version)),
            ..build_member_row(&member.member, false)
        };
        Ok(view.members.iter().map(build_row).collect())
    }

    fn build_screen(report: &Self::Report, cluster: &str) -> Option<ResultScreen> {
        let silent = match report.iter().filter(|row| row.reachable == Some(false)).count() {
            0 => String::new(),
            count => format!(", of which {count} did not respond"),
        };

        // A file knows no roles.
        let columns: &[&str] = if report.iter().any(|row| row.role.is_some()) {
            &["name", "member_id", "role", "reachable", "peer_urls", "client_urls"]
        } else {
            &["name", "member_id", "is_learner", "peer_urls", "client_urls"]
        };

        let answer = format!("{cluster} has {}{silent}.", format_count(report.len(), "member"));
        Some(ResultScreen::new(answer).with_part(ScreenPart::Columns(columns)))
    }
}

/// Builds a row from the membership list. A member that was promoted has run, even if no name is stored.
fn build_member_row(member: &Member, was_promoted: bool) -> MemberListRow {
    let peer_urls: Vec<_> = member.peer_urls.iter().map(|url| escape_word(url)).collect();
    let client_urls: Vec<_> = member.client_urls.iter().map(|url| escape_word(url)).collect();

    MemberListRow {
        member_id: member.id,
        name: member.has_started().then(|| member.display_name()),
        status: if member.has_started() || was_promoted { StartState::Started } else { StartState::Unstarted },
        is_leader: false,
        is_learner: member.is_learner,
        reachable: None,
        role: None,
        version: None,
        peer_url: peer_urls.first().cloned(),
        client_url: client_urls.first().cloned(),
        peer_urls,
        client_urls,
    }
}

args! {
    pub struct MemberAddArgs(
        /// Name of the new member.
        name: String,
    ) {
        /// Peer URLs of the new member, for example https://10.0.0.4:2380. Required, unless `--start` finds them
        /// on the host.
        peer_urls: Vec<String>,
        /// Add the member directly as a voter, instead of as a learner that is promoted later.
        voter: bool,
        /// Do nothing if a member with this name and these peer URLs has already joined.
        if_missing: bool,
        /// Also start the member on its host, promote it, enable its unit, and update the profile.
        start: bool,
        /// With `--start`, the host of the new member, if the profile does not have it yet.
        ssh: Option<String>,
        /// With `--start`, give the new host the settings of this member, and certificates of its own.
        like: Option<MemberRef>,
        /// With `--like`, a local file with the private key of the CA, or the keys of several; by default the key
        /// beside the CA's certificate on any host.
        ca_key: Option<PathBuf>,
    }
}

pub(crate) struct AddInputs {
    pub(crate) args: MemberAddArgs,
    /// None without `--start`.
    pub(crate) host: Option<join::NewHost>,
}

/// The arguments of a change, with the refusals that only the member's host shows.
pub(crate) struct HostInputs<A> {
    pub(crate) args: A,
    pub(crate) refusal: Option<StepRefusal>,
}

pub(crate) struct MemberAdd;

impl ClusterChange for MemberAdd {
    const SPEC: OperationSpec = OperationSpec {
        name: "member add",
        summary: "Add a member as a learner, or let a new host join.",
        details: "To make a host on which etcd is installed a voter, pass `--start`: the member is added as a learner, \
                  started, promoted, compared with the others, set to start at boot, and written to the profile. A \
                  host whose etcd has keys or other members is refused. After an interruption, run the command \
                  again.\n\n\
                  With `--like`, the host needs only etcd's binary and systemd unit. The host gets the settings of the \
                  named member, with its own name and addresses, and new keys with certificates from the cluster's CA. \
                  The dry run shows the files, and files that are replaced are kept.\n\n\
                  Without `--start`, the command only adds the member to the membership list. Next, start the member \
                  with an empty data directory and the settings in the start column of the report: ETCD_NAME, \
                  ETCD_INITIAL_CLUSTER, ETCD_INITIAL_ADVERTISE_PEER_URLS and ETCD_INITIAL_CLUSTER_STATE.\n\n\
                  A learner does not vote, so adding one cannot break quorum. When the learner has caught up, promote \
                  it with `member promote`.\n\n\
                  Adding the same peer URLs again before the member has started changes nothing and returns the same \
                  settings.",
        search: &["etcdctl", "join", "grow", "scale", "node", "new", "expand"],
        examples: &[
            example!(
                "Show what adding a learner would do",
                name = "infra4",
                peer_urls = &["https://10.0.0.4:2380"],
                dry_run = true
            ),
            example!("Add a learner", name = "infra4", peer_urls = &["https://10.0.0.4:2380"]),
            example!("Let a new host join as a voter", name = "infra4", start = true, ssh = "root@10.0.0.4"),
            example!(
                "Show the settings and certificates that a new host would get",
                name = "infra4",
                start = true,
                ssh = "root@10.0.0.4",
                like = "infra1",
                dry_run = true
            ),
        ],
        value_names: &[("ssh", "USER@HOST"), ("ca_key", "FILE")],
        // Without it, the profile must have the host.
        omitted_by_null: &["ssh"],
        ..changes(Capability::Membership)
    };
    type Args = MemberAddArgs;
    type Inputs = AddInputs;

    fn host_requirements(args: &MemberAddArgs) -> Option<HostRequirements> {
        if !args.start {
            return None;
        }
        Some(HostRequirements { extra_members: vec![args.name.clone()], ..HostRequirements::default() })
    }

    async fn prepare_call(ctx: &CallContext<'_>, args: &Self::Args, _: &ChangeOptions) -> Result<Option<Profile>> {
        join::add_host_to_profile(ctx, args).await
    }

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, mut args: Self::Args) -> Result<AddInputs> {
        if !args.start {
            Box::pin(join::warn_of_old_data(ctx, view, &args.name)).await?;
            return Ok(AddInputs { args, host: None });
        }

        let host = Box::pin(join::examine_host(ctx, view, &mut args)).await?;
        Ok(AddInputs { args, host: Some(host) })
    }

    fn plan(view: &ClusterView, AddInputs { args, host }: AddInputs) -> Result<ChangePlan> {
        let MemberAddArgs { name, peer_urls: given, voter, if_missing, like, .. } = args;
        let name = check_member_name(name)?;
        let peer_urls = parse_peer_urls(&given)?;

        if let Some(host) = host {
            return join::plan_join(view, name, peer_urls, like, host);
        }
        if if_missing
            && view.confirmed
            && view.find_by_peer_urls(&peer_urls).is_some_and(|listed| listed.member.name == name)
        {
            return Ok(ChangePlan::new(Self::SPEC.name, view));
        }

        let reason = if voter {
            "`--voter` was given"
        } else {
            "a learner does not vote, so it cannot break quorum while it catches up"
        };
        Ok(ChangePlan::new(Self::SPEC.name, view).with_step(AddMember { name, peer_urls, learner: !voter }, reason))
    }
}

args! {
    pub struct MemberPromoteArgs(
        /// Learner to promote: name, ID in hex, or URL.
        member: MemberRef,
    ) {
        /// Do nothing if the member is already a voter.
        if_missing: bool,
        /// Do nothing if there is no such learner: the member is a voter, or does not exist.
        if_exists: bool,
    }
}

pub(crate) struct MemberPromote;

impl ClusterChange for MemberPromote {
    const AWAITS_NEW_MEMBER: bool = true;
    const SPEC: OperationSpec = OperationSpec {
        name: "member promote",
        summary: "Promote a learner to a voter.",
        details: "The learner must be at most 100 Raft entries behind the leader. The command waits up to `--wait` for \
                  the learner to start and catch up; `can` and `--dry-run` report the lag instead of waiting. This \
                  check is stricter than that of etcd, which accepts a learner with 90% of the leader's log, even if \
                  millions of entries are missing.\n\n\
                  The promotion is refused if the learner still does not respond. It is also refused if the member is \
                  already a voter, unless you pass `--if-missing`.",
        search: &["etcdctl", "voter", "learner", "vote"],
        input: Some(PipedInput::Members),
        examples: &[example!("Promote a learner", member = "infra4")],
        ..changes(Capability::Membership)
    };
    type Args = MemberPromoteArgs;
    type Inputs = MemberPromoteArgs;

    /// Waits before the lock is taken, because `member start` needs that.
    async fn prepare_call(
        ctx: &CallContext<'_>,
        args: &Self::Args,
        options: &ChangeOptions,
    ) -> Result<Option<Profile>> {
        if !options.dry_run && ctx.replay().is_none() && !options.allow.contains(&RefusalCode::LearnerLagging) {
            learner::wait_for_learner(ctx, &args.member, options.wait.to_duration()).await?;
        }
        Ok(None)
    }

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: Self::Args) -> Result<Self::Args> {
        Ok(MemberPromoteArgs { member: learner::resolve_learner(ctx, view, &args.member).await?, ..args })
    }

    fn plan(view: &ClusterView, args: MemberPromoteArgs) -> Result<ChangePlan> {
        if args.if_exists && is_absent(view, &args.member) {
            return Ok(ChangePlan::new(Self::SPEC.name, view));
        }

        let target = view.select_member(&args.member)?;
        if !target.member.is_learner {
            if args.if_missing || args.if_exists {
                return Ok(ChangePlan::new(Self::SPEC.name, view));
            }
            let problem = format!("refers to {}, which is already a voter", target.member.display_name());
            let help = "run `member list` to find the learners, or pass `--if-missing` to accept a voter";
            return Err(BadArgument::invalid("member", problem, help).into());
        }

        Ok(ChangePlan::new(Self::SPEC.name, view)
            .with_resume_argument("member", target.member.id.to_string())
            .with_step(PromoteMember { who: target.member.id.into() }, ChangePlan::REQUESTED))
    }
}

/// Returns whether a quorum confirms that there is no such member, and no alarm of it.
fn is_absent(view: &ClusterView, member: &MemberRef) -> bool {
    view.confirmed && view.select_alarm_owner(member).is_err_and(|error| error.code() == codes::MEMBER_NOT_FOUND)
}

args! {
    pub struct MemberRemoveArgs(
        /// Member name, ID in hex, or URL.
        member: MemberRef,
    ) {
        /// Do nothing if the member does not exist.
        if_exists: bool,
        /// Also stop the member, archive its data, disable its unit, and take it out of the profile.
        retire: bool,
    }
}

pub(crate) struct MemberRemove;

impl ClusterChange for MemberRemove {
    const SPEC: OperationSpec = OperationSpec {
        name: "member remove",
        summary: "Remove a member from the cluster.",
        details: "If the member is the leader, leadership is transferred first. Alarms of removed members are \
                  disarmed. The removal is refused if the remaining voters would have no quorum. Removing a healthy \
                  voter needs `--allow member_healthy` if fewer than three voters would remain.\n\n\
                  Without `--retire`, the member's host and the profile stay as they are. If a member was removed \
                  earlier, `--retire` still works as long as the profile has its host.\n\n\
                  A member ID is never reused. To bring the host back, add it as a new member with an empty data \
                  directory.",
        search: &["etcdctl", "evict", "shrink", "delete", "node", "decommission", "retire"],
        input: Some(PipedInput::Members),
        examples: &[
            example!("Show what the removal would do", member = "infra2", dry_run = true),
            example!("Remove a member", member = "infra2"),
            example!("Remove a member, and take its host out of service", member = "infra2", retire = true),
        ],
        ..destroys(Capability::Membership)
    };
    type Args = MemberRemoveArgs;
    type Inputs = HostInputs<MemberRemoveArgs>;

    fn host_requirements(args: &MemberRemoveArgs) -> Option<HostRequirements> {
        if !args.retire {
            return None;
        }
        Some(HostRequirements { extra_members: vec![args.member.0.clone()], ..HostRequirements::default() })
    }

    async fn prepare_call(ctx: &CallContext<'_>, args: &Self::Args, _: &ChangeOptions) -> Result<Option<Profile>> {
        if args.retire {
            ctx.check_host_change(HostChange::Retire(&args.member))?;
        }
        Ok(None)
    }

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, mut args: Self::Args) -> Result<Self::Inputs> {
        if !args.retire {
            return Ok(HostInputs { args, refusal: None });
        }

        if let Some(unstarted) = find_unstarted(ctx, view, &args.member.0).await? {
            args.member = MemberRef(unstarted.member.id.to_string());
        }
        retire::observe_retiring(ctx, view, &args.member).await?;
        let refusal = retire::compare_retiring(ctx, view, &args.member).await?;
        Ok(HostInputs { args, refusal })
    }

    fn plan(view: &ClusterView, HostInputs { args, refusal }: Self::Inputs) -> Result<ChangePlan> {
        let MemberRemoveArgs { member, if_exists, retire } = args;
        if !retire || retire::find_retiring(view, &member).is_none() {
            return Self::plan_removal(view, &member, if_exists);
        }
        retire::plan_retirement(Self::plan_removal(view, &member, true)?, view, &member, None, refusal)
    }
}

impl MemberRemove {
    fn plan_removal(view: &ClusterView, member: &MemberRef, if_exists: bool) -> Result<ChangePlan> {
        if if_exists && is_absent(view, member) {
            return Ok(ChangePlan::new(Self::SPEC.name, view));
        }

        // An interrupted run may have removed the member and left its alarms.
        let id = view.select_alarm_owner(member)?;
        // The ID is stored, because another member may get the name.
        let mut plan = ChangePlan::new(Self::SPEC.name, view).with_resume_argument("member", id.to_string());

        let leads = view.leader().is_some_and(|leader| leader.member.id == id);
        if leads && let Some(next) = view.choose_transferee() {
            let reason = "transfer leadership before the leader is removed, which avoids an election";
            plan = plan.with_step(MoveLeader { to: next.member.id, from: Some(id) }, reason);
        }

        plan = plan.with_step(RemoveMember { id }, ChangePlan::REQUESTED);
        plan.steps.extend(plan_disarming(view, Some(id)));
        plan.refusals.extend(refuse_shrinking(view, id));
        Ok(plan)
    }
}

/// Refuses to remove a healthy voter if the cluster would then tolerate no failure, as a misspelled list of members in
/// a script would do. The last voter has a refusal of its own, and so has a removal beside another voter that is down.
fn refuse_shrinking(view: &ClusterView, id: MemberId) -> Option<StepRefusal> {
    view.voters().find(|voter| voter.member.id == id)?;
    let remaining = view.voters().count() - 1;
    let is_faulty = view.has_different_data(id) || view.has_alarm(id, AlarmKind::Corrupt);
    if is_faulty || view.healthy_voters() <= remaining || !(1..3).contains(&remaining) {
        return None;
    }

    let message = format!(
        "{} is healthy, and without it the cluster would have {}, and tolerate no failure",
        view.member_label(id),
        format_count(remaining, "voter")
    );
    let remedy = "to replace the member, add and promote its successor first, or stop the member first";
    Some(refusal(RefusalCode::MemberHealthy, message, remedy))
}

args! {
    pub struct MemberUpdateArgs(
        /// Member name, ID in hex, or URL.
        member: MemberRef,
    ) {
        /// New peer URLs. Required.
        peer_urls: Vec<String>,
    }
}

pub(crate) struct MemberUpdate;

impl ClusterChange for MemberUpdate {
    const SPEC: OperationSpec = OperationSpec {
        name: "member update",
        summary: "Change a member's peer URLs.",
        details: "The command updates the membership list, and the member's `peer_urls` if the profile has them. Change \
                  the member's own settings too, so that it listens on the new URLs and advertises them.\n\n\
                  The safety checks assume that the member may become unreachable, so any other voters must have \
                  quorum without it.",
        search: &["etcdctl", "address", "rename", "host", "ip", "https"],
        examples: &[example!(
            "Preview a change of the peer URL",
            member = "infra2",
            peer_urls = &["https://10.0.0.5:2380"],
            dry_run = true
        )],
        ..changes(Capability::Membership)
    };
    type Args = MemberUpdateArgs;
    type Inputs = MemberUpdateArgs;

    async fn read_inputs(_: &CallContext<'_>, _: &mut ClusterView, args: Self::Args) -> Result<Self::Args> {
        Ok(args)
    }

    fn plan(view: &ClusterView, MemberUpdateArgs { member, peer_urls: given }: MemberUpdateArgs) -> Result<ChangePlan> {
        let member = &view.select_member(&member)?.member;
        let peer_urls = parse_peer_urls(&given)?;
        let host = find_profile_host(view, member);
        let record = host.and_then(|name| RecordPeerUrls::plan_if_outdated(view, name, &peer_urls));

        let mut plan = ChangePlan::new(Self::SPEC.name, view)
            .with_resume_argument("member", member.id.to_string())
            .with_step(UpdatePeerUrls { id: member.id, peer_urls }, ChangePlan::REQUESTED);
        plan.steps.extend(record);
        Ok(plan)
    }
}

/// Returns the name of a member's host in the profile. Without a name of its own, its peer URLs tell the host.
fn find_profile_host<'v>(view: &'v ClusterView, member: &'v Member) -> Option<&'v str> {
    if member.has_started() && !view.shares_name(member) {
        return Some(&member.name);
    }

    let mut hosts = view.inputs.profile_peer_urls.iter();
    hosts.find(|(_, urls)| same_urls(urls, &member.peer_urls)).map(|(name, _)| name.as_str())
}

#[cfg(test)]
mod tests {
    use etcdsh_base::caller_dirs::CallerDirs;
    use etcdsh_observe::call::context::CancelToken;
    use etcdsh_observe::call::data_source::DbFile;
    use etcdsh_storage::fixtures::write_temp_database;
    use etcdsh_storage::format::bolt::fixture;

    use super::*;
    use crate::frontend::blocking::OperationRunner;

    #[test]
    fn promoted_member_without_name_counts_as_started() {
        let row = |key: &str, value: &str| (key.as_bytes().to_vec(), value.as_bytes().to_vec());
        let member = |id: u8| format!(r#"{{"id":{id},"peerURLs":["http://{id}:2380"],"isLearner":true}}"#);
        let members = vec![row("1", &member(1)), row("2", &member(2))];
        let meta = vec![row("confState", r#"{"voters":[1],"learners":[2]}"#)];
        let buckets = [("key", vec![]), ("members", members), ("meta", meta)];
        let file = write_temp_database(&fixture::with_hash(fixture::database_file(&buckets)));
        let dirs = CallerDirs::from_env("/".into(), |_| None);
        let cancel = CancelToken::new();
        let mut ctx = CallContext::without_cluster(&dirs, &|_| {}, &cancel);
        ctx.file = Some(DbFile { path: file.path.clone(), skip_hash_check: false });
        let rows = OperationRunner::new().unwrap().block_on(MemberList::run(&ctx, NoArgs {})).unwrap();
        let rows: Vec<_> = rows.iter().map(|row| (row.member_id.0, row.status, row.is_learner)).collect();
        assert_eq!(rows, [(1, StartState::Started, false), (2, StartState::Unstarted, true)]);
    }
}
