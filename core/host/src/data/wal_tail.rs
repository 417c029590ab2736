//! Lets etcd apply the end of a WAL to a copy of a database. The copy is a cluster of one member that listens only on
//! Unix sockets in a private directory, so no client or peer can reach it.

use std::path::Path;
use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::file::FileWriteError;
use etcdsh_base::version::Version;
use etcdsh_client::profile::TimeLimits;

use crate::data::dirs::MemberDirs;
use crate::docker::Container;
use crate::drivers::systemd::parse_version;
use crate::local::etcd::find_etcd;
use crate::machine::HostMachine;
use crate::statefulset::EtcdPod;
use crate::statefulset::runner::run_image;
use crate::{HostError, MemberDriver};

pub(crate) const COPY_FLAGS: [&str; 7] = [
    "--name=copy",
    "--data-dir=data",
    "--logger=zap",
    "--quota-backend-bytes=-1",
    "--listen-peer-urls=unix://peer:1",
    "--listen-client-urls=unix://client:1",
    "--advertise-client-urls=unix://client:1",
];
/// etcd logs this when it has applied its whole log. It writes its database when it stops.
pub(crate) const READY_MESSAGE: &str = "published local member";
/// Runs etcd `$2` with the flags after `$4` in the directory `$1`, until it logs `$4`, or for `$3` tenths of a second.
const APPLY_SCRIPT: &str = r#"cd "$1" && chmod 700 . && etcd=$(command -v "$2") || exit 1
left=$3 ready=$4; shift 4
env -i "$etcd" "$@" >log 2>&1 </dev/null &
pid=$!
until grep -qs "$ready" log; do
  left=$((left - 1))
  [ $left -gt 0 ] && kill -0 $pid 2>/dev/null || { kill -9 $pid 2>/dev/null; { grep -E 'fatal|panic' log || tail -n 3 log; } | head -n 3 >&2; exit 1; }
  sleep 0.1
done
until grep -q 'serving' log || [ $left -le 0 ]; do left=$((left - 1)); sleep 0.1; done
sleep 0.3; kill $pid; wait $pid; exit 0"#;

const DATABASE: &str = "data/member/snap/db";

/// An etcd binary, and the host that has it.
#[derive(Debug, Clone)]
pub struct EtcdProgram {
    machine: HostMachine,
    pub path: String,
    /// The directory in which the copy is placed.
    directory: String,
    /// Set if it is the etcd in the image of this pod.
    image_of: Option<Box<EtcdPod>>,
    /// Set if it is copied out of this container.
    container: Option<Container>,
}

impl MemberDriver {
    /// Finds the binaries that can start with the member's data: the one that the user names, the member's own, and one
    /// on this host. `data` is the cluster version in the database.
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
        let minor = own.or(data).map(format_minor);
        let directory = self.resolve_dirs(ctx).await?.data.clone();
        let on_host = ProgramSearch { machine: self.site().machine.clone(), directory, minor: minor.clone() };

        let mut first = self.find_own_program(ctx).await?;
        if self.reaches_host()
            && let Some(path) = named
        {
            first = on_host.check_named(ctx, path).await.or(first);
        }
        if first.is_none() {
            let mut paths = self.list_programs(ctx).await.unwrap_or_default();
            paths.extend(on_host.list_paths(ctx, &["sh", "-c", "command -v etcd"]).await);
            first = on_host.find_first(ctx, paths).await;
        }

        let here = ProgramSearch::for_this_host(ctx, minor.clone()).find_installed(ctx).await;
        if first.is_none() {
            first = on_host.find_in_images(ctx).await;
        }
        ctx.check_cancelled()?;

        let found: Vec<_> = first.into_iter().chain(here).collect();
        if found.is_empty() {
            let member = self.member_name().to_owned();
            let version = minor.unwrap_or_else(|| "3".to_owned());
            return Err(HostError::NoProgram { member, version }.into());
        }
        Ok(found)
    }
}

fn format_minor(version: Version) -> String {
    format!("{}.{}", version.major, version.minor)
}

/// The search for an etcd binary on one host. It runs no script: one that starts a container would ignore the flags,
/// and start the member itself.
struct ProgramSearch {
    machine: HostMachine,
    directory: String,
    /// The wanted version, such as 3.5.
    minor: Option<String>,
}

impl ProgramSearch {
    fn for_this_host(ctx: &CallerContext<'_>, minor: Option<String>) -> Self {
        let directory = ctx.caller_dirs().state.to_string_lossy().into_owned();
        ProgramSearch { machine: HostMachine::new(ctx.caller_dirs(), None, TimeLimits::default()), directory, minor }
    }

    async fn read_minor(&self, ctx: &CallerContext<'_>, path: &str) -> Option<String> {
        let done = self.machine.run_query(ctx, &["env", path, "--version"]).await.ok()?;
        Version::parse(&parse_version(&done.stdout_text())?).map(format_minor)
    }

    fn build_program(&self, path: &str) -> EtcdProgram {
        EtcdProgram {
            machine: self.machine.clone(),
            path: path.to_owned(),
            directory: self.directory.clone(),
            image_of: None,
            container: None,
        }
    }

    /// Accepts the user's choice, whatever its version is.
    async fn check_named(&self, ctx: &CallerContext<'_>, path: &str) -> Option<EtcdProgram> {
        self.read_minor(ctx, path).await.map(|_| self.build_program(path))
    }

    async fn is_script(&self, ctx: &CallerContext<'_>, path: &str) -> bool {
        self.machine.read_bytes(ctx, &["head", "-c", "2", "--", path]).await.is_ok_and(|head| head == b"#!")
    }

    async fn find_first(&self, ctx: &CallerContext<'_>, paths: Vec<String>) -> Option<EtcdProgram> {
        for path in paths {
            if !self.is_script(ctx, &path).await
                && let Some(minor) = self.read_minor(ctx, &path).await
                && self.minor.as_ref().is_none_or(|wanted| *wanted == minor)
            {
                return Some(self.build_program(&path));
            }
        }
        None
    }

    async fn list_paths(&self, ctx: &CallerContext<'_>, command: &[&str]) -> Vec<String> {
        let Ok(done) = self.machine.run_query(ctx, command).await else { return Vec::new() };
        done.stdout_text().lines().map(str::to_owned).collect()
    }

    async fn find_in_images(&self, ctx: &CallerContext<'_>) -> Option<EtcdProgram> {
        let stores = ["/var/lib/containerd", "/var/lib/containers", "/var/lib/docker", "/var/lib/rancher"];
        let test = ["-xdev", "-maxdepth", "12", "-type", "f", "-path", "*/usr/local/bin/etcd"];
        let command = [&["find"][..], &stores, &test].concat();
        let paths = self.list_paths(ctx, &command).await;
        self.find_first(ctx, paths).await
    }

    /// Searches the directories of this host in which sandboxes find their etcd.
    async fn find_installed(&self, ctx: &CallerContext<'_>) -> Option<EtcdProgram> {
        let mut dirs = ctx.caller_dirs().clone();
        for directory in std::mem::take(&mut dirs.etcd) {
            let path = directory.join("etcd");
            if !path.is_file() || !self.is_script(ctx, &path.to_string_lossy()).await {
                dirs.etcd.push(directory);
            }
        }

        let etcd = find_etcd(self.minor.as_deref(), &dirs).ok()?;
        Some(self.build_program(&etcd.path.to_string_lossy()))
    }
}

impl EtcdProgram {
    pub(crate) fn in_image(pod: EtcdPod, dirs: &MemberDirs) -> Self {
        let path = pod.etcd_image().to_owned();
        EtcdProgram { image_of: Some(pod.into()), ..Self::beside(dirs, path) }
    }

    pub(crate) fn in_container(container: Container, dirs: &MemberDirs) -> Self {
        let path = container.image().to_owned();
        EtcdProgram { container: Some(container), ..Self::beside(dirs, path) }
    }

    fn beside(dirs: &MemberDirs, path: String) -> Self {
        EtcdProgram {
            machine: dirs.machine.clone(),
            path,
            directory: dirs.data.clone(),
            image_of: None,
            container: None,
        }
    }

    /// Finds a binary on this host: the one that the user names, or one for the cluster version of the data.
    ///
    /// # Errors
    /// The user pressed Ctrl-C.
    pub async fn find_local(
        ctx: &CallerContext<'_>,
        named: Option<&str>,
        data: Option<Version>,
    ) -> Result<Option<Self>> {
        let search = ProgramSearch::for_this_host(ctx, data.map(format_minor));
        let found = if let Some(path) = named {
            search.check_named(ctx, path).await
        } else if let Some(installed) = search.find_installed(ctx).await {
            Some(installed)
        } else {
            search.find_in_images(ctx).await
        };

        ctx.check_cancelled()?;
        Ok(found)
    }

    /// Lets etcd apply the WAL of the local data directory `DIRECTORY/data` to its database.
    ///
    /// # Errors
    /// The host failed, or etcd did not become ready.
    pub async fn apply_log(&self, ctx: &CallerContext<'_>, directory: &Path, timeout: Duration) -> Result<()> {
        let machine = &self.machine;
        let from = directory.to_string_lossy();
        if machine.is_direct() {
            return self.run_in(ctx, &from, timeout).await;
        }

        let result = directory.join("db");
        let apply = async |scratch: &str| {
            machine.run_action(&["chmod", "700", "--", scratch]).await?;
            ctx.run_cancellable(Box::pin(machine.upload(ctx, &from, "data", scratch, &|_| {}))).await?;

            self.run_in(ctx, scratch, timeout).await?;
            let database = format!("{scratch}/{DATABASE}");
            ctx.run_cancellable(Box::pin(machine.download(ctx, &database, &result, &|_| {}))).await
        };
        machine.run_in_scratch(ctx, &self.directory, apply).await?;

        std::fs::rename(&result, directory.join(DATABASE))
            .map_err(|source| FileWriteError::from_io("rename", &result, source).into())
    }

    async fn run_in(&self, ctx: &CallerContext<'_>, directory: &str, timeout: Duration) -> Result<()> {
        if let Some(pod) = &self.image_of {
            return Box::pin(run_image(ctx, pod, directory, timeout)).await;
        }

        let Some(container) = &self.container else { return self.run_binary(&self.path, directory, timeout).await };

        let path = format!("{directory}/etcd");
        container.copy_etcd(&self.machine, &path).await?;
        let applied = self.run_binary(&path, directory, timeout).await;
        let removed = self.machine.run_action(&["rm", "-f", "--", &path]).await;
        applied?;
        Ok(removed.map(drop)?)
    }

    async fn run_binary(&self, path: &str, directory: &str, timeout: Duration) -> Result<()> {
        let tenths = (timeout.as_millis() / 100).to_string();
        let words =
            [&["sh", "-c", APPLY_SCRIPT, "sh", directory, path, &tenths, READY_MESSAGE][..], &COPY_FLAGS].concat();
        match self.machine.with_timeout(timeout * 2).run_action(&words).await {
            Ok(_) => Ok(()),
            Err(HostError::CommandFailed { place, code, output, .. }) => {
                Err(HostError::CommandFailed { place, command: self.path.clone(), code, output }.into())
            }
            Err(error) => Err(error.into()),
        }
    }
}
