//! Facts about a cluster: one or two samples of all members, plus data from their hosts and from this one. The
//! submodules gather them. A check reports nothing if its facts were not gathered.

mod backups;
pub mod certificates;
pub mod forwarding;
mod gather;
pub mod host_load;
mod hosts;
pub mod inspection;
pub mod links;
pub mod metrics_source;
mod ports;
mod probes;
mod sampling;
pub mod supervisors;

use std::collections::BTreeMap;
use std::time::Duration;

use etcdsh_base::codes;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::id::{MemberId, Revision};
use etcdsh_base::units::UtcTimestamp;
use etcdsh_client::profile::{DataClaim, DefaultLimit, HostOrigin, Profile};
use etcdsh_client::rpc::{CertificateFacts, NO_QUOTA, PresentedCertificates};
use etcdsh_host::logs::summary::LogSummary;
use etcdsh_host::platform::Platform;
use etcdsh_host::process::load::ProcessLoad;
use etcdsh_host::tls_files::TlsFiles;
use etcdsh_host::{MachineFacts, OutageKind, SettingProblem, StartObstacle, StartSetting, SupervisorReport};
use etcdsh_storage::format::prefix::KeyGrouping;

pub use self::backups::{BackupFacts, BackupStatus, ForeignBackup, RecoveryWindow, ValidBackup};
pub use self::gather::{
    add_quotas, gather_flags, gather_for_setting_remedies, gather_ports, gather_ports_and_hosts, list_full_members,
};
use self::host_load::HostLoad;
pub use self::hosts::{add_process_facts, ask_hosts_of_unreached};
pub use self::ports::{PeerPort, client_port, parse_peer_urls, probe_peer_url, read_endpoints};
pub use self::sampling::{SampleFocus, sample_cluster};
use super::metrics::{LatencyHistogram, MemberMetrics};
use super::samples::{DoctorSample, WrittenFile};
use super::setting_remedy::SettingPlaces;
use crate::call::context::CallContext;
use crate::state::MemberAdvice;
use crate::view::{ClusterView, MemberFailure, MemberView};
use crate::write_sample::WriteSample;

/// Time limit for the commands on a member's host, and the shorter one for a member that hangs or is unreachable.
const HOST_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(10);
const UNRESPONSIVE_HOST_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(3);
/// Time limit for a peer port, and the shorter one for a member that has already timed out.
const PORT_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(2);
const UNRESPONSIVE_PORT_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(1);

/// A fact, or the reason why it is unknown.
pub type Fact<T> = std::result::Result<T, String>;

#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct ClusterFacts {
    /// The first sample.
    pub view: ClusterView,
    /// The second sample; none if it took too long.
    pub later: Option<ClusterView>,
    /// The time between them; zero if only one sample was wanted.
    pub window: Duration,
    /// The writes between them; none if they were not watched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writes: Option<Fact<WriteSample>>,
    /// The time in which a quorum responds to the leader; none with a single voter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorum_delay: Option<Duration>,
    /// The number of leases, or a lower bound.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leases: Option<i64>,
    /// The members of the first sample, in its order.
    pub members: Vec<MemberFacts>,
    pub now: UtcTimestamp,
    /// The certificates of the caller, the leaf first.
    pub own_certificates: Vec<CertificateFacts>,
    /// The CAs that the caller trusts.
    pub authorities: Vec<CertificateFacts>,
    /// True if the caller expects another name than the host of an endpoint.
    pub has_server_name: bool,
    /// True if the profile configures the members' hosts for changes.
    pub has_hosts: bool,
    /// Set if there are hosts that only checks may use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only_hosts: Option<HostOrigin>,
    /// Where the platform has etcd's settings, for members whose hosts do not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform_place: Option<etcdsh_host::SettingPlace>,
    /// The command that brings the profile up to date with the members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub init_command: Option<String>,
    /// The `peer_urls` of the profile's hosts, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub profile_peer_urls: BTreeMap<String, Vec<String>>,
    /// In a StatefulSet, the claims that have the databases, by the names of their members.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub claims: BTreeMap<String, DataClaim>,
    /// In a StatefulSet, the CPU limits in thousandths of a CPU, by the names of their members.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cpu_limits: BTreeMap<String, u32>,
    /// Whether authentication is enabled; none if no member reported it.
    pub is_auth_enabled: Option<bool>,
    /// The samples of earlier runs on this host, the oldest first.
    #[serde(rename = "visits")]
    pub earlier_runs: Vec<DoctorSample>,
    /// The times of the leader changes that were caused from this host.
    pub own_elections: Vec<i64>,
    /// Raft terms that this host has seen, with their times, the oldest first.
    pub terms: Vec<(i64, i64)>,
    /// The followers that cannot connect to the leader of the first sample.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub one_way_followers: Vec<MemberId>,
    pub backups: BackupFacts,
    /// What prevents the upgrade to the next minor version.
    pub upgrade_obstacles: Vec<String>,
    /// What would prevent a repair; none without a StatefulSet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readiness: Option<etcdsh_host::statefulset::RepairReadiness>,
    /// The endpoints in the settings, each with its failure.
    pub endpoints: Vec<(Endpoint, Option<MemberFailure>)>,
    /// The last revision in the local history, with its time.
    #[serde(rename = "noted_revision")]
    pub last_seen_revision: Option<(UtcTimestamp, Revision)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leftovers: Vec<etcdsh_host::HostLeftover>,
}

#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct MemberFacts {
    pub id: MemberId,
    /// Its metrics in both samples.
    pub metrics: [Fact<MemberMetrics>; 2],
    /// The time between the two readings of its metrics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<Duration>,
    /// Its response times to requests that need only a CPU, in seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pings: Vec<f64>,
    /// What its host knows about its load; none without `hosts`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_load: Option<HostLoad>,
    /// Its settings, as far as they are known.
    pub settings: Fact<Vec<StartSetting>>,
    /// True if these are all settings. Otherwise a missing one may come from a variable or a file.
    pub knows_all_settings: bool,
    /// Where they are defined; none if its host did not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub setting_places: Option<SettingPlaces>,
    /// What is wrong with the settings of its next start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub setting_problems: Vec<SettingProblem>,
    /// What its driver would refuse a start for. For a member that does not serve, the diagnosis has that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub obstacles: Vec<StartObstacle>,
    /// The certificates of its client port; none without TLS, or if it was not tried.
    pub client_port: Option<Fact<PresentedCertificates>>,
    /// Its peer port; none if it was not tried.
    pub peer_port: Option<PeerPort>,
    /// True if the profile names the address of its metrics.
    pub has_metrics_address: bool,
    /// The range of its clock's offset from this host's, in seconds.
    pub clock_offset: Option<(f64, f64)>,
    /// Its member list in both samples.
    pub lists: [Option<Vec<MemberId>>; 2],
    /// Its host; none without `hosts`.
    pub machine: Option<Fact<MachineFacts>>,
    /// What to do if its host responds, but lacks its container or its unit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_etcd_remedy: Option<String>,
    /// The reason in its log why it is unhealthy.
    pub outage: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage_kind: Option<OutageKind>,
    /// Read only if it serves, and lacks a link to another member that does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_error: Option<forwarding::PeerError>,
    /// The path of its manifest, if that is parked.
    pub parked_manifest: Option<String>,
    /// None if its host was not asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub supervisor: Option<Fact<SupervisorReport>>,
    /// The TLS files on its host; none without `hosts` or without TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Fact<TlsFiles>>,
}

impl MemberFacts {
    /// Returns the reason in its log why it is unhealthy, unless a diagnosis covers that.
    pub fn outage_beyond(&self, diagnosed: Option<&MemberAdvice>) -> Option<&String> {
        match (diagnosed, &self.outage_kind) {
            (Some(found), Some(kind)) if found.covers_log(kind) => None,
            _ => self.outage.as_ref(),
        }
    }

    /// Returns facts about a member of which nothing is known.
    pub fn unknown(id: MemberId, why: &str) -> Self {
        MemberFacts {
            id,
            metrics: [Err(why.to_owned()), Err(why.to_owned())],
            window: None,
            pings: Vec::new(),
            host_load: None,
            settings: Err(why.to_owned()),
            knows_all_settings: false,
            setting_places: None,
            setting_problems: Vec::new(),
            obstacles: Vec::new(),
            client_port: None,
            peer_port: None,
            has_metrics_address: false,
            clock_offset: None,
            lists: [None, None],
            outage: None,
            outage_kind: None,
            peer_error: None,
            parked_manifest: None,
            supervisor: None,
            machine: None,
            missing_etcd_remedy: None,
            tls: None,
        }
    }

    /// Returns the certificates of its peer port, if other members check them. They do not check one that etcd made for
    /// --peer-auto-tls.
    pub fn peer_certificates(&self) -> Option<&PresentedCertificates> {
        let Some(PeerPort::Tls(presented)) = &self.peer_port else { return None };
        let leaf = presented.chain.first()?;
        let is_automatic = leaf.subject == "O=etcd" && leaf.issuer == leaf.subject;
        if is_automatic { None } else { Some(presented) }
    }

    pub fn tls_files(&self) -> Option<&TlsFiles> {
        self.tls.as_ref()?.as_ref().ok()
    }

    pub(crate) fn newest_metrics(&self) -> Option<&MemberMetrics> {
        self.metrics.iter().rev().find_map(|metrics| metrics.as_ref().ok())
    }

    /// Returns the metrics of both samples, if they are of the same process.
    pub fn both_metrics(&self) -> Option<(&MemberMetrics, &MemberMetrics)> {
        let [Ok(first), Ok(later)] = &self.metrics else { return None };
        later.is_same_process(first).then_some((first, later))
    }

    /// Returns by how much a counter has grown between the two samples.
    pub(crate) fn growth(&self, name: &str) -> Option<f64> {
        self.both_metrics().and_then(|(first, later)| later.growth(first, name))
    }

    /// Returns the calls of these gRPC methods between the two samples.
    pub(crate) fn count_new_requests(&self, methods: &[&str]) -> Option<f64> {
        let (first, later) = self.both_metrics()?;
        Some(later.count_requests(methods) - first.count_requests(methods))
    }

    /// Returns the number of slow requests between the two samples, and that of all. A member applies its own reads, and
    /// the writes of the whole cluster.
    pub fn slow_requests(&self) -> Option<(f64, f64)> {
        let slow = self.growth("etcd_server_slow_apply_total")?;
        let entries = self.growth("etcd_server_proposals_applied_total").unwrap_or(0.0);
        // A transaction that only reads is no Raft entry.
        let all = self.count_new_requests(&["Range"])? + entries.max(self.count_new_requests(&["Txn"])?);
        Some((slow, all.max(slow)))
    }

    /// Returns the durations of the writes to a file between the two samples.
    pub(crate) fn recent_syncs(&self, file: WrittenFile) -> Option<LatencyHistogram> {
        let (first, later) = self.both_metrics()?;
        Some(later.histogram(file.histogram_name())?.since(&first.histogram(file.histogram_name())?))
    }

    pub(crate) fn log_summary(&self) -> Option<&LogSummary> {
        self.host_load.as_ref()?.log.as_ref().ok()
    }

    pub(crate) fn container(&self) -> Option<&str> {
        self.supervisor_report()?.container.as_deref()
    }

    pub(crate) fn supervisor_report(&self) -> Option<&SupervisorReport> {
        self.supervisor.as_ref()?.as_ref().ok()
    }

    pub(crate) fn process_load(&self) -> Option<&ProcessLoad> {
        self.host_load.as_ref()?.process.as_ref().ok()
    }

    /// Returns the value of the first of these settings that is set.
    pub fn setting(&self, names: &[&str]) -> Option<&str> {
        let settings = self.settings.as_ref().ok()?;
        settings.iter().find(|setting| names.contains(&setting.name.as_str())).map(|setting| setting.value.as_str())
    }

    /// Returns whether a switch is on. A flag needs no value.
    pub(crate) fn has_switch(&self, names: &[&str]) -> bool {
        self.setting(names).is_some_and(|value| !matches!(value.to_lowercase().as_str(), "false" | "f" | "0"))
    }
}

impl ClusterFacts {
    /// Returns the facts that one view has.
    pub fn from_view(view: &ClusterView) -> Self {
        ClusterFacts {
            view: view.clone(),
            later: None,
            window: Duration::ZERO,
            writes: None,
            quorum_delay: None,
            leases: None,
            members: view
                .members
                .iter()
                .map(|member| MemberFacts::unknown(member.member.id, "the member was not queried"))
                .collect(),
            now: UtcTimestamp::now(),
            own_certificates: Vec::new(),
            authorities: Vec::new(),
            has_server_name: false,
            has_hosts: false,
            read_only_hosts: None,
            platform_place: None,
            init_command: None,
            profile_peer_urls: BTreeMap::new(),
            claims: BTreeMap::new(),
            cpu_limits: BTreeMap::new(),
            is_auth_enabled: None,
            earlier_runs: Vec::new(),
            own_elections: Vec::new(),
            terms: Vec::new(),
            one_way_followers: Vec::new(),
            backups: BackupFacts::NoLocation,
            upgrade_obstacles: Vec::new(),
            readiness: None,
            endpoints: Vec::new(),
            last_seen_revision: None,
            leftovers: Vec::new(),
        }
    }

    /// Returns the facts that one view and the profile have.
    fn from_profile(profile: &Profile, view: &ClusterView) -> Self {
        let responding = view.members.iter().filter(|member| member.known_status().is_some());
        let responding: Vec<_> = responding.map(|member| member.member.name.as_str()).collect();

        ClusterFacts {
            own_certificates: profile.tls.read_own_certificates(),
            authorities: profile.tls.read_authorities(),
            has_server_name: profile.tls.server_name.is_some(),
            has_hosts: profile.can_control_hosts(),
            read_only_hosts: profile.read_only_hosts.as_ref().map(|hosts| hosts.origin),
            platform_place: Platform::from_profile(profile).setting_place(),
            init_command: profile.format_init_command(&responding),
            profile_peer_urls: profile.list_peer_urls(),
            cpu_limits: profile.layout().map(|layout| layout.cpu_limits.clone()).unwrap_or_default(),
            claims: profile.layout().map(|layout| layout.data_claims.clone()).unwrap_or_default(),
            ..ClusterFacts::from_view(view)
        }
    }

    /// Returns the facts of a view and of the call's profile. A script's dry run does not predict the edits of a profile,
    /// so its certificates are then unknown.
    pub fn from_call(ctx: &CallContext<'_>, view: &ClusterView) -> etcdsh_base::error::Result<Self> {
        let mut facts = ClusterFacts::from_profile(ctx.require_cluster()?.profile(), view);
        if ctx.follows_dry_run {
            facts.own_certificates.clear();
            facts.authorities.clear();
        }
        Ok(facts)
    }

    pub fn each_member(&self) -> impl Iterator<Item = (&MemberView, &MemberFacts)> {
        self.view.members.iter().zip(&self.members)
    }

    /// Returns the time between the two samples of a member's metrics.
    pub fn window_of(&self, known: &MemberFacts) -> Duration {
        known.window.unwrap_or(self.window)
    }

    /// Returns that time as the divisor of a rate.
    pub(crate) fn seconds_of(&self, known: &MemberFacts) -> f64 {
        self.window_of(known).as_secs_f64().max(0.1)
    }

    /// Returns by how much a metric of a member grows in a second.
    pub(crate) fn rate_of(&self, known: &MemberFacts, name: &str) -> Option<f64> {
        Some(known.growth(name)? / self.seconds_of(known))
    }

    /// Reduces all keys to their prefixes, for a file that others may get.
    pub fn shorten_keys(&mut self, grouping: &KeyGrouping) {
        if let Some(Ok(writes)) = &mut self.writes {
            writes.remove_keys();
            for written in &mut writes.prefixes {
                written.prefix.0 = grouping.prefix_of(&written.prefix.0).to_vec();
                written.namespace = None;
            }
        }

        let logs = self.members.iter_mut().filter_map(|known| known.host_load.as_mut()?.log.as_mut().ok());
        for requests in logs.flat_map(|log| &mut log.requests) {
            let full = requests.prefix.take().unwrap_or_default();
            let prefix = grouping.prefix_of(full.as_bytes());
            if !prefix.is_empty() {
                requests.prefix = Some(String::from_utf8_lossy(prefix).into_owned());
            }
        }
    }

    /// Returns a member in the second sample.
    pub(crate) fn find_later(&self, id: MemberId) -> Option<&MemberView> {
        self.later.as_ref().and_then(|later| later.get(id))
    }

    pub fn newest_view(&self) -> &ClusterView {
        self.later.as_ref().unwrap_or(&self.view)
    }

    /// Returns whether a member is healthy in both samples.
    pub fn is_serving(&self, member: &MemberView) -> bool {
        member.is_serving() && self.find_later(member.member.id).is_none_or(MemberView::is_serving)
    }

    /// Returns the size of the database of a member and its quota. Servers before 3.6 report the quota only in their
    /// metrics.
    pub fn size_and_quota(&self, member: &MemberView, facts: &MemberFacts) -> Option<(i64, i64)> {
        let of_metrics = facts.newest_metrics().and_then(|metrics| metrics.value("etcd_server_quota_backend_bytes"));
        let (size, quota) = member.size_and_quota(of_metrics.map(to_integer))?;
        (quota > 0 && quota != NO_QUOTA).then_some((size, quota))
    }

    /// Returns whether a member is running: it is healthy, or this host only rejects its certificate.
    pub(crate) fn is_running(&self, member: &MemberView) -> bool {
        self.is_serving(member) || has_refused_certificate(member)
    }

    /// Returns the current time in seconds since 1970.
    #[expect(clippy::cast_precision_loss, reason = "microseconds are enough")]
    pub(crate) fn now_seconds(&self) -> f64 {
        self.now.0 as f64 / 1e9
    }
}

/// Returns whether the certificate of a member is the reason why it could not be queried. The member itself may be
/// healthy.
pub(crate) fn has_refused_certificate(member: &MemberView) -> bool {
    let codes = [codes::TLS_EXPIRED, codes::TLS_NAME];
    member.first_failure().is_some_and(|failure| codes.contains(&failure.code))
}

/// Converts a metric value. Values outside the range of `i64` do not occur.
#[expect(clippy::cast_possible_truncation, reason = "the conversion saturates")]
pub(crate) fn to_integer(number: f64) -> i64 {
    number.round() as i64
}
