//! What the guards, the steps and the report of a change read besides the state of the members. What only its plan
//! needs is in the `Inputs` of that change.

use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::id::{LeaseId, MemberId};

use crate::access::AccessView;
use crate::keys::ObservedKeys;
use crate::view::{DataComparison, MemberView};

/// The engine keeps these when it observes the members again.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PlanInputs {
    /// The member that the interrupted run took down, if it does not serve.
    pub taken_down: Option<MemberId>,
    /// The members that the interrupted run removed, or may have removed.
    pub removed: Vec<MemberId>,
    /// The member whose host the run retires. The member list may lack it, or its name.
    pub retiring: Option<RetiringMember>,
    /// The `peer_urls` of the profile's hosts, by name.
    pub profile_peer_urls: std::collections::BTreeMap<String, Vec<String>>,
    /// The result of comparing the members' data.
    pub comparison: Option<DataComparison>,
    /// The size of all current keys in bytes, if all were read.
    pub live: Option<i64>,
    /// The advice for a quota that is filled by current keys.
    pub remedy: Option<String>,
    /// The keys that the plan is about.
    pub keys: Option<ObservedKeys>,
    /// Whether the comparisons of a transaction hold.
    pub comparisons_hold: Option<bool>,
    /// The users and roles, if the plan changes them.
    pub access: Option<AccessView>,
    /// The lease that the plan grants or revokes.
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
