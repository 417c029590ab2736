//! The prediction of TLS, compared with real servers. Each seed gives one member with a client, or two members with
//! their links, of which a few files and settings differ from working ones.

use std::ops::Range;
use std::process::{Child, Stdio};

use etcdsh_core::context::{CallContext, CancelToken};
use etcdsh_core::host::MemberDriver;
use etcdsh_core::id::{ClusterId, MemberId};
use etcdsh_core::member::Member;
use etcdsh_core::observe::diagnosis::facts::ClusterFacts;
use etcdsh_core::observe::tls_prediction::{TlsFault, TlsUse, predict_tls};
use etcdsh_core::observe::view::{ClusterView, MemberView};
use etcdsh_core::profile::Profile;
use etcdsh_tests::{EtcdPrograms, TestCaller, find_free_port, list_etcd_releases, shared_runner, wait_until};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};
use rstest::rstest;
use serde_json::json;

type Issuer = CertifiedIssuer<'static, KeyPair>;

const VALID: (i32, i32) = (2020, 2090);
const EXPIRED: (i32, i32) = (2010, 2020);
const FUTURE: (i32, i32) = (2090, 2095);

fn describe_certificate(name: &str, names: &[&str], (from, to): (i32, i32)) -> CertificateParams {
    let mut params = CertificateParams::new(names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>()).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (date_time_ymd(from, 1, 1), date_time_ymd(to, 12, 31));
    params
}

fn create_ca(name: &str, years: (i32, i32), parent: Option<&Issuer>) -> Issuer {
    let mut params = describe_certificate(name, &[], years);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);

    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    match parent {
        Some(parent) => CertifiedIssuer::signed_by(params, key, parent).unwrap(),
        None => CertifiedIssuer::self_signed(params, key).unwrap(),
    }
}

struct Authorities {
    root: Issuer,
    other: Issuer,
    expired: Issuer,
    middle: Issuer,
    expired_middle: Issuer,
}

impl Authorities {
    fn new() -> Self {
        let root = create_ca("root", VALID, None);
        Authorities {
            other: create_ca("other", VALID, None),
            expired: create_ca("expired", EXPIRED, None),
            middle: create_ca("middle", VALID, Some(&root)),
            expired_middle: create_ca("expired middle", EXPIRED, Some(&root)),
            root,
        }
    }
}

/// Writes the files of one seed.
struct SetupGenerator<'g> {
    state: u64,
    cas: &'g Authorities,
    caller: &'g TestCaller,
}

impl SetupGenerator<'_> {
    fn draw(&mut self, count: usize) -> usize {
        self.state = self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.state >> 33).unwrap() % count
    }

    /// Mostly returns the first choice, which works.
    fn vary<T>(&mut self, choices: impl IntoIterator<Item = T>) -> T {
        let mut choices = Vec::from_iter(choices);
        let at = if self.draw(7) == 0 { 1 + self.draw(choices.len() - 1) } else { 0 };
        choices.swap_remove(at)
    }

    fn write(&self, name: &str, text: &str) -> String {
        self.caller.test_home().write_file(name, text);
        self.caller.home().join(name).display().to_string()
    }

    /// Returns the paths of a certificate and its key. Only etcd reads a file strictly, so a client's is always regular.
    fn write_leaf(&mut self, name: &str, is_for_etcd: bool) -> [String; 2] {
        // All connections come from 127.0.0.1.
        let names = self.vary([&["127.0.0.1", "localhost"][..], &["127.0.0.1"], &["127.0.0.1", "localhost", "a.test"]]);
        let common_name = self.vary(["member", "stranger"]);
        let mut params = describe_certificate(common_name, names, self.vary([VALID, EXPIRED, FUTURE]));
        params.extended_key_usages =
            self.vary([vec![ServerAuth, ClientAuth], vec![ServerAuth], vec![ClientAuth], vec![]]);

        let Authorities { root, other, expired, middle, expired_middle } = self.cas;
        let chains =
            [(root, false), (other, false), (expired, false), (middle, true), (middle, false), (expired_middle, true)];
        let (issuer, is_sent) = self.vary(chains);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let leaf = params.signed_by(&key, issuer).unwrap().pem();
        let chain = if is_sent { leaf.clone() + &issuer.pem() } else { leaf.clone() };
        if !is_for_etcd {
            return [self.write("client.crt", &chain), self.write("client.key", &key.serialize_pem())];
        }

        let [own, foreign] = [&key, root.key()].map(KeyPair::serialize_pem);
        let joined = leaf.trim_end().to_owned() + &issuer.pem();
        let forms =
            [chain.clone(), chain.replace('\n', "\r\n"), format!("\u{feff}{chain}"), joined, own.clone() + &chain];
        let texts = [self.vary(forms), self.vary([own.clone(), foreign.clone(), foreign + &own, chain + &own])];
        [self.write(&format!("{name}.crt"), &texts[0]), self.write(&format!("{name}.key"), &texts[1])]
    }

    fn write_cas(&mut self, name: &str) -> String {
        let [root, other, expired] = [&self.cas.root, &self.cas.other, &self.cas.expired].map(Issuer::pem);
        let text = self.vary([
            root.clone() + &expired,
            other.clone() + &root,
            other.clone(),
            root.clone() + &self.cas.root.key().serialize_pem(),
            format!("\u{feff}{root}{other}"),
            root.trim_end().to_owned() + &other,
        ]);
        self.write(name, &text)
    }

    /// Returns a member with its variables. Without a quorum, etcd serves no client, so a pair has only plain ones.
    fn write_member(&mut self, id: u64, is_alone: bool) -> (Member, Vec<(String, String)>) {
        let name = format!("m{id}");
        let peer_url = format!("{}://localhost:{}", self.vary(["https", "http"]), find_free_port());
        let client_url = format!(
            "{}://localhost:{}",
            if is_alone { self.vary(["https", "http"]) } else { "http" },
            find_free_port()
        );
        let listener = |url: &str| url.replace("localhost", "127.0.0.1");

        let mut settings = vec![
            ("NAME".to_owned(), name.clone()),
            ("DATA_DIR".to_owned(), self.caller.home().join(&name).display().to_string()),
            ("LISTEN_PEER_URLS".to_owned(), listener(&peer_url)),
            ("INITIAL_ADVERTISE_PEER_URLS".to_owned(), peer_url.clone()),
            ("LISTEN_CLIENT_URLS".to_owned(), listener(&client_url)),
            ("ADVERTISE_CLIENT_URLS".to_owned(), client_url.clone()),
        ];
        for prefix in ["PEER_", ""] {
            let [cert, key] = self.write_leaf(&format!("{name}{prefix}"), true);
            let cas = self.write_cas(&format!("{name}{prefix}ca.crt"));
            let files = [("CERT_FILE", cert), ("KEY_FILE", key), ("TRUSTED_CA_FILE", cas)];
            settings.extend(files.map(|(setting, path)| (format!("{prefix}{setting}"), path)));
        }

        let (setting, value) = self.vary([
            ("PEER_CERT_ALLOWED_CN", "member"),
            ("PEER_CERT_ALLOWED_CN", "stranger"),
            ("PEER_CERT_ALLOWED_HOSTNAME", "localhost"),
            ("PEER_CERT_ALLOWED_HOSTNAME", "a.test"),
            ("CLIENT_CERT_ALLOWED_HOSTNAME", "localhost"),
            ("CLIENT_CERT_ALLOWED_HOSTNAME", "a.test"),
        ]);
        settings.push((setting.to_owned(), value.to_owned()));

        let variables: Vec<_> =
            settings.into_iter().map(|(setting, value)| (format!("ETCD_{setting}"), value)).collect();
        let lines: Vec<_> = variables.iter().map(|(variable, value)| format!("{variable}={value}\n")).collect();
        self.write(&format!("{name}.env"), &lines.concat());
        let member = Member {
            id: MemberId(id),
            name,
            peer_urls: vec![peer_url],
            client_urls: vec![client_url],
            is_learner: false,
        };
        (member, variables)
    }

    fn write_profile(&mut self, members: &[Member]) -> Profile {
        let endpoint = &members[0].client_urls[0];
        let mut text = format!("[profiles.p]\nendpoints = [{endpoint:?}]\n");
        if endpoint.starts_with("https") {
            let [cert, key] = self.write_leaf("client", false);
            let trusted = self.vary([&self.cas.root, &self.cas.other]).pem();
            text += &format!("cert = {cert:?}\nkey = {key:?}\ncacert = {:?}\n", self.write("cacert.crt", &trusted));
        }

        let home = self.caller.home().display();
        text += "[profiles.p.hosts]\ndriver = 'command'\nstart = 'false'\nstop = 'false'\nstate = 'false'\n";
        text += &format!("data_dir = '{home}/{{name}}'\nenv_file = '{home}/{{name}}.env'\n");
        text.extend(members.iter().map(|member| format!("[profiles.p.hosts.members.{}]\n", member.name)));
        self.caller.test_home().write_config(&text);
        self.caller.profile(&[("profile", "p")]).unwrap()
    }
}

fn predict(caller: &TestCaller, profile: &Profile, members: &[Member]) -> Vec<TlsFault> {
    let mut view = ClusterView::unconfirmed(ClusterId(1), members.iter().cloned().map(MemberView::unasked).collect());
    view.members[0].endpoint = profile.endpoints.first().cloned();
    let mut facts = ClusterFacts::from_view(&view);
    (facts.own_certificates, facts.authorities) = (profile.tls.read_own_certificates(), profile.tls.read_authorities());

    let dirs = caller.test_home().caller_dirs();
    let ctx = CallContext::without_cluster(&dirs, &|_| {}, &CancelToken::default());
    for (driver, known) in MemberDriver::list_in_profile(profile, &dirs).unwrap().iter().zip(&mut facts.members) {
        known.tls = Some(Ok(shared_runner().block_on(driver.read_tls_files(&ctx)).unwrap()));
    }
    predict_tls(&facts)
}

struct RunningServer {
    process: Child,
    log: std::path::PathBuf,
}

impl RunningServer {
    /// Waits until the log has a line that decides a question. A server that exits decides it with no.
    fn await_answer(&mut self, question: &str, decide: impl Fn(&str) -> Option<bool>) -> bool {
        wait_until(question, || {
            if self.process.try_wait().unwrap().is_some() {
                return Ok(false);
            }
            let log = std::fs::read_to_string(&self.log).unwrap();
            log.lines().filter_map(&decide).max().ok_or(log.lines().last().unwrap_or_default().to_owned())
        })
    }
}

impl Drop for RunningServer {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

/// A member reads the messages of its peer over a connection that it has dialed itself.
fn decide_dial(line: &str) -> Option<bool> {
    if line.contains("established TCP streaming connection") && line.contains("stream-reader-type") {
        return Some(true);
    }
    let is_rejection =
        ["tls:", "x509:", "certificate", "EOF", "reset", "broken pipe"].iter().any(|word| line.contains(word));
    (line.contains("failed to dial") && is_rejection).then_some(false)
}

/// Returns each use that was tried, with whether it was predicted to work, and whether it did.
fn compare_seed(seed: u64, tools: &EtcdPrograms, cas: &Authorities) -> Vec<(String, bool, bool)> {
    let caller = TestCaller::new();
    let mut generator = SetupGenerator { state: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15), cas, caller: &caller };
    let count = 1 + seed % 2;
    let (members, variables): (Vec<_>, Vec<_>) = (1..=count).map(|id| generator.write_member(id, count == 1)).unzip();
    let profile = generator.write_profile(&members);
    let faults = predict(&caller, &profile, &members);

    let peers: Vec<_> = members.iter().map(|member| format!("{}={}", member.name, member.peer_urls[0])).collect();
    let start = |(member, variables): (&Member, Vec<(String, String)>)| {
        let log = caller.home().join(format!("{}.log", member.name));
        let mut command = std::process::Command::new(tools.program("etcd"));
        command.env_clear().envs(variables).env("GOMAXPROCS", "1").env("ETCD_INITIAL_CLUSTER", peers.join(","));
        command.args(["--logger=zap", "--log-level=debug", "--log-outputs=stderr"]);
        let process = command.stdout(Stdio::null()).stderr(std::fs::File::create(&log).unwrap()).spawn().unwrap();
        RunningServer { process, log }
    };
    let mut servers: Vec<_> = members.iter().zip(variables).map(start).collect();

    let ready = if count == 1 { "serving client traffic" } else { "serving peer traffic" };
    let mut results = Vec::new();
    for (member, server) in members.iter().zip(&mut servers) {
        let starts = server.await_answer("etcd serves or exits", |line| line.contains(ready).then_some(true));
        results.push((TlsUse::Start(member.id), starts));
    }

    let do_all_run = results.iter().all(|(_, starts)| *starts);
    if do_all_run && count == 1 {
        results.push((TlsUse::Client(MemberId(1)), caller.call(&profile, "keys", json!({})).is_ok()));
    } else if do_all_run {
        for (server, [from, to]) in servers.iter_mut().zip([[1, 2], [2, 1]].map(|ids| ids.map(MemberId))) {
            results.push((TlsUse::Peers { from, to }, server.await_answer("etcd has dialed its peer", decide_dial)));
        }
    }

    let describe = |(tried, works)| {
        let is_predicted = faults.iter().all(|fault| fault.broken != tried);
        (format!("seed {seed} with {}: {tried:?}, {faults:?}", tools.version), is_predicted, works)
    };
    results.into_iter().map(describe).collect()
}

#[rstest]
#[case(0..8)]
#[ignore = "slow"]
#[case(8..200)]
fn starts_and_handshakes_are_as_predicted(#[case] seeds: Range<u64>) {
    let cas = Authorities::new();
    let releases = list_etcd_releases();
    // Each release gets seeds of both kinds.
    let tools = releases.iter().flat_map(|tools| [tools; 2]).cycle();

    let results: Vec<_> = seeds.zip(tools).flat_map(|(seed, tools)| compare_seed(seed, tools, &cas)).collect();

    let failures = results.iter().filter(|(_, _, works)| !works).count();
    println!("{failures} of {} starts and connections have failed", results.len());
    let wrong: Vec<_> = results.iter().filter(|(_, is_predicted, works)| is_predicted != works).collect();
    assert!(wrong.is_empty() && (1..results.len()).contains(&failures), "{wrong:#?}");
}
