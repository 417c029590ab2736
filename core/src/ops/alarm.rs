//! The operations `alarm list` and `alarm disarm`.

use etcdsh_change::actions::check_space::refuse_full_database;
use etcdsh_change::actions::{CompareHashes, DisarmAlarm};
use etcdsh_client::rpc::{Alarm, AlarmKind};

use super::prelude::*;

record! {
    /// An active alarm.
    pub struct AlarmRow {
        /// ID of the affected member, in hex; 0 if etcd could not determine it.
        member_id: MemberId,
        /// Member name; null if the member was removed.
        name: Option<String>,
        /// Alarm type. With nospace, etcd accepts only reads, deletions and compactions. With corrupt, the member's
        /// data differs from that of the other members.
        alarm: AlarmKind,
    }
}

pub(crate) struct AlarmList;

impl Operation for AlarmList {
    const SPEC: OperationSpec = OperationSpec {
        name: "alarm list",
        summary: "List active alarms.",
        details: "The alarms are read from the status of each member, so the command writes nothing and works \
                  without quorum.\n\n\
                  An alarm stays active after its member is removed. The member name of such an alarm is null.",
        search: &["etcdctl", "nospace", "corrupt", "quota", "alerts"],
        target: OperationTarget::ClusterOrFile,
        read_at: &["db"],
        row_noun: "alarms",
        examples: &[example!("List the alarms"), example!("List the alarms in a snapshot", db = "backup.db")],
        shows_prediction: true,
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<AlarmRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<AlarmRow>> {
        let (alarms, members) = match ctx.file.as_ref().map(|file| &file.path) {
            Some(path) => {
                let records = file_source::read_file(ctx, "db", path, ClusterRecords::read_all).await?;
                (records.alarms, records.members)
            }
            None => {
                let view = observe_members(ctx, ObserveDepth::Status).await?;
                (view.alarms, view.members.into_iter().map(|view| view.member).collect::<Vec<_>>())
            }
        };

        let find_started = |id: MemberId| members.iter().find(|member| member.id == id && member.has_started());
        let build_row = |alarm: &Alarm| AlarmRow {
            member_id: alarm.member_id,
            name: find_started(alarm.member_id).map(Member::display_name),
            alarm: alarm.kind,
        };
        Ok(alarms.iter().map(build_row).collect())
    }

    fn build_screen(report: &Self::Report, cluster: &str) -> Option<ResultScreen> {
        if report.is_empty() {
            return None;
        }

        let alarms = format_count(report.len(), "alarm");
        Some(ResultScreen::new(format!("{cluster} has {alarms}.")).with_part(ScreenPart::Columns(&[])))
    }
}

choice! {
    /// Type of an alarm that can be disarmed.
    pub enum DisarmKind {
        /// The database exceeded its quota.
        NoSpace = "nospace",
        /// The member's data differs from that of the other members.
        Corrupt = "corrupt",
    }
}

args! {
    pub struct Args(
        /// Affected member: name, ID in hex, or URL; by default every member with a NOSPACE alarm.
        member: Option<MemberRef>,
    ) {
        /// Alarm type: nospace or corrupt.
        kind: DisarmKind = "nospace",
        /// Database quota. Only needed before etcd 3.6, because older versions do not report it.
        quota: Option<ByteSize>,
    }
}

pub(crate) struct AlarmDisarm;

impl ClusterChange for AlarmDisarm {
    const SPEC: OperationSpec = OperationSpec {
        name: "alarm disarm",
        summary: "Disarm an alarm after checking that its cause is gone.",
        details: "A NOSPACE alarm is disarmed only if every database is below 90% of its quota, because otherwise \
                  the next write would raise the alarm again.\n\n\
                  A CORRUPT alarm is disarmed only if you name the member and all members have the same data.\n\n\
                  To disarm an alarm of a removed member, pass the member ID that `alarm list` shows.",
        search: &["etcdctl", "nospace", "corrupt", "clear", "quota", "deactivate"],
        examples: &[
            example!("Disarm every NOSPACE alarm"),
            example!("Disarm the CORRUPT alarm of a member", member = "infra2", kind = "corrupt"),
        ],
        ..changes(Capability::Maintain)
    };
    type Args = Args;
    type Inputs = Args;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
        if args.kind == DisarmKind::NoSpace && view.alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt) {
            ctx.warn(
                "the CORRUPT alarm stays, and blocks all writes; `cluster recover --dry-run` shows the repair"
                    .to_owned(),
            );
        }
        Ok(args)
    }

    fn plan(view: &ClusterView, Args { member, kind, quota }: Args) -> Result<ChangePlan> {
        check_quota(quota)?;
        let only = member.as_ref().map(|member| view.select_alarm_owner(member)).transpose()?;
        let wanted = match kind {
            DisarmKind::NoSpace => AlarmKind::NoSpace,
            DisarmKind::Corrupt => AlarmKind::Corrupt,
        };

        let mut plan = ChangePlan::new(Self::SPEC.name, view);
        if let Some(id) = only {
            plan = plan.with_resume_argument("member", id.to_string());
        }
        if kind == DisarmKind::Corrupt {
            if only.is_none() {
                let help = "name the member; `alarm list` and `hash` show which member has different data";
                return Err(BadArgument::invalid("member", "is required to disarm a CORRUPT alarm", help).into());
            }
            plan = plan.with_step(CompareHashes { all: true }, "check that all members hold the same data");
        }

        let raised =
            view.alarms.iter().filter(|alarm| alarm.kind == wanted && only.is_none_or(|id| id == alarm.member_id));
        for alarm in raised {
            let action = DisarmAlarm { id: alarm.member_id, kind: alarm.kind };
            plan = plan.with_step(action, ChangePlan::REQUESTED);
        }

        if kind == DisarmKind::NoSpace && !plan.steps.is_empty() {
            plan.refusals.extend(refuse_full_database(view, quota.map(|quota| quota.0)));
        }
        Ok(plan)
    }
}

/// Checks that a given quota is positive.
pub(crate) fn check_quota(quota: Option<ByteSize>) -> Result<(), BadArgument> {
    if quota.is_some_and(|quota| quota.0 <= 0) {
        let help = "use the value of --quota-backend-bytes, which is 2 GiB by default";
        return Err(BadArgument::invalid("quota", "must be greater than 0", help));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use etcdsh_base::error::Error;
    use etcdsh_base::test_errors::summarize_errors;
    use etcdsh_change::plan::guard::approve_plan;
    use etcdsh_observe::fixtures::{TestMemberState, build_member, build_view};

    use super::*;

    /// A member with an alarm, and a database of this size.
    fn view(size: i64, quota: Option<i64>, kind: AlarmKind) -> ClusterView {
        let mut member = build_member(2, TestMemberState::Healthy, false, Some(2), 0);
        if let Some(Ok(status)) = &mut member.status {
            (status.db_size, status.db_quota) = (size, quota);
        }
        let alarms = vec![Alarm { member_id: MemberId(2), kind }, Alarm { member_id: MemberId(0xd), kind }];
        ClusterView { alarms, ..build_view(vec![member]) }
    }

    fn disarm(view: &ClusterView, member: Option<&str>, kind: DisarmKind, quota: Option<i64>) -> Result<usize> {
        let member = member.map(|member| MemberRef(member.to_owned()));
        let plan = AlarmDisarm::plan(view, Args { member, kind, quota: quota.map(ByteSize) })?;
        let steps = plan.steps.len();
        approve_plan(plan, view, &[]).map(|_| steps).map_err(Error::from)
    }

    #[test]
    fn disarming_requires_free_space_or_a_corrupt_member() {
        let full = |size, quota| view(size, quota, AlarmKind::NoSpace);
        assert_eq!(disarm(&full(89, Some(100)), None, DisarmKind::NoSpace, None).unwrap(), 2);
        assert_eq!(disarm(&full(89, None), None, DisarmKind::NoSpace, Some(100)).unwrap(), 2);
        assert_eq!(disarm(&full(89, Some(100)), Some("d"), DisarmKind::NoSpace, None).unwrap(), 1);
        // There is no such alarm, so there is nothing to do.
        assert_eq!(disarm(&view(99, Some(100), AlarmKind::Corrupt), None, DisarmKind::NoSpace, None).unwrap(), 0);
        // The hashes are compared first.
        assert_eq!(disarm(&view(1, None, AlarmKind::Corrupt), Some("infra2"), DisarmKind::Corrupt, None).unwrap(), 2);
        let errors = [
            disarm(&full(90_000_000, Some(100_000_000)), None, DisarmKind::NoSpace, None).unwrap_err(),
            disarm(&full(1, None), None, DisarmKind::NoSpace, None).unwrap_err(),
            disarm(&view(1, None, AlarmKind::Corrupt), None, DisarmKind::Corrupt, None).unwrap_err(),
            disarm(&full(1, Some(100)), Some("e"), DisarmKind::NoSpace, None).unwrap_err(),
        ];
        insta::assert_snapshot!(summarize_errors(errors), @r#"
        space_not_free: 100.0 90.0 infra2
          help: `--allow space_not_free` `space recover`
        space_not_free: infra2
          help: 2 `--allow space_not_free` `--quota`
        invalid_argument (member):
          help: `alarm list` `hash`
        member_not_found (member): "e" 2 infra2
          help: `alarm list`
        "#);
    }
}
