//! The members of a restored cluster, and their IDs. Each member is restored separately with the same list. They find
//! one another because the IDs are derived from that list.
//!
//! | id | first 8 bytes, big-endian, of the SHA-1 of |
//! | -- | --- |
//! | of a member | its sorted peer URLs, followed by the token |
//! | of the cluster | the sorted member IDs, 8 bytes big-endian each |
//!
//! Source: etcd's `server/etcdserver/api/membership/member.go` and `cluster.go`.

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use itertools::Itertools;

use crate::args::BadArgument;
use crate::id::{ClusterId, MemberId};
use crate::member::Member;

const NAME_ARGUMENT: &str = "name";
const CLUSTER_ARGUMENT: &str = "initial_cluster";
const TOKEN_ARGUMENT: &str = "initial_cluster_token";
const ADVERTISED_ARGUMENT: &str = "initial_advertise_peer_urls";

/// A cluster to be created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewCluster {
    pub id: ClusterId,
    /// The members, in the order of their IDs.
    pub members: Vec<Member>,
    /// The member whose data directory is created.
    pub local: MemberId,
}

impl NewCluster {
    /// Creates a cluster from the start settings of etcd: the name of this member, name and URL of each member (with
    /// several items for several URLs), the cluster token, and the peer URLs of this member.
    ///
    /// # Errors
    /// The settings contradict each other, or etcd would refuse them.
    pub fn from_settings(
        name: &str,
        cluster: &[(String, String)],
        token: &str,
        advertised: &[String],
    ) -> Result<Self, BadArgument> {
        if token.is_empty() {
            let help = "omit the option to get a random token, or pass the token of the other members; an empty value \
                        often comes from an unset variable";
            return Err(BadArgument::invalid(TOKEN_ARGUMENT, "is empty", help));
        }

        let urls = parse_members(cluster)?;
        let Some(own) = urls.get(name) else {
            let names = urls.keys().map(|name| format!("{name:?}")).join(", ");
            let problem = format!("is {name:?}, but the members in `--initial-cluster` are {names}");
            return Err(BadArgument::invalid(NAME_ARGUMENT, problem, "pass the name of one of the listed members"));
        };
        check_advertised(name, own, advertised)?;

        let mut members = Vec::new();
        let mut local = MemberId(0);
        for (member, urls) in &urls {
            let peer_urls: Vec<String> = urls.iter().cloned().collect();
            let id = MemberId(hash_to_id(format!("{}{token}", peer_urls.concat()).as_bytes()));
            if member == name {
                local = id;
            }
            let name = member.clone();
            members.push(Member { id, name, peer_urls, client_urls: Vec::new(), is_learner: false });
        }

        members.sort_by_key(|member| member.id);
        check_ids(&members)?;
        Ok(NewCluster { id: Self::compute_id(&members), members, local })
    }

    /// Returns the ID of a cluster that has begun with these members.
    pub fn compute_id(members: &[Member]) -> ClusterId {
        let ids: BTreeSet<_> = members.iter().map(|member| member.id.0).collect();
        ClusterId(hash_to_id(&ids.into_iter().flat_map(u64::to_be_bytes).collect::<Vec<_>>()))
    }
}

/// Returns the peer URLs of each member.
fn parse_members(cluster: &[(String, String)]) -> Result<BTreeMap<String, BTreeSet<String>>, BadArgument> {
    let invalid = |problem: String| {
        BadArgument::invalid(
            CLUSTER_ARGUMENT,
            problem,
            "write each member as NAME=URL, for example infra1=https://host:2380",
        )
    };

    let mut members: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut owners: BTreeMap<String, &str> = BTreeMap::new();
    for (name, text) in cluster {
        if name.is_empty() || name.contains([',', '=']) || name.chars().any(char::is_control) {
            return Err(invalid(format!("contains the name {name:?}, which etcd does not accept")));
        }

        let url = normalize_peer_url(text).map_err(|problem| invalid(format!("contains {text:?}, which {problem}")))?;
        if let Some(owner) = owners.insert(url.clone(), name) {
            return Err(invalid(format!("contains {url} twice: for {owner} and {name}")));
        }
        members.entry(name.clone()).or_default().insert(url);
    }

    if members.is_empty() { Err(invalid("is empty".to_owned())) } else { Ok(members) }
}

/// Checks that the peer URLs of this member are the same as in the list. If they differ, etcd resolves their hosts for
/// up to half a minute, and accepts other names of the same hosts. Here, both have to be the same string.
fn check_advertised(name: &str, own: &BTreeSet<String>, advertised: &[String]) -> Result<(), BadArgument> {
    let help = "pass the same peer URLs for this member in both options";
    let mut urls = BTreeSet::new();
    for text in advertised {
        let url = normalize_peer_url(text).map_err(|problem| {
            BadArgument::invalid(ADVERTISED_ARGUMENT, format!("contains {text:?}, which {problem}"), help)
        })?;
        urls.insert(url);
    }
    if urls == *own {
        return Ok(());
    }

    let list = |urls: &BTreeSet<String>| if urls.is_empty() { "no URLs".to_owned() } else { urls.iter().join(", ") };
    let problem = format!("lists {}, but `--initial-cluster` lists {} for {name:?}", list(&urls), list(own));
    Err(BadArgument::invalid(ADVERTISED_ARGUMENT, problem, help))
}

fn check_ids(members: &[Member]) -> Result<(), BadArgument> {
    let help = "pass a different `--initial-cluster-token`, because member IDs are derived from the token";
    if let Some(member) = members.iter().find(|member| member.id.0 == 0) {
        let problem = format!("results in the invalid member ID 0 for {:?}", member.name);
        return Err(BadArgument::invalid(CLUSTER_ARGUMENT, problem, help));
    }

    for (one, other) in members.iter().tuple_windows() {
        if one.id == other.id {
            let problem =
                format!("results in the same member ID {} for both {:?} and {:?}", one.id, one.name, other.name);
            return Err(BadArgument::invalid(CLUSTER_ARGUMENT, problem, help));
        }
    }
    Ok(())
}

fn hash_to_id(text: &[u8]) -> u64 {
    let sum = digest(&SHA1_FOR_LEGACY_USE_ONLY, text);
    u64::from_be_bytes(sum.as_ref().first_chunk().copied().unwrap_or_default())
}

// Peer URLs. The member ID is derived from them, so that only URLs are accepted that etcd would write the same way.

/// Normalizes a peer URL like etcd.
///
/// # Errors
/// The URL is invalid. The message follows "which".
fn normalize_peer_url(text: &str) -> Result<String, &'static str> {
    let (scheme, rest) = text.trim().split_once("://").ok_or("has no scheme")?;
    let scheme = scheme.to_ascii_lowercase();
    match scheme.as_str() {
        "http" | "https" => {
            if rest.contains('/') {
                return Err("has a path");
            }
            let (host, port) = split_host_port(rest).ok_or("has no port")?;
            check_host(host)?;
            check_port(port)?;
        }
        "unix" | "unixs" => {
            let is_unreserved = |letter: char| letter.is_ascii_alphanumeric() || "-._~/".contains(letter);
            let (socket, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            if let Some((host, port)) = split_host_port(socket) {
                check_host(host)?;
                check_port(port)?;
            } else if !socket.is_empty() {
                check_host(socket)?;
            }
            if rest.is_empty() || !path.chars().all(is_unreserved) {
                return Err("has a socket path that etcd might normalize differently");
            }
        }
        _ => return Err("has a scheme other than http, https, unix and unixs"),
    }
    Ok(format!("{scheme}://{rest}"))
}

/// Splits host and port. An IPv6 address has its colons in brackets.
fn split_host_port(text: &str) -> Option<(&str, &str)> {
    let (host, port) = text.rsplit_once(':')?;
    if port.contains(']') { None } else { Some((host, port)) }
}

fn check_host(host: &str) -> Result<(), &'static str> {
    let address = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_valid = match address {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.chars().all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter)),
    };
    if is_valid { Ok(()) } else { Err("has an invalid host") }
}

fn check_port(port: &str) -> Result<(), &'static str> {
    let has_only_digits = port.bytes().all(|byte| byte.is_ascii_digit());
    let is_valid = has_only_digits && port.parse::<u16>().is_ok_and(|port| port > 0);
    if is_valid { Ok(()) } else { Err("has a port outside the range 1 to 65535") }
}

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::summarize_errors;
    use rstest::rstest;

    use super::*;

    fn cluster(name: &str, members: &[(&str, &str)], token: &str, urls: &[&str]) -> Result<NewCluster, BadArgument> {
        let members: Vec<_> = members.iter().map(|(name, url)| ((*name).to_owned(), (*url).to_owned())).collect();
        let urls: Vec<_> = urls.iter().map(|url| (*url).to_owned()).collect();
        NewCluster::from_settings(name, &members, token, &urls)
    }

    #[test]
    fn ids_equal_those_of_etcd() {
        let one = |url, token| cluster("a", &[("a", url)], token, &[url]).unwrap();
        let default = one("http://localhost:2380", "etcd-cluster");
        assert_eq!(
            (default.local.to_string(), default.id.to_string()),
            ("8e9e05c52164694d".to_owned(), "cdf818194e3a8c32".to_owned())
        );
        assert_eq!(one("http://127.0.0.1:23801", "tok1").local.to_string(), "5485ed9a2f08260c");
        // As restored by etcdutl 3.5.35: URLs in any order, and members in the order of their IDs.
        let list = [("m1", "http://a:2380"), ("m2", "https://b:2381"), ("m2", "http://b:2380"), ("m3", "unix://c:23")];
        let three = cluster("m2", &list, "etcd-cluster", &["http://b:2380", "https://b:2381"]).unwrap();
        let names: Vec<_> = three.members.iter().map(|member| (member.name.as_str(), member.id.0)).collect();
        assert_eq!(
            names,
            [("m2", 0x4cc0_24ca_f5cd_245e), ("m1", 0x60fe_503b_d8a4_7dc9), ("m3", 0x9dab_349a_f15e_d700)]
        );
        assert_eq!((three.local.0, three.members[0].peer_urls.len()), (0x4cc0_24ca_f5cd_245e, 2));
    }

    #[test]
    fn contradictory_settings_are_refused() {
        let two = [("a", "http://a:1"), ("b", "http://b:1")];
        let same =
            Member { id: MemberId(7), name: "a".to_owned(), peer_urls: vec![], client_urls: vec![], is_learner: false };
        let other = Member { name: "b".to_owned(), ..same.clone() };
        let zero = Member { id: MemberId(0), ..same.clone() };
        let refused = [
            cluster("a", &two, "", &["http://a:1"]).map(|_| ()),
            cluster("a", &[], "t", &[]).map(|_| ()),
            cluster("c", &two, "t", &["http://c:1"]).map(|_| ()),
            cluster("a", &[("", "http://a:1")], "t", &[]).map(|_| ()),
            cluster("a", &[("a\n", "http://a:1")], "t", &[]).map(|_| ()),
            cluster("a", &[("a", "http://a:1/x")], "t", &[]).map(|_| ()),
            cluster("a", &[("a", "http://a:1"), ("b", "http://a:1")], "t", &[]).map(|_| ()),
            cluster("a", &two, "t", &[]).map(|_| ()),
            cluster("a", &two, "t", &["a:1"]).map(|_| ()),
            cluster("a", &two, "t", &["http://a:1", "http://a:2"]).map(|_| ()),
            check_ids(&[same.clone(), other]),
            check_ids(&[zero]),
        ];
        let errors = refused.map(|refused| crate::Error::from(refused.unwrap_err()));
        insta::assert_snapshot!(summarize_errors(errors), @r#"
        invalid_argument (initial_cluster_token):
          help:
        invalid_argument (initial_cluster):
          help: infra1=https://host:2380
        invalid_argument (name): "a" "b" "c" `--initial-cluster`
          help:
        invalid_argument (initial_cluster): ""
          help: infra1=https://host:2380
        invalid_argument (initial_cluster): "a\n"
          help: infra1=https://host:2380
        invalid_argument (initial_cluster): "http://a:1/x"
          help: infra1=https://host:2380
        invalid_argument (initial_cluster): http://a:1
          help: infra1=https://host:2380
        invalid_argument (initial_advertise_peer_urls): "a" `--initial-cluster` http://a:1
          help:
        invalid_argument (initial_advertise_peer_urls): "a:1"
          help:
        invalid_argument (initial_advertise_peer_urls): "a" `--initial-cluster` http://a:1 http://a:2
          help:
        invalid_argument (initial_cluster): "a" "b" 7
          help: `--initial-cluster-token`
        invalid_argument (initial_cluster): "a" 0
          help: `--initial-cluster-token`
        "#);
    }

    #[rstest]
    #[case("http://a:2380", Ok("http://a:2380"))]
    #[case(" HTTPS://A.b-c_d:1 ", Ok("https://A.b-c_d:1"))]
    #[case("http://[::1]:2380", Ok("http://[::1]:2380"))]
    #[case("unix://localhost:12345", Ok("unix://localhost:12345"))]
    #[case("unixs:///run/etcd.sock", Ok("unixs:///run/etcd.sock"))]
    #[case("unix://etcd", Ok("unix://etcd"))]
    #[case("a:2380", Err("no scheme"))]
    #[case("ftp://a:2380", Err("scheme other"))]
    #[case("http://a", Err("no port"))]
    #[case("http://[::1]", Err("no port"))]
    #[case("http://a:2380/", Err("a path"))]
    #[case("http://a:2380/b", Err("a path"))]
    #[case("http://a:2380?b", Err("65535"))]
    #[case("http://a:0", Err("65535"))]
    #[case("http://a:+1", Err("65535"))]
    #[case("http://a:65536", Err("65535"))]
    #[case("http://:2380", Err("host"))]
    #[case("http://u:p@a:2380", Err("host"))]
    #[case("http://a b:2380", Err("host"))]
    #[case("http://[::g]:2380", Err("host"))]
    #[case("unix://", Err("socket"))]
    #[case("unix:///a b", Err("socket"))]
    fn only_urls_that_etcd_writes_the_same_way_are_accepted(#[case] text: &str, #[case] expected: Result<&str, &str>) {
        match (normalize_peer_url(text), expected) {
            (Err(problem), Err(part)) => assert!(problem.contains(part), "{problem}"),
            (found, expected) => assert_eq!(found, expected.map(str::to_owned)),
        }
    }
}
