//! The report of a cluster's restore: members, commands and advice.

use std::net::IpAddr;
use std::path::Path;
use std::time::Instant;

use etcdsh_base::caller_dirs::is_bucket_url;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::Result;
use etcdsh_base::id::Revision;
use etcdsh_base::member::StartConfiguration;
use etcdsh_base::units::{escape_word, format_with_local_time, quote_argument};
use etcdsh_base::value::Value;
use etcdsh_change::actions::restore_cluster::RestoreMember;
use etcdsh_client::profile::find_object_storage_settings;
use etcdsh_client::rpc::AlarmKind;
use etcdsh_host::MemberDriver;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::call::data_source::split_point_in_time;
use etcdsh_observe::file_source;
use etcdsh_observe::view::same_urls;
use etcdsh_storage::format::archive::DatabaseFile;
use etcdsh_storage::restore::{KeptAlarms, RestoreSpec};
use itertools::Itertools;

use super::list_recommendations;
use super::plan::{PlannedMember, PlannedRestore, RestorePlan, RestoreRefusalCode};

impl PlannedRestore {
    pub(super) fn into_report(self, ctx: &CallContext<'_>, start: Instant) -> Result<RestorePlan> {
        let mut database = file_source::find_database(&self.args.file)?;
        let mut advice = self.list_advice(ctx);
        let point = ctx.find_point_in_time(&self.args.file);
        if let Some(point) = &point {
            database.clone_from(&point.pinned);
        }
        advice.splice(..0, self.losses.iter().cloned());

        let checks = self.new.progress.checks.take();
        let has_verdict = self.args.dry_run || !checks.is_empty();
        let has_failure = checks.iter().any(|check| check.ok == Some(false));
        let options = self.list_etcdsh_options(ctx);
        Ok(RestorePlan {
            executed: self.is_executed(),
            changed: self.is_executed(),
            ok: has_verdict.then_some(!has_failure),
            path: self.args.file.to_string_lossy().into_owned(),
            members: self.new.members.iter().map(|member| self.build_member_row(member, &database, &options)).collect(),
            moment: point.map(|point| format_with_local_time(point.time.0)),
            cluster_id: self.new.cluster_id,
            token: self.new.token,
            snapshot_revision: Revision(self.checked.span.newest_revision()),
            revision: self.new.revision.get(),
            bump_revision: i64::try_from(self.bump).unwrap_or(i64::MAX),
            recommended_bump: i64::try_from(self.recommended.by).unwrap_or(i64::MAX),
            advice,
            reason: self.recommended.reason,
            leased_keys: self.leased_keys,
            checks,
            took: start.elapsed().into(),
            summary: String::new(),
        })
    }

    pub(super) fn is_executed(&self) -> bool {
        (self.args.hosts || self.args.data_dirs.is_some()) && !self.args.dry_run
    }

    /// Returns the options of this call that `snapshot restore` needs too, and that etcdutl does not need.
    fn list_etcdsh_options(&self, ctx: &CallContext<'_>) -> Vec<(&'static str, String)> {
        let mut options = Vec::new();
        let identity = ctx.identity.get().map(|path| path.to_string_lossy().into_owned());
        // A private key that was passed by mistake is not printed.
        if let Some(path) = identity
            && !path.contains("AGE-SECRET-KEY-")
        {
            options.push(("identity", path));
        }
        if self.allows(RestoreRefusalCode::MemberAnswers) {
            options.push(("allow", RestoreRefusalCode::MemberAnswers.word().to_owned()));
        }
        options
    }

    /// Returns the command that starts a member. The client URLs are those in the snapshot, unless the member has
    /// moved.
    fn build_start_command(&self, member: &RestoreMember) -> String {
        let spec = &member.spec;
        let peer_urls = &member.peer_urls;
        let mut flags = vec![
            ("name", spec.name.clone()),
            ("data-dir", spec.data_dir.to_string_lossy().into_owned()),
            ("initial-cluster", join_initial_cluster(spec)),
            // If the data directory is missing, etcd must not bootstrap an empty cluster.
            ("initial-cluster-state", "existing".to_owned()),
            ("initial-advertise-peer-urls", peer_urls.join(",")),
            ("listen-peer-urls", join_listen_urls(peer_urls)),
        ];

        let old = self.checked.records.members.iter().find(|old| same_urls(&old.peer_urls, peer_urls));
        if let Some(old) = old
            && !old.client_urls.is_empty()
        {
            flags.push(("advertise-client-urls", old.client_urls.join(",")));
            flags.push(("listen-client-urls", join_listen_urls(&old.client_urls)));
        }

        let words = flags.into_iter().map(|(flag, value)| format!("--{flag} {}", quote_for_shell(&value))).join(" ");
        format!("etcd {words}")
    }

    fn has_made_data_dirs(&self) -> bool {
        self.is_executed() && self.args.data_dirs.is_some()
    }

    fn build_member_row(
        &self,
        member: &RestoreMember,
        database: &Path,
        options: &[(&'static str, String)],
    ) -> PlannedMember {
        let host = member.host.as_ref();
        let spec = &member.spec;
        let data_dir = match host {
            Some(host) => host.data_dir(),
            None => spec.data_dir.to_string_lossy().into_owned(),
        };
        let wal_dir = host.and_then(MemberDriver::wal_dir).map(Into::into);
        let on_host = RestoreSpec { data_dir: data_dir.clone().into(), wal_dir, ..spec.clone() };

        let name = spec.name.clone();
        let peer_urls = member.peer_urls.clone();
        let mut start = StartConfiguration { name, initial_cluster: join_initial_cluster(spec), peer_urls }.to_record();
        start.insert("ETCD_INITIAL_CLUSTER_TOKEN", self.new.token.clone());

        let span = &self.checked.span;
        let has_newest = span.last.is_some_and(|last| last.main == span.newest_revision());
        let outcome = if member.is_restored {
            "already"
        } else if self.args.hosts {
            "restored"
        } else {
            "made"
        };
        PlannedMember {
            command: build_command(&on_host, database, has_newest, options),
            start_command: self.has_made_data_dirs().then(|| self.build_start_command(member)),
            name: spec.name.clone(),
            member_id: member.id,
            peer_urls: member.peer_urls.clone(),
            host: host.map(MemberDriver::describe_driver),
            data_dir,
            start: Value::Record(start),
            outcome: self.is_executed().then(|| outcome.to_owned()),
            data_dir_aside: member.archive.get().map(ToString::to_string),
        }
    }

    /// Returns the member of the snapshot's cluster with the newest revision, if that is newer than the snapshot.
    /// Revisions of a restored cluster are raised, and cannot be compared with the snapshot's.
    pub(super) fn find_newer_member(&self) -> Option<(Revision, String)> {
        // A point-in-time recovery discards newer data on purpose.
        if split_point_in_time(&self.args.file).is_some() {
            return None;
        }

        let known = self.old.as_ref()?.members.iter().filter(|view| self.is_in_snapshot(view.member.id));
        let revisions = known.filter_map(|view| Some((view.known_status()?.revision, view.member.display_name())));
        revisions.filter(|(revision, _)| revision.0 > self.checked.span.newest_revision()).max()
    }

    /// Says how to get the data of a member that had more than the snapshot.
    fn suggest_for_newer_member(&self, name: &str) -> String {
        if let Some(new) = self.new.find_member(name)
            && let Some(archive) = new.archive.get()
            && let Some(host) = &new.host
        {
            let host_name = host.machine_name();
            // The cluster ID is in the WAL.
            let more = if archive.wal.is_some() { " and `--allow other_cluster`" } else { "" };
            return format!(
                "to go back, restore {} of {host_name} with `--skip-hash-check` and `--allow cluster_serves`{more}; \
                 its WAL and the other archives may have more",
                archive.data
            );
        }
        "to keep it, run `cluster recover` instead".to_owned()
    }

    fn list_advice(&self, ctx: &CallContext<'_>) -> Vec<String> {
        let checked = &self.checked;
        let members = &self.new.members;
        let by = self.bump;
        let ahead = self.recommended.ahead;
        let alarms = if self.args.scrub_alarms { 0 } else { checked.records.alarms.len() };
        let was_full = checked.records.alarms.iter().any(|alarm| alarm.kind == AlarmKind::NoSpace);

        let mut advice = list_recommendations(Some(by).filter(|by| *by > 0), alarms, was_full, None);
        if by > 0 && by <= ahead {
            advice.push(format!("`--bump-revision {by}` is too low: the old cluster was {ahead} revisions ahead"));
        }
        if let Some((revision, member)) = self.find_newer_member() {
            let remedy = self.suggest_for_newer_member(&member);
            advice.push(format!("{member} had revision {revision}, which is newer than the snapshot: {remedy}"));
        }

        if let Some(product) = self.own_procedure() {
            advice.extend(self.list_own_steps(ctx, product));
            return advice;
        }

        let is_left = |name: &&String| !name.is_empty() && self.new.find_member(name).is_none();
        let former: Vec<_> = checked.records.members.iter().map(|member| &member.name).filter(is_left).collect();
        if !former.is_empty() {
            let left = former.iter().map(|name| escape_word(name)).join(", ");
            advice.push(format!("never start these former members on their old data: {left}"));
        }

        let is_in_snapshot =
            |new: &RestoreMember| checked.records.members.iter().any(|member| member.name == new.spec.name);
        if checked.records.applied.detect_storage_version() == "3.4"
            && members.len() > 1
            && members.iter().all(is_in_snapshot)
        {
            advice.push(
                "a snapshot of etcd 3.4 can list former members; if this one does, pass `--initial-cluster`".to_owned(),
            );
        }

        if checked.records.auth_enabled == Some(true) {
            advice.push("restart clients that have logged in: their old auth tokens get no response".to_owned());
        }
        if self.new.progress.checks.borrow().iter().any(|check| check.ok.is_none()) {
            advice.push("some members could not be compared yet: run `hash` after the next write".to_owned());
        }
        if !self.args.hosts && self.args.data_dirs.is_none() && self.args.initial_cluster_token.is_none() {
            advice.push(format!(
                "all members need the commands of one plan; `--initial-cluster-token {}` shows this one again",
                quote_argument(&self.new.token)
            ));
        }

        advice.extend(self.list_next_steps(ctx));
        advice
    }

    fn list_next_steps(&self, ctx: &CallContext<'_>) -> Vec<String> {
        let mut advice = Vec::from_iter(self.warn_of_platform(ctx));
        let is_on_each_host = self.args.file.is_dir() || self.args.file.ends_with("snap/db");
        if is_on_each_host && !self.args.hosts && self.args.data_dirs.is_none() && self.new.members.len() > 1 {
            advice.push(
                "all members need the data of this host: add `--data-dirs restored`, and copy the new directories to their hosts"
                    .to_owned(),
            );
        }

        if self.has_made_data_dirs() {
            advice.push(
                "copy each data directory to its host, and start all members with their other settings, such as TLS and the quota"
                    .to_owned(),
            );
        }
        if !self.is_executed() && needs_profile(ctx, &self.args.file) {
            advice.push(
                "the commands do not use the profile: copy its object storage settings to the table \
                 [stores.\"s3://BUCKET\"] of the configuration file first"
                    .to_owned(),
            );
        }
        if self.args.hosts && self.is_executed() {
            advice.extend(etcdsh_change::hosts::advise_on_kubernetes(ctx));
        }

        let new = self.new.cluster_id;
        if let Some(cluster) = &ctx.cluster
            && let Some(old) = cluster.profile().cluster_id
            && old != new
        {
            advice.push(format!("change `cluster_id` in the profile from {old} to {new}"));
        }
        advice
    }
}

/// Returns true if only the call's profile has the object storage settings of a file. `snapshot restore` has no
/// profile.
fn needs_profile(ctx: &CallContext<'_>, file: &Path) -> bool {
    let describe = |profile| format!("{:?}", find_object_storage_settings(file, profile, ctx.caller_dirs()).ok());
    is_bucket_url(file) && describe(ctx.require_settings().ok()) != describe(None)
}

/// Returns the URLs to listen on for advertised URLs. etcd cannot listen on a host name other than localhost.
fn join_listen_urls(advertised: &[String]) -> String {
    let mut urls = Vec::new();
    for url in advertised {
        let listen = match Endpoint::parse(url, false) {
            Ok(endpoint) if !endpoint.is_loopback() && endpoint.host().parse::<IpAddr>().is_err() => {
                format!("{}://0.0.0.0:{}", if endpoint.uses_tls() { "https" } else { "http" }, endpoint.port())
            }
            _ => url.clone(),
        };
        if !urls.contains(&listen) {
            urls.push(listen);
        }
    }
    urls.join(",")
}

fn join_initial_cluster(spec: &RestoreSpec) -> String {
    spec.initial_cluster.iter().map(|(name, url)| format!("{name}={url}")).join(",")
}

/// Returns the command that creates the same data directory. It uses etcdutl unless that lacks an option, or would
/// compute a lower revision: etcdutl counts from the newest row, which may be compacted.
fn build_command(
    spec: &RestoreSpec,
    file: &Path,
    has_newest: bool,
    etcdsh_options: &[(&'static str, String)],
) -> String {
    let mut flags = vec![
        ("name", spec.name.clone()),
        ("initial-cluster", join_initial_cluster(spec)),
        ("initial-cluster-token", spec.initial_cluster_token.clone()),
        ("initial-advertise-peer-urls", spec.initial_advertise_peer_urls.join(",")),
        ("data-dir", spec.data_dir.to_string_lossy().into_owned()),
    ];
    if let Some(wal_dir) = &spec.wal_dir {
        flags.push(("wal-dir", wal_dir.to_string_lossy().into_owned()));
    }

    let mut switches = Vec::new();
    if let Some(bump) = spec.bump_revision {
        flags.push(("bump-revision", bump.to_string()));
        switches.push("mark-compacted");
    }
    if spec.skip_hash_check {
        switches.push("skip-hash-check");
    }

    let mut etcdsh_switches = Vec::new();
    if spec.rewrite {
        etcdsh_switches.push("rewrite");
    }
    if spec.kept_alarms == KeptAlarms::None {
        etcdsh_switches.push("scrub-alarms");
    }
    if spec.without_auth {
        etcdsh_switches.push("scrub-auth");
    }
    if let Some(version) = &spec.target_version {
        flags.push(("target-version", format!("{}.{}", version.major, version.minor)));
    }

    let is_local = !is_bucket_url(file) && !file.ends_with(etcdsh_base::file::INPUT_COPY);
    let is_plain = is_local && split_point_in_time(file).is_none() && !DatabaseFile::from(&file).is_wrapped();
    let is_common = spec.target_version.is_none() && etcdsh_switches.is_empty();
    let fits_etcdutl = is_plain && is_common && (has_newest || spec.bump_revision.is_none());
    if !fits_etcdutl {
        flags.extend_from_slice(etcdsh_options);
        switches.extend(etcdsh_switches);
    }

    let program = if fits_etcdutl { "etcdutl" } else { "etcdsh" };
    let mut words = Vec::from([program, "snapshot", "restore"].map(str::to_owned));
    words.push(file.to_string_lossy().into_owned());
    for (flag, value) in flags {
        words.extend([format!("--{flag}"), value]);
    }
    words.extend(switches.iter().map(|switch| format!("--{switch}")));
    words.iter().map(|word| quote_for_shell(word)).join(" ")
}

/// Quotes a word for a shell.
fn quote_for_shell(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,=@%+".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use etcdsh_base::caller_dirs::CallerDirs;
    use etcdsh_base::id::MemberId;
    use etcdsh_base::member::Member;
    use etcdsh_base::test_errors::extract_data;
    use etcdsh_base::version::Version;
    use etcdsh_change::actions::restore_cluster::ClusterCheck;
    use etcdsh_observe::call::context::CancelToken;
    use etcdsh_storage::fixtures::small_snapshot;

    use super::*;
    use crate::frontend::blocking::OperationRunner;

    #[test]
    fn words_are_quoted_for_a_shell() {
        let words = ["", "infra1=https://10.0.0.1:2380,b=c", "/a b/it's", "$HOME"].map(quote_for_shell);
        assert_eq!(words, ["''", "infra1=https://10.0.0.1:2380,b=c", r"'/a b/it'\''s'", "'$HOME'"]);
    }

    #[test]
    fn host_names_are_not_used_for_listening() {
        let urls = ["https://a.example:2380", "https://b.example:2380", "http://localhost:1", "http://[fd00::1]:2"];
        let expected = "https://0.0.0.0:2380,http://localhost:1,http://[fd00::1]:2";
        assert_eq!(join_listen_urls(&urls.map(str::to_owned)), expected);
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
        let shown = |spec: &RestoreSpec| build_command(spec, Path::new("/b.db"), spec.wal_dir.is_none(), &[]);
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
        let snapshot = small_snapshot(10);
        let home = tempfile::tempdir().unwrap();
        let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
        let ctx = CallContext::without_cluster(&dirs, &|_| {}, &CancelToken::new());
        let runner = OperationRunner::new().unwrap();
        let advise = |change: &dyn Fn(&mut PlannedRestore)| {
            let mut planned = runner.block_on(super::super::tests::plan_restore(&ctx, &snapshot.path));
            (planned.args.hosts, planned.bump, planned.recommended.ahead) = (true, 9, 5);
            (planned.checked.records, planned.checked.span, planned.checked.findings) = Default::default();
            change(&mut planned);
            planned.list_advice(&ctx).iter().map(|advice| extract_data(advice)).collect::<Vec<_>>()
        };
        let member = |name: &str| {
            let name = name.to_owned();
            Member { id: MemberId(1), name, peer_urls: Vec::new(), client_urls: Vec::new(), is_learner: false }
        };
        assert_eq!(advise(&|_| {}), [""; 0]);
        let advice = [
            advise(&|planned| planned.new.progress.checks.get_mut().push(ClusterCheck::new("hash", None, "", ""))),
            advise(&|planned| planned.bump = 5),
            advise(&|planned| planned.checked.records.members = vec![member("infra3"), member("")]),
            advise(&|planned| planned.checked.records.auth_enabled = Some(true)),
        ];
        assert_eq!(advice, [["`hash`"], ["5 `--bump-revision 5`"], ["infra3"], [""]]);
    }
}
