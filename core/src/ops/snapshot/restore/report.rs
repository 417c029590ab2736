//! The report of `snapshot restore plan`: members, commands and recommendations.

use std::path::Path;

use super::advice::list_recommendations;
use super::bump::RevisionBump;
use super::hosts::RestoreTarget;
use super::plan::{Args, PlannedMember};
use crate::change::ClusterView;
use crate::change::view::MemberView;
use crate::format::archive::ArchiveKind;
use crate::format::check::FileCheckReport;
use crate::format::mvcc::StoreRevisionRange;
use crate::host::MemberDriver;
use crate::id::{ClusterId, Revision};
use crate::member::StartConfiguration;
use crate::ops::snapshot::drill::ClusterCheck;
use crate::profile::Profile;
use crate::restore::{KeptAlarms, RestoreSpec};
use crate::rpc::AlarmKind;
use crate::units::{escape_word, quote_argument};
use crate::value::{Record, Value};

/// Builds the row of a member, with the command that restores it from a database with these revisions.
pub(super) fn build_member_row(target: RestoreTarget, database: &Path, span: &StoreRevisionRange) -> PlannedMember {
    let start = build_start_config(&target);
    let data_dir = target.final_data_dir();
    let wal_dir = target.host.as_ref().and_then(MemberDriver::wal_dir).map(Into::into);
    let spec = RestoreSpec { data_dir: data_dir.clone().into(), wal_dir, ..target.spec.clone() };
    PlannedMember {
        command: build_command(&spec, database, span.last.is_some_and(|last| last.main == span.newest_revision())),
        name: target.spec.name,
        member_id: target.member,
        peer_urls: target.peer_urls,
        host: target.host.map(|host| host.describe_driver()),
        data_dir,
        start,
        outcome: target.outcome.map(str::to_owned),
        data_dir_aside: target.renamed_data.into_inner(),
    }
}

fn build_start_config(target: &RestoreTarget) -> Value {
    let entries = target.spec.initial_cluster.iter().map(|(name, url)| format!("{name}={url}"));
    let initial_cluster = entries.collect::<Vec<_>>().join(",");
    let start =
        StartConfiguration { name: target.spec.name.clone(), initial_cluster, peer_urls: target.peer_urls.clone() };
    let mut record: Record = start.to_record();
    record.insert("ETCD_INITIAL_CLUSTER_TOKEN", Value::Text(target.spec.initial_cluster_token.clone()));
    Value::Record(record)
}

/// Returns the command that creates the same data dir. It uses etcdutl unless that lacks an option, or would compute a lower revision:
/// etcdutl counts from the newest row, which may be compacted.
fn build_command(spec: &RestoreSpec, file: &Path, has_newest: bool) -> String {
    let list: Vec<_> = spec.initial_cluster.iter().map(|(name, url)| format!("{name}={url}")).collect();
    let is_plain = ArchiveKind::detect_format(file).is_none() && !file.ends_with(crate::file::INPUT_COPY);
    let file = file.to_string_lossy().into_owned();
    let mut flags = vec![
        ("name", spec.name.clone()),
        ("initial-cluster", list.join(",")),
        ("initial-cluster-token", spec.initial_cluster_token.clone()),
        ("initial-advertise-peer-urls", spec.initial_advertise_peer_urls.join(",")),
        ("data-dir", spec.data_dir.to_string_lossy().into_owned()),
    ];
    flags.extend(spec.wal_dir.as_ref().map(|wal_dir| ("wal-dir", wal_dir.to_string_lossy().into_owned())));
    let mut switches = Vec::new();
    if let Some(bump) = spec.bump_revision {
        flags.push(("bump-revision", bump.to_string()));
        switches.push("mark-compacted");
    }
    if spec.skip_hash_check {
        switches.push("skip-hash-check");
    }
    let own = [
        ("rewrite", spec.rewrite),
        ("scrub-alarms", spec.kept_alarms == KeptAlarms::None),
        ("scrub-auth", spec.without_auth),
    ];
    switches.extend(own.iter().filter(|(_, on)| *on).map(|(switch, _)| *switch));
    if let Some(version) = &spec.target_version {
        flags.push(("target-version", format!("{}.{}", version.major, version.minor)));
    }
    let is_common = spec.target_version.is_none() && own.iter().all(|(_, on)| !on);
    let program =
        if is_plain && is_common && (has_newest || spec.bump_revision.is_none()) { "etcdutl" } else { "etcdsh" };
    let words = flags.into_iter().flat_map(|(flag, value)| [format!("--{flag}"), value]);
    let words = words.chain(switches.iter().map(|switch| format!("--{switch}")));
    let words = [program, "snapshot", "restore"].map(str::to_owned).into_iter().chain([file]).chain(words);
    words.map(|word| quote_for_shell(&word)).collect::<Vec<_>>().join(" ")
}

/// Quotes a word for a shell.
fn quote_for_shell(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,=@%+".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// The state of a restore that recommendations depend on.
#[derive(Clone, Copy)]
pub(super) struct RestoreState<'m> {
    pub(super) by: u64,
    pub(super) bump: &'m RevisionBump,
    pub(super) old: Option<&'m ClusterView>,
    pub(super) checks: &'m [ClusterCheck],
    pub(super) scrub_alarms: bool,
}

/// Returns the member of the snapshot's cluster with the newest revision, if that is newer than the snapshot. Revisions of a restored
/// cluster are raised, and cannot be compared with the snapshot's.
fn find_newer_member(checked: &FileCheckReport, old: &ClusterView) -> Option<(Revision, String)> {
    let own = |member: &&MemberView| checked.records.members.iter().any(|own| own.id == member.member.id);
    let known = old.members.iter().filter(own);
    let known = known.filter_map(|member| Some((member.known_status()?.revision, member.member.display_name())));
    known.filter(|(revision, _)| revision.0 > checked.span.newest_revision()).max()
}

/// Returns a warning if a running member has newer data than the snapshot.
pub(super) fn describe_newer_data(checked: &FileCheckReport, old: &ClusterView) -> Option<String> {
    find_newer_member(checked, old).map(|(revision, member)| {
        format!("{member} has revision {revision}, which is newer than the snapshot: restoring from its data would lose less")
    })
}

/// Recommends to take all commands from one plan: the next plan has another random token.
pub(super) fn recommend_same_token(args: &Args, token: &str) -> Option<String> {
    let is_plan = !args.hosts && args.data_dirs.is_none() && args.initial_cluster_token.is_none();
    is_plan.then(|| {
        format!(
            "run the commands of one plan on all members: each plan has its own token. To show this plan again, add \
             `--initial-cluster-token {}`",
            quote_argument(token)
        )
    })
}

/// Recommends to update the cluster ID in the profile.
pub(super) fn recommend_cluster_id(profile: &Profile, new: ClusterId) -> Option<String> {
    let old = profile.cluster_id.filter(|old| *old != new)?;
    Some(format!("change `cluster_id` in the profile from {old} to {new}: otherwise the new cluster is refused"))
}

/// Returns the recommendations that apply to a restored cluster.
pub(super) fn list_advice(
    checked: &FileCheckReport,
    targets: &[RestoreTarget],
    state: &RestoreState<'_>,
) -> Vec<String> {
    let RestoreState { by, bump, old, checks, scrub_alarms } = state;
    let alarms = if *scrub_alarms { 0 } else { checked.records.alarms.len() };
    let was_full = checked.records.alarms.iter().any(|alarm| alarm.kind == AlarmKind::NoSpace);
    let mut advice = list_recommendations(Some(*by).filter(|by| *by > 0), alarms, was_full, None);
    if *by > 0 && *by <= bump.ahead {
        advice.push(format!(
            "`--bump-revision {by}` is too low: the old cluster was {} revisions ahead, and its clients may mistake old values for new \
             ones",
            bump.ahead
        ));
    }
    if let Some((revision, member)) = old.and_then(|old| find_newer_member(checked, old)) {
        let target = targets.iter().find(|target| target.spec.name == member);
        let (instruction, more) =
            match target.and_then(|target| Some((target.renamed_data.get()?, target.host.as_ref()?.machine_name()))) {
                None => ("Stop it, and pass its data dir".to_owned(), ""),
                Some((renamed, place)) => {
                    // The WAL has the cluster ID. A separate WAL is listed after the data.
                    let (data, more) = renamed
                        .split_once(" and ")
                        .map_or((&**renamed, ""), |(data, _)| (data, " and `--allow other_cluster`"));
                    (format!("They are in {data} on {place}: pass that folder"), more)
                }
            };
        advice.push(format!(
            "{member} had revision {revision}, which is newer than the snapshot: restoring from its data loses less. {instruction} \
             in place of the snapshot, with `--skip-hash-check` and `--allow cluster_serves`{more}"
        ));
    }
    let is_left = |name: &&String| !name.is_empty() && targets.iter().all(|target| target.spec.name != **name);
    let left: Vec<_> = checked.records.members.iter().map(|member| &member.name).filter(is_left).collect();
    if !left.is_empty() {
        let left = left.iter().map(|name| escape_word(name)).collect::<Vec<_>>().join(", ");
        advice.push(format!(
            "former members are not part of the new cluster: {left}. Make sure that they never start again with their old data"
        ));
    }
    let own = |target: &RestoreTarget| checked.records.members.iter().any(|member| member.name == target.spec.name);
    if checked.records.applied.detect_storage_version() == "3.4" && targets.len() > 1 && targets.iter().all(own) {
        advice.push(
            "etcd 3.4 keeps members from before a restore in its snapshots: check that all of these are current members, or list the \
             members with `--initial-cluster`"
                .to_owned(),
        );
    }
    if checked.records.auth_enabled == Some(true) {
        advice.push(
            "restart clients that have logged in: the new cluster does not answer auth tokens of the old one until it has had as many \
             changes"
                .to_owned(),
        );
    }
    if checks.iter().any(|check| check.ok.is_none()) {
        advice.push("some members could not be compared yet: run `hash` after the next write".to_owned());
    }
    advice
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::MemberId;
    use crate::member::Member;
    use crate::tests::extract_data;
    use crate::version::Version;

    fn member(name: &str) -> Member {
        let name = name.to_owned();
        Member { id: MemberId(1), name, peer_urls: Vec::new(), client_urls: Vec::new(), is_learner: false }
    }

    #[test]
    fn words_are_quoted_for_a_shell() {
        let words = ["", "infra1=https://10.0.0.1:2380,b=c", "/a b/it's", "$HOME"].map(quote_for_shell);
        assert_eq!(words, ["''", "infra1=https://10.0.0.1:2380,b=c", r"'/a b/it'\''s'", "'$HOME'"]);
    }

    #[test]
    fn command_uses_etcdsh_for_options_that_etcdutl_lacks() {
        let spec = RestoreSpec {
            name: "a b".to_owned(),
            initial_cluster: vec![
                ("a b".to_owned(), "http://a:1".to_owned()),
                ("c".to_owned(), "http://c:1".to_owned()),
            ],
            initial_cluster_token: "it's".to_owned(),
            initial_advertise_peer_urls: vec!["http://a:1".to_owned()],
            data_dir: "/data".into(),
            wal_dir: None,
            bump_revision: Some(7),
            mark_compacted: true,
            target_version: None,
            rewrite: false,
            kept_alarms: KeptAlarms::All,
            without_auth: false,
            skip_hash_check: true,
        };
        let shown = |spec: &RestoreSpec| build_command(spec, Path::new("/b.db"), spec.wal_dir.is_none());
        let specs = [
            spec.clone(),
            RestoreSpec { wal_dir: Some("/wal".into()), ..spec.clone() },
            RestoreSpec { target_version: Some(Version::new(3, 6, 0)), ..spec.clone() },
            RestoreSpec {
                rewrite: true,
                kept_alarms: KeptAlarms::None,
                bump_revision: None,
                skip_hash_check: false,
                ..spec
            },
        ];
        insta::assert_snapshot!(specs.map(|spec| shown(&spec)).join("\n"), @r#"
        etcdutl snapshot restore /b.db --name 'a b' --initial-cluster 'a b=http://a:1,c=http://c:1' --initial-cluster-token 'it'\''s' --initial-advertise-peer-urls http://a:1 --data-dir /data --bump-revision 7 --mark-compacted --skip-hash-check
        etcdsh snapshot restore /b.db --name 'a b' --initial-cluster 'a b=http://a:1,c=http://c:1' --initial-cluster-token 'it'\''s' --initial-advertise-peer-urls http://a:1 --data-dir /data --wal-dir /wal --bump-revision 7 --mark-compacted --skip-hash-check
        etcdsh snapshot restore /b.db --name 'a b' --initial-cluster 'a b=http://a:1,c=http://c:1' --initial-cluster-token 'it'\''s' --initial-advertise-peer-urls http://a:1 --data-dir /data --bump-revision 7 --target-version 3.6 --mark-compacted --skip-hash-check
        etcdsh snapshot restore /b.db --name 'a b' --initial-cluster 'a b=http://a:1,c=http://c:1' --initial-cluster-token 'it'\''s' --initial-advertise-peer-urls http://a:1 --data-dir /data --rewrite --scrub-alarms
        "#);
    }

    #[test]
    fn recommendations_name_possible_losses() {
        let checked = |auth, members: &[&str]| {
            let mut checked = FileCheckReport::default();
            checked.records.auth_enabled = auth;
            checked.records.members = members.iter().map(|name| member(name)).collect();
            checked
        };
        let bump = RevisionBump { by: 9, reason: String::new(), ahead: 5 };
        let state = RestoreState { by: 9, bump: &bump, old: None, checks: &[], scrub_alarms: false };
        assert_eq!(list_advice(&checked(None, &[]), &[], &state), [""; 0]);
        let open = [ClusterCheck { check: String::new(), ok: None, expected: String::new(), found: String::new() }];
        let advice = [
            list_advice(&checked(None, &[]), &[], &RestoreState { checks: &open, ..state }),
            list_advice(&checked(None, &[]), &[], &RestoreState { by: 5, ..state }),
            list_advice(&checked(None, &["infra3", ""]), &[], &state),
            list_advice(&checked(Some(true), &[]), &[], &state),
        ];
        assert_eq!(advice.each_ref().map(Vec::len), [1; 4]);
        let data = advice.map(|advice| extract_data(&advice[0]));
        assert_eq!(data, ["`hash`", "5 `--bump-revision 5`", "infra3", ""]);
    }
}
