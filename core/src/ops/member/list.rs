//! The operation `member list`.

use crate::format::schema::ClusterRecords;
use crate::id::MemberId;
use crate::member::Member;
use crate::offline;
use crate::ops::prelude::*;

choice! {
    /// Start state of a member.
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
        /// True for the leader. Always false for a file, which does not store the leader.
        is_leader: bool,
        /// True for a learner.
        is_learner: bool,
        /// Peer URLs.
        peer_urls: Vec<String>,
        /// Client URLs.
        client_urls: Vec<String>,
    }
}

pub struct MemberList;

impl Operation for MemberList {
    const CARD: OperationCard = OperationCard {
        name: "member list",
        summary: "List members.",
        details: "A quorum confirms the list. Without a quorum, it is the list that one member last knew; `quorum` \
                  shows whether there is one. For a file, it is the list stored in the file.",
        search: &["etcdctl", "peers", "nodes", "urls"],
        target: OperationTarget::ClusterOrFile,
        examples: &[example!("List the members"), example!("List the members in a snapshot", db = "backup.db")],
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<MemberListRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<MemberListRow>> {
        let mut promoted = Vec::new();
        let (leader, members) = match ctx.read_source()? {
            ReadSource::File(path) => {
                let mut records = offline::read_file(ctx, "db", path, ClusterRecords::read_all).await?;
                records.members.sort_by(Member::compare_by_name);
                promoted = records.promoted;
                (None, records.members)
            }
            ReadSource::Cluster(cluster) => {
                let view = observe_cluster(cluster, ObserveDepth::Status).await?;
                let leader = view.find_leader().map(|leader| leader.member.id);
                (leader, view.members.into_iter().map(|view| view.member).collect::<Vec<_>>())
            }
        };
        let clean = |urls: &[String]| urls.iter().map(|url| crate::units::escape_word(url)).collect();
        let row = |m: &Member| MemberListRow {
            member_id: m.id,
            name: m.has_started().then(|| m.display_name()),
            // A promoted member has run, even if no name is stored.
            status: if m.has_started() || promoted.contains(&m.id) {
                StartState::Started
            } else {
                StartState::Unstarted
            },
            is_leader: leader == Some(m.id),
            is_learner: m.is_learner,
            peer_urls: clean(&m.peer_urls),
            client_urls: clean(&m.client_urls),
        };
        Ok(members.iter().map(row).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blocking::OperationRunner;
    use crate::caller_dirs::CallerDirs;
    use crate::context::CancelToken;
    use crate::data_source::DbFile;
    use crate::format::bolt::fixture;
    use etcdsh_storage::fixtures::write_temp_database;

    #[test]
    fn promoted_member_without_name_counts_as_started() {
        let row = |key: &str, value: &str| (key.as_bytes().to_vec(), value.as_bytes().to_vec());
        let member = |id: u8| format!(r#"{{"id":{id},"peerURLs":["http://{id}:2380"],"isLearner":true}}"#);
        let members = vec![row("1", &member(1)), row("2", &member(2))];
        let meta = vec![row("confState", r#"{"voters":[1],"learners":[2]}"#)];
        let buckets = [("key", vec![]), ("members", members), ("meta", meta)];
        let file = write_temp_database(&fixture::with_hash(fixture::database_file(&buckets)));
        let (places, cancel) = (CallerDirs::from_env("/".into(), |_| None), CancelToken::new());
        let mut ctx = CallContext::without_cluster(&places, &|_| {}, &cancel);
        ctx.file = Some(DbFile { path: file.path.clone(), skip_hash_check: false });
        let rows = OperationRunner::new().unwrap().block_on(MemberList::run(&ctx, NoArgs {})).unwrap();
        let rows: Vec<_> = rows.iter().map(|row| (row.member_id.0, row.status, row.is_learner)).collect();
        assert_eq!(rows, [(1, StartState::Started, false), (2, StartState::Unstarted, true)]);
    }
}
