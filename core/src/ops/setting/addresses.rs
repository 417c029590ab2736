//! Refuses addresses at which a member cannot serve. Everything here is pure.

use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::member::Member;
use etcdsh_host::{EtcdSettings, SettingEdit, SettingKind, find_known_setting};

use crate::ops::prelude::*;

/// Checks the URLs that the `selected` members would get. Wildcards, localhost and the names of load balancers belong
/// to no member, so all may have them.
pub(super) fn check_own_addresses(edits: &[SettingEdit], selected: &[&Member], all: &[&Member]) -> Result<()> {
    let has_urls =
        |edit: &&SettingEdit| find_known_setting(&edit.name).is_some_and(|known| known.kind == SettingKind::Urls);

    for edit in edits.iter().filter(has_urls) {
        for url in parse_urls(edit.value.iter().flat_map(|value| value.split(','))) {
            let on_host: Vec<_> = all.iter().copied().filter(|member| is_on_host(member, &url, all)).collect();

            // Of several members on one host, only one can have a port.
            let holder = on_host.iter().find(|member| list_own_client_urls(member, all).contains(&url));
            let chosen = on_host.iter().find(|member| selected.contains(member));
            let Some(owner) = holder.or(chosen).or(on_host.first()) else { continue };

            if let Some(other) = selected.iter().find(|member| member.id != owner.id) {
                let name = edit.name.clone();
                return Err(
                    ForeignAddress { name, url, owner: owner.display_name(), other: other.display_name() }.into()
                );
            }
        }
    }
    Ok(())
}

/// Refuses a port for gRPC with both schemes, unless etcd serves both. Older releases choose one by chance at each start,
/// and with a separate port for HTTP, all serve only TLS.
pub(super) fn check_shared_port(
    edits: &[SettingEdit],
    settings: &EtcdSettings,
    version: Option<Version>,
) -> Result<()> {
    let fixed = [Version::new(3, 4, 25), Version::new(3, 5, 8)];
    let cause = match version {
        Some(version) if !version.has_backport(&fixed) => format!("that needs etcd 3.4.25 or 3.5.8, not {version}"),
        _ if settings.get("listen-client-http-urls").is_some() => "it has listen-client-http-urls".to_owned(),
        _ => return Ok(()),
    };

    let values = edits.iter().filter(|edit| edit.name == "listen-client-urls").filter_map(|edit| edit.value.as_ref());
    let urls = parse_urls(values.flat_map(|value| value.split(',')));
    for plain in urls.iter().filter(|url| !url.uses_tls()) {
        if urls.iter().any(|url| url.uses_tls() && (url.host(), url.port()) == (plain.host(), plain.port())) {
            return Err(SharedPort { cause, port: plain.port() }.into());
        }
    }
    Ok(())
}

fn parse_urls(texts: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<Endpoint> {
    let urls = texts.into_iter().filter_map(|text| Endpoint::parse(text.as_ref(), false).ok());
    urls.filter(|url| url.socket_path().is_none()).collect()
}

/// Lists the client URLs that no other member advertises.
fn list_own_client_urls(member: &Member, all: &[&Member]) -> Vec<Endpoint> {
    let is_own = |url: &&String| all.iter().all(|other| other.id == member.id || !other.client_urls.contains(url));
    parse_urls(member.client_urls.iter().filter(is_own))
}

fn is_on_host(member: &Member, url: &Endpoint, all: &[&Member]) -> bool {
    let mut own = list_own_client_urls(member, all);
    own.retain(|client| !client.is_loopback() && !["0.0.0.0", "::", "[::]"].contains(&client.host()));
    own.extend(parse_urls(&member.peer_urls));
    own.iter().any(|known| known.host() == url.host())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{url} is an address of {owner}, so {other} cannot have it in {name}")]
#[info(code = "setting_refused", sent = SendState::Never)]
#[help("write {{address}} in place of the address, or set {name} for one member at a time, with `--members`")]
struct ForeignAddress {
    name: String,
    url: Endpoint,
    owner: String,
    other: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the member cannot reliably serve both http and https on port {port}, because {cause}")]
#[info(code = "setting_refused", sent = SendState::Never)]
#[help("give https another port; the runbook enable-tls takes it as --port")]
struct SharedPort {
    cause: String,
    port: u16,
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    const HOSTS: [&str; 2] = ["10.0.0.1:2380 a.test:2379", "10.0.0.2:2380 b.test:2379"];
    const ONE_HOST: [&str; 2] = ["127.0.0.1:1 127.0.0.1:2", "127.0.0.1:3 127.0.0.1:4"];
    const SHARED: [&str; 2] = ["127.0.0.1:1 127.0.0.1:2", "127.0.0.1:3 127.0.0.1:2"];

    #[rstest]
    #[case::peer_host(HOSTS, "https://10.0.0.1:2379", &[0, 1], false)]
    #[case::client_host(HOSTS, "http://localhost:1,https://a.test:2389", &[0, 1], false)]
    #[case::wrong_member(HOSTS, "https://10.0.0.1:2379", &[1], false)]
    #[case::own(HOSTS, "https://10.0.0.1:2379", &[0], true)]
    #[case::of_nobody(HOSTS, "http://0.0.0.0:2381,http://127.0.0.1:2381,https://balancer.test:2379", &[0, 1], true)]
    #[case::one_port(ONE_HOST, "http://127.0.0.1:9", &[0, 1], false)]
    #[case::free_port(ONE_HOST, "http://127.0.0.1:9", &[1], true)]
    #[case::taken_port(ONE_HOST, "http://127.0.0.1:2", &[1], false)]
    #[case::repair(SHARED, "http://127.0.0.1:2", &[1], true)]
    fn address_goes_only_to_its_member(
        #[case] urls: [&str; 2],
        #[case] value: &str,
        #[case] selected: &[usize],
        #[case] is_accepted: bool,
    ) {
        let build_member = |(id, urls): (u64, &str)| {
            let (peer, client) = urls.split_once(' ').unwrap();
            Member {
                id: MemberId(id),
                name: format!("m{id}"),
                peer_urls: vec![format!("http://{peer}")],
                client_urls: vec![format!("http://{client}")],
                is_learner: false,
            }
        };
        let members: Vec<_> = (1..).zip(urls).map(build_member).collect();
        let selected: Vec<_> = selected.iter().map(|at| &members[*at]).collect();

        let edits = [SettingEdit::new("advertise-client-urls", Some(value))];
        assert_eq!(check_own_addresses(&edits, &selected, &Vec::from_iter(&members)).is_ok(), is_accepted);
    }
}
