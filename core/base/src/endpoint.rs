//! Addresses of members: client endpoints and peer URLs. An `Endpoint` is valid once it is parsed.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use itertools::Itertools;
use serde::Serialize;

use crate::args::BadArgument;

/// A client URL: a scheme, and a host with its port or the path of a Unix socket.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Endpoint {
    tls: bool,
    address: EndpointAddress,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum EndpointAddress {
    Tcp { host: String, port: u16 },
    Unix { path: String },
}

/// Help for an invalid list of endpoints.
const ENDPOINT_HELP: &str = "use host:port, http://host:port or https://host:port, separated by commas";

impl Endpoint {
    /// Parses an endpoint. Without a scheme, `tls` decides between `https` and `http`. The default port is 2379.
    ///
    /// # Errors
    /// The text is neither a host and port nor a Unix socket, or it has a password, a path or an unknown scheme.
    pub fn parse(text: &str, tls: bool) -> Result<Self, BadArgument> {
        let text = text.trim();
        let invalid = |problem: &str| {
            let shown = if text.contains('@') { "(hidden, because it may contain a password)" } else { text };
            BadArgument::invalid("endpoints", format!("contains {shown:?}, which {problem}"), ENDPOINT_HELP)
        };

        if text.is_empty() {
            return Err(BadArgument::invalid("endpoints", "contains an empty entry", ENDPOINT_HELP));
        }
        if let Some((is_tls, path)) = parse_socket_url(text) {
            return match path {
                "" | "/" => Err(invalid("has no socket path")),
                path => Ok(Endpoint { tls: is_tls, address: EndpointAddress::Unix { path: path.to_owned() } }),
            };
        }

        let (scheme, rest) = match text.split_once("://") {
            Some((scheme, rest)) => (scheme.to_ascii_lowercase(), rest),
            None => (String::new(), text),
        };
        let tls = match scheme.as_str() {
            "https" => true,
            "http" => false,
            "" => tls,
            _ => return Err(invalid("has an unknown scheme")),
        };

        if rest.contains('@') {
            return Err(invalid("includes credentials; pass them as `--user NAME:PASSWORD` instead"));
        }
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        if rest.contains(['/', '?', '#']) {
            return Err(invalid("includes a path"));
        }
        if rest.parse::<Ipv6Addr>().is_ok() {
            return Err(invalid("is an IPv6 address without brackets: write [ADDRESS]:2379"));
        }

        let authority = http::uri::Authority::from_str(rest).map_err(|_| invalid("is not a valid host and port"))?;
        let host = authority.host();
        let port = match authority.port_u16() {
            Some(0) => return Err(invalid("has port 0")),
            Some(port) => port,
            None if rest.get(host.len()..).is_none_or(str::is_empty) => 2379,
            None => return Err(invalid("has an invalid port (expected a number from 1 to 65535)")),
        };

        // Brackets belong to IPv6 addresses only.
        let host = match inside_brackets(host) {
            Some(inside) if !inside.contains(':') => inside,
            _ => host,
        };
        if host.is_empty() {
            return Err(invalid("has no host"));
        }
        if host.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(invalid("is a number, not a host"));
        }
        Ok(Endpoint { tls, address: EndpointAddress::Tcp { host: host.to_owned(), port } })
    }

    /// Parses lists of endpoints, separated by commas, semicolons or white space. Quotes and brackets around a list are
    /// ignored. So are paths after the port, as in etcdctl.
    ///
    /// # Errors
    /// An endpoint is invalid, or there are only empty entries.
    pub fn parse_list(entries: &[String], tls: bool) -> Result<Vec<Self>, BadArgument> {
        let mut endpoints = Vec::new();
        // A command line is already split at its commas, also inside of brackets.
        for text in split_list(&entries.join(",")) {
            let endpoint = Endpoint::parse(strip_path(text), tls)?;
            if !endpoints.contains(&endpoint) {
                endpoints.push(endpoint);
            }
        }

        if endpoints.is_empty() && !entries.is_empty() {
            return Err(BadArgument::invalid("endpoints", "is empty", ENDPOINT_HELP));
        }
        Ok(endpoints)
    }

    /// Returns the same address with or without TLS.
    pub fn with_tls(&self, tls: bool) -> Self {
        Endpoint { tls, address: self.address.clone() }
    }

    /// Returns true if the endpoint uses TLS.
    pub fn uses_tls(&self) -> bool {
        self.tls
    }

    /// Returns the host, without the brackets of an IPv6 address. For a Unix socket it is the file name, which etcdctl
    /// expects as the server name in the certificate.
    pub fn host(&self) -> &str {
        match &self.address {
            EndpointAddress::Tcp { host, .. } => host.trim_start_matches('[').trim_end_matches(']'),
            EndpointAddress::Unix { path } => path.rsplit('/').next().unwrap_or(path),
        }
    }

    /// Returns the port, or 0 for a Unix socket.
    pub fn port(&self) -> u16 {
        match &self.address {
            EndpointAddress::Tcp { port, .. } => *port,
            EndpointAddress::Unix { .. } => 0,
        }
    }

    /// Returns the path of a Unix socket.
    pub fn socket_path(&self) -> Option<&Path> {
        match &self.address {
            EndpointAddress::Tcp { .. } => None,
            EndpointAddress::Unix { path } => Some(Path::new(path)),
        }
    }

    /// Returns the address without a scheme: host and port, or the path of a Unix socket.
    pub fn to_address(&self) -> String {
        match &self.address {
            EndpointAddress::Tcp { host, port } => format!("{host}:{port}"),
            EndpointAddress::Unix { path } => path.clone(),
        }
    }

    /// Returns true if the endpoint is on this host, so that no traffic crosses the network.
    pub fn is_loopback(&self) -> bool {
        match &self.address {
            EndpointAddress::Tcp { host, .. } => {
                host == "localhost" || self.host().parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
            }
            EndpointAddress::Unix { .. } => true,
        }
    }
}

/// Splits the URL of a Unix socket into its TLS flag and path. As in etcdctl, `unix:PATH` and `unix://PATH` are the
/// same.
fn parse_socket_url(text: &str) -> Option<(bool, &str)> {
    let (scheme, path) = text.split_once(':')?;
    let tls = match scheme {
        "unix" => false,
        "unixs" => true,
        _ => return None,
    };
    Some((tls, path.strip_prefix("//").unwrap_or(path)))
}

/// Splits a list of endpoints at any separator that users write.
fn split_list(list: &str) -> impl Iterator<Item = &str> {
    let is_separator = |letter: char| matches!(letter, ',' | ';' | '"' | '\'') || letter.is_whitespace();
    strip_brackets(list.trim()).split(is_separator).filter(|text| !text.is_empty())
}

fn strip_path(text: &str) -> &str {
    // A password before an @ may contain these characters. `Endpoint::parse` rejects such a string as a whole.
    if parse_socket_url(text).is_some() || text.contains('@') {
        return text;
    }

    let start = text.find("://").map_or(0, |at| at + 3);
    let Some(length) = text.get(start..).and_then(|rest| rest.find(['/', '?', '#'])) else { return text };
    text.get(..start + length).unwrap_or(text)
}

fn inside_brackets(text: &str) -> Option<&str> {
    text.strip_prefix('[')?.strip_suffix(']')
}

/// Removes the brackets around a whole list, but not those of an IPv6 address.
fn strip_brackets(list: &str) -> &str {
    let Some(inside) = inside_brackets(list) else { return list };
    let closes_at_end = match inside.find(']') {
        Some(close) => inside.find('[').is_some_and(|open| open < close),
        None => true,
    };

    let is_address = inside.split('%').next().is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
    if closes_at_end && !is_address { inside } else { list }
}

/// Returns a list of endpoints in which the paths of Unix sockets are absolute.
pub fn with_absolute_sockets(list: &str, absolute: impl Fn(&str) -> PathBuf) -> String {
    if !list.contains("unix") {
        return list.to_owned();
    }

    let make_absolute = |text: &str| match parse_socket_url(text) {
        Some((tls, path)) if !path.is_empty() => {
            format!("{}://{}", if tls { "unixs" } else { "unix" }, absolute(path).display())
        }
        _ => text.to_owned(),
    };
    split_list(list).map(make_absolute).join(",")
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match (&self.address, self.tls) {
            (EndpointAddress::Tcp { .. }, true) => "https",
            (EndpointAddress::Tcp { .. }, false) => "http",
            (EndpointAddress::Unix { .. }, true) => "unixs",
            (EndpointAddress::Unix { .. }, false) => "unix",
        };
        write!(f, "{scheme}://{}", self.to_address())
    }
}

impl<'de> serde::Deserialize<'de> for Endpoint {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Endpoint::parse(&String::deserialize(deserializer)?, false).map_err(serde::de::Error::custom)
    }
}

impl Serialize for Endpoint {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl crate::args::Typed for Endpoint {
    const KIND: crate::args::Kind = crate::args::Kind::Text;
}

/// Parses peer URLs. Each must have a scheme and a port: etcd stores them unchecked, and a wrong one can make a small
/// cluster lose quorum.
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
            return Err(invalid(format!("contains {url:?}, which has the unsupported scheme {scheme:?}")));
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
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("127.0.0.1:2379", false, "http://127.0.0.1:2379")]
    #[case("127.0.0.1:2379", true, "https://127.0.0.1:2379")]
    #[case("https://etcd-1.example.com", false, "https://etcd-1.example.com:2379")]
    #[case("http://[::1]:2379/", true, "http://[::1]:2379")]
    #[case(" etcd-1:2379 ", false, "http://etcd-1:2379")]
    #[case("HTTP://A:1", true, "http://A:1")]
    #[case("[127.0.0.1]:2379", false, "http://127.0.0.1:2379")]
    #[case("unix:///run/etcd.sock", true, "unix:///run/etcd.sock")]
    #[case("unix:/run/etcd.sock", true, "unix:///run/etcd.sock")]
    #[case("unixs://localhost:2379", false, "unixs://localhost:2379")]
    fn endpoint_is_parsed(#[case] text: &str, #[case] tls: bool, #[case] expected: &str) {
        assert_eq!(Endpoint::parse(text, tls).unwrap().to_string(), expected);
    }

    #[rstest]
    #[case("")]
    #[case("ftp://a:1")]
    #[case("http://a:1/path")]
    #[case("unix://")]
    #[case("2379")]
    #[case("::1")]
    #[case("::1:2379")]
    #[case("a:99999")]
    #[case("a:0")]
    #[case("a:b")]
    #[case("http://")]
    #[case("a b:1")]
    fn invalid_endpoint_is_refused(#[case] text: &str) {
        assert!(Endpoint::parse(text, false).unwrap_err().to_string().contains("endpoints"));
    }

    #[rstest]
    #[case("a:1,b:2")]
    #[case("a:1, b:2,")]
    #[case("a:1;b:2")]
    #[case("a:1 b:2\n")]
    #[case("HTTP://a:1/path?query,http://b:2#c")]
    #[case("[a:1,b:2]")]
    #[case(r#"["http://a:1", "http://b:2"]"#)]
    #[case("[http://a:1 http://b:2/]")]
    fn list_is_parsed_in_every_common_form(#[case] list: &str) {
        let expected = ["a:1", "b:2"].map(|text| Endpoint::parse(text, false).unwrap());
        assert_eq!(Endpoint::parse_list(&[list.to_owned()], false).unwrap(), expected, "{list}");
        let split: Vec<String> = list.split(',').map(str::to_owned).collect();
        assert_eq!(Endpoint::parse_list(&split, false).unwrap(), expected, "{split:?}");
    }

    #[rstest]
    #[case("[::1]", &["http://[::1]:2379"])]
    #[case("[::1]:1,[::2]", &["http://[::1]:1", "http://[::2]:2379"])]
    #[case("[[::1]:1]", &["http://[::1]:1"])]
    #[case("[127.0.0.1:2379]", &["http://127.0.0.1:2379"])]
    fn brackets_of_ipv6_addresses_are_kept(#[case] list: &str, #[case] expected: &[&str]) {
        let all = Endpoint::parse_list(&[list.to_owned()], false).unwrap();
        assert_eq!(all.iter().map(ToString::to_string).collect::<Vec<_>>(), expected, "{list}");
    }

    #[rstest]
    #[case("")]
    #[case(",")]
    // The port would become a host.
    #[case("127.0.0.1 2379")]
    fn ambiguous_list_is_refused(#[case] list: &str) {
        assert!(Endpoint::parse_list(&[list.to_owned()], false).is_err());
    }

    #[test]
    fn socket_is_local_and_has_its_file_name_as_host() {
        let socket = Endpoint::parse("unixs:///run/etcd.sock", false).unwrap();
        assert!(socket.is_loopback() && socket.uses_tls());
        assert_eq!((socket.host(), socket.socket_path()), ("etcd.sock", Some(Path::new("/run/etcd.sock"))));
        let list = with_absolute_sockets("unix://kine.sock,a:1", |path| Path::new("/here").join(path));
        assert_eq!(list, "unix:///here/kine.sock,a:1");
    }

    #[test]
    fn password_in_endpoint_is_refused_and_hidden() {
        let error = Endpoint::parse("https://root:hunter2@a:1", false).unwrap_err().to_string();
        assert!(!error.contains("hunter2"), "{error}");
    }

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
