//! Compares the names and the URLs in the settings of the members with each other, and with the member list.
//!
//! The member list is right, if a quorum or a WAL has one. Otherwise a member's peer URL is the one at which it listens.
//! For example, `a` has never started, listens at and advertises 10.0.0.1, and all members list it as `a=10.1.0.1`. Then
//! `initial-cluster` is wrong on all of them. If `a` listened at 0.0.0.0, its advertised URL would be the wrong one.

use std::collections::BTreeMap;
use std::net::IpAddr;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::units::escape_word;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::listeners::parse_address;
use super::{StartObstacle, correct_listeners};
use crate::discovery::{is_routable, replace_host};
use crate::settings::join_urls::may_accept;
use crate::settings::{CLUSTER_STATE, INITIAL_CLUSTER, PEER_URLS};
use crate::{ExitCause, MemberDriver, SettingEdit, SettingFiles, SettingPlace};

const NAME: &str = "name";
const PEER_LISTENERS: &str = "listen-peer-urls";
const CLIENT_LISTENERS: &str = "listen-client-urls";
const CLIENT_URLS: &str = "advertise-client-urls";
const SETTINGS: [&str; 7] =
    [NAME, PEER_LISTENERS, CLIENT_LISTENERS, CLIENT_URLS, PEER_URLS, INITIAL_CLUSTER, CLUSTER_STATE];

/// The settings by which a member finds the others, and is found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberAddresses {
    /// Each with its place, also if it is not set.
    settings: BTreeMap<String, (Option<String>, SettingPlace)>,
    /// The addresses of its host, without loopback. There are none if they are unknown, or etcd has its own.
    host: Vec<IpAddr>,
}

/// A member as the comparison needs it.
pub struct ComparedMember<'c> {
    pub name: &'c str,
    pub peer_urls: &'c [String],
    pub addresses: Option<&'c MemberAddresses>,
    pub has_wal: bool,
    pub is_running: bool,
    pub exit: Option<ExitCause>,
}

impl MemberDriver {
    pub async fn read_addresses(&self, ctx: &CallerContext<'_>, files: &SettingFiles) -> Option<MemberAddresses> {
        let mut machine = self.site().machine.clone();
        machine.sudo = false;

        let mut host = Vec::new();
        if !machine.is_pod() && self.uses_host_network(ctx).await {
            let listed = machine.read_output(ctx, &["hostname", "-I"]).await.unwrap_or_default();
            host.extend(listed.split_whitespace().filter_map(|address| address.parse::<IpAddr>().ok()));
        }
        MemberAddresses::new(files, host)
    }
}

impl MemberAddresses {
    /// Returns none unless etcd gets these settings as they are.
    pub fn new(files: &SettingFiles, host: Vec<IpAddr>) -> Option<Self> {
        let next = files.settings();
        let is_resolved = |name: &&str| next.get(name) == next.literal_value(name);
        if next.may_be_hidden() || next.is_assumed || !SETTINGS.iter().all(is_resolved) {
            return None;
        }

        let read = |name: &str| (name.to_owned(), (next.get(name).map(str::to_owned), files.locate(name)));
        Some(MemberAddresses { settings: SETTINGS.into_iter().map(read).collect(), host })
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.settings.get(name)?.0.as_deref()
    }

    fn list_urls(&self, name: &str) -> Vec<Endpoint> {
        parse_urls(self.get(name).unwrap_or_default().split(','))
    }

    fn list_entries(&self) -> Vec<(&str, &str)> {
        self.get(INITIAL_CLUSTER).unwrap_or_default().split(',').filter_map(|it| it.trim().split_once('=')).collect()
    }

    pub fn joins_existing_cluster(&self) -> bool {
        self.get(CLUSTER_STATE) == Some("existing")
    }

    /// Returns the edit without which a member does not bootstrap a cluster.
    pub fn plan_bootstrap(&self) -> Option<StartObstacle> {
        self.build_obstacle(CLUSTER_STATE, "is existing", "new")
    }

    fn build_obstacle(&self, name: &str, problem: &str, value: &str) -> Option<StartObstacle> {
        let (_, place) = self.settings.get(name)?;
        Some(StartObstacle {
            problem: format!("its {name} {problem}"),
            setting: Some(name.to_owned()),
            edits: vec![(SettingEdit::new(name, Some(value)), place.clone())],
            ..StartObstacle::default()
        })
    }

    fn check_listeners(&self, name: &str, url: &Endpoint, member: &ComparedMember<'_>) -> Option<StartObstacle> {
        let has_failed_to_bind = member.exit == Some(ExitCause::AddressGone);
        // A member with data has had the address that it advertises, so its host has moved. That needs more than this setting.
        if has_failed_to_bind
            && member.has_wal
            && parse_address(url).is_some_and(|address| !self.host.contains(&address))
        {
            return None;
        }

        let wrong = correct_listeners(self.get(name)?, url, &self.host, has_failed_to_bind)?;
        // A member can serve beside a quorum although no peer reaches it, so that counts only while it waits.
        let counts = if wrong.is_fatal { !member.is_running } else { member.is_running || !member.has_wal };
        let obstacle = self.build_obstacle(name, &wrong.problem, &wrong.corrected).filter(|_| counts)?;

        let cause = if wrong.is_fatal { member.exit.filter(|exit| exit.is_about_settings()) } else { None };
        Some(StartObstacle { cause, allows_start: !wrong.is_fatal, ..obstacle })
    }

    fn has_invalid_url(&self, name: &str) -> bool {
        self.get(name)
            .is_some_and(|urls| urls.split(',').count() > self.list_urls(name).len() && !urls.contains("unix"))
    }

    /// Without a valid URL for clients, the member advertises its listener, or the host of its peer URL.
    fn check_client_urls(&self, peer_url: &Endpoint, member: &ComparedMember<'_>) -> Vec<StartObstacle> {
        if let Some(url) = self.list_urls(CLIENT_URLS).first() {
            return Vec::from_iter(self.check_listeners(CLIENT_LISTENERS, url, member));
        }
        let is_unset = self.get(CLIENT_URLS).is_none();
        if member.exit != Some(ExitCause::Settings) || !(is_unset || self.has_invalid_url(CLIENT_URLS)) {
            return Vec::new();
        }

        let listener = self.list_urls(CLIENT_LISTENERS).into_iter().min_by_key(Endpoint::is_loopback);
        let url =
            listener.and_then(|url| if is_routable(&url) { Some(url) } else { replace_host(&url, peer_url.host()) });
        let completed = self.get(CLIENT_URLS).map(|text| text.replace("://:", &format!("://{}:", peer_url.host())));
        let Some(url) = parse_urls(completed.as_deref()).pop().or(url) else { return Vec::new() };

        let obstacle =
            self.build_obstacle(CLIENT_URLS, if is_unset { "is not set" } else { "is no URL" }, &url.to_string());
        let obstacle = obstacle.map(|obstacle| StartObstacle { cause: member.exit, ..obstacle });
        obstacle.into_iter().chain(self.check_listeners(CLIENT_LISTENERS, &url, member)).collect()
    }

    /// `intended` has the name and the peer URLs of each member.
    fn check_first_start(&self, name: &str, intended: &[(&str, Vec<Endpoint>)]) -> Vec<StartObstacle> {
        let find_urls = |name: &str| intended.iter().find(|(known, _)| *known == name).map(|(_, urls)| urls);
        let Some(own) = find_urls(name) else { return Vec::new() };
        let entries = self.list_entries();
        let mut found = Vec::new();

        if let Some(configured) = self.get(NAME).filter(|configured| *configured != name) {
            let problem = format!("is {}, which is not the name of its peer URL", escape_word(configured));
            found.extend(self.build_obstacle(NAME, &problem, name));
        }
        if !have_same_urls(&self.list_urls(PEER_URLS), own) {
            let urls = own.iter().join(",");
            found.extend(self.build_obstacle(PEER_URLS, &format!("differs from its peer URL {urls}"), &urls));
        }

        // kubeadm lists only the members that have joined before, so one that is left out is no mistake.
        let is_right = |(name, url): &(&str, &str)| {
            find_urls(name).is_some_and(|urls| parse_urls([*url]).iter().all(|url| urls.contains(url)))
        };
        let wrong = entries.iter().find(|entry| !is_right(entry));
        if wrong.is_some() || entries.iter().all(|(listed, _)| *listed != name) {
            let problem = match wrong {
                Some((name, url)) => format!("has the wrong entry {}", escape_word(&format!("{name}={url}"))),
                None => "lacks the member itself".to_owned(),
            };
            let mut right =
                intended.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
            found.extend(self.build_obstacle(INITIAL_CLUSTER, &problem, &right.join(",")));
        }

        found.into_iter().map(|obstacle| StartObstacle { cause: Some(ExitCause::InitialCluster), ..obstacle }).collect()
    }
}

fn parse_urls<'t>(texts: impl IntoIterator<Item = &'t str>) -> Vec<Endpoint> {
    texts.into_iter().filter_map(|url| Endpoint::parse(url.trim(), false).ok()).collect()
}

fn have_same_urls(one: &[Endpoint], other: &[Endpoint]) -> bool {
    one.iter().sorted().eq(other.iter().sorted())
}

impl ComparedMember<'_> {
    /// Chooses the peer URLs that the member should have. `is_listed` says that a quorum or a WAL has confirmed its own.
    fn choose_peer_urls(&self, is_listed: bool) -> Vec<Endpoint> {
        let known = parse_urls(self.peer_urls.iter().map(String::as_str));
        let Some(addresses) = self.addresses.filter(|_| !is_listed) else { return known };

        let entries = addresses.list_entries().into_iter().filter(|(name, _)| *name == self.name);
        let mut candidates = vec![parse_urls(entries.map(|(_, url)| url)), known, addresses.list_urls(PEER_URLS)];
        candidates.retain(|urls| !urls.is_empty());

        let listeners = addresses.list_urls(PEER_LISTENERS);
        let is_served = |urls: &&Vec<Endpoint>| urls.iter().any(|url| listeners.iter().any(|it| may_accept(it, url)));
        candidates.iter().find(is_served).or(candidates.first()).cloned().unwrap_or_default()
    }
}

/// Returns the obstacles of each member. `has_quorum` says that the peer URLs are those of a cluster that serves.
pub fn compare_addresses(members: &[ComparedMember<'_>], has_quorum: bool) -> Vec<Vec<StartObstacle>> {
    let is_listed = has_quorum || members.iter().any(|member| member.has_wal);
    let intended: Vec<_> = members.iter().map(|member| (member.name, member.choose_peer_urls(is_listed))).collect();

    // etcd resolves names, so other texts alone are no mistake. The first start writes the list into the WAL for good, so
    // it is corrected only for all members at once.
    let is_rejected = |member: &ComparedMember<'_>| {
        let has_invalid_url = member.addresses.is_some_and(|own| own.has_invalid_url(PEER_URLS));
        member.exit == Some(ExitCause::InitialCluster) || (member.exit == Some(ExitCause::Settings) && has_invalid_url)
    };
    let is_new_list_rejected =
        !is_listed && members.iter().any(is_rejected) && members.iter().all(|member| member.addresses.is_some());

    let check = |(member, (_, urls)): (&ComparedMember<'_>, &(&str, Vec<Endpoint>))| {
        let (Some(addresses), Some(url)) = (member.addresses, urls.first()) else { return Vec::new() };
        let mut found = addresses.check_client_urls(url, member);

        // A member with data that advertises other URLs has moved, and the member list has to follow.
        if !member.has_wal || have_same_urls(&addresses.list_urls(PEER_URLS), urls) {
            let obstacle = addresses.check_listeners(PEER_LISTENERS, url, member);
            found.extend(obstacle.filter(|obstacle| !obstacle.allows_start || members.len() > 1));
        }
        if is_new_list_rejected || (is_listed && is_rejected(member) && !member.has_wal) {
            found.extend(addresses.check_first_start(member.name, &intended));
        }
        found
    };
    members.iter().zip(&intended).map(check).collect()
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use crate::{EnvDialect, FileFormat};

    /// Compares two members that have never started, and returns the edits for the first. `N` is a member's number.
    fn list_edits(name: &str, listener: &str, advertised: &str, list: &str) -> Vec<String> {
        list_edits_after(ExitCause::InitialCluster, name, listener, advertised, list)
    }

    fn list_edits_after(exit: ExitCause, name: &str, listener: &str, advertised: &str, list: &str) -> Vec<String> {
        let text = format!(
            "ETCD_NAME={name}\nETCD_LISTEN_PEER_URLS=http://{listener}:2380\n\
             ETCD_INITIAL_ADVERTISE_PEER_URLS=http://{advertised}:2380\nETCD_INITIAL_CLUSTER={list}\n"
        );
        let addresses = ["1", "2"].map(|number| {
            let own = text.replace(".N", &format!(".{number}")).replace("mN", &format!("m{number}"));
            let files = SettingFiles::from_texts("m", &[("/e", FileFormat::Variables(EnvDialect::Systemd), &own)]);
            MemberAddresses::new(&files, Vec::new()).unwrap()
        });
        let urls = [1, 2].map(|number| [format!("http://10.0.0.{number}:2380")]);

        let members = [0, 1].map(|at| ComparedMember {
            name: ["m1", "m2"][at],
            peer_urls: &urls[at],
            addresses: Some(&addresses[at]),
            has_wal: false,
            is_running: false,
            exit: Some(exit),
        });
        let edits = compare_addresses(&members, false).remove(0).into_iter().flat_map(|obstacle| obstacle.edits);
        edits.map(|(edit, _)| format!("{}={}", edit.name, edit.value.unwrap())).collect()
    }

    const LIST: &str = "m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380";
    const RIGHT_LIST: &str = "initial-cluster=m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380";
    const RIGHT_URL: &str = "initial-advertise-peer-urls=http://10.0.0.1:2380";

    #[rstest]
    #[case::right(list_edits("mN", "10.0.0.N", "10.0.0.N", LIST), &[])]
    #[case::other_name(list_edits("a", "10.0.0.N", "10.0.0.N", LIST), &["name=m1"])]
    #[case::advertised_elsewhere(list_edits("mN", "10.0.0.N", "10.1.0.N", LIST), &[RIGHT_URL])]
    #[case::listens_everywhere(list_edits("mN", "0.0.0.0", "10.1.0.N", LIST), &[RIGHT_URL])]
    #[case::listed_elsewhere(list_edits("mN", "10.0.0.N", "10.0.0.N", &LIST.replace("10.0", "10.1")), &[RIGHT_LIST])]
    #[case::without_host(
        list_edits_after(ExitCause::Settings, "mN", "", "", LIST),
        &["listen-peer-urls=http://0.0.0.0:2380", RIGHT_URL]
    )]
    #[case::one_name(
        list_edits("a", "10.0.0.N", "10.0.0.N", "a=http://10.0.0.1:2380,a=http://10.0.0.2:2380"),
        &["name=m1", RIGHT_LIST]
    )]
    fn side_at_which_the_member_does_not_listen_is_wrong(#[case] edits: Vec<String>, #[case] expected: &[&str]) {
        assert_eq!(edits, expected);
    }
}
