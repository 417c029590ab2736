//! The entry under `hosts` for an etcd that was found.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::Result;
use etcdsh_client::profile::{HostOrigin, MemberHost, ReadOnlyHosts};

use super::{EtcdStarter, FoundEtcd};

impl FoundEtcd {
    /// Lists the settings of its driver and its directories. Returns none if no driver fits.
    pub fn host_settings(&self) -> Option<Vec<(&'static str, &str)>> {
        let mut settings = Vec::new();
        match &self.starter {
            EtcdStarter::Unit { unit, env_file } => {
                settings.extend([("driver", "systemd"), ("unit", unit.as_str())]);
                if let Some(file) = env_file {
                    settings.push(("env_file", file.as_str()));
                }
            }
            EtcdStarter::StaticPod { manifest, file_check } => {
                settings.extend([("driver", "static_pod"), ("manifest", manifest.as_str())]);
                if let Some(interval) = file_check {
                    settings.push(("file_check", interval.as_str()));
                }
            }
            EtcdStarter::K3s { unit } => settings.extend([("driver", "k3s"), ("unit", unit.as_deref()?)]),
            // This driver asks Docker for the directories.
            EtcdStarter::Docker { container } => {
                return Some(vec![("driver", "docker"), ("container", container.as_str())]);
            }
            EtcdStarter::Caller { .. } => return None,
        }
        self.add_directories(settings)
    }

    /// Describes the host of an etcd in a container, with the settings that lead to this endpoint.
    pub async fn describe_container_host(
        &self,
        ctx: &CallerContext<'_>,
        endpoint: Option<&Endpoint>,
    ) -> Result<Option<MemberHost>> {
        let Some(settings) = self.host_settings().filter(|_| self.container.is_some()) else { return Ok(None) };
        let mut host = MemberHost::from_settings(&settings)?;
        host.host.clone_from(&self.node.host);
        host.sudo = self.needs_sudo();

        if let Some(endpoint) = endpoint {
            host.server_name = self.choose_server_name(ctx, endpoint).await?;
            if self.needs_own_endpoint() || host.server_name.is_some() {
                host.endpoint = Some(endpoint.clone());
            }
        }
        Ok(Some(host))
    }

    /// Describes an etcd on this host as the host of its member, for checks.
    pub async fn describe_read_only_host(&self, ctx: &CallerContext<'_>) -> Result<Option<ReadOnlyHosts>> {
        let error_output;
        let settings = if let EtcdStarter::Caller { pid } = &self.starter {
            // This driver finds the process by its data directory, and a check runs neither command.
            let mut settings = vec![("driver", "command"), ("start", "etcd"), ("stop", "false")];
            error_output = format!("/proc/{pid}/fd/2");
            if self.node.machine.is_true(ctx, &["test", "-f", &error_output]).await? {
                settings.push(("log", error_output.as_str()));
            }
            self.add_directories(settings)
        } else {
            self.host_settings()
        };

        let Some(Ok(host)) = settings.as_deref().map(MemberHost::from_settings) else { return Ok(None) };
        Ok(Some(ReadOnlyHosts {
            origin: HostOrigin::Discovery,
            members: [(self.find_member_name(ctx).await, host)].into(),
            initial_members: self.initial_members(),
        }))
    }

    /// Returns the name that its member has, or will have. With data, etcd ignores `--initial-cluster`.
    pub async fn find_member_name(&self, ctx: &CallerContext<'_>) -> String {
        let initial = self.find_initial_name();
        if initial == self.name() || self.read_stored(ctx).await.is_some() { self.name().to_owned() } else { initial }
    }

    fn add_directories<'s>(
        &'s self,
        mut settings: Vec<(&'static str, &'s str)>,
    ) -> Option<Vec<(&'static str, &'s str)>> {
        settings.push(("data_dir", self.data_dir.as_deref()?));
        if let Some(directory) = &self.wal_dir {
            settings.push(("wal_dir", directory.as_str()));
        }
        Some(settings)
    }
}
