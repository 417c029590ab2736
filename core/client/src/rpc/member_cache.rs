//! Caches the last member list for a set of endpoints in the state directory, so that the cluster can still be reached
//! while these endpoints are down.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::net::{IpAddr, UdpSocket};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::endpoint::Endpoint;
use crate::file::{random_suffix, to_hex};
use crate::id::ClusterId;
use crate::member::{ClusterMembership, Member};
use crate::profile::Profile;

const FORMAT_VERSION: u32 = 1;
const MAX_FORMER_MEMBERS: usize = 16;

#[derive(Serialize, Deserialize)]
struct MemberCache {
    form: u32,
    cluster_id: ClusterId,
    members: Vec<Member>,
    /// The last members that earlier lists had under this cluster ID. They were removed, or the others have lost their
    /// data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    former: Vec<Member>,
}

/// Returns the path of the cache file for the endpoints and the cluster ID of a profile.
pub(super) fn build_path(state: &Path, profile: &Profile) -> PathBuf {
    let mut words: Vec<_> = profile.endpoints.iter().map(ToString::to_string).collect();
    words.sort();
    if let Some(id) = profile.cluster_id {
        words.push(id.to_string());
    }

    let hash = digest(&SHA256, words.join(",").as_bytes());
    state.join("members").join(format!("{}.json", to_hex(hash.as_ref())))
}

/// Reads a cache file. A corrupt one is treated as missing.
fn read_file(path: &Path) -> Option<MemberCache> {
    let cache: MemberCache = serde_json::from_slice(&fs::read(path).ok()?).ok()?;
    if cache.form == FORMAT_VERSION { Some(cache) } else { None }
}

pub(super) fn read_cache(path: &Path) -> Option<ClusterMembership> {
    let MemberCache { cluster_id, members, .. } = read_file(path)?;
    Some(ClusterMembership { cluster_id, members, linearizable: false })
}

/// Reads the current and the former members of a cluster, the last ones first.
pub(super) fn read_all_members(path: &Path, cluster: ClusterId) -> Vec<Member> {
    match read_file(path) {
        Some(cache) if cache.cluster_id == cluster => [cache.members, cache.former].concat(),
        _ => Vec::new(),
    }
}

/// Updates a cache file. Errors are only logged, because the state directory may be read-only.
pub(super) fn update_cache(path: &Path, profile: &Profile, list: &ClusterMembership) {
    let updated = match read_cache(path).filter(|cached| cached.cluster_id == list.cluster_id) {
        Some(cached) if cached.members == list.members => return,
        None if is_forwarded(profile, &list.members) => fs::remove_file(path),
        // Keep the cache even if the member at the endpoint is missing from the list, as it is during a replacement.
        _ => write_cache(path, list),
    };
    if let Err(error) = updated {
        tracing::debug!(%error, "cannot cache the member list");
    }
}

fn write_cache(path: &Path, list: &ClusterMembership) -> io::Result<()> {
    let mut former = read_all_members(path, list.cluster_id);
    former.retain(|old| old.has_started() && list.members.iter().all(|member| member.name != old.name));
    former.truncate(MAX_FORMER_MEMBERS);
    let cache =
        MemberCache { form: FORMAT_VERSION, cluster_id: list.cluster_id, members: list.members.clone(), former };
    let text = serde_json::to_vec(&cache)?;

    DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
    let part = path.with_extension(format!("{}.part", random_suffix()));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part)?;
    let written = file.write_all(&text).and_then(|()| fs::rename(&part, path));
    if written.is_err() {
        let _ = fs::remove_file(&part);
    }
    written
}

/// Returns true if all endpoints are local ports on which no member runs. Such ports are forwarded, and may later lead
/// to another cluster.
fn is_forwarded(profile: &Profile, members: &[Member]) -> bool {
    let is_tunnel = |at: &Endpoint| is_on_this_host(at) && !members.iter().any(|member| is_local_port(member, at));
    profile.cluster_id.is_none() && profile.endpoints.iter().all(is_tunnel)
}

/// Returns true if a member runs on this host with the port of an endpoint. Under kubeadm it does not advertise
/// 127.0.0.1.
fn is_local_port(member: &Member, at: &Endpoint) -> bool {
    let urls: Vec<_> = member.client_urls.iter().filter_map(|url| Endpoint::parse(url, false).ok()).collect();
    urls.iter().any(|url| url.port() == at.port() && url.socket_path() == at.socket_path())
        && urls.iter().all(is_on_this_host)
}

fn is_on_this_host(endpoint: &Endpoint) -> bool {
    // Only an address of this host can be bound. Nothing is sent.
    endpoint.is_loopback() || endpoint.host().parse::<IpAddr>().is_ok_and(|ip| UdpSocket::bind((ip, 0)).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::MemberId;
    use rstest::rstest;

    #[rstest]
    #[case("127.0.0.1:2379", "http://127.0.0.1:2379", false)]
    #[case("localhost:2379", "http://127.0.0.1:2379", false)]
    #[case("balancer.example:2379", "http://a.example:2379", false)]
    #[case("127.0.0.1:12379", "http://127.0.0.1:2379", true)]
    #[case("127.0.0.1:2379", "http://a.example:2379", true)]
    #[case("127.0.0.1:2379", "http://127.0.0.1:2379,http://a.example:2379", true)]
    fn forwarded_ports_are_recognised(#[case] endpoint: &str, #[case] advertised: &str, #[case] expected: bool) {
        let profile = Profile { endpoints: vec![Endpoint::parse(endpoint, false).unwrap()], ..Profile::default() };
        let client_urls = advertised.split(',').map(str::to_owned).collect();
        let member = Member { id: MemberId(1), name: "a".into(), peer_urls: vec![], client_urls, is_learner: false };
        assert_eq!(is_forwarded(&profile, &[member]), expected);
    }
}
