//! Lets etcd apply the end of a WAL to a copy of a database. The copy is a cluster of one member that listens only on Unix sockets in
//! a private directory, so no client or peer can reach it.

use std::path::Path;
use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::version::Version;

use crate::drivers::systemd::parse_version;
use crate::machine::HostMachine;
use crate::sandbox::find_etcd_path;
use crate::{HostError, MemberDriver};

/// Runs etcd `$2` in the directory `$1` for at most `$3` tenths of a second. etcd is ready when it has applied its whole log, and it
/// writes its database when it stops.
const APPLY_SCRIPT: &str = r#"cd "$1" && chmod 700 . && etcd=$(command -v "$2") || exit 1
env -i "$etcd" --name copy --data-dir data --logger zap --quota-backend-bytes -1 --listen-peer-urls unix://peer:1 \
  --listen-client-urls unix://client:1 --advertise-client-urls unix://client:1 >log 2>&1 </dev/null &
pid=$! left=$3
until grep -qs 'published local member' log; do
  left=$((left - 1))
  [ $left -gt 0 ] && kill -0 $pid 2>/dev/null || { kill -9 $pid 2>/dev/null; { grep -E 'fatal|panic' log || tail -n 3 log; } | head -n 3 >&2; exit 1; }
  sleep 0.1
done
until grep -q 'serving' log || [ $left -le 0 ]; do left=$((left - 1)); sleep 0.1; done
sleep 0.3; kill $pid; wait $pid; exit 0"#;

/// An etcd binary, and the host that has it.
#[derive(Debug, Clone)]
pub struct EtcdProgram {
    machine: HostMachine,
    pub path: String,
    /// The directory in which the copy is placed.
    directory: String,
}

impl MemberDriver {
    /// Finds the binaries that can start with the member's data: the one that the user names, the member's own, and one on this host.
    /// `data` is the cluster version in the database.
    ///
    /// # Errors
    /// There is none.
    pub async fn find_programs(
        &self,
        ctx: &CallerContext<'_>,
        named: Option<&str>,
        data: Option<Version>,
    ) -> Result<Vec<EtcdProgram>> {
        let own = self.etcd_version(ctx).await?.and_then(|version| Version::parse(&version));
        let minor = own.or(data).map(|version| format!("{}.{}", version.major, version.minor));
        let (machine, directory) = (&self.site().machine, &self.resolve_dirs(ctx).await?.data);
        let mut paths: Vec<String> = named.map(str::to_owned).into_iter().collect();
        paths.extend(self.list_programs(ctx).await.unwrap_or_default());
        paths.push("etcd".to_owned());
        let mut candidates: Vec<_> = paths
            .into_iter()
            .map(|path| EtcdProgram { machine: machine.clone(), path, directory: directory.clone() })
            .collect();
        let (here, state) = (HostMachine::new(ctx.caller_dirs(), None), ctx.caller_dirs().state.to_string_lossy());
        let local = find_etcd_path(minor.as_deref(), ctx.caller_dirs()).map(|path| path.to_string_lossy().into_owned());
        candidates.extend(local.map(|path| EtcdProgram { machine: here, path, directory: state.into_owned() }));
        let mut found: Vec<EtcdProgram> = Vec::new();
        for candidate in candidates {
            if found.iter().any(|known| known.directory == candidate.directory) {
                continue;
            }
            let done = candidate.machine.run_query(ctx, &["env", &candidate.path, "--version"]).await;
            let version = done.ok().and_then(|done| Version::parse(&parse_version(&done.stdout_text())?));
            let fits = |version: Version| {
                minor.as_ref().is_none_or(|it| *it == format!("{}.{}", version.major, version.minor))
            };
            if version.is_some_and(|version| fits(version) || named == Some(&candidate.path)) {
                found.push(candidate);
            }
        }
        ctx.check_cancelled()?;
        if found.is_empty() {
            let (member, version) = (self.member_name().to_owned(), minor.unwrap_or_else(|| "3".to_owned()));
            return Err(HostError::NoProgram { member, version }.into());
        }
        Ok(found)
    }
}

impl EtcdProgram {
    /// Starts etcd with a copy of the data directory `DIRECTORY/data`, and saves the resulting database.
    ///
    /// # Errors
    /// The host failed, or etcd did not become ready.
    pub async fn apply_log(
        &self,
        ctx: &CallerContext<'_>,
        directory: &Path,
        to: &Path,
        timeout: Duration,
    ) -> Result<()> {
        let (machine, from) = (&self.machine, directory.to_string_lossy());
        let apply = async |scratch: &str| {
            let (give, take) = (["tar", "-C", &from, "-cSf", "-", "data"], ["tar", "-C", scratch, "-xof", "-"]);
            machine.run_action(&["chmod", "700", "--", scratch]).await?;
            ctx.run_cancellable(async { Ok(machine.pipe(&give, &take, &|_| {}).await?) }).await?;
            let tenths = (timeout.as_millis() / 100).to_string();
            let words = ["sh", "-c", APPLY_SCRIPT, "sh", scratch, &self.path, &tenths];
            machine.with_timeout(timeout * 2).run_action(&words).await.map_err(|error| match error {
                HostError::CommandFailed { place, code, output, .. } => {
                    HostError::CommandFailed { place, command: self.path.clone(), code, output }
                }
                error => error,
            })?;
            let database = format!("{scratch}/data/member/snap/db");
            ctx.run_cancellable(machine.download(&database, to, &|_| {})).await
        };
        machine.run_in_scratch(ctx, &self.directory, apply).await
    }
}
