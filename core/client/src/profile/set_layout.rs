//! The replicas and the claims that a StatefulSet has now. A profile only knows the pods of the day on which it was
//! written.

use std::collections::{BTreeMap, BTreeSet};

use crate::endpoint::Endpoint;
use crate::member::Member;
use crate::units::quote_argument;

/// A pod is given by its *position*, from 1, which is the number of replicas that it needs to exist.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SetLayout {
    /// The beginning of the printed commands.
    pub kubectl: String,
    pub name: String,
    pub first_ordinal: usize,
    pub replicas: usize,
    /// The positions of the pods, by the names of their members.
    pub positions: BTreeMap<String, usize>,
    /// The claims that a pod could start on, by its position; none if they cannot be listed.
    pub claims: Option<BTreeMap<usize, Vec<String>>>,
    /// The claims that have the databases, by the names of their members.
    pub data_claims: BTreeMap<String, DataClaim>,
    /// The CPU limits of the containers in thousandths of a CPU, by the names of their members.
    pub cpu_limits: BTreeMap<String, u32>,
    /// What to do about the pods that a rollout keeps from starting, by the names of their members.
    pub rollbacks: BTreeMap<String, String>,
    /// The pods that no node takes.
    pub unscheduled: BTreeSet<usize>,
    /// What to do instead, if the way in which it is installed rules out every repair.
    pub other_repair: Option<String>,
    /// Why etcdsh may not give a pod other data.
    pub hold_obstacle: Option<String>,
}

/// The claim that has the data directory of a member.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct DataClaim {
    pub name: String,
    /// In bytes. Not every kind of volume enforces it.
    pub size: i64,
    pub has_wal: bool,
    pub storage_class: Option<String>,
    /// The beginning of the printed commands.
    pub kubectl: String,
}

impl SetLayout {
    pub fn name_pod(&self, position: usize) -> String {
        format!("{}-{}", self.name, self.first_ordinal + position - 1)
    }

    /// Returns the position of a pod, whether or not it exists.
    pub fn locate_pod(&self, pod: &str) -> Option<usize> {
        let ordinal: u16 = pod.strip_prefix(&self.name)?.strip_prefix('-')?.parse().ok()?;
        Some(usize::from(ordinal).checked_sub(self.first_ordinal)? + 1)
    }

    /// Returns the position of a member. One that has never started has only its peer URLs.
    pub fn locate_member(&self, name: &str, peer_urls: &[String]) -> Option<usize> {
        if let Some(position) = self.positions.get(name) {
            return Some(*position);
        }

        let locate_url = |url: &String| self.locate_pod(Endpoint::parse(url, false).ok()?.host().split('.').next()?);
        self.locate_pod(name).or_else(|| peer_urls.iter().find_map(locate_url))
    }

    /// Returns the number of replicas that gives all of these members a pod, if there are fewer.
    pub fn find_needed_replicas<'m>(&self, members: impl IntoIterator<Item = &'m Member>) -> Option<usize> {
        let positions = members.into_iter().filter_map(|member| self.locate_member(&member.name, &member.peer_urls));
        positions.max().filter(|needed| *needed > self.replicas)
    }

    pub fn is_scaled_away(&self, member: &str) -> bool {
        self.locate_member(member, &[]).is_some_and(|position| position > self.replicas)
    }

    pub fn may_have_claim(&self, position: usize) -> bool {
        self.claims.as_ref().is_none_or(|claims| claims.contains_key(&position))
    }

    pub fn list_claims(&self, position: usize) -> &[String] {
        self.claims.as_ref().and_then(|claims| claims.get(&position)).map_or(&[], Vec::as_slice)
    }

    /// Lists the positions beyond the replicas that have claims.
    pub fn list_idle_positions(&self) -> Vec<usize> {
        let positions = self.claims.iter().flat_map(BTreeMap::keys).copied();
        positions.filter(|position| *position > self.replicas).collect()
    }

    pub fn describe_replicas(&self) -> String {
        format!("the StatefulSet {} is scaled to {}", self.name, self.replicas)
    }

    pub fn format_scale(&self, replicas: usize) -> String {
        format!("`{} scale statefulset {} --replicas {replicas}`", self.kubectl, self.name)
    }

    /// Returns the way back for when no member tells the member list.
    pub fn suggest_scaling_back(&self) -> String {
        let known = self.positions.values().copied().max().unwrap_or(1);
        format!("scale it back to the number of its members; for {known}, run {}", self.format_scale(known))
    }

    /// Returns the command that deletes some claims, and the pods that would keep them. Print it only if a quorum
    /// serves without their members.
    pub fn format_deletion(&self, positions: &[usize]) -> String {
        let mut objects = Vec::new();
        for &position in positions {
            objects.extend(self.list_claims(position).iter().map(|claim| quote_argument(&format!("pvc/{claim}"))));
            if position <= self.replicas {
                objects.push(format!("pod/{}", self.name_pod(position)));
            }
        }

        format!("`{} delete {}`, which destroys the data there", self.kubectl, objects.join(" "))
    }
}
