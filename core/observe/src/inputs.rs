//! What is observed for the plan of one change only.

use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::id::{LeaseId, MemberId};

use crate::access::AccessView;
use crate::keys::{NewValue, ObservedKeys};
use crate::view::{DataComparison, MemberView};

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PlanInputs {
    /// The speed of the last defragmentation measured on this host, in bytes a second.
    pub copy_speed: Option<i64>,
    /// The largest consumer of space, for messages.
    pub largest_consumer: Option<String>,
    /// Set if the database sizes are current. Freed pages appear only after some writes.
    pub sizes_are_current: bool,
    /// The advice for a quota that is filled by current keys.
    pub remedy: Option<String>,
    /// The size of all current keys in bytes, if all were read.
    pub live: Option<i64>,
    /// The members that the interrupted run removed, or may have removed.
    pub removed: Vec<MemberId>,
    /// The member whose host the plan retires. The member list may lack it, or its name.
    pub retiring: Option<RetiringMember>,
    /// The `peer_urls` of the profile's hosts, by name.
    pub profile_peer_urls: std::collections::BTreeMap<String, Vec<String>>,
    /// The member that the interrupted run took down, if it does not serve.
    pub taken_down: Option<MemberId>,
    /// The result of comparing the members' data, if the plan depends on it.
    pub comparison: Option<DataComparison>,
    /// The cause, if that comparison has failed.
    pub comparison_failure: Option<String>,
    /// Set if the data that the plan archives have writes that the quorum lacks.
    pub last_copy: Option<crate::refusal::StepRefusal>,
    /// Why the member of the plan must not be started or stopped, as the hosts show.
    pub unsafe_start: Vec<crate::refusal::StepRefusal>,
    /// Set if that member still serves, although its manifest is parked.
    pub is_manifest_parked: bool,
    /// The keys that the plan is about.
    pub keys: Option<ObservedKeys>,
    pub new_value: Option<NewValue>,
    /// Whether the comparisons of a transaction hold.
    pub comparisons_hold: Option<bool>,
    /// The edits of many keys.
    pub difference: Option<crate::edits::KeyDifference>,
    /// The old and new values, for a dry run.
    pub diff: Option<String>,
    /// The action that reverts an earlier run, as a journal has it.
    pub reversal: Option<serde_json::Value>,
    /// The parts of the job that the plan leaves out, each with its reason.
    pub left_out: Vec<String>,
    /// The users and roles, if the plan changes them.
    pub access: Option<AccessView>,
    /// The lease that the plan revokes.
    pub lease: Option<LeaseView>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseView {
    pub id: LeaseId,
    /// The keys that are attached to it; none if the lease does not exist.
    pub keys: Option<Vec<Vec<u8>>>,
}

/// A member whose host leaves the cluster.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RetiringMember {
    /// The name of its host in the profile.
    pub name: String,
    /// None if it was removed before the first run.
    pub id: Option<MemberId>,
    /// The endpoints that it has advertised, or responded at.
    pub endpoints: Vec<Endpoint>,
}

impl RetiringMember {
    pub fn new(name: String, listed: Option<&MemberView>) -> Self {
        let Some(listed) = listed else { return RetiringMember { name, id: None, endpoints: Vec::new() } };

        let mut endpoints = Endpoint::parse_list(&listed.member.client_urls, false).unwrap_or_default();
        endpoints.extend(listed.endpoint.clone());
        RetiringMember { name, id: Some(listed.member.id), endpoints }
    }
}
