//! Compares the URLs at which a member listens with those that it advertises. Everything here is pure.

use std::net::IpAddr;

use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::units::escape_word;
use itertools::Itertools;

use crate::discovery::{is_routable, is_wildcard, replace_host};
use crate::settings::join_urls::may_accept;

/// A wrong list of listen URLs.
#[derive(Debug, PartialEq, Eq)]
pub struct WrongListeners {
    /// The end of a sentence that begins with the setting.
    pub problem: String,
    pub corrected: String,
    /// True if etcd exits with it.
    pub is_fatal: bool,
}

pub(super) fn parse_address(url: &Endpoint) -> Option<IpAddr> {
    url.host().trim_matches(['[', ']']).parse().ok()
}

/// Checks a list of listen URLs. `host` has the addresses of the host, if they are known. An address that it lacks
/// counts only if `has_failed_to_bind`, because Linux can be told to allow that.
///
/// A member behind NAT does not listen at the address that it advertises. So it is unreachable only if its host has
/// that address, or if it listens only on loopback.
pub fn correct_listeners(
    listeners: &str,
    advertised: &Endpoint,
    host: &[IpAddr],
    has_failed_to_bind: bool,
) -> Option<WrongListeners> {
    let is_on_host = |url: &Endpoint| parse_address(url).is_some_and(|address| host.contains(&address));
    let is_foreign = |url: &Endpoint| has_failed_to_bind && !host.is_empty() && is_routable(url) && !is_on_host(url);
    if listeners.contains("unix") {
        return None;
    }

    let mut fatal = None;
    let mut kept = Vec::new();
    for text in listeners.split(',').map(str::trim) {
        let why = match Endpoint::parse(text, false).ok().filter(|_| text.contains("://")) {
            None => "is no URL",
            Some(url) if parse_address(&url).is_none() && !url.is_loopback() => "has a name instead of an IP address",
            Some(url) if is_foreign(&url) => "is no address of its host",
            Some(url) => {
                kept.push(url);
                continue;
            }
        };
        fatal.get_or_insert(format!("has {}, which {why}", escape_word(text)));
    }

    if let Some(covered) = kept.iter().find(|url| is_covered(url, &kept)) {
        fatal.get_or_insert(format!("has {covered} beside a wildcard address with the same port"));
    }

    let is_reached = kept.iter().any(|listener| may_accept(listener, advertised));
    let is_shut_out = is_routable(advertised) && (is_on_host(advertised) || kept.iter().all(Endpoint::is_loopback));
    if fatal.is_none() && (is_reached || !is_shut_out) {
        return None;
    }

    if !is_reached {
        let is_own = is_on_host(advertised) || advertised.is_loopback();
        kept.insert(0, if is_own { advertised.clone() } else { replace_host(advertised, "0.0.0.0")? });
    }
    Some(WrongListeners {
        is_fatal: fatal.is_some(),
        problem: fatal.unwrap_or_else(|| format!("lacks the advertised URL {advertised}")),
        corrected: kept.iter().filter(|url| !is_covered(url, &kept)).join(","),
    })
}

fn is_covered(url: &Endpoint, all: &[Endpoint]) -> bool {
    !is_wildcard(url) && all.iter().any(|other| is_wildcard(other) && other.port() == url.port())
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::right("http://10.0.0.1:2380", "10.0.0.1", None)]
    #[case::wildcard("http://0.0.0.0:2380", "etcd1", None)]
    #[case::behind_nat("http://10.0.0.1:2380", "192.0.2.1", None)]
    #[case::only_for_its_host("http://localhost:2380", "localhost", None)]
    #[case::loopback("http://127.0.0.1:2380", "10.0.0.1", Some("http://10.0.0.1:2380,http://127.0.0.1:2380"))]
    #[case::loopback_and_a_name("http://127.0.0.1:2380", "etcd1", Some("http://0.0.0.0:2380"))]
    #[case::other_port("http://10.0.0.1:2381", "10.0.0.1", Some("http://10.0.0.1:2380,http://10.0.0.1:2381"))]
    #[case::name("http://etcd1:2380", "10.0.0.1", Some("http://10.0.0.1:2380"))]
    #[case::no_scheme("10.0.0.1:2380", "10.0.0.1", Some("http://10.0.0.1:2380"))]
    #[case::overlap("http://0.0.0.0:2380,http://127.0.0.1:2380", "10.0.0.1", Some("http://0.0.0.0:2380"))]
    fn listeners_fit_the_advertised_url(#[case] value: &str, #[case] host: &str, #[case] expected: Option<&str>) {
        let advertised = Endpoint::parse(&format!("http://{host}:2380"), false).unwrap();
        let addresses = ["10.0.0.1".parse().unwrap()];

        let corrected = correct_listeners(value, &advertised, &addresses, false).map(|wrong| wrong.corrected);
        assert_eq!(corrected.as_deref(), expected);
        assert_eq!(correct_listeners(expected.unwrap_or(value), &advertised, &addresses, false), None);
    }

    #[rstest]
    #[case::typo("10.0.0.1", "http://10.0.0.1:2380")]
    #[case::behind_nat("10.0.0.9", "http://0.0.0.0:2380")]
    fn address_that_the_host_lacks_is_replaced(#[case] host: &str, #[case] expected: &str) {
        let advertised = Endpoint::parse(&format!("http://{host}:2380"), false).unwrap();
        let wrong = correct_listeners("http://10.0.0.9:2380", &advertised, &["10.0.0.1".parse().unwrap()], true);
        assert_eq!(wrong.unwrap().corrected, expected);
    }
}
