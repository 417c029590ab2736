//! The shell commands with which a user restores and starts a member by hand.

use std::net::IpAddr;
use std::path::Path;

use etcdsh_base::caller_dirs::is_bucket_url;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_change::actions::restore_cluster::RestoreMember;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::call::data_source::split_point_in_time;
use etcdsh_observe::view::same_urls;
use etcdsh_storage::format::archive::DatabaseFile;
use etcdsh_storage::restore::{KeptAlarms, RestoreSpec};
use itertools::Itertools;

use super::plan::{PlannedRestore, RestoreRefusalCode};

impl PlannedRestore {
    /// Returns the options of this call that `snapshot restore` needs too, and that etcdutl does not need.
    pub(super) fn list_etcdsh_options(&self, ctx: &CallContext<'_>) -> Vec<(&'static str, String)> {
        let mut options = Vec::new();
        let identity = ctx.identity.get().map(|path| path.to_string_lossy().into_owned());
        // A private key that was passed by mistake is not printed.
        if let Some(path) = identity
            && !path.contains("AGE-SECRET-KEY-")
        {
            options.push(("identity", path));
        }
        // Each command then asks for the password.
        if self.args.reset_root_password {
            options.push(("user", etcdsh_observe::access::ROOT.to_owned()));
        }

        let checks =
            [RestoreRefusalCode::MemberAnswers, RestoreRefusalCode::WritesMissing, RestoreRefusalCode::LeaderDiffers];
        let allowed = checks.into_iter().filter(|check| self.allows(*check)).map(|check| check.word()).join(",");
        if !allowed.is_empty() {
            options.push(("allow", allowed));
        }
        options
    }

    /// Returns the command that starts a member. The client URLs are those in the snapshot, unless the member has
    /// moved.
    pub(super) fn build_start_command(&self, member: &RestoreMember) -> String {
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

pub(super) fn join_initial_cluster(spec: &RestoreSpec) -> String {
    spec.initial_cluster.iter().map(|(name, url)| format!("{name}={url}")).join(",")
}

/// The file that the commands restore.
#[derive(Clone, Copy)]
pub(super) struct CommandSource<'s> {
    pub(super) file: &'s Path,
    /// True if it still has a row of its newest revision.
    pub(super) has_newest_row: bool,
    /// True if the writes of a WAL are applied to it.
    pub(super) needs_wal: bool,
}

/// Returns the command that creates the same data directory, with etcdutl if possible.
pub(super) fn build_command(
    spec: &RestoreSpec,
    source: CommandSource<'_>,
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
    } else if split_point_in_time(source.file).is_some() {
        flags.push(("bump-revision", "0".to_owned()));
    }
    if spec.skip_hash_check {
        switches.push("skip-hash-check");
    }

    let uses_etcdutl = fits_etcdutl(spec, source);
    if !uses_etcdutl {
        if let Some(version) = &spec.target_version {
            flags.push(("target-version", format!("{}.{}", version.major, version.minor)));
        }
        flags.extend_from_slice(etcdsh_options);
        switches.extend(list_etcdsh_switches(spec));
    }

    let program = if uses_etcdutl { "etcdutl" } else { "etcdsh" };
    let mut words = Vec::from([program, "snapshot", "restore"].map(str::to_owned));
    words.push(source.file.to_string_lossy().into_owned());
    for (flag, value) in flags {
        words.extend([format!("--{flag}"), value]);
    }
    words.extend(switches.iter().map(|switch| format!("--{switch}")));
    words.iter().map(|word| quote_for_shell(word)).join(" ")
}

/// Returns true if etcdutl can read the file, has all the options, and would compute the same revision.
fn fits_etcdutl(spec: &RestoreSpec, source: CommandSource<'_>) -> bool {
    let CommandSource { file, has_newest_row, needs_wal } = source;
    let is_local = !is_bucket_url(file) && !file.ends_with(etcdsh_base::file::INPUT_COPY);
    let can_read_file = is_local && split_point_in_time(file).is_none() && !DatabaseFile::from(&file).is_wrapped();
    let has_all_options = spec.target_version.is_none() && list_etcdsh_switches(spec).is_empty();
    // etcdutl counts the bump from the newest row, so its revision is lower if that row was compacted.
    let has_same_revision = has_newest_row || spec.bump_revision.is_none();

    can_read_file && !needs_wal && has_all_options && has_same_revision
}

/// Lists the switches of a restore that etcdutl lacks.
fn list_etcdsh_switches(spec: &RestoreSpec) -> Vec<&'static str> {
    let mut switches = Vec::new();
    if spec.rewrite {
        switches.push("rewrite");
    }
    if spec.kept_alarms == KeptAlarms::None {
        switches.push("scrub-alarms");
    }
    if spec.without_auth {
        switches.push("scrub-auth");
    }
    if spec.root_password_hash.is_some() {
        switches.push("reset-root-password");
    }
    switches
}

/// Quotes a word for a shell. The library would also quote each `NAME=URL`, which is harmless in an argument.
fn quote_for_shell(word: &str) -> String {
    word.split('=').map(shell_words::quote).join("=")
}

#[cfg(test)]
mod tests {
    use etcdsh_base::version::Version;

    use super::*;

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
            root_password_hash: None,
            skip_hash_check: true,
        };
        let shown = |spec: &RestoreSpec| {
            let source =
                CommandSource { file: Path::new("/b.db"), has_newest_row: spec.wal_dir.is_none(), needs_wal: false };
            build_command(spec, source, &[])
        };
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
        etcdutl snapshot restore /b.db --name 'a b' --initial-cluster 'a b'=http://a:1,c=http://c:1 --initial-cluster-token 'it'\''s' --initial-advertise-peer-urls http://a:1 --data-dir /data --bump-revision 7 --mark-compacted --skip-hash-check
        etcdsh snapshot restore /b.db --name 'a b' --initial-cluster 'a b'=http://a:1,c=http://c:1 --initial-cluster-token 'it'\''s' --initial-advertise-peer-urls http://a:1 --data-dir /data --wal-dir /wal --bump-revision 7 --mark-compacted --skip-hash-check
        etcdsh snapshot restore /b.db --name 'a b' --initial-cluster 'a b'=http://a:1,c=http://c:1 --initial-cluster-token 'it'\''s' --initial-advertise-peer-urls http://a:1 --data-dir /data --bump-revision 7 --target-version 3.6 --mark-compacted --skip-hash-check
        etcdsh snapshot restore /b.db --name 'a b' --initial-cluster 'a b'=http://a:1,c=http://c:1 --initial-cluster-token 'it'\''s' --initial-advertise-peer-urls http://a:1 --data-dir /data --rewrite --scrub-alarms
        "#);
    }
}
