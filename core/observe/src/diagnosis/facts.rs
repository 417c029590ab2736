//! Facts about a cluster, and how they are gathered: one or two samples of all members in parallel, plus data from
//! their hosts and from this one. An unresponsive member delays only the first sample. A check reports nothing if its
//! facts were not gathered.

pub mod certificates;
pub mod forwarding;
pub mod inspection;
pub mod links;
pub mod metrics_source;
pub mod supervisors;

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::codes;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::Result;
use etcdsh_base::event::OperationEvent;
use etcdsh_base::id::{ClusterId, MemberId, Revision};
use etcdsh_base::units::{UtcTimestamp, escape_text};
use etcdsh_base::wait::sleep_cancellable;
use etcdsh_client::profile::{DefaultLimit, HostOrigin, Profile};
use etcdsh_client::rpc::{CertificateFacts, Cluster, NO_QUOTA, Node, PresentedCertificates, ReadConsistency};
use etcdsh_host::tls_files::TlsFiles;
use etcdsh_host::{MachineFacts, MemberDriver, OutageKind, StartSetting, SupervisorReport, parse_command_line};
use futures_util::future::{join, join_all};
use tokio::time::timeout;

use self::metrics_source::MetricsSource;
use super::metrics::MemberMetrics;
use super::samples::{DoctorSample, read_doctor_samples};
use crate::call::context::CallContext;
use crate::hosts::{describe_late_host, observe_hosts_within};
use crate::prediction::is_only_predicted;
use crate::revision_samples::{find_last_sample, list_terms};
use crate::state::MemberAdvice;
use crate::unreachable_cluster::{NO_RESPONSE_CODES, observe_with_hosts};
use crate::view::{ClusterView, MemberFailure, MemberVerdict, MemberView};
use crate::{ObserveDepth, observe_cluster};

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
    /// The command that brings the profile up to date with the members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub init_command: Option<String>,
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
    /// The endpoints in the settings, each with its failure.
    pub endpoints: Vec<(Endpoint, Option<MemberFailure>)>,
    /// The last revision in the local history, with its time.
    #[serde(rename = "noted_revision")]
    pub last_seen_revision: Option<(UtcTimestamp, Revision)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leftovers: Vec<etcdsh_host::HostLeftover>,
}

#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupFacts {
    #[serde(rename = "no_folder")]
    NoLocation,
    Unreadable(String),
    /// The valid backups of this cluster in the backup location, the newest first.
    Listed {
        #[serde(rename = "folder")]
        location: String,
        #[serde(rename = "sound")]
        valid: Vec<ValidBackup>,
        /// None if `backup follow` has not written there.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        restorable: Option<RecoveryWindow>,
        #[serde(default)]
        status: Box<BackupStatus>,
    },
}

/// What is wrong with the backups, besides their age.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    /// The time of the last `backup run` on this host, if it failed.
    pub last_failure: Option<UtcTimestamp>,
    /// The locations of `backups_also` that lack a current copy, each with the reason.
    pub missing_copies: Vec<(String, String)>,
    /// What is not encrypted, although the profile has `encrypt_to`.
    pub unencrypted: Vec<String>,
    /// True if the backups are encrypted, and the profile has no `encrypt_to`.
    pub needs_recipients: bool,
    /// Files that are missing or unreadable.
    pub damage: Vec<String>,
    /// Describes the backups that lack revisions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gaps: Option<String>,
    /// The last state of the history with the highest revision, including its change log.
    pub fullest: Option<ValidBackup>,
    /// True if that state is ahead of the cluster, which continues no change log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_log_ahead: bool,
    /// The last states of the earlier histories that the cluster is not shown to continue, the oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub abandoned: Vec<ValidBackup>,
    /// If a backup lacks revisions, the newest complete state of each history, the newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub complete: Vec<ValidBackup>,
}

/// A backup that was verified when it was saved.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct ValidBackup {
    pub path: String,
    pub time: UtcTimestamp,
    pub revision: Revision,
    /// The time at which the snapshot was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started: Option<UtcTimestamp>,
    /// True if the snapshot, or the base snapshot of this state, has a gap in its revisions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_revisions: bool,
}

/// The points in time to which the change log of `backup follow` can restore a cluster.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RecoveryWindow {
    /// The first and last time of each span, oldest first. Between two of them is a gap.
    pub spans: Vec<(UtcTimestamp, UtcTimestamp)>,
    /// `backup follow` was stopped on purpose.
    pub was_stopped: bool,
    /// The time of the listing.
    pub listed: UtcTimestamp,
}

impl BackupFacts {
    pub fn find_recovery_window(&self) -> Option<&RecoveryWindow> {
        if let BackupFacts::Listed { restorable, .. } = self { restorable.as_ref() } else { None }
    }
}

impl RecoveryWindow {
    const SECOND: i64 = 1_000_000_000;
    /// The length of a gap that a leader election or a restart can cause.
    pub(crate) const SHORT_GAP: i64 = 10_000_000_000;

    /// Returns the newest span. One that ends in the future is from a wrong clock, and must not hide that
    /// `backup follow` has stopped.
    pub fn current_span(&self) -> Option<(UtcTimestamp, UtcTimestamp)> {
        self.spans.iter().rfind(|(_, to)| to.0 <= self.listed.0.saturating_add(60_000_000_000)).copied()
    }

    /// Returns true if the recovery window ends at most a minute ago.
    pub fn is_current(&self) -> bool {
        self.current_span().is_some_and(|(_, to)| self.listed.0 - to.0 <= 60_000_000_000)
    }

    /// Lists the last restorable time before each gap, and the first one after it.
    pub fn list_gaps(&self) -> Vec<(UtcTimestamp, UtcTimestamp)> {
        self.spans.iter().zip(self.spans.iter().skip(1)).map(|(before, after)| (before.1, after.0)).collect()
    }

    /// Describes a span in whole seconds, in UTC. The start is rounded up, so that `--at` accepts both ends.
    pub(crate) fn describe_span((from, to): (UtcTimestamp, UtcTimestamp)) -> String {
        let first = from.0.saturating_add(Self::SECOND - 1);
        if first / Self::SECOND <= to.0 / Self::SECOND {
            Self::format_times(first, to.0, "%T")
        } else {
            Self::describe_exactly((from, to))
        }
    }

    /// Describes a gap by the whole seconds around it, so that `--at` accepts both. A short one has milliseconds.
    pub fn describe_gap((before, after): (UtcTimestamp, UtcTimestamp)) -> String {
        if after.0 - before.0 < Self::SHORT_GAP {
            Self::describe_exactly((before, after))
        } else {
            Self::format_times(before.0, after.0.saturating_add(Self::SECOND - 1), "%T")
        }
    }

    fn describe_exactly((from, to): (UtcTimestamp, UtcTimestamp)) -> String {
        Self::format_times(from.0, to.0, "%T%.3f")
    }

    fn format_times(from: i64, to: i64, time: &str) -> String {
        let [first, last] = [from, to].map(chrono::DateTime::from_timestamp_nanos);
        let day = if first.date_naive() == last.date_naive() { String::new() } else { last.format("%F ").to_string() };
        format!("from {} {} to {day}{} UTC", first.format("%F"), first.format(time), last.format(time))
    }
}

impl std::fmt::Display for RecoveryWindow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Some(&(start, first_end)), Some(&(_, end))) = (self.spans.first(), self.spans.last()) else {
            return f.write_str("no recovery window: no base snapshot is followed by a change log");
        };

        // A first span without a whole second would seem to begin after its end.
        let has_second = start.0.saturating_add(Self::SECOND - 1) / Self::SECOND <= first_end.0 / Self::SECOND;
        let describe = if has_second { Self::describe_span } else { Self::describe_exactly };
        write!(f, "recovery window {}, ", describe((start, end)))?;
        match self.list_gaps().as_slice() {
            [] => f.write_str("no gaps"),
            [gap] => write!(f, "with a gap {}", Self::describe_gap(*gap)),
            gaps @ [.., gap] => write!(f, "with {} gaps, the last {}", gaps.len(), Self::describe_gap(*gap)),
        }
    }
}

/// The result of connecting to a peer URL.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerPort {
    /// A server with TLS, as the URL says.
    Tls(PresentedCertificates),
    /// A server without TLS, as the URL says.
    Plain,
    /// A server with the other scheme, so this is its URL.
    OtherScheme(Endpoint),
    /// Nothing is listening at the URL, but a server responds at this other address of the member.
    Moved(Endpoint),
    Failed(MemberFailure),
}

#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct MemberFacts {
    pub id: MemberId,
    /// Its metrics in both samples.
    pub metrics: [Fact<MemberMetrics>; 2],
    /// Its settings, as far as they are known.
    pub settings: Fact<Vec<StartSetting>>,
    /// True if these are all settings. Otherwise a missing one may come from a variable or a file.
    pub knows_all_settings: bool,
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
    /// The reason in its log why it is unhealthy.
    pub outage: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage_kind: Option<OutageKind>,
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
            settings: Err(why.to_owned()),
            knows_all_settings: false,
            client_port: None,
            peer_port: None,
            has_metrics_address: false,
            clock_offset: None,
            lists: [None, None],
            outage: None,
            outage_kind: None,
            parked_manifest: None,
            supervisor: None,
            machine: None,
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
            init_command: None,
            is_auth_enabled: None,
            earlier_runs: Vec::new(),
            own_elections: Vec::new(),
            terms: Vec::new(),
            one_way_followers: Vec::new(),
            backups: BackupFacts::NoLocation,
            upgrade_obstacles: Vec::new(),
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
            init_command: profile.format_init_command(&responding),
            ..ClusterFacts::from_view(view)
        }
    }

    pub fn each_member(&self) -> impl Iterator<Item = (&MemberView, &MemberFacts)> {
        self.view.members.iter().zip(&self.members)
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

/// Time limit of the second sample. A member that does not respond by then is known from the first one.
const SECOND_SAMPLE_TIMEOUT: DefaultLimit = DefaultLimit::from_millis(500);
/// Time limit for the commands on a member's host, and the shorter one for a member that hangs or is unreachable.
const HOST_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(10);
const UNRESPONSIVE_HOST_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(3);
/// Time limit for a peer port, and the shorter one for a member that has already timed out.
const PORT_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(2);
const UNRESPONSIVE_PORT_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(1);

/// Queries the hosts of unreachable members, to find out whether their processes are running.
///
/// # Errors
/// The host settings in the profile are invalid.
pub async fn ask_hosts_of_unreached(ctx: &CallContext<'_>, view: &mut ClusterView) -> Result<()> {
    let names: Vec<_> = view
        .members
        .iter()
        .filter(|member| view.is_not_reached(member))
        .map(|member| member.member.name.clone())
        .collect();
    if !names.is_empty() {
        view.hosting = observe_hosts_within(ctx, &names, &[], ctx.limits().at_least(UNRESPONSIVE_HOST_TIMEOUT)).await?;
    }
    Ok(())
}

/// Gathers what decides whether members find each other after a start: their flags, their peer ports and their TLS
/// files.
pub async fn gather_ports(ctx: &CallContext<'_>, view: &ClusterView) -> Result<ClusterFacts> {
    if let Some(replay) = ctx.replay() {
        return Ok(replay.gather_facts(view));
    }

    let cluster = ctx.require_cluster()?;
    let mut facts = ClusterFacts::from_profile(cluster.profile(), view);
    let samplings = view.members.iter().zip(&mut facts.members).map(async |(member, known)| {
        if is_only_predicted(ctx, member.member.id) {
            return;
        }
        if member.known_status().is_some() {
            known.settings = read_flags(cluster, member).await;
        }
        (known.peer_port, known.tls) =
            join(read_peer_port(cluster, view, member, known), certificates::read_tls_files(ctx, view, member)).await;
    });
    join_all(samplings).await;
    Ok(facts)
}

/// Gathers what [`gather_ports`] does, and the facts from the configured hosts.
pub async fn gather_ports_and_hosts(ctx: &CallContext<'_>, view: &ClusterView) -> Result<ClusterFacts> {
    let cluster = ctx.require_cluster()?;
    let hosts = join_all(view.members.iter().map(|member| read_host(ctx, cluster, view, member)));
    let (facts, hosts) = join(gather_ports(ctx, view), hosts).await;

    let mut facts = facts?;
    for (known, host) in facts.members.iter_mut().zip(hosts) {
        add_host_facts(known, host);
    }
    add_quotas(ctx, &mut facts).await;
    Ok(ClusterFacts { is_auth_enabled: ask_auth(cluster, view).await, ..facts })
}

/// Asks whether authentication is enabled, which requires a quorum.
async fn ask_auth(cluster: &Arc<Cluster>, view: &ClusterView) -> Option<bool> {
    let ask = |node: Arc<Node>| {
        let deadline = cluster.call_deadline();
        async move { node.is_auth_enabled(deadline).await }
    };
    if view.accepts_writes() { cluster.read_any(cluster.call_deadline(), ask).await.ok() } else { None }
}

/// Adds the metrics of the members that report their quota only there, as before 3.6.
pub async fn add_quotas(ctx: &CallContext<'_>, facts: &mut ClusterFacts) {
    if let Some(replay) = ctx.replay() {
        *facts = replay.gather_facts(&facts.view);
    }

    let Some(cluster) = &ctx.cluster else { return };
    let limit = cluster.limits().explicit_or(PORT_TIMEOUT);
    let reads = facts.view.members.iter().zip(&mut facts.members).map(async |(member, known)| {
        let lacks_quota = member.known_status().is_some_and(|status| status.db_quota.is_none());
        if lacks_quota {
            known.metrics[0] = MetricsSource::open(ctx, member, limit).await.map(|(_, (metrics, _))| metrics);
        }
    });
    join_all(reads).await;
}

/// Gathers all facts. The backups are read between the two samples, so that none is newer than the second.
///
/// # Errors
/// No member responds, or the call was interrupted.
pub async fn sample_cluster(
    ctx: &CallContext<'_>,
    sample: Duration,
    read_backups: impl AsyncFnOnce(&ClusterView) -> BackupFacts,
    diagnose: impl AsyncFnOnce(&mut ClusterView) -> Result<()>,
) -> Result<ClusterFacts> {
    let start = Instant::now();
    let cluster = ctx.require_cluster()?;
    let seeds = join_all(cluster.seed_endpoints().iter().map(|endpoint| ask_seed(cluster, endpoint)));
    let (view, seeds) = join(observe_with_hosts(ctx, ObserveDepth::Reads), seeds).await;
    let mut view = view?;
    ask_hosts_of_unreached(ctx, &mut view).await?;

    let backups = read_backups(&view).await;
    let last_seen_revision = find_last_sample(ctx.caller_dirs(), view.cluster_id);

    let first_metrics = Instant::now();
    let firsts = join_all(view.members.iter().map(|member| take_first_sample(ctx, cluster, &view, member)));
    let mut diagnosed = view.clone();
    let ((mut samplings, is_auth_enabled), added) =
        join(join(firsts, ask_auth(cluster, &view)), diagnose(&mut diagnosed)).await;
    added?;
    view.diagnosis = diagnosed.diagnosis;
    view.diagnosis_failure = diagnosed.diagnosis_failure;

    let what = "the second sample is due".to_owned();
    let status = "members are sampled twice to rule out transient problems".to_owned();
    ctx.send_event(&OperationEvent::Waiting { what, status, elapsed: start.elapsed().into() });
    sleep_cancellable(ctx, (start + sample).saturating_duration_since(Instant::now())).await?;

    let second = Arc::new(cluster.with_timeout(cluster.limits().explicit_or(SECOND_SAMPLE_TIMEOUT)));
    let window = first_metrics.elapsed();
    let again = join_all(view.members.iter().zip(&mut samplings).map(async |(member, sampling)| {
        take_second_sample(ctx, &second, member, sampling).await;
        // A member that hangs delays both this probe and the second sample, so they run concurrently.
        sampling.facts.peer_port = read_peer_port(cluster, &view, member, &sampling.facts).await;
    }));
    let forwarded = Box::pin(forwarding::list_one_way_followers(cluster, &view));
    let (later, _, one_way_followers) =
        futures_util::join!(observe_cluster(&second, ObserveDepth::Reads), again, forwarded);
    let later = later.ok().filter(|later| later.cluster_id == view.cluster_id);

    let profile = cluster.profile();
    let now = UtcTimestamp::now();
    let newest = later.as_ref().unwrap_or(&view);
    Ok(ClusterFacts {
        window,
        members: samplings.into_iter().map(|sampling| sampling.facts).collect(),
        now,
        is_auth_enabled,
        earlier_runs: read_doctor_samples(ctx.caller_dirs(), view.cluster_id, newest_counters(newest, now)),
        own_elections: Vec::new(),
        terms: list_terms(ctx.caller_dirs(), newest),
        one_way_followers,
        backups,
        last_seen_revision,
        leftovers: Box::pin(etcdsh_host::list_leftovers(ctx, profile)).await.unwrap_or_default(),
        endpoints: seeds.into_iter().map(|(endpoint, answer)| (endpoint, find_seed_failure(&view, answer))).collect(),
        later,
        ..ClusterFacts::from_profile(profile, &view)
    })
}

/// Asks a configured endpoint for its cluster ID.
async fn ask_seed(cluster: &Cluster, endpoint: &Endpoint) -> (Endpoint, Result<ClusterId>) {
    let ask = async { Ok(cluster.node(endpoint)?.list_unchecked_members(cluster.call_deadline()).await?.cluster_id) };
    (endpoint.clone(), ask.await)
}

fn find_seed_failure(view: &ClusterView, answer: Result<ClusterId>) -> Option<MemberFailure> {
    match answer {
        Ok(id) if id == view.cluster_id => None,
        Ok(id) => Some(MemberFailure::without_request(
            codes::CLUSTER_MISMATCH,
            &format!("the endpoint belongs to another cluster, {id}"),
        )),
        Err(error) => Some(error.into()),
    }
}

/// Returns the time, and the newest revision and term of any member.
fn newest_counters(view: &ClusterView, now: UtcTimestamp) -> (i64, i64, i64) {
    let terms = view.members.iter().filter_map(MemberView::known_status).map(|status| status.raft_term);
    (now.0, view.newest_revision().map_or(0, |revision| revision.0), terms.max().unwrap_or(0))
}

/// Reads the certificates of the endpoints in the settings, for a cluster whose members cannot be queried.
pub async fn read_endpoints(cluster: &Cluster) -> Vec<(Endpoint, PresentedCertificates)> {
    let reads = cluster.seed_endpoints().iter().filter(|endpoint| endpoint.uses_tls());
    let reads = reads.map(async |endpoint| Some((endpoint.clone(), cluster.read_certificates(endpoint).await.ok()?)));
    join_all(reads).await.into_iter().flatten().collect()
}

/// The state of a member between the two samples.
struct MemberSampling {
    facts: MemberFacts,
    /// Set if its metrics were read.
    source: Option<MetricsSource>,
}

async fn take_first_sample(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    view: &ClusterView,
    member: &MemberView,
) -> MemberSampling {
    let id = member.member.id;
    // A member that hangs has already timed out once.
    let is_asked = matches!(view.assess_member(member), MemberVerdict::Healthy | MemberVerdict::Degraded);
    let port = read_port(cluster, if is_asked { client_port(cluster, member) } else { None });
    let host = read_host(ctx, cluster, view, member);

    let is_responding = member.known_status().is_some();
    let mut source = None;
    let mut facts = MemberFacts::unknown(id, "the member does not respond");
    let pages = async {
        if !is_responding && !has_own_metrics(cluster, member) {
            return;
        }
        let (opened, settings, list) = futures_util::join!(
            MetricsSource::open(ctx, member, cluster.limits().for_request()),
            read_flags(cluster, member),
            read_list(cluster, member),
        );
        let metrics = match opened {
            Ok((found, (metrics, clock_offset))) => {
                source = Some(found);
                facts.clock_offset = clock_offset;
                Ok(metrics)
            }
            Err(why) => Err(why),
        };
        facts.metrics = [metrics, Err("no second sample was taken".to_owned())];
        facts.settings = settings;
        facts.lists = [list, None];
    };

    let supervisor = supervisors::read_supervisor(ctx, view, member);
    let (client_port, host, supervisor, tls, ()) =
        futures_util::join!(port, host, supervisor, certificates::read_tls_files(ctx, view, member), pages);

    facts.tls = tls;
    facts.supervisor = supervisor;
    facts.client_port = client_port;
    facts.has_metrics_address = has_own_metrics(cluster, member);
    add_host_facts(&mut facts, host);
    if !matches!(facts.machine, Some(Err(_))) {
        add_process_facts(ctx, view, member, &mut facts).await;
    }
    MemberSampling { facts, source }
}

async fn take_second_sample(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    member: &MemberView,
    sampling: &mut MemberSampling,
) {
    let Some(source) = &sampling.source else { return };
    let limit = cluster.limits().explicit_or(SECOND_SAMPLE_TIMEOUT);
    let (metrics, list) = join(source.read(ctx, member, limit), read_list(cluster, member)).await;

    // The offset lies in the ranges of both samples.
    if let Ok((_, Some(later))) = &metrics {
        let first = sampling.facts.clock_offset.unwrap_or(*later);
        sampling.facts.clock_offset = Some((first.0.max(later.0), first.1.min(later.1)));
    }

    sampling.facts.metrics[1] = metrics.map(|(metrics, _)| metrics);
    sampling.facts.lists[1] = list;
}

/// Returns whether the profile names an address for the metrics. It may respond although the member does not.
fn has_own_metrics(cluster: &Cluster, member: &MemberView) -> bool {
    cluster.profile().metrics.contains_key(&member.member.name)
}

/// Returns the client for the metrics of a member: at the address in the profile, or else at its client port.
pub(super) fn metrics_node(cluster: &Arc<Cluster>, member: &MemberView) -> Option<Arc<Node>> {
    let own = cluster.profile().metrics.get(&member.member.name);
    cluster.page_node(own.or(member.endpoint.as_ref())?).ok()
}

/// Returns the possible offsets of a clock. The server responded between the two local times, and dropped the fraction
/// of its second.
#[expect(clippy::cast_precision_loss, reason = "microseconds are enough")]
fn clock_range(server_seconds: i64, asked: UtcTimestamp, answered: UtcTimestamp) -> (f64, f64) {
    let server = server_seconds as f64;
    let seconds = |time: UtcTimestamp| time.0 as f64 / 1e9;
    (server - seconds(answered), server + 1.0 - seconds(asked))
}

/// Reads the flags of a member's process. etcd does not document this page, so it may be missing.
async fn read_flags(cluster: &Arc<Cluster>, member: &MemberView) -> Fact<Vec<StartSetting>> {
    #[derive(serde::Deserialize)]
    struct DebugVariables {
        cmdline: Vec<String>,
    }

    let endpoint = member.endpoint.as_ref().ok_or("the member has no client URL")?;
    let node = cluster.page_node(endpoint).map_err(|error| error.to_single_line())?;
    let page =
        node.read_http_page("/debug/vars", cluster.call_deadline()).await.map_err(|error| error.to_single_line())?;
    let variables: DebugVariables = serde_json::from_str(&page.text).map_err(|error| error.to_string())?;
    let flags = parse_command_line(variables.cmdline.join("\0").as_bytes());

    let is_other = flags.iter().rfind(|flag| flag.name == "name").is_some_and(|name| name.value != member.member.name);
    if is_other { Err(format!("{endpoint} returns the flags of another member")) } else { Ok(flags) }
}

async fn read_list(cluster: &Arc<Cluster>, member: &MemberView) -> Option<Vec<MemberId>> {
    let node = cluster.node(member.endpoint.as_ref()?).ok()?;
    let list = node.list_members(ReadConsistency::Serializable, cluster.call_deadline()).await.ok()?;
    Some(list.members.iter().map(|member| member.id).collect())
}

fn parse_tls_url(url: &str) -> Option<Endpoint> {
    Endpoint::parse(url, false).ok().filter(Endpoint::uses_tls)
}

/// Returns the endpoint whose certificate clients see.
pub fn client_port(cluster: &Cluster, member: &MemberView) -> Option<Endpoint> {
    let is_seed = |endpoint: &&Endpoint| cluster.seed_endpoints().contains(endpoint);
    let used = member.endpoint.as_ref().filter(is_seed).filter(|endpoint| endpoint.uses_tls()).cloned();
    used.or_else(|| member.member.client_urls.iter().find_map(|url| parse_tls_url(url)))
}

async fn read_port(cluster: &Arc<Cluster>, endpoint: Option<Endpoint>) -> Option<Fact<PresentedCertificates>> {
    let read = cluster.read_certificates(&endpoint?).await;
    Some(read.map_err(|error| escape_text(&error.to_single_line())))
}

/// Connects to a peer URL once.
pub async fn probe_peer_url(cluster: &Cluster, url: &Endpoint, is_unresponsive: bool) -> PeerPort {
    let limit = cluster.limits().at_least(if is_unresponsive { UNRESPONSIVE_PORT_TIMEOUT } else { PORT_TIMEOUT });
    match timeout(limit, cluster.read_certificates(url)).await {
        Err(_) => {
            PeerPort::Failed(MemberFailure::without_request(codes::TIMEOUT, &format!("{url} did not respond in time")))
        }
        Ok(Err(error)) if error.code() != codes::TLS_TO_PLAIN_PORT => PeerPort::Failed(error.into()),
        Ok(read) if read.is_ok() != url.uses_tls() => PeerPort::OtherScheme(url.with_tls(read.is_ok())),
        Ok(read) => read.map_or(PeerPort::Plain, PeerPort::Tls),
    }
}

/// Parses the peer URLs that mean the same here as on their member's host.
pub fn parse_peer_urls(member: &MemberView, urls: &[impl AsRef<str>]) -> Vec<Endpoint> {
    let is_here = member.endpoint.as_ref().is_some_and(Endpoint::is_loopback);
    let urls = urls.iter().filter_map(|url| Endpoint::parse(url.as_ref(), false).ok());
    urls.filter(|url| url.socket_path().is_none() && (is_here || !url.is_loopback())).collect()
}

/// Returns the best result among the peer URLs of a member, because other members try them all.
async fn read_peer_port(
    cluster: &Cluster,
    view: &ClusterView,
    member: &MemberView,
    known: &MemberFacts,
) -> Option<PeerPort> {
    let urls = parse_peer_urls(member, &member.member.peer_urls);
    let is_unresponsive = matches!(member.status.as_ref()?, Err(failure) if NO_RESPONSE_CODES.contains(&failure.code));
    let answers = join_all(urls.iter().map(|url| probe_peer_url(cluster, url, is_unresponsive))).await;
    let rank = |port: &PeerPort| (matches!(port, PeerPort::Failed(_)), matches!(port, PeerPort::OtherScheme(_)));
    let best = answers.into_iter().min_by_key(rank)?;

    if matches!(best, PeerPort::Failed(_))
        && let Some(other) = find_other_address(view, member, known, urls.first()?)
        && matches!(probe_peer_url(cluster, &other, false).await, PeerPort::Tls(_) | PeerPort::Plain)
    {
        return Some(PeerPort::Moved(other));
    }
    Some(best)
}

/// Returns the peer URL in a member's settings, if the member list lacks it. For the only member, the host of its
/// client URL will do.
fn find_other_address(
    view: &ClusterView,
    member: &MemberView,
    known: &MemberFacts,
    listed: &Endpoint,
) -> Option<Endpoint> {
    let text = match known.setting(&["initial-advertise-peer-urls"]) {
        Some(urls) => urls.split(',').next()?.to_owned(),
        None => {
            if view.members.len() != 1 || !member.is_reached_directly() {
                return None;
            }
            let client = member.endpoint.as_ref()?;
            // A name may resolve for members only.
            listed.host().parse::<std::net::IpAddr>().ok()?;
            listed.to_string().replacen(listed.host(), client.host(), 1)
        }
    };

    let other = parse_peer_urls(member, &[text]).pop().filter(|other| listed.is_loopback() || !other.is_loopback())?;
    let is_listed = view.members.iter().any(|peer| parse_peer_urls(member, &peer.member.peer_urls).contains(&other));
    if is_listed { None } else { Some(other) }
}

/// Adds the problems that a member's host reports: why the member is unhealthy, and a parked manifest. The request
/// timeout applies.
pub async fn add_process_facts(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    member: &MemberView,
    known: &mut MemberFacts,
) {
    if is_only_predicted(ctx, member.member.id) {
        return;
    }
    if let Some(replay) = ctx.replay()
        && let Some(recorded) = replay.lock().facts.members.iter().find(|other| other.id == known.id)
    {
        known.outage = recorded.outage.clone();
        known.outage_kind = recorded.outage_kind.clone();
        known.parked_manifest = recorded.parked_manifest.clone();
    }

    if !member.member.has_started() || view.is_not_reached(member) || view.is_host_unresponsive(member) {
        return;
    }
    let Ok(cluster) = ctx.require_cluster() else { return };
    let profile = cluster.profile();
    if profile.layout().is_some_and(|layout| layout.is_scaled_away(&member.member.name)) {
        return;
    }
    if known.tls.is_none() && !member.is_serving() {
        known.tls = certificates::read_tls_files(ctx, view, member).await;
    }

    let has_leader = member.known_status().is_some_and(|status| status.leader.is_some());
    let read = async {
        let Some(host) = MemberDriver::find_in_profile(profile, ctx.caller_dirs(), &member.member.name)? else {
            return Ok(());
        };
        if !has_leader {
            (known.outage_kind, known.outage) =
                host.explain_outage(ctx, member.known_status().is_some()).await?.unzip();
        }
        known.parked_manifest = host.find_parked_manifest(ctx).await.unwrap_or_default();
        Ok::<_, etcdsh_base::Error>(())
    };

    let limit = profile.limits.for_request();
    let why = match timeout(limit, read).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_single_line(),
        Err(_) => describe_late_host(limit),
    };
    if !has_leader && known.outage.is_none() {
        known.outage = Some(format!("cannot read the member's log: {why}"));
        known.outage_kind = Some(OutageKind::Unexplained(why));
    }
}

type HostFacts = (Fact<Vec<StartSetting>>, Option<Fact<MachineFacts>>);

fn add_host_facts(facts: &mut MemberFacts, answers: Option<HostFacts>) {
    let Some((settings, machine)) = answers else { return };
    facts.machine = machine;
    // The settings on the host include variables and files.
    if settings.is_ok() {
        facts.settings = settings;
        facts.knows_all_settings = true;
    }
}

fn choose_host_timeout(view: &ClusterView, member: &MemberView) -> DefaultLimit {
    let is_unresponsive = matches!(view.assess_member(member), MemberVerdict::NotReached | MemberVerdict::Unresponsive);
    if is_unresponsive { UNRESPONSIVE_HOST_TIMEOUT } else { HOST_TIMEOUT }
}

/// Queries the host of a member, if the profile configures it.
async fn read_host(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    view: &ClusterView,
    member: &MemberView,
) -> Option<HostFacts> {
    let name = &member.member.name;
    if name.is_empty() {
        return None;
    }

    let host = match MemberDriver::find_in_profile(cluster.profile(), ctx.caller_dirs(), name) {
        Ok(host) => host?,
        Err(error) => return Some((Err(error.to_single_line()), Some(Err(error.to_single_line())))),
    };

    if view.is_host_unresponsive(member) {
        let why = format!("{} is unreachable", host.machine_name());
        return Some((Err(why.clone()), Some(Err(why))));
    }

    let limit = cluster.limits().at_least(choose_host_timeout(view, member));
    let describe_timeout = || format!("{} did not respond within {} s", host.machine_name(), limit.as_secs());
    let settings = timeout(limit, host.start_settings(ctx));
    let machine = timeout(limit, host.read_machine_facts(ctx));
    let (settings, machine) = join(settings, machine).await;

    let settings = match settings {
        Ok(read) => read.map_err(|error| error.to_single_line()),
        Err(_) => Err(describe_timeout()),
    };
    let machine = match machine {
        Ok(Err(error)) if error.code() == codes::DISK_NOT_READ => None,
        Ok(read) => Some(read.map_err(|error| error.to_single_line())),
        Err(_) => Some(Err(describe_timeout())),
    };
    Some((settings, machine))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_of_a_clock_covers_the_lost_fraction_of_a_second() {
        let time = |seconds: i64| UtcTimestamp(seconds * 1_000_000_000);
        assert_eq!(clock_range(100, time(100), time(100)), (0.0, 1.0));
        assert_eq!(clock_range(175, time(99), time(101)), (74.0, 77.0));
    }
}
