//! The members of the new cluster: those in the arguments, in the running cluster, or in the snapshot.

use crate::change::view::same_urls;
use crate::error::{ErrorInfo, Result};
use crate::member::{Member, find_local_only};

/// Adds missing names to the members of a snapshot. Members are matched by ID or peer URLs.
pub(super) fn fill_in_names(members: &[Member], others: &[Member]) -> Vec<Member> {
    let is_same = |one: &Member, other: &Member| {
        one.id == other.id || (!one.peer_urls.is_empty() && same_urls(&one.peer_urls, &other.peer_urls))
    };
    let add_name = |member: &Member| match others.iter().find(|other| is_same(member, other)) {
        Some(other) if member.name.is_empty() => Member { name: other.name.clone(), ..member.clone() },
        _ => member.clone(),
    };
    members.iter().map(add_name).collect()
}

/// Returns name and peer URL of each voter. Learners are left out: as voters they would raise the quorum, and they may not run.
///
/// # Errors
/// A member has no name, a duplicate name, or no peer URL.
pub(super) fn list_voter_urls(members: &[Member], source_name: &'static str) -> Result<Vec<(String, String)>> {
    let voters = || members.iter().filter(|member| !member.is_learner);
    if voters().next().is_none() {
        return Err(UnusableMembers { source_name, reason: "it has no voters".to_owned() }.into());
    }
    // etcd 3.5.0 to 3.5.19 does not save changed peer URLs, such as those of a member that started with etcd's defaults.
    if let Some(local) = find_local_only(voters()) {
        let reason = format!(
            "{} has the peer URL {}, which other members cannot reach",
            local.display_name(),
            local.peer_urls.join(", ")
        );
        return Err(UnusableMembers { source_name, reason }.into());
    }
    let mut pairs: Vec<(String, String)> = Vec::new();
    for member in voters() {
        let unusable = |reason: String| Err(UnusableMembers { source_name, reason }.into());
        if member.name.is_empty() {
            let urls = member.peer_urls.join(", ");
            return unusable(format!(
                "{} ({urls}) has no name: it has never started, or etcd before 3.5.20 did not save its name",
                member.id
            ));
        }
        if pairs.iter().any(|(name, _)| *name == member.name) {
            return unusable(format!(
                "two members have the name {:?}: etcd 3.4 keeps members from before a restore",
                member.name
            ));
        }
        if member.peer_urls.is_empty() {
            return unusable(format!("{} has no peer URL", member.display_name()));
        }
        pairs.extend(member.peer_urls.iter().map(|url| (member.name.clone(), url.clone())));
    }
    pairs.sort();
    Ok(pairs)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot use the members of {source_name} for the new cluster: {reason}")]
#[info(code = "invalid_argument", argument = "initial_cluster")]
#[help("list the members with `--initial-cluster`, each as NAME=URL, such as infra1=https://10.0.0.1:2380")]
struct UnusableMembers {
    source_name: &'static str,
    reason: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::MemberId;
    use crate::tests::summarize_errors;

    fn member(id: u64, name: &str, urls: &[&str]) -> Member {
        let peer_urls = urls.iter().map(|url| (*url).to_owned()).collect();
        Member { id: MemberId(id), name: name.to_owned(), peer_urls, client_urls: Vec::new(), is_learner: false }
    }

    #[test]
    fn initial_cluster_is_built_from_known_voters() {
        let (a, b) = (member(1, "a", &["http://a:1"]), member(2, "b", &["http://b:1", "http://b:2"]));
        let learner = Member { is_learner: true, ..member(3, "", &["http://c:1"]) };
        let pairs = list_voter_urls(&[a.clone(), b, learner], "the snapshot").unwrap();
        let pairs: Vec<_> = pairs.iter().map(|(name, url)| format!("{name}={url}")).collect();
        assert_eq!(pairs, ["a=http://a:1", "b=http://b:1", "b=http://b:2"]);
        // Names that etcd before 3.5.20 did not save come from elsewhere.
        let others = [member(1, "other", &[]), member(2, "b", &[]), member(9, "c", &["http://c:1"])];
        let names =
            fill_in_names(&[a.clone(), member(2, "", &["http://b:1"]), member(3, "", &["http://c:1"])], &others);
        assert_eq!(names, [a.clone(), member(2, "b", &["http://b:1"]), member(3, "c", &["http://c:1"])]);
        let errors = [
            list_voter_urls(&[], "the snapshot"),
            list_voter_urls(&[a.clone(), member(2, "", &["http://b:1"])], "the cluster"),
            list_voter_urls(&[a.clone(), member(2, "a", &["http://b:1"])], "the cluster"),
            list_voter_urls(&[a.clone(), member(2, "infra2", &[])], "the cluster"),
            list_voter_urls(&[a, member(2, "b", &["http://localhost:2380"])], "the snapshot"),
        ];
        insta::assert_snapshot!(summarize_errors(errors.map(Result::unwrap_err)), @r#"
        invalid_argument (initial_cluster):
          help: `--initial-cluster` infra1=https://10.0.0.1:2380
        invalid_argument (initial_cluster): 2 3.5.20 http://b:1
          help: `--initial-cluster` infra1=https://10.0.0.1:2380
        invalid_argument (initial_cluster): "a" 3.4
          help: `--initial-cluster` infra1=https://10.0.0.1:2380
        invalid_argument (initial_cluster): infra2
          help: `--initial-cluster` infra1=https://10.0.0.1:2380
        invalid_argument (initial_cluster): http://localhost:2380
          help: `--initial-cluster` infra1=https://10.0.0.1:2380
        "#);
    }
}
