//! Errors of `snapshot restore plan`: refusals before anything changes, and restores that stopped halfway.

use std::path::PathBuf;

use crate::error::{Error, ErrorInfo, SendState};
use crate::id::{ClusterId, Revision};
use crate::units::quote_argument;
use crate::version::Version;

/// A restore that is refused before anything changes.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(sent = SendState::Never)]
pub(super) enum RestoreRefusal {
    #[error("cluster {cluster_id} still serves clients; a restore would replace it with older data")]
    #[info(code = "cluster_serves")]
    #[help(
        "all writes since the snapshot would be lost. To recover a single member, run `member replace`. To roll the cluster \
         back anyway, add `--allow cluster_serves`"
    )]
    ClusterServes { cluster_id: ClusterId },
    #[error(
        "the cluster may still serve clients: too few members respond, but {running} of {members} etcd processes are running"
    )]
    #[info(code = "cluster_serves")]
    #[help(
        "run `health` from a machine that reaches all members. If the cluster does not serve, add `--allow cluster_serves`"
    )]
    ClusterMayServe { running: usize, members: usize, source: Error },
    #[error("peer URL {url} is already in use")]
    #[info(code = "member_answers")]
    #[help(
        "stop the old members first: they would connect to the new ones, and clients would reach both clusters. If the URL \
         belongs to a member that is already restored, or not to etcd, add `--allow member_answers`"
    )]
    PeerUrlInUse { url: String },
    #[error("peer URL {url} is still in use by a member that is not part of the new cluster")]
    #[info(code = "member_answers")]
    #[help(
        "stop that member, or include it with `--initial-cluster`. To continue while it runs, add `--allow member_answers`"
    )]
    OldMemberRuns { url: String },
    #[error("the members have data of cluster {cluster_id}, and none of them is in the snapshot")]
    #[info(code = "other_cluster", argument = "file")]
    #[help(
        "check the snapshot and the profile. If this cluster was restored from the snapshot's cluster, or should be replaced by \
         it, add `--allow other_cluster`, and set `--bump-revision` above the revisions that its clients have seen"
    )]
    OtherCluster { cluster_id: ClusterId },
    /// Starting the members would recover more than the snapshot has.
    #[error("{}", describe_newer_data(member, *revision, *pending, *snapshot))]
    #[info(code = "newer_data", argument = "file", member)]
    #[help(
        "start the members with `rolling-restart`: they keep their data, and nothing is lost. To replace the newer data anyway, \
         add `--allow newer_data`"
    )]
    NewerData { member: String, revision: Revision, pending: usize, snapshot: Revision },
    #[error("restored cluster {cluster_id} has already run, and these members lack its data: {lost}")]
    #[info(code = "cluster_has_run")]
    #[help(
        "if these members were restored again, they could outvote the others, and newer writes would be lost. Replace them one \
         at a time with `member replace`; add `--allow data_in_use` where old data exist. If the quorum is permanently lost, \
         restore all members: run the restore without `--initial-cluster-token`"
    )]
    RestoredClusterHasRun { cluster_id: ClusterId, lost: String },
    #[error("snapshot {} is damaged", path.display())]
    #[info(code = "snapshot_unsound", argument = "file")]
    #[help("run `snapshot verify` for details, and use another backup. If there is none, add `--skip-hash-check`")]
    SnapshotDamaged { path: PathBuf },
    #[error("{member} runs etcd {etcd}, which does not start with data of etcd {data}")]
    #[info(code = "invalid_argument", argument = "target_version", member)]
    #[help("add `--target-version {}.{}`, or upgrade the members first", target.major, target.minor)]
    DataTooNew { member: String, etcd: String, data: String, target: Version },
    #[error("the restored cluster will require authentication, and no user is configured to check its health")]
    #[info(code = "unauthenticated")]
    #[help("set the user root in the profile, or pass `--user`. Use the password from the time of the snapshot")]
    NoUser,
    #[error("user {user} does not have the role root in the snapshot, which is needed to compare the restored members")]
    #[info(code = "permission_denied")]
    #[help("set the user root in the profile, or pass `--user`. Use the password from the time of the snapshot")]
    NotRoot { user: String },
    #[error("no host driver is configured for {member}")]
    #[info(code = "no_host", member)]
    #[help(
        "add it to the profile under `hosts`. The `hosts` of a default profile apply to its own endpoints only, so select the \
         profile by name. Or leave the member out with `--initial-cluster`, or create the data dirs with `--data-dirs` and copy \
         them yourself"
    )]
    NoHostDriver { member: String },
    #[error("{member} would get the peer URLs {new_urls}, but its host starts it with {host_urls}")]
    #[info(code = "invalid_argument", argument = "initial_cluster", member)]
    #[help("pass the URLs that the members are started with")]
    PeerUrlsDiffer { member: String, new_urls: String, host_urls: String },
    #[error("{member} has the peer URLs {snapshot_urls} in the snapshot, but {current_urls} in the current cluster")]
    #[info(code = "invalid_argument", argument = "initial_cluster", member)]
    #[help("add `--live` to use the current members, or list them with `--initial-cluster`")]
    PeerUrlsChanged { member: String, snapshot_urls: String, current_urls: String },
    #[error("{} already exists and is not an empty folder", path.display())]
    #[info(code = "file_exists", argument = "data_dirs")]
    #[help("choose a folder that is empty or does not exist")]
    FolderNotEmpty { path: PathBuf },
    #[error("another restore is running on this machine")]
    #[info(code = "restore_in_progress")]
    #[help("wait until it has finished")]
    RestoreInProgress,
}

fn describe_newer_data(member: &str, revision: Revision, pending: usize, snapshot: Revision) -> String {
    let pending = if pending > 0 { format!(" and {pending} later writes in its WAL") } else { String::new() };
    format!("{member} has revision {revision}{pending} on disk, newer than revision {snapshot} of the snapshot")
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the restore did not finish")]
#[info(code = source.code(), member = source.member(), outcome = self.describe_outcome())]
#[help(self.suggest_same_restore())]
pub(super) struct RestoreIncomplete {
    pub(super) token: String,
    /// Paths of the old data that were renamed.
    pub(super) renamed_data: Vec<String>,
    pub(super) source: Error,
}

impl RestoreIncomplete {
    fn suggest_same_restore(&self) -> Option<String> {
        let go_on = format!(
            "run the same restore again with `--initial-cluster-token {}` to resume it",
            quote_argument(&self.token)
        );
        Some(self.source.help().map_or_else(|| go_on.clone(), |help| format!("{help}. Then {go_on}")))
    }

    fn describe_outcome(&self) -> Option<String> {
        let renamed_data = match &*self.renamed_data {
            [] => "in a renamed folder beside it".to_owned(),
            renamed_data => format!("in {}", renamed_data.join(", ")),
        };
        Some(format!(
            "members may be stopped and without data. Do not start them yourself: a member without data could start an empty cluster. No \
             data is lost: the old data is in their original place, or {renamed_data}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::CallInterrupted;
    use crate::host::HostError;
    use crate::tests::summarize_errors;

    #[test]
    fn incomplete_restore_names_the_renamed_data() {
        let renamed_data = vec!["/data/member.aside-1".to_owned(), "/b/member.aside-2".to_owned()];
        let source = || CallInterrupted.into();
        let outcomes = [Vec::new(), renamed_data].map(|renamed_data| {
            RestoreIncomplete { token: String::new(), renamed_data, source: source() }.outcome_text()
        });
        let names_data = |outcome: &String| outcome.contains("/data/member.aside-1, /b/member.aside-2");
        assert_eq!(outcomes.map(|outcome| names_data(&outcome.unwrap())), [false, true]);
    }

    #[test]
    fn refused_and_incomplete_restores_name_their_remedy() {
        let incomplete = |source: Error| -> Error {
            RestoreIncomplete { token: "again".to_owned(), renamed_data: Vec::new(), source }.into()
        };
        let (member, cluster_id) = (|| "infra1".to_owned(), ClusterId(0xc1));
        let (url, other) = (|| "http://10.0.0.1:2380".to_owned(), || "http://10.0.0.2:2380".to_owned());
        let (nine, seven) = (Revision(9), Revision(7));
        let refusals = [
            RestoreRefusal::PeerUrlInUse { url: url() },
            RestoreRefusal::OldMemberRuns { url: url() },
            RestoreRefusal::OtherCluster { cluster_id },
            RestoreRefusal::NewerData { member: member(), revision: nine, pending: 0, snapshot: seven },
            RestoreRefusal::NewerData { member: member(), revision: seven, pending: 2, snapshot: seven },
            RestoreRefusal::RestoredClusterHasRun { cluster_id, lost: "infra1, infra2".to_owned() },
            RestoreRefusal::ClusterServes { cluster_id },
            RestoreRefusal::ClusterMayServe { running: 2, members: 3, source: CallInterrupted.into() },
            RestoreRefusal::SnapshotDamaged { path: "/b.db".into() },
            RestoreRefusal::DataTooNew {
                member: member(),
                etcd: "3.6.16".to_owned(),
                data: "3.7.0".to_owned(),
                target: Version::new(3, 6, 0),
            },
            RestoreRefusal::FolderNotEmpty { path: "/made".into() },
            RestoreRefusal::PeerUrlsDiffer { member: member(), new_urls: url(), host_urls: other() },
            RestoreRefusal::PeerUrlsChanged { member: member(), snapshot_urls: url(), current_urls: other() },
            RestoreRefusal::NoUser,
            RestoreRefusal::NotRoot { user: "user1".to_owned() },
            RestoreRefusal::RestoreInProgress,
        ];
        let mut errors: Vec<Error> = refusals.map(Error::from).into();
        errors.push(HostError::TargetExists { path: "/data/member".to_owned(), place: "root@a".to_owned() }.into());
        errors.push(incomplete(RestoreRefusal::NoHostDriver { member: member() }.into()));
        errors.push(incomplete(CallInterrupted.into()));
        insta::assert_snapshot!(summarize_errors(errors), @"
        member_answers: http://10.0.0.1:2380
          help: `--allow member_answers`
        member_answers: http://10.0.0.1:2380
          help: `--allow member_answers` `--initial-cluster`
        other_cluster (file): c1
          help: `--allow other_cluster` `--bump-revision`
        newer_data (file): 7 9 infra1
          help: `--allow newer_data` `rolling-restart`
        newer_data (file): 2 7 infra1
          help: `--allow newer_data` `rolling-restart`
        cluster_has_run: c1 infra1 infra2
          help: `--allow data_in_use` `--initial-cluster-token` `member replace`
        cluster_serves: c1
          help: `--allow cluster_serves` `member replace`
        cluster_serves: 2 3
          because:
          help: `--allow cluster_serves` `health`
        snapshot_unsound (file): /b.db
          help: `--skip-hash-check` `snapshot verify`
        invalid_argument (target_version): 3.6.16 3.7.0 infra1
          help: `--target-version 3.6`
        file_exists (data_dirs): /made
          help:
        invalid_argument (initial_cluster): http://10.0.0.1:2380 http://10.0.0.2:2380 infra1
          help:
        invalid_argument (initial_cluster): http://10.0.0.1:2380 http://10.0.0.2:2380 infra1
          help: `--initial-cluster` `--live`
        unauthenticated:
          help: `--user`
        permission_denied: user1
          help: `--user`
        restore_in_progress:
          help:
        host_data_dir: /data/member
          help:
        no_host:
          because: infra1
          help: `--data-dirs` `--initial-cluster-token again` `--initial-cluster` `hosts`
        interrupted:
          because:
          help: `--initial-cluster-token again`
        ");
    }
}
