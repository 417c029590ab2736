//! The operation `alarm list`.

use crate::format::schema::ClusterRecords;
use crate::id::MemberId;
use crate::member::Member;
use crate::offline;
use crate::ops::prelude::*;
use crate::rpc::{Alarm, AlarmKind};

record! {
    /// An active alarm.
    pub struct AlarmRow {
        /// ID of the affected member, in hex; 0 if etcd could not determine it.
        member_id: MemberId,
        /// Member name; null if the member was removed.
        name: Option<String>,
        /// Alarm type. nospace: only reads, deletions and compaction are served. corrupt: the member's data differ from the others'.
        alarm: AlarmKind,
    }
}

pub struct AlarmList;

impl Operation for AlarmList {
    const CARD: OperationCard = OperationCard {
        name: "alarm list",
        summary: "List active alarms.",
        details: "An alarm stays active when its member is removed; its name is null then. The alarms are read from \
                  the members' status, which writes nothing and needs no quorum.",
        search: &["etcdctl", "nospace", "corrupt", "quota"],
        target: OperationTarget::ClusterOrFile,
        examples: &[example!("List the alarms"), example!("List the alarms in a snapshot", db = "backup.db")],
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<AlarmRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<AlarmRow>> {
        let (alarms, members) = match ctx.read_source()? {
            ReadSource::File(path) => {
                let records = offline::read_file(ctx, "db", path, ClusterRecords::read_all).await?;
                (records.alarms, records.members)
            }
            ReadSource::Cluster(cluster) => {
                let view = observe_cluster(cluster, ObserveDepth::Status).await?;
                (view.alarms, view.members.into_iter().map(|view| view.member).collect::<Vec<_>>())
            }
        };
        let named = |id: MemberId| members.iter().find(|member| member.id == id && member.has_started());
        let row = |a: &Alarm| AlarmRow {
            member_id: a.member_id,
            name: named(a.member_id).map(Member::display_name),
            alarm: a.kind,
        };
        Ok(alarms.iter().map(row).collect())
    }
}
