//! Facts about a cluster: one or two looks at all members, and what their machines and this one tell. A check finds nothing in a fact
//! that was not gathered.

use std::time::Duration;

use super::metrics::MemberMetrics;
use super::visit::VisitRecord;
use crate::change::view::{ClusterView, MemberFailure, MemberView};
use crate::endpoint::Endpoint;
use crate::host::{MachineFacts, StartSetting};
use crate::id::{MemberId, Revision};
use crate::rpc::{CertificateFacts, NO_QUOTA, PresentedCertificates};
use crate::units::UtcTimestamp;

/// A fact, or the reason why it is unknown.
pub(crate) type Fact<T> = std::result::Result<T, String>;

/// Facts about a cluster.
#[derive(Debug, Clone)]
pub(crate) struct ClusterFacts {
    /// The first look.
    pub(crate) view: ClusterView,
    /// The second look; none if it took too long.
    pub(crate) later: Option<ClusterView>,
    /// The time between them; zero if only one look was wanted.
    pub(crate) window: Duration,
    /// The members of the first look, in its order.
    pub(crate) members: Vec<MemberFacts>,
    pub(crate) now: UtcTimestamp,
    /// The certificates of the caller, the own one first.
    pub(crate) own_certificates: Vec<CertificateFacts>,
    /// The authorities that the caller trusts.
    pub(crate) authorities: Vec<CertificateFacts>,
    /// True if the caller expects another name than the host of an endpoint.
    pub(crate) has_server_name: bool,
    /// True if the profile configures the members' hosts.
    pub(crate) has_hosts: bool,
    /// Whether users are asked for; none if no member told.
    pub(crate) is_auth_enabled: Option<bool>,
    /// Earlier looks of this machine, the oldest first.
    pub(crate) visits: Vec<VisitRecord>,
    /// Changes of the leader that runs of this machine made: their times.
    pub(crate) own_elections: Vec<i64>,
    /// Raft terms that this machine has seen, with their times, the oldest first.
    pub(crate) terms: Vec<(i64, i64)>,
    pub(crate) backups: BackupFacts,
    /// What prevents the upgrade to the next minor version.
    pub(crate) upgrade_obstacles: Vec<String>,
    /// The endpoints in the settings, each with its failure.
    pub(crate) endpoints: Vec<(Endpoint, Option<MemberFailure>)>,
    /// The last revision that this machine has noted, with its time.
    pub(crate) noted_revision: Option<(UtcTimestamp, Revision)>,
}

/// Facts about the backups of a cluster.
#[derive(Debug, Clone)]
pub(crate) enum BackupFacts {
    /// No folder is known.
    NoFolder,
    /// The folder cannot be read.
    Unreadable(String),
    /// The sound backups of this cluster in the folder, the newest first.
    Listed { folder: String, sound: Vec<SoundBackup> },
}

/// A backup that was verified when it was saved.
#[derive(Debug, Clone)]
pub(crate) struct SoundBackup {
    pub(crate) path: String,
    pub(crate) time: UtcTimestamp,
    pub(crate) revision: Revision,
}

/// The answer at a peer URL.
#[derive(Debug, Clone)]
pub(crate) enum PeerPort {
    /// A server with TLS, as the URL says.
    Tls(PresentedCertificates),
    /// A server without TLS, as the URL says.
    Plain,
    /// A server with the other scheme, so this is its URL.
    OtherScheme(Endpoint),
    /// Nobody, but a server answers at this other address of the member.
    Moved(Endpoint),
    /// Nobody.
    Failed(MemberFailure),
}

/// Facts about a member.
#[derive(Debug, Clone)]
pub(crate) struct MemberFacts {
    pub(crate) id: MemberId,
    /// Its metrics in both looks.
    pub(crate) metrics: [Fact<MemberMetrics>; 2],
    /// Its settings, as far as they are known.
    pub(crate) settings: Fact<Vec<StartSetting>>,
    /// True if these are all settings. Otherwise a missing one may come from a variable or a file.
    pub(crate) knows_all_settings: bool,
    /// The certificates of its client port; none without TLS, or if it was not tried.
    pub(crate) client_port: Option<Fact<PresentedCertificates>>,
    /// Its peer port; none if it was not tried.
    pub(crate) peer_port: Option<PeerPort>,
    /// True if the profile names the address of its metrics.
    pub(crate) has_metrics_address: bool,
    /// The range of its clock's offset from this machine's, in seconds.
    pub(crate) clock_offset: Option<(f64, f64)>,
    /// Its member list in both looks.
    pub(crate) lists: [Option<Vec<MemberId>>; 2],
    /// Its machine; none without `hosts`.
    pub(crate) machine: Option<Fact<MachineFacts>>,
    /// The reason in its log why it does not serve.
    pub(crate) outage: Option<String>,
    /// The path of its manifest, if that is parked.
    pub(crate) parked_manifest: Option<String>,
}

impl MemberFacts {
    /// Returns facts about a member that tells nothing.
    pub(crate) fn unknown(id: MemberId, why: &str) -> Self {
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
            parked_manifest: None,
            machine: None,
        }
    }

    /// Returns the certificates of its peer port, if other members check them. They do not check one that etcd made for --peer-auto-tls.
    pub(crate) fn peer_certificates(&self) -> Option<&PresentedCertificates> {
        let Some(PeerPort::Tls(presented)) = &self.peer_port else { return None };
        let leaf = presented.chain.first()?;
        (leaf.subject != "O=etcd" || leaf.issuer != leaf.subject).then_some(presented)
    }

    /// Returns the newest metrics.
    pub(crate) fn newest_metrics(&self) -> Option<&MemberMetrics> {
        self.metrics.iter().rev().find_map(|metrics| metrics.as_ref().ok())
    }

    /// Returns the metrics of both looks, if they are of the same process.
    pub(crate) fn both_metrics(&self) -> Option<(&MemberMetrics, &MemberMetrics)> {
        let [Ok(first), Ok(later)] = &self.metrics else { return None };
        later.is_same_process(first).then_some((first, later))
    }

    /// Returns by how much a counter has grown between the looks.
    pub(crate) fn growth(&self, name: &str) -> Option<f64> {
        self.both_metrics().and_then(|(first, later)| later.growth(first, name))
    }

    /// Returns the value of the first of these settings that is set.
    pub(crate) fn setting(&self, names: &[&str]) -> Option<&str> {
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
    pub(crate) fn from_view(view: &ClusterView) -> Self {
        ClusterFacts {
            view: view.clone(),
            later: None,
            window: Duration::ZERO,
            members: view.members.iter().map(|m| MemberFacts::unknown(m.member.id, "it was not asked")).collect(),
            now: UtcTimestamp::now(),
            own_certificates: Vec::new(),
            authorities: Vec::new(),
            has_server_name: false,
            has_hosts: false,
            is_auth_enabled: None,
            visits: Vec::new(),
            own_elections: Vec::new(),
            terms: Vec::new(),
            backups: BackupFacts::NoFolder,
            upgrade_obstacles: Vec::new(),
            endpoints: Vec::new(),
            noted_revision: None,
        }
    }

    /// Returns all members with their facts.
    pub(crate) fn each_member(&self) -> impl Iterator<Item = (&MemberView, &MemberFacts)> {
        self.view.members.iter().zip(&self.members)
    }

    /// Returns a member in the second look.
    pub(crate) fn find_later(&self, id: MemberId) -> Option<&MemberView> {
        self.later.as_ref().and_then(|later| later.get(id))
    }

    /// Returns the newest view.
    pub(crate) fn newest_view(&self) -> &ClusterView {
        self.later.as_ref().unwrap_or(&self.view)
    }

    /// Returns whether a member serves in both looks.
    pub(crate) fn is_serving(&self, member: &MemberView) -> bool {
        member.is_serving() && self.find_later(member.member.id).is_none_or(MemberView::is_serving)
    }

    /// Returns the size of the database of a member and its quota. Servers before 3.6 tell the quota only in their metrics.
    pub(crate) fn size_and_quota(&self, member: &MemberView, facts: &MemberFacts) -> Option<(i64, i64)> {
        let of_metrics = facts.newest_metrics().and_then(|metrics| metrics.value("etcd_server_quota_backend_bytes"));
        let (size, quota) = member.size_and_quota(of_metrics.map(to_integer))?;
        (quota > 0 && quota != NO_QUOTA).then_some((size, quota))
    }

    /// Returns whether a member runs: it serves, or only its certificate keeps this machine from asking it.
    pub(crate) fn is_running(&self, member: &MemberView) -> bool {
        self.is_serving(member) || has_refused_certificate(member)
    }

    /// Returns the current time in seconds since 1970.
    #[expect(clippy::cast_precision_loss, reason = "microseconds are enough")]
    pub(crate) fn now_seconds(&self) -> f64 {
        self.now.0 as f64 / 1e9
    }
}

/// Returns whether the certificate of a member is the reason why it was not asked. The member itself may be well.
pub(crate) fn has_refused_certificate(member: &MemberView) -> bool {
    let codes = ["tls_expired", "tls_name"];
    member.first_failure().is_some_and(|failure| codes.contains(&failure.code))
}

/// Converts a number of the metrics. Larger ones than fit do not occur.
#[expect(clippy::cast_possible_truncation, reason = "the conversion saturates")]
pub(crate) fn to_integer(number: f64) -> i64 {
    number.round() as i64
}
