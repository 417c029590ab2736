//! Peer URLs, by which members reach each other.

use super::Endpoint;
use crate::args::BadArgument;

/// Parses peer URLs. Each must have a scheme and a port: etcd stores them unchecked, and a wrong one can cost a small cluster
/// its quorum.
pub fn parse_peer_urls(given: &[String]) -> Result<Vec<String>, BadArgument> {
    let invalid = |problem: String| {
        let help = "use URLs such as https://host:2380, with scheme and port";
        BadArgument::invalid("peer_urls", problem, help)
    };
    let mut urls = Vec::new();
    for url in given.iter().flat_map(|entry| entry.split(',')).map(|url| url.trim().trim_end_matches('/')) {
        let (scheme, rest) =
            url.split_once("://").ok_or_else(|| invalid(format!("contains {url:?}, which has no scheme")))?;
        if !matches!(scheme, "http" | "https") {
            return Err(invalid(format!("contains {url:?}, whose scheme is {scheme:?}")));
        }
        // The last colon of an IPv6 address in brackets is inside the brackets unless a port follows.
        let has_port = rest.rsplit_once(':').is_some_and(|(_, port)| !port.is_empty() && !port.contains(']'));
        if Endpoint::parse(url, false).is_err() || !has_port {
            return Err(invalid(format!("contains {url:?}, which is not of the form scheme://host:port")));
        }
        if !urls.iter().any(|known| known == url) {
            urls.push(url.to_owned());
        }
    }
    if urls.is_empty() { Err(invalid("is empty".to_owned())) } else { Ok(urls) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case(&["http://a:1"], &["http://a:1"])]
    #[case(&["https://a:1/,https://[::1]:2"], &["https://a:1", "https://[::1]:2"])]
    #[case(&["http://a:1", "http://a:1"], &["http://a:1"])]
    fn parses_peer_urls(#[case] given: &[&str], #[case] urls: &[&str]) {
        let given: Vec<String> = given.iter().map(|url| (*url).to_owned()).collect();
        assert_eq!(parse_peer_urls(&given).unwrap(), urls);
    }

    #[rstest]
    #[case(&[])]
    #[case(&["a:2380"])]
    #[case(&["http://a"])]
    #[case(&["http://[::1]"])]
    #[case(&["ftp://a:1"])]
    #[case(&["http://a:b"])]
    #[case(&["http://u:p@a:1"])]
    fn rejects_invalid_peer_urls(#[case] given: &[&str]) {
        let given: Vec<String> = given.iter().map(|url| (*url).to_owned()).collect();
        let error = crate::Error::from(parse_peer_urls(&given).unwrap_err());
        assert_eq!((error.code(), error.argument_name()), ("invalid_argument", Some("peer_urls")));
    }
}
