//! The changes that crash, with their arguments and the state in which they are needed. They affect infra2.

use etcdsh_base::args::{Args, ParamList, complete_args};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_base::value::{Record, Value};
use etcdsh_change::actions::change_settings::{MemberEdit, RunningValues, ValueChange};
use etcdsh_change::actions::restart_hook::HOOK_PARAMS;
use etcdsh_change::actions::{AddMember, RemoveMember, RestartMember};
use etcdsh_change::{ChangeArgs, ChangePlan, ClusterChange, add_resume_inputs, complete_plan, plan_change};
use etcdsh_client::rpc::AlarmKind;
use etcdsh_host::{QUOTA_SETTING, SettingChange, resolve_quota};
use etcdsh_observe::ClusterView;
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::refusal::RefusalCode;

use super::model_cluster::{ModelCluster, ModelHostAccess};
use crate::ops::alarm::AlarmDisarm;
use crate::ops::auth::AuthDisable;
use crate::ops::compact::CompactOperation;
use crate::ops::defrag::DefragOperation;
use crate::ops::delete::DeleteOperation;
use crate::ops::downgrade::{DowngradeCancel, DowngradeEnable};
use crate::ops::leader::LeaderMove;
use crate::ops::lease::LeaseRevoke;
use crate::ops::member::archive::MemberArchive;
use crate::ops::member::replace::MemberReplace;
use crate::ops::member::start::{MemberRestart, MemberStart};
use crate::ops::member::stop::MemberStop;
use crate::ops::member::{MemberAdd, MemberPromote, MemberRemove, MemberUpdate};
use crate::ops::put::PutOperation;
use crate::ops::role::{RoleAdd, RoleDelete, RoleGrant, RoleRevoke};
use crate::ops::rolling_restart::RollingRestart;
use crate::ops::setting::rollout::{EditedMember, plan_rollout};
use crate::ops::setting::set::{SetArgs, UnsetArgs};
use crate::ops::space::SpaceRecover;
use crate::ops::undelete::UndeleteOperation;
use crate::ops::user::{UserAdd, UserDelete, UserGrant, UserPassword, UserRevoke};
use crate::tests::views::url;

type PlanFn = fn(&mut ClusterView, Record, Option<&ResumeState>, &CallerDirs) -> Result<(ChangePlan, Vec<RefusalCode>)>;

/// A change that crashes.
#[derive(Clone, Copy)]
pub(super) struct CrashCase {
    pub(super) operation: &'static str,
    /// Plans the change from named arguments. Returns the refusals to override too.
    pub(super) plan: PlanFn,
    pub(super) access: ModelHostAccess,
    /// True if the change needs a learner.
    pub(super) needs_learner: bool,
    pub(super) args: fn() -> Record,
    /// Brings the cluster into the state in which the change is needed.
    pub(super) prepare: fn(&mut ModelCluster),
    /// The codes with which a completed change may be refused when it is repeated without its journal.
    pub(super) refused: &'static [&'static str],
}

const fn build_case<C: ClusterChange<Inputs: From<C::Args>>>(args: fn() -> Record) -> CrashCase {
    CrashCase {
        operation: C::SPEC.name,
        plan: plan_from_record::<C>,
        access: ModelHostAccess::None,
        needs_learner: false,
        args,
        prepare: |_| {},
        refused: &[],
    }
}

/// Plans a change as a call does, but without the data that only servers have.
pub(in crate::tests) fn plan_from_record<C: ClusterChange<Inputs: From<C::Args>>>(
    view: &mut ClusterView,
    given: Record,
    resumed: Option<&ResumeState>,
    dirs: &CallerDirs,
) -> Result<(ChangePlan, Vec<RefusalCode>)> {
    let params = ParamList::for_args::<ChangeArgs<C::Args>>().params;
    let record = complete_args(&params, given, &|path| dirs.absolute_path(path))?;
    let ChangeArgs { args, given, options } = ChangeArgs::<C::Args>::read(record)?;
    add_resume_inputs(view, resumed);
    let plan = plan_change::<C>(view, args.into(), given, &options, resumed, dirs)?;
    Ok((plan, options.allow))
}

fn build_args<const N: usize>(fields: [(&'static str, Value); N]) -> Record {
    fields.into_iter().collect()
}

fn build_list(item: impl Into<Value>) -> Value {
    Value::List(vec![item.into()])
}

/// The new member is a learner at first. Beside another one, it needs a higher `--max-learners`, which servers do not
/// report.
pub(super) fn allow_learners() -> (&'static str, Value) {
    ("allow", build_list(RefusalCode::ServerWouldRefuse.word()))
}

fn allow_shrinking() -> (&'static str, Value) {
    ("allow", build_list(RefusalCode::MemberHealthy.word()))
}

fn stop_infra2(cluster: &mut ModelCluster) {
    cluster.stop_member(MemberId(2), "infra2");
}

pub(super) const REPLACE_STOPPED: CrashCase = CrashCase {
    access: ModelHostAccess::Drivers,
    prepare: stop_infra2,
    refused: &["member_healthy"],
    ..build_case::<MemberReplace>(|| build_args([("member", Value::from("infra2")), allow_learners()]))
};

pub(super) const REPLACE_WITHOUT_DATA: CrashCase = CrashCase {
    prepare: |cluster| {
        stop_infra2(cluster);
        cluster.remove_data("infra2");
    },
    ..REPLACE_STOPPED
};

pub(super) const REPLACE_CORRUPT: CrashCase =
    CrashCase { prepare: |cluster| cluster.raise_alarm(MemberId(2), AlarmKind::Corrupt), ..REPLACE_STOPPED };

/// A closure does not know the peer URLs of a removed member, so they are given.
pub(super) const REPLACE_BY_CLOSURE: CrashCase = CrashCase {
    access: ModelHostAccess::Closure,
    args: || {
        let member = ("member", Value::from("infra2"));
        let name = ("name", Value::from("infra2"));
        build_args([member, name, ("peer_urls", build_list(url(2))), ("host", Value::Closure(0)), allow_learners()])
    },
    ..REPLACE_STOPPED
};

pub(super) const MOVE_MEMBER: CrashCase = CrashCase {
    access: ModelHostAccess::Drivers,
    ..build_case::<MemberReplace>(|| {
        let member = ("member", Value::from("infra2"));
        let name = ("name", Value::from("infra8"));
        build_args([member, name, ("peer_urls", build_list(url(8))), allow_learners()])
    })
};

pub(super) const MOVE_MEMBER_BY_CLOSURE: CrashCase = CrashCase {
    access: ModelHostAccess::Closure,
    args: || {
        let mut args = (MOVE_MEMBER.args)();
        args.insert("host", Value::Closure(0));
        args
    },
    ..MOVE_MEMBER
};

pub(super) const RESTART: CrashCase =
    CrashCase { access: ModelHostAccess::Drivers, ..build_case::<RollingRestart>(Record::new) };

pub(super) const RESTART_BY_CLOSURE: CrashCase =
    CrashCase { access: ModelHostAccess::Closure, args: || build_args([("restart", Value::Closure(0))]), ..RESTART };

const fn build_member_step<C: ClusterChange<Inputs: From<C::Args>>>(prepare: fn(&mut ModelCluster)) -> CrashCase {
    let case = build_case::<C>(|| build_args([("member", Value::from("infra2"))]));
    CrashCase { access: ModelHostAccess::Drivers, prepare, ..case }
}

pub(super) const STOP: CrashCase = build_member_step::<MemberStop>(|_| {});

pub(super) const START: CrashCase = build_member_step::<MemberStart>(stop_infra2);

pub(super) const RESTART_ONE: CrashCase = build_member_step::<MemberRestart>(|_| {});

pub(super) const RESTART_ANOTHER: CrashCase =
    CrashCase { args: || build_args([("member", Value::from("infra1"))]), ..RESTART_ONE };

pub(super) const ARCHIVE: CrashCase = build_member_step::<MemberArchive>(|cluster| {
    stop_infra2(cluster);
    cluster.apply(&RemoveMember { id: MemberId(2) }.into());
});

pub(super) const START_ADDED: CrashCase = build_member_step::<MemberStart>(|cluster| {
    (ARCHIVE.prepare)(cluster);
    cluster.remove_data("infra2");
    cluster.apply(&AddMember { name: "infra2".to_owned(), peer_urls: vec![url(2)], learner: true }.into());
});

pub(super) const RESTART_WITH_HOOKS: CrashCase =
    CrashCase { args: || build_args(HOOK_PARAMS.map(|name| (name, Value::Closure(0)))), ..RESTART };

pub(super) const REBOOT: CrashCase = CrashCase { args: || build_args([("reboot", Value::Bool(true))]), ..RESTART };

pub(super) const REBOOT_WITH_HOOKS: CrashCase =
    CrashCase { args: || (RESTART_WITH_HOOKS.args)().into_iter().chain((REBOOT.args)()).collect(), ..RESTART };

/// Plans a new quota, or its removal. The model has no files, so those of a member count as edited once it runs with
/// the resulting quota.
fn plan_quota<A: Args>(
    operation: &'static str,
    new: Option<&str>,
    view: &mut ClusterView,
    given: Record,
    resumed: Option<&ResumeState>,
    dirs: &CallerDirs,
) -> Result<(ChangePlan, Vec<RefusalCode>)> {
    let params = ParamList::for_args::<ChangeArgs<A>>().params;
    let record = complete_args(&params, given, &|path| dirs.absolute_path(path))?;
    let ChangeArgs { given, options, .. } = ChangeArgs::<A>::read(record)?;
    add_resume_inputs(view, resumed);

    let quota = i64::try_from(resolve_quota(new).unwrap()).unwrap();
    let mut members = Vec::new();
    for listed in &view.members {
        let values = vec![ValueChange { name: QUOTA_SETTING.to_owned(), old: None, new: new.map(str::to_owned) }];
        let restart = RestartMember::new(listed.member.id, &listed.member.name);
        let edit = MemberEdit { restart, values, files: SettingChange::default(), peer_urls: None };
        let is_written = listed.known_status().is_some_and(|status| status.db_quota == Some(quota));
        members.push(EditedMember::new(edit, is_written, RunningValues::default()));
    }

    let mut plan = plan_rollout(operation, view, &members, resumed)?;
    complete_plan(&mut plan, view, given, &options);
    Ok((plan, options.allow))
}

pub(super) const SET_QUOTA: CrashCase = CrashCase {
    operation: "setting set",
    plan: |view, given, resumed, dirs| {
        plan_quota::<SetArgs>("setting set", Some("8589934592"), view, given, resumed, dirs)
    },
    args: || build_args([("settings", build_list("quota-backend-bytes=8GiB"))]),
    ..RESTART
};

pub(super) const SET_QUOTA_OF_STOPPED: CrashCase = CrashCase { prepare: stop_infra2, ..SET_QUOTA };

pub(super) const UNSET_QUOTA: CrashCase = CrashCase {
    operation: "setting unset",
    plan: |view, given, resumed, dirs| plan_quota::<UnsetArgs>("setting unset", None, view, given, resumed, dirs),
    args: || build_args([("names", build_list(QUOTA_SETTING))]),
    ..RESTART
};

pub(super) const DEFRAG: CrashCase = build_case::<DefragOperation>(Record::new);

pub(super) const RECOVER_SPACE: CrashCase = CrashCase {
    prepare: |cluster| cluster.raise_alarm(MemberId(2), AlarmKind::NoSpace),
    ..build_case::<SpaceRecover>(|| build_args([("quota", Value::from("2GiB"))]))
};

pub(super) const DISARM: CrashCase = CrashCase {
    prepare: RECOVER_SPACE.prepare,
    ..build_case::<AlarmDisarm>(|| build_args([("quota", Value::from("2GiB"))]))
};

pub(super) const COMPACT: CrashCase = build_case::<CompactOperation>(|| build_args([("revision", Value::Int(50))]));

pub(super) const ADD: CrashCase =
    build_case::<MemberAdd>(|| build_args([("name", Value::from("infra8")), ("peer_urls", build_list(url(8)))]));

pub(super) const JOIN: CrashCase = CrashCase {
    access: ModelHostAccess::Drivers,
    args: || {
        let name = ("name", Value::from("infra8"));
        build_args([name, ("peer_urls", build_list(url(8))), ("start", Value::Bool(true)), allow_learners()])
    },
    ..ADD
};

pub(super) const JOIN_USED_HOST: CrashCase =
    CrashCase { prepare: |cluster| cluster.start_default_etcd("infra8"), ..JOIN };

pub(super) const JOIN_LIKE: CrashCase = CrashCase {
    args: || (JOIN.args)().into_iter().chain(build_args([("like", Value::from("infra1"))])).collect(),
    ..JOIN_USED_HOST
};

pub(super) const RETIRE: CrashCase = CrashCase {
    access: ModelHostAccess::Drivers,
    ..build_case::<MemberRemove>(|| {
        build_args([("member", Value::from("infra2")), ("retire", Value::Bool(true)), allow_shrinking()])
    })
};

pub(super) const MOVE_AND_RETIRE: CrashCase = CrashCase {
    args: || {
        let mut args = (MOVE_MEMBER.args)();
        args.insert("retire", true);
        args
    },
    ..MOVE_MEMBER
};

pub(super) const PROMOTE: CrashCase = CrashCase {
    needs_learner: true,
    refused: &["invalid_argument"],
    ..build_case::<MemberPromote>(|| build_args([("member", Value::from("infra9"))]))
};

pub(super) const REMOVE: CrashCase = CrashCase {
    refused: &["member_not_found"],
    ..build_case::<MemberRemove>(|| build_args([("member", Value::from("infra2")), allow_shrinking()]))
};

/// A removed member has no name, so a run without the journal finds the alarm by the ID.
pub(super) const REMOVE_WITH_ALARM: CrashCase =
    CrashCase { prepare: REPLACE_CORRUPT.prepare, args: || build_args([("member", Value::from("2"))]), ..REMOVE };

pub(super) const UPDATE: CrashCase =
    build_case::<MemberUpdate>(|| build_args([("member", Value::from("infra2")), ("peer_urls", build_list(url(8)))]));

pub(super) const MOVE_LEADER: CrashCase = build_case::<LeaderMove>(|| build_args([("member", Value::from("infra3"))]));

pub(super) const ENABLE_DOWNGRADE: CrashCase =
    build_case::<DowngradeEnable>(|| build_args([("version", Value::from("3.5"))]));

pub(super) const CANCEL_DOWNGRADE: CrashCase =
    CrashCase { prepare: |cluster| cluster.set_downgrade(Some("3.5")), ..build_case::<DowngradeCancel>(Record::new) };

/// The value of an interrupted write is not in its journal. The model has it, as if it were in a file.
pub(super) const PUT: CrashCase = CrashCase {
    prepare: |cluster| cluster.set_key_count(1),
    ..build_case::<PutOperation>(|| build_args([("key", Value::from("/a")), ("snapshot_first", Value::Bool(true))]))
};

pub(super) const DELETE: CrashCase = CrashCase {
    prepare: |cluster| cluster.set_key_count(3),
    ..build_case::<DeleteOperation>(|| {
        build_args([("prefix", Value::from("/app/")), ("snapshot_first", Value::Bool(true))])
    })
};

pub(super) const UNDELETE: CrashCase = CrashCase {
    prepare: |cluster| cluster.set_key_count(3),
    ..build_case::<UndeleteOperation>(|| build_args([("prefix", Value::from("/app/")), ("revision", Value::Int(50))]))
};
fn name_ann() -> Vec<(&'static str, Value)> {
    vec![("name", Value::from("ann"))]
}

fn name_reader() -> Vec<(&'static str, Value)> {
    vec![("role", Value::from("reader"))]
}

pub(super) const ADD_USER: CrashCase =
    CrashCase { refused: &["user_exists"], ..build_case::<UserAdd>(|| build_args([("name", Value::from("bob"))])) };

pub(super) const SET_PASSWORD: CrashCase = build_case::<UserPassword>(|| name_ann().into_iter().collect());

pub(super) const DELETE_USER: CrashCase =
    CrashCase { refused: &["user_not_found"], ..build_case::<UserDelete>(|| name_ann().into_iter().collect()) };

pub(super) const GRANT_ROLE: CrashCase =
    build_case::<UserGrant>(|| name_ann().into_iter().chain([("role", Value::from("root"))]).collect());

pub(super) const REVOKE_ROLE: CrashCase =
    build_case::<UserRevoke>(|| name_ann().into_iter().chain(name_reader()).collect());

pub(super) const ADD_ROLE: CrashCase = build_case::<RoleAdd>(|| build_args([("role", Value::from("writer"))]));

pub(super) const DELETE_ROLE: CrashCase =
    CrashCase { refused: &["role_not_found"], ..build_case::<RoleDelete>(|| name_reader().into_iter().collect()) };

/// The end of its range is not valid UTF-8, which the journal stores as numbers.
pub(super) const GRANT_PERMISSION: CrashCase = build_case::<RoleGrant>(|| {
    let access = ("access", Value::from("write"));
    let all = ("all", Value::Bool(true));
    name_reader().into_iter().chain([access, all]).collect()
});

pub(super) const REVOKE_PERMISSION: CrashCase = CrashCase {
    refused: &["permission_not_found"],
    ..build_case::<RoleRevoke>(|| name_reader().into_iter().chain([("prefix", Value::from("/a/"))]).collect())
};

pub(super) const REVOKE_LEASE: CrashCase = CrashCase {
    refused: &["lease_not_found"],
    ..build_case::<LeaseRevoke>(|| build_args([("lease", Value::from("7"))]))
};

pub(super) const DISABLE_AUTH: CrashCase = build_case::<AuthDisable>(Record::new);
