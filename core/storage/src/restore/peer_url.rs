//! Peer URLs. The member ID is derived from them, so that only URLs are accepted that etcd would write the same way.

/// Normalizes a peer URL like etcd.
///
/// # Errors
/// The URL is invalid. The message follows "which".
pub(super) fn normalize_peer_url(text: &str) -> Result<String, &'static str> {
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
            let plain = |c: char| c.is_ascii_alphanumeric() || "-._~/".contains(c);
            let (socket, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            match split_host_port(socket) {
                Some((host, port)) => check_host(host).and_then(|()| check_port(port))?,
                None if socket.is_empty() => {}
                None => check_host(socket)?,
            }
            if rest.is_empty() || !path.chars().all(plain) {
                return Err("has a socket path that etcd might write differently");
            }
        }
        _ => return Err("has a scheme other than http, https, unix and unixs"),
    }
    Ok(format!("{scheme}://{rest}"))
}

/// Splits host and port. An IPv6 address has its colons in brackets.
fn split_host_port(text: &str) -> Option<(&str, &str)> {
    let (host, port) = text.rsplit_once(':')?;
    (!port.contains(']')).then_some((host, port))
}

fn check_host(host: &str) -> Result<(), &'static str> {
    let address = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let good = match address {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)),
    };
    if good { Ok(()) } else { Err("has an invalid host") }
}

fn check_port(port: &str) -> Result<(), &'static str> {
    let digits = port.bytes().all(|byte| byte.is_ascii_digit());
    let good = digits && port.parse::<u16>().is_ok_and(|port| port > 0);
    if good { Ok(()) } else { Err("has a port outside 1 to 65535") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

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
