//! Gives a profile the pods and the claims that its StatefulSet has now.

use std::collections::BTreeMap;

use etcdsh_base::endpoint::parse_peer_urls;
use etcdsh_base::error::Result;
use etcdsh_client::profile::{HostsConfig, MemberPod, Profile, SetLayout, StatefulSetHosts};
use futures_util::future::join;
use serde_json::Value as Json;

use super::objects::{get_list, get_text, get_value};
use super::quantity::parse_quantity;
use super::{EtcdPod, SetObjects};

/// Prepares a profile for a call that examines or changes its hosts. A StatefulSet is read meanwhile.
///
/// # Errors
/// As for [`Profile::prepare`]. The members can be asked although the StatefulSet cannot be read.
pub async fn prepare_with_hosts(profile: Profile) -> Result<Profile> {
    let Some(mut set) = profile.statefulset().cloned() else { return profile.prepare().await };

    let (prepared, layout) = Box::pin(join(profile.prepare(), read_layout(&mut set))).await;
    set.layout = Some(layout.map_err(|error| error.to_single_line()));
    Ok(Profile { hosts: Some(HostsConfig::StatefulSet(Box::new(set))), ..prepared? })
}

/// Reads the layout, and adds the pods that the profile lacks.
async fn read_layout(set: &mut StatefulSetHosts) -> Result<SetLayout> {
    set.kubectl.log_in(&format!("statefulset/{}", set.name)).await?;

    let known: Vec<_> = set.members.values().map(|member| member.pod.clone()).collect();
    let read_objects = async {
        let objects = SetObjects::read(&set.kubectl, &set.name, &known).await?;
        let pods = objects.pod_names();
        if pods.iter().all(|pod| known.contains(pod)) {
            return Ok(objects);
        }
        SetObjects::read(&set.kubectl, &set.name, &pods).await
    };

    let (objects, claims) = join(read_objects, set.kubectl.get(&["pvc"])).await;
    let objects = objects?.resolve_settings(&set.kubectl).await;
    Ok(objects.build_layout(claims.ok().as_deref(), &mut set.members))
}

impl SetObjects {
    /// Builds the layout, and adds a member for each further replica and claim.
    pub(super) fn build_layout(&self, claims: Option<&[Json]>, members: &mut BTreeMap<String, MemberPod>) -> SetLayout {
        let first_ordinal = get_value(&self.set, "/spec/ordinals/start").as_u64().unwrap_or(0);
        let mut layout = SetLayout {
            kubectl: self.kubectl.clone(),
            name: self.name().to_owned(),
            first_ordinal: usize::try_from(first_ordinal).unwrap_or(0),
            replicas: self.pod_names().len(),
            ..SetLayout::default()
        };
        layout.claims = claims.map(|claims| self.select_claims(&layout, claims));

        for position in (1..=layout.replicas).chain(layout.list_idle_positions()) {
            let pod = self.predict_pod(&layout.name_pod(position));
            if pod.is_unschedulable() {
                layout.unscheduled.insert(position);
            }
            if members.values().all(|member| member.pod != pod.name()) {
                add_member(&pod, members);
            }
        }

        for (name, member) in members.iter() {
            if let Some(position) = layout.locate_pod(&member.pod) {
                layout.positions.insert(name.clone(), position);
            }
            if let Some(claim) = self.find_data_claim(member, claims.unwrap_or_default()) {
                layout.data_claims.insert(name.clone(), claim);
            }
            if let Some(limit) = self.find_pod(&member.pod).and_then(EtcdPod::cpu_limit) {
                layout.cpu_limits.insert(name.clone(), limit);
            }
            if let Some(rollback) = self.find_pod(&member.pod).and_then(|pod| self.suggest_rollback(pod)) {
                layout.rollbacks.insert(name.clone(), rollback);
            }
        }

        let first = self.predict_pod(&layout.name_pod(1));
        layout.hold_obstacle = self.check_can_hold(&first).err().map(|obstacle| obstacle.to_string());
        layout.other_repair = self.suggest_other_repair(&members.values().collect::<Vec<_>>());
        layout
    }

    /// Selects the claims of this StatefulSet on which a new pod would find data.
    fn select_claims(&self, layout: &SetLayout, claims: &[Json]) -> BTreeMap<usize, Vec<String>> {
        let mut selected = BTreeMap::<usize, Vec<String>>::new();
        for claim in claims {
            let is_deleted = !get_text(claim, "/metadata/deletionTimestamp").is_empty();
            if is_deleted || get_text(claim, "/status/phase") == "Pending" {
                continue;
            }

            let name = get_text(claim, "/metadata/name");
            for template in get_list(&self.set, "/spec/volumeClaimTemplates") {
                let pod = name.strip_prefix(&format!("{}-", get_text(template, "/metadata/name")));
                if let Some(position) = pod.and_then(|pod| layout.locate_pod(pod)) {
                    selected.entry(position).or_default().push(name.to_owned());
                }
            }
        }
        selected
    }
}

fn add_member(pod: &EtcdPod, members: &mut BTreeMap<String, MemberPod>) {
    let mut added = pod.describe_member();

    // The operator has set the directories that the pods do not show.
    if added.data_dir.is_none()
        && let Some(other) = members.values().next()
    {
        added.data_dir.clone_from(&other.data_dir);
        added.wal_dir.clone_from(&other.wal_dir);
    }

    let name = if members.contains_key(pod.name_member()) { pod.name() } else { pod.name_member() };
    members.insert(name.to_owned(), added);
}

impl EtcdPod {
    /// Returns its entry in a profile.
    pub fn describe_member(&self) -> MemberPod {
        let find_dir = |flag| {
            let path = self.find_setting(flag).filter(|path| path.starts_with('/'))?;
            Some(path.trim_end_matches('/').to_owned())
        };
        let data_dir = find_dir("data-dir");
        let default_wal = data_dir.as_ref().map(|data| format!("{data}/member/wal"));

        MemberPod {
            pod: self.name().to_owned(),
            data_dir,
            wal_dir: find_dir("wal-dir").filter(|wal| Some(wal) != default_wal.as_ref()),
            peer_urls: self.find_peer_urls(),
        }
    }

    /// In thousandths of a CPU. To Kubernetes, 0 means no limit.
    fn cpu_limit(&self) -> Option<u32> {
        let limit = parse_quantity(self.container.pointer("/resources/limits/cpu")?)?;
        u32::try_from(limit).ok().filter(|limit| *limit > 0)
    }

    fn find_peer_urls(&self) -> Option<Vec<String>> {
        if let Some(urls) = self.find_setting("initial-advertise-peer-urls") {
            return parse_peer_urls(&[urls.to_owned()]).ok();
        }

        let prefix = format!("{}=", self.name_member());
        let entries = self.find_setting("initial-cluster")?.split(',');
        let own: Vec<_> = entries.filter_map(|entry| entry.strip_prefix(&prefix)).map(str::to_owned).collect();
        if own.is_empty() { None } else { parse_peer_urls(&own).ok() }
    }
}
