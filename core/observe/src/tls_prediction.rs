//! Predicts from the members' settings and files whether each member starts, whether each connects to its peers, and
//! whether the profile's client connects. Everything here is pure, and what is not known causes no fault.
//!
//! A connection has the same checks in both directions. For example, a peer certificate without clientAuth gives one
//! fault for each member that its holder dials, and none for those that dial it.
//!
//! etcd also compares the source address of a peer with its certificate. That depends on routes, NAT and DNS, so it is
//! not predicted.

use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::id::MemberId;
use etcdsh_base::units::{UtcTimestamp, escape_word, format_minutes};
use etcdsh_base::version::Version;
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_client::signing::find_trust_anchor;
use etcdsh_host::tls_files::{HostTlsFile, NO_CERTIFICATE, TlsFiles, TlsRole};

use crate::diagnosis::facts::ClusterFacts;
use crate::view::MemberView;

pub(crate) const FIRST_WITHOUT_OLD_CRLS: Version = Version::new(3, 6, 0);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsUse {
    Start(MemberId),
    Peers {
        from: MemberId,
        to: MemberId,
    },
    /// The connection of the profile's client to a member.
    Client(MemberId),
    /// The connection of a member's JSON gateway to the member itself.
    Gateway(MemberId),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TlsCause {
    /// etcd cannot use the file of this role.
    File(TlsRole),
    NoCertificate,
    Dates,
    /// The certificate is not valid for this host.
    Name(String),
    Usage,
    Untrusted,
    CaExpired,
    NotAllowed,
    Revoked,
    OldCrl,
    /// The port has the other scheme.
    Scheme,
}

#[derive(Debug, Clone)]
pub struct TlsFault {
    pub broken: TlsUse,
    pub cause: TlsCause,
    /// True if it is about the certificate of the side that accepts the connection.
    pub is_of_server: bool,
    /// The member whose files or settings show it.
    pub member: MemberId,
    pub message: String,
}

impl TlsFault {
    /// Returns whether both are the same fault, whichever files have it.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.broken, &self.cause, self.is_of_server) == (other.broken, &other.cause, other.is_of_server)
    }
}

/// Lists all faults. A start or a connection without one succeeds, as far as the facts show.
pub fn predict_tls(facts: &ClusterFacts) -> Vec<TlsFault> {
    let mut faults = Vec::new();
    for (member, known) in facts.each_member() {
        let tls = known.tls_files();
        if let Some(tls) = tls {
            faults.extend(predict_start(member, tls));
            faults.extend(predict_client(facts, member, tls));
        }

        let hosts = list_tls_hosts(&member.member.peer_urls);
        let server = TlsParty::of_peer(facts, member, tls, true);
        for (other, known) in facts.each_member().filter(|(other, _)| other.member.id != member.member.id) {
            if !hosts.is_empty() && other.member.has_started() {
                let broken = TlsUse::Peers { from: other.member.id, to: member.member.id };
                let client = TlsParty::of_peer(facts, other, known.tls_files(), false);
                faults.extend(predict_handshake(broken, &client, &server, &hosts, facts.now));
            }
        }
    }
    faults
}

/// etcd loads the files for peers even if no peer URL has TLS. It reads a revocation list only for a connection.
fn predict_start(member: &MemberView, tls: &TlsFiles) -> Vec<TlsFault> {
    let id = member.member.id;
    let is_loaded = |role: TlsRole| {
        let is_of_port = role.is_for_peers() || serves_clients_with_tls(member, tls);
        role.is_of_member() && (role.is_leaf() || role.is_ca()) && is_of_port
    };

    let mut faults = Vec::new();
    for file in tls.files.iter().filter(|file| is_loaded(file.role)) {
        if let Some(message) = file.fault.clone() {
            let cause = TlsCause::File(file.role);
            faults.push(TlsFault { broken: TlsUse::Start(id), cause, is_of_server: false, member: id, message });
        }
    }
    faults
}

fn serves_clients_with_tls(member: &MemberView, tls: &TlsFiles) -> bool {
    let urls = if tls.client_listeners.is_empty() { &member.member.client_urls } else { &tls.client_listeners };
    urls.is_empty() || urls.iter().any(|url| url.contains("s://"))
}

fn predict_client(facts: &ClusterFacts, member: &MemberView, tls: &TlsFiles) -> Vec<TlsFault> {
    let id = member.member.id;
    let broken = TlsUse::Client(id);
    let endpoint = member.endpoint.as_ref().filter(|_| member.is_reached_directly());

    let mut faults = Vec::new();
    if let Some(endpoint) = endpoint {
        let listeners = parse_urls(&tls.client_listeners);
        let mut at_port = listeners.iter().filter(|url| url.port() == endpoint.port()).peekable();
        if at_port.peek().is_some() && at_port.all(|url| url.uses_tls() != endpoint.uses_tls()) {
            let message = format!("the port of {endpoint} accepts only the other scheme");
            faults.push(TlsFault { broken, cause: TlsCause::Scheme, is_of_server: true, member: id, message });
        }
    }
    if !serves_clients_with_tls(member, tls) {
        return faults;
    }

    // Other clients use the advertised URLs.
    let mut hosts = list_tls_hosts(&member.member.client_urls);
    hosts.extend(list_tls_hosts(&Vec::from_iter(endpoint.map(Endpoint::to_string))));
    hosts.retain(|_| !facts.has_server_name);

    let server = TlsParty {
        chain: find_chain(tls.find(TlsRole::Server)),
        label: "the server certificate".to_owned(),
        allowed_hosts: &tls.allowed_client_hosts,
        ..TlsParty::of_member(facts, member, Some(tls), [TlsRole::ClientCa, TlsRole::ClientCrl])
    };
    faults.extend(predict_handshake(broken, &TlsParty::of_profile(facts, member), &server, &hosts, facts.now));

    // Many server certificates lack clientAuth because nobody uses the gateway, so only its CA counts.
    let chain = find_chain(tls.find(TlsRole::Gateway).or(tls.find(TlsRole::Server))).filter(|_| tls.has_gateway);
    let gateway = TlsParty { chain, label: "the server certificate".to_owned(), ..TlsParty::unknown(member) };
    let of_gateway = predict_handshake(TlsUse::Gateway(id), &gateway, &server, &[], facts.now);
    faults.extend(of_gateway.into_iter().filter(|fault| fault.cause == TlsCause::Untrusted));
    faults
}

fn parse_urls(urls: &[String]) -> Vec<Endpoint> {
    let parsed = urls.iter().filter_map(|url| Endpoint::parse(url, false).ok());
    parsed.filter(|url| url.socket_path().is_none()).collect()
}

/// Lists the hosts of the URLs with TLS. No certificate has a wildcard address.
fn list_tls_hosts(urls: &[String]) -> Vec<String> {
    let hosts = parse_urls(urls).into_iter().filter(Endpoint::uses_tls).map(|url| url.host().to_owned());
    hosts.filter(|host| !["0.0.0.0", "::", "[::]"].contains(&host.as_str())).collect()
}

fn find_chain(file: Option<&HostTlsFile>) -> Option<&[CertificateFacts]> {
    file.map(|file| &file.certificates[..]).filter(|chain| !chain.is_empty())
}

/// One end of a connection: what it presents, and what it accepts.
struct TlsParty<'f> {
    /// The member that its faults are reported for.
    member: MemberId,
    /// None if it is not known, and empty if it has no certificate.
    chain: Option<&'f [CertificateFacts]>,
    /// The name of that certificate in messages.
    label: String,
    /// True if it has a CA file, and so demands a certificate from clients; none if that is not known.
    has_ca_file: Option<bool>,
    /// The role of that file, its name in messages, and its CAs, if they are known.
    trusted: Option<(TlsRole, String, &'f [CertificateFacts])>,
    allowed_names: &'f [String],
    allowed_hosts: &'f [String],
    crl: Option<&'f HostTlsFile>,
    reads_old_crls: bool,
}

impl<'f> TlsParty<'f> {
    fn unknown(member: &MemberView) -> Self {
        TlsParty {
            member: member.member.id,
            chain: None,
            label: String::new(),
            has_ca_file: None,
            trusted: None,
            allowed_names: &[],
            allowed_hosts: &[],
            crl: None,
            reads_old_crls: true,
        }
    }

    fn of_member(
        facts: &ClusterFacts,
        member: &MemberView,
        tls: Option<&'f TlsFiles>,
        [ca, crl]: [TlsRole; 2],
    ) -> Self {
        let ca_file = tls.and_then(|tls| tls.find(ca));
        let usable = ca_file.filter(|file| file.fault.is_none() && file.unread.is_none());
        let version = member.etcd_version().or(facts.view.oldest_version());

        TlsParty {
            has_ca_file: tls.filter(|tls| !tls.files.is_empty()).map(|_| ca_file.is_some()),
            trusted: usable.map(|file| (ca, escape_word(&file.link), &file.certificates[..])),
            crl: tls.and_then(|tls| tls.find(crl)),
            reads_old_crls: version.is_none_or(|version| version < FIRST_WITHOUT_OLD_CRLS),
            ..TlsParty::unknown(member)
        }
    }

    fn of_peer(facts: &ClusterFacts, member: &MemberView, tls: Option<&'f TlsFiles>, is_server: bool) -> Self {
        let label = format!("the peer certificate of {}", member.member.display_name());
        let party = TlsParty { label, ..Self::of_member(facts, member, tls, [TlsRole::PeerCa, TlsRole::PeerCrl]) };
        let Some(tls) = tls.filter(|tls| tls.owner.is_none() || !tls.files.is_empty()) else { return party };

        let file = tls.find(TlsRole::PeerClient).filter(|_| !is_server).or(tls.find(TlsRole::Peer));
        // With TLS at its own port, the member has a certificate, even if its settings do not show one.
        let has_none = file.is_none() && list_tls_hosts(&member.member.peer_urls).is_empty();
        TlsParty {
            chain: if has_none { Some(&[]) } else { find_chain(file) },
            allowed_names: &tls.allowed_names,
            allowed_hosts: &tls.allowed_peer_hosts,
            ..party
        }
    }

    /// If the profile reaches the member without TLS, this is an unknown client.
    fn of_profile(facts: &'f ClusterFacts, member: &MemberView) -> Self {
        let uses_tls = member.endpoint.as_ref().map(Endpoint::uses_tls);
        let party = TlsParty::unknown(member);
        if uses_tls == Some(false) {
            return party;
        }

        let has_cas = !facts.authorities.is_empty();
        TlsParty {
            chain: (uses_tls.is_some() || !facts.own_certificates.is_empty()).then_some(&facts.own_certificates),
            label: "the configured client certificate".to_owned(),
            trusted: has_cas.then(|| (TlsRole::Client, "the profile's `cacert`".to_owned(), &facts.authorities[..])),
            ..party
        }
    }
}

/// A cause with the member that it is reported for, and its message.
type FoundCause = (TlsCause, MemberId, String);

fn predict_handshake(
    broken: TlsUse,
    client: &TlsParty<'_>,
    server: &TlsParty<'_>,
    hosts: &[String],
    now: UtcTimestamp,
) -> Vec<TlsFault> {
    let mut of_server = check_chain(server, client, now);
    if let Some(leaf) = server.chain.and_then(<[_]>::first) {
        let TlsParty { member, label, .. } = server;
        if !leaf.is_for_servers() {
            of_server.push((TlsCause::Usage, *member, format!("{label} lacks the key usage serverAuth")));
        }
        for host in hosts.iter().filter(|host| !leaf.is_valid_for(host)) {
            let message = format!("{label} is not valid for the name {}", escape_word(host));
            of_server.push((TlsCause::Name(host.clone()), *member, message));
        }
    }

    // Members are usually set up alike.
    let is_demanded = server.has_ca_file.or(client.has_ca_file) == Some(true);
    let of_client = if is_demanded { check_client(client, server, now) } else { Vec::new() };

    let to_fault =
        |is_of_server| move |(cause, member, message)| TlsFault { broken, cause, is_of_server, member, message };
    of_server.into_iter().map(to_fault(true)).chain(of_client.into_iter().map(to_fault(false))).collect()
}

/// Checks the certificate that a server demands.
fn check_client(client: &TlsParty<'_>, server: &TlsParty<'_>, now: UtcTimestamp) -> Vec<FoundCause> {
    let TlsParty { member, label, chain, .. } = client;
    let mut found = check_chain(client, server, now);
    let leaf = chain.and_then(<[_]>::first);
    if chain.is_some_and(<[_]>::is_empty) {
        found.push((TlsCause::NoCertificate, *member, format!("{label} is missing")));
    }
    if leaf.is_some_and(|leaf| !leaf.is_for_clients()) {
        found.push((TlsCause::Usage, *member, format!("{label} lacks the key usage clientAuth")));
    }

    let Some(file) = server.crl else { return found };
    let path = escape_word(&file.link);
    found.extend(file.fault.clone().map(|fault| (TlsCause::File(file.role), server.member, fault)));
    if let Some(list) = &file.revoked {
        if list.has_old_format && !server.reads_old_crls {
            found.push((TlsCause::OldCrl, server.member, format!("{path} is in PEM format or of version 1")));
        }
        if leaf.is_some_and(|leaf| list.contains(leaf)) {
            found.push((TlsCause::Revoked, *member, format!("{label} is revoked in {path}")));
        }
    }
    found
}

/// Checks what both ends check: the dates, the signatures, and the allowed names.
fn check_chain(holder: &TlsParty<'_>, verifier: &TlsParty<'_>, now: UtcTimestamp) -> Vec<FoundCause> {
    let mut found = Vec::new();
    if let Some((role, file, [])) = &verifier.trusted {
        found.push((TlsCause::File(*role), verifier.member, format!("{file} {NO_CERTIFICATE}")));
    }
    let Some(chain @ [leaf, ..]) = holder.chain else { return found };
    let label = &holder.label;

    if !leaf.is_valid_at(now) {
        let [from, until] = [leaf.not_before, leaf.not_after].map(|time| format_minutes(time.0));
        found.push((TlsCause::Dates, holder.member, format!("{label} is valid only from {from} to {until}")));
    }

    if let Some((_, file, cas @ [_, ..])) = &verifier.trusted {
        let keep_valid = |list: &[CertificateFacts]| {
            list.iter().filter(|it| *it == leaf || it.is_valid_at(now)).cloned().collect::<Vec<_>>()
        };
        match find_trust_anchor(chain, cas) {
            None => found.push((TlsCause::Untrusted, verifier.member, format!("no CA in {file} has signed {label}"))),
            Some(ca) if ca.not_after < now => {
                let message = format!("the CA in {file} expired on {}", format_minutes(ca.not_after.0));
                found.push((TlsCause::CaExpired, verifier.member, message));
            }
            Some(_) if find_trust_anchor(&keep_valid(chain), &keep_valid(cas)).is_none() => {
                found.push((TlsCause::Dates, holder.member, format!("a CA of {label} is outside its validity period")));
            }
            Some(_) => {}
        }
    }

    let TlsParty { allowed_names, allowed_hosts, .. } = verifier;
    if !allowed_names.is_empty() && !allowed_names.contains(&leaf.common_name().unwrap_or_default()) {
        let message = format!("--peer-cert-allowed-cn lacks the common name in {label}");
        found.push((TlsCause::NotAllowed, verifier.member, message));
    } else if !allowed_hosts.is_empty() && !allowed_hosts.iter().any(|host| leaf.is_valid_for(host)) {
        let message = format!("{label} has none of the allowed host names {}", escape_word(&allowed_hosts.join(",")));
        found.push((TlsCause::NotAllowed, verifier.member, message));
    }
    found
}

impl TlsCause {
    /// Says what corrects it.
    pub fn suggest_correction(&self) -> &'static str {
        match self {
            Self::File(_) => "put the right file there; write a certificate and its key in one call",
            Self::NoCertificate => "first give all members and the profile a certificate, its key and the CA",
            Self::Dates | Self::CaExpired => "use a certificate that is valid now",
            Self::Name(_) => "use a certificate with that name; `cert issue` adds one with `--add-san`",
            Self::Usage => "run `cert issue`, which gives a member's certificate both serverAuth and clientAuth",
            Self::Untrusted => {
                "keep the CAs of all certificates in use in all CA files, also in the profile's; the runbook rotate-ca \
                 has the steps"
            }
            Self::NotAllowed => "correct that setting, or issue client or peer certificates with an allowed name",
            Self::Revoked => "issue a certificate with a new key",
            Self::OldCrl => "use a list of version 2 in DER format; `openssl crl -outform der` converts PEM",
            Self::Scheme => {
                "serve both schemes until the profile has the new endpoints, as the runbook enable-tls does"
            }
        }
    }
}
