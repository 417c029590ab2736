//! The one rule for the peer URLs with which a member joins a cluster.

use std::net::IpAddr;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::endpoint::{Endpoint, parse_peer_urls};

use crate::MemberDriver;
use crate::discovery::{is_routable, is_wildcard};
use crate::settings::{EtcdSettings, PEER_URLS};

impl MemberDriver {
    /// Returns the peer URLs for a new member on this host. `listed` are those of the member that it replaces.
    pub async fn choose_join_urls(&self, ctx: &CallerContext<'_>, listed: Option<&[String]>) -> Option<Vec<String>> {
        let settings = self.read_own_settings(ctx).await.unwrap_or_default();
        match choose_urls(&settings, listed, self.peer_urls()) {
            None => parse_peer_urls(&self.read_peer_urls(ctx).await?).ok(),
            chosen => chosen,
        }
    }
}

/// Takes the URLs of the member list, of the settings or of the profile: the first at which etcd will listen, or else
/// the first that are known.
///
/// etcd ignores its advertised peer URLs once it has data, so they can be outdated too. If the settings advertise port
/// 2380 but listen only at 2382, a profile with 2382 is right.
fn choose_urls(
    settings: &EtcdSettings,
    listed: Option<&[String]>,
    in_profile: Option<Vec<String>>,
) -> Option<Vec<String>> {
    let read_urls = |flag: &str| parse_peer_urls(&[settings.literal_value(flag)?.to_owned()]).ok();
    let listed = listed.map(<[String]>::to_vec);
    let own = read_urls(PEER_URLS);
    if listed.is_some() && listed == own {
        return listed;
    }

    let listeners = parse_urls(&read_urls("listen-peer-urls").unwrap_or_default());
    let is_served = |urls: &&Vec<String>| {
        parse_urls(urls).iter().any(|url| listeners.iter().any(|listener| may_accept(listener, url)))
    };

    let known: Vec<_> = [listed, own, in_profile].into_iter().flatten().collect();
    known.iter().find(is_served).or(known.first()).cloned()
}

fn parse_urls(urls: &[String]) -> Vec<Endpoint> {
    Endpoint::parse_list(urls, false).unwrap_or_default()
}

/// Returns true if the connections of other members to a URL can arrive at a listener. A name may stand for any
/// address.
pub(crate) fn may_accept(listener: &Endpoint, url: &Endpoint) -> bool {
    if !is_routable(url) {
        return listener == url && !is_wildcard(url);
    }

    let is_name = url.host().parse::<IpAddr>().is_err();
    let has_address = listener.host() == url.host() || is_wildcard(listener) || (is_name && is_routable(listener));
    has_address && listener.port() == url.port() && listener.uses_tls() == url.uses_tls()
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    const OLD: &str = "http://10.0.0.3:2380";
    const NEW: &str = "http://10.0.0.3:2382";
    const MOVED: &str = "http://10.0.0.9:2380";
    const ANY: &str = "http://0.0.0.0:2380";

    #[rstest]
    #[case::outdated_profile("", NEW, NEW, OLD, NEW)]
    #[case::outdated_address_in_profile("", MOVED, ANY, OLD, MOVED)]
    #[case::outdated_scheme_in_profile(
        "",
        "https://10.0.0.3:2380",
        "https://0.0.0.0:2380",
        OLD,
        "https://10.0.0.3:2380"
    )]
    #[case::name_in_settings("", "http://infra3:2380", OLD, OLD, "http://infra3:2380")]
    #[case::unknown_listeners("", NEW, "", OLD, NEW)]
    #[case::unreadable_settings("", "", "", OLD, OLD)]
    #[case::unexpanded_settings("", "http://$HOST:2380", ANY, OLD, OLD)]
    #[case::outdated_advertised_url("", OLD, NEW, NEW, NEW)]
    #[case::local_advertised_url("", "http://localhost:2380", ANY, OLD, OLD)]
    #[case::wildcard_advertised_url("", ANY, ANY, OLD, OLD)]
    #[case::outdated_list(OLD, NEW, NEW, OLD, NEW)]
    #[case::updated_list(MOVED, OLD, ANY, OLD, MOVED)]
    #[case::translated_address(MOVED, MOVED, OLD, OLD, MOVED)]
    #[case::list_without_settings(NEW, "", "", OLD, NEW)]
    #[case::several(
        "",
        "http://10.0.0.3:2380,http://10.0.0.3:2382",
        ANY,
        OLD,
        "http://10.0.0.3:2380,http://10.0.0.3:2382"
    )]
    fn member_joins_where_it_listens(
        #[case] listed: &str,
        #[case] advertised: &str,
        #[case] listens: &str,
        #[case] in_profile: &str,
        #[case] expected: &str,
    ) {
        let flags = [format!("--{PEER_URLS}={advertised}"), format!("--listen-peer-urls={listens}")];
        let settings = EtcdSettings::new(&flags.each_ref().map(String::as_str), &[]);
        let listed = (!listed.is_empty()).then(|| vec![listed.to_owned()]);

        let chosen = choose_urls(&settings, listed.as_deref(), Some(vec![in_profile.to_owned()]));
        assert_eq!(chosen.unwrap().join(","), expected);
    }
}
