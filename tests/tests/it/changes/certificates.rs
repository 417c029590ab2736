//! `cert renew`, and the diagnosis of TLS files. openssl issues the certificates, and judges the results.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::process::Command;
use std::time::{Duration, Instant};

use etcdsh_tests::certs::set_expiry;
use etcdsh_tests::load::{LoadWriter, check_writes};
use etcdsh_tests::{
    CrashOutcome, ProgramOutput, TestCluster, find_program, get_column, require_mounts, run_command, wait_until,
    wait_until_within, with_tls,
};
use rstest::rstest;
use serde_json::{Value as Json, json};

const RSA: &str = "genrsa -traditional 2048";
/// The file begins with the parameters of the curve.
const EC: &str = "ecparam -genkey -name prime256v1";
const CA: &str = "ca/ca.crt";
const CLIENT: &str = "certs/client.crt";

/// The names have both forms of a repeated part, and the certificates name the serial number of their CA.
const FUNCTIONS: &str = r#"
make_ca() { openssl req -x509 -key $1.key -subj /DC=a/DC=b/CN=test-ca -days 3000 -out $1.crt; }
issue() {
  printf '%s\n' "extendedKeyUsage=${3:-serverAuth,clientAuth}" authorityKeyIdentifier=keyid,issuer:always 1.2.3.4=ASN1:UTF8String:own \
    subjectAltName=IP:127.0.0.1,URI:spiffe://a/b > ext
  openssl req -new -key certs/$1.key -multivalue-rdn -subj /O=a+O=b/O=c/CN=$1 |
    openssl x509 -req -CA ${2:-ca/ca}.crt -CAkey ${2:-ca/ca}.key -days 100 -extfile ext -out certs/$1.crt
}
make_other() { openssl ecparam -genkey -name prime256v1 > other.key; make_ca other; }
make_crl() {
  printf '[ca]\ndefault_ca=c\n[c]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\ncertificate=ca/ca.crt\nprivate_key=ca/ca.key\n' > cnf
  : > index; echo 01 > number
  for name; do openssl ca -config cnf -revoke certs/$name.crt; done
  openssl ca -config cnf -gencrl -crldays 9 -out ca/crl
}
"#;

struct CertCluster {
    cluster: TestCluster,
    names: Vec<String>,
}

impl Deref for CertCluster {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        &self.cluster
    }
}

impl CertCluster {
    fn start(version: &str, members: usize, key: &str) -> Self {
        etcdsh_tests::find_tool("openssl");
        let cluster = TestCluster::start(version, with_tls(members));
        let cluster = CertCluster { cluster, names: (1..=members).map(|number| format!("infra{number}")).collect() };
        let names = cluster.names.join(" ");
        cluster.run_shell(&format!(
            "openssl {key} > ca/ca.key; make_ca ca/ca; for n in client {names}; do issue $n; done"
        ));
        cluster.restart_all("60s");
        cluster
    }

    fn run_shell(&self, script: &str) -> String {
        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!("{FUNCTIONS}{script}")]).current_dir(self.sandbox.directory());
        run_command(&mut shell, "").unwrap_or_else(|error| panic!("{script}: {error}"))
    }

    fn run_etcdsh(&self, line: &str) -> ProgramOutput {
        let mut command = self.etcdsh_command();
        let output = ProgramOutput::run(command.env("ETCDSH_PROFILE", "sandbox").args(line.split(' ')));
        println!("$ etcdsh {line}\n{}{}", output.stderr, output.stdout);
        output
    }

    fn kill_all(&self) {
        self.kill(&self.names.iter().map(String::as_str).collect::<Vec<_>>());
    }

    fn restart_all(&self, wait: &str) {
        self.kill_all();
        self.call("sandbox restart", json!({ "wait": wait })).unwrap();
    }

    /// Restarts the only member with a revocation list in PEM format.
    fn use_crl(&self) {
        self.run_shell("make_crl");
        let path = self.sandbox.directory().join("state.json");
        let mut state: Json = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        state["flags"] = json!([format!("--client-crl-file={}/ca/crl", self.sandbox.directory().display())]);
        std::fs::write(path, state.to_string()).unwrap();
        self.restart_all("60s");
    }

    fn list_leaves(&self) -> Vec<String> {
        self.names.iter().map(|name| format!("certs/{name}.crt")).chain([CLIENT.to_owned()]).collect()
    }

    fn set_expiry(&self, file: &str, seconds: i64) {
        let new = set_expiry(&self.run_shell(&format!("cat {file} {CA} ca/ca.key")), seconds);
        std::fs::write(self.sandbox.directory().join(file), new).unwrap();
    }

    /// Verifies all certificates, and returns their text without serial number, validity and signature.
    fn describe_certificates(&self) -> String {
        self.run_shell(
            "for f in ca/ca.crt certs/*.crt; do openssl verify -check_ss_sig -CAfile ca/ca.crt $f; stat -Lc '%a %u %g' $f; \
             openssl x509 -in $f -noout -text -certopt no_serial,no_validity,no_sigdump; done; cat certs/*.key | cksum",
        )
    }

    fn read_files(&self) -> String {
        self.run_shell("cat ca/ca.crt certs/*.crt")
    }

    fn list_processes(&self) -> Vec<Json> {
        get_column(&self.call("sandbox list", json!({})).unwrap(), "pid").into_iter().cloned().collect()
    }

    fn renew(&self, args: Json) -> Json {
        self.call("cert renew", args).unwrap_or_else(|error| panic!("{error:?}"))
    }

    fn resume(&self) -> Json {
        let runs = self.call("change list", json!({})).unwrap();
        let run = runs.as_array().unwrap().iter().find(|run| run["state"] == "interrupted").unwrap();
        self.call("change resume", json!({ "id": run["id"] })).unwrap_or_else(|error| panic!("{error:?}"))
    }

    fn check_writes(&self) {
        self.names.iter().for_each(|name| drop(self.run_etcdctl_on(name, &["put", "/key", name])));
    }

    /// Returns the findings about certificates and about the quorum.
    fn examine(&self) -> Vec<Json> {
        let output = self.run_etcdsh("doctor --sample 500ms -o json");
        let rows: Vec<Json> = serde_json::from_str(&output.stdout).unwrap();
        let is_wanted =
            |row: &Json| ["cert", "authority", "crl", "quorum"].iter().any(|it| row["code"].to_string().contains(it));
        rows.into_iter().filter(is_wanted).collect()
    }

    /// Checks that `doctor` names exactly this command.
    #[track_caller]
    fn check_advice(&self, command: &str) {
        let rows = self.examine();
        let remedies = rows.iter().map(|row| row["remedy"].as_str().unwrap());
        let named: BTreeSet<_> = remedies.flat_map(|text| text.split('`').skip(1).step_by(2)).collect();
        assert_eq!(named, [&*format!("etcdsh {command} --profile sandbox")].into(), "{rows:#?}");
    }

    /// Runs a check after a script has changed the files, and puts them back. The CA file is written only if it
    /// differs.
    fn with_fault(&self, script: &str, check: impl FnOnce()) {
        self.run_shell(&format!("mkdir saved; cp -a ca certs saved; {script}"));
        check();
        self.run_shell("rm -r certs; mv saved/certs .; cd saved; for f in ca/*; do cmp $f ../$f || cp $f ../$f; done; rm -r ../saved");
    }
}

fn count_steps(report: &Json, word: &str) -> usize {
    get_column(&report["plan"], "step").into_iter().filter(|step| *step == word).count()
}

fn check_renewal_and_outage(version: &str, key: &str) {
    let cluster = CertCluster::start(version, 3, key);
    let described = cluster.describe_certificates();
    let processes = cluster.list_processes();
    let writer = LoadWriter::start(&cluster, 50);
    writer.wait_for_writes();
    std::thread::scope(|scope| {
        let renewal = scope.spawn(|| cluster.renew(json!({})));
        // Each of these has a new connection.
        while !renewal.is_finished() {
            cluster.check_writes();
        }
        let report = renewal.join().unwrap();
        assert!(
            count_steps(&report, "replace_certificate") == 4 && report.to_string().contains("6 of 6"),
            "{report:#}"
        );
    });
    writer.wait_for_writes();
    let log = writer.stop();
    assert_eq!(check_writes(&cluster, &log).unwrap().acknowledged, log.writes.len());
    assert_eq!((cluster.describe_certificates(), cluster.list_processes()), (described.clone(), processes));
    cluster.run_shell("for f in certs/*.crt; do openssl x509 -in $f -checkend $((364 * 86400)); done");

    for name in &cluster.names {
        cluster.call("sandbox break", json!({ "member": name, "how": "expired-cert" })).unwrap();
    }
    cluster.set_expiry(CLIENT, -60);
    let processes = cluster.list_processes();
    cluster.check_advice("cert renew");
    let start = Instant::now();
    assert!(cluster.run_etcdsh("cert renew").status.success());
    let renewed = Instant::now();
    cluster.check_writes();
    println!("{version}: renewed after {:?}, written after {:?}", renewed - start, start.elapsed());
    assert!(renewed.elapsed() < Duration::from_secs(10));
    assert_eq!((cluster.describe_certificates(), cluster.list_processes()), (described, processes));
}

#[test]
fn renewal_under_load_fails_no_write_and_ends_an_outage() {
    check_renewal_and_outage("3.6", RSA);
}

#[rstest]
#[ignore = "slow"]
fn renewal_under_load_works_with_each_version_and_key(
    #[values("3.4", "3.5", "3.6", "3.7")] version: &str,
    #[values(RSA, EC)] key: &str,
) {
    check_renewal_and_outage(version, key);
}

#[test]
fn renewal_keeps_links_and_modes_and_can_be_undone() {
    let cluster = CertCluster::start("3.5", 1, EC);
    cluster.run_shell(
        "{ echo comment; cat certs/infra1.key certs/infra1.crt ca/ca.crt; } > real; chmod 440 real; ln real hard-link; \
         ln -sf ../real certs/infra1.crt",
    );
    let described = cluster.describe_certificates();
    let old = cluster.read_files();
    assert_eq!(cluster.renew(json!({ "within": "30d" }))["changed"], false);
    assert!(cluster.run_etcdsh("cert renew --dry-run").stderr.contains("hard-link"));
    cluster.write_file("renew.rhai", "etcd.cert_renew();");
    assert!(!cluster.run_etcdsh("run --allow maintain,write,files renew.rhai").status.success());
    assert_eq!(cluster.read_files(), old);

    cluster.run_shell("mv ca/ca.key offline");
    let key = cluster.sandbox.directory().join("offline");
    let report = cluster
        .renew(json!({ "add_san": ["etcd.example", "127.0.0.1", "10.0.0.7"], "ca_key": key, "valid_for": "200d" }));
    assert_eq!(cluster.describe_certificates().replacen(", IP Address:10.0.0.7, DNS:etcd.example", "", 1), described);
    cluster.run_shell(
        "test -L certs/infra1.crt; cmp hard-link real.before-*; openssl x509 -in real -text | grep etcd.example",
    );
    cluster.check_writes();
    let journal = std::fs::read_to_string(report["journal"].as_str().unwrap()).unwrap();
    assert!(
        cluster
            .run_shell("cat offline certs/infra1.key")
            .lines()
            .all(|line| line.len() < 20 || !journal.contains(line))
    );
    assert!(cluster.run_etcdsh(&format!("change undo {}", report["change_id"].as_str().unwrap())).status.success());
    assert_eq!(cluster.read_files(), old);
    cluster.run_shell("mv offline ca/ca-key.pem");
    assert!(cluster.run_etcdsh("run --allow certificates renew.rhai").status.success());
    assert_ne!(cluster.read_files(), old);
}

#[test]
fn renewal_says_what_it_does_not_extend_and_accepts_a_ca_with_sha_1() {
    let cluster = CertCluster::start("3.6", 1, RSA);
    cluster.run_shell(
        "openssl req -x509 -sha1 -key ca/ca.key -subj /DC=a/DC=b/CN=test-ca -days 100 -out ca/ca.crt; issue infra1; issue client; \
         make_other; cd certs; mkdir patroni; cp infra1.crt ../ca/ca.crt ../other.crt patroni; ln -s infra1.crt link.pem; \
         for n in 1 2 3 4; do cp client.crt node-$n.pem; done",
    );
    let parts = ["Renewed", "patroni/ca.crt", "patroni/infra1.crt", "node-*", "other.crt", "link.pem"];
    let find_parts = |report: Json| parts.map(|part| report["summary"].to_string().contains(part));

    assert_eq!(find_parts(cluster.renew(json!({}))), [false, false, true, true, false, false]);
    let extended = cluster.renew(json!({ "ca": true, "allow": ["quorum_at_risk"] }));
    assert_eq!(find_parts(extended), [true, true, true, true, false, false]);
    cluster.describe_certificates();
    cluster.check_writes();
}

#[test]
fn certificate_of_version_1_is_renewed_and_gets_names() {
    let cluster = CertCluster::start("3.6", 1, "ecparam -genkey -name secp384r1");
    cluster.run_shell(
        "openssl req -new -key certs/infra1.key -subj /CN=old | openssl x509 -req -CA ca/ca.crt -CAkey ca/ca.key -out certs/infra1.crt",
    );
    cluster.renew(json!({}));
    cluster.describe_certificates();
    cluster.renew(json!({ "add_san": ["127.0.0.1"] }));
    cluster.describe_certificates();
    cluster.check_writes();
}

#[test]
fn renewal_that_cannot_be_complete_changes_nothing() {
    let cluster = CertCluster::start("3.5", 1, EC);
    cluster.use_crl();
    let other = cluster.sandbox.directory().join("other.key");
    let secret = "cd certs; mkdir ..2030; mv infra1.crt ..2030; ln -s ..2030 ..data; ln -s ..data/infra1.crt .";
    for (fault, args, code, text) in [
        ("rm ca/ca.key", json!({}), "ca_key_unusable", "not found"),
        (
            "openssl pkey -in saved/ca/ca.key -aes128 -passout pass:abcd -out ca/ca.key",
            json!({}),
            "ca_key_unusable",
            "encrypted",
        ),
        ("make_other; cp other.key ca/ca.key", json!({}), "ca_key_unusable", "another key"),
        ("true", json!({ "ca_key": other }), "ca_key_unusable", "other.key"),
        ("issue client other", json!({}), "cert_not_renewable", "not signed"),
        ("make_crl client", json!({}), "cert_not_renewable", "revoked"),
        ("cp other.key certs/infra1.key", json!({ "ca": true }), "cert_invalid", "infra1.key"),
        ("cp certs/client.crt certs/apiserver.crt", json!({ "ca": true }), "cert_not_renewable", "Kubernetes"),
        (secret, json!({}), "cert_managed", "Secret"),
        ("true", json!({ "add_san": ["https://a"] }), "invalid_argument", "https"),
        ("true", json!({ "valid_for": 365 }), "invalid_argument", "12"),
    ] {
        cluster.with_fault(fault, || {
            let before = (cluster.read_files(), cluster.run_shell("ls -A ca certs"));
            let error = cluster.call("cert renew", args).unwrap_err();
            assert!(error.code() == code && error.to_string().contains(text), "{fault}: {error:?}");
            assert_eq!((cluster.read_files(), cluster.run_shell("ls -A ca certs")), before, "{fault}");
        });
    }

    require_mounts();
    let mut command = cluster.command("unshare".into());
    command.args(["-rm", "sh", "-c", r#"mount --bind "$1" "$1" && "$0" cert renew --profile sandbox"#]);
    let output = ProgramOutput::run(command.arg(find_program("etcdsh")).arg(cluster.sandbox.directory().join(CLIENT)));
    assert!(!output.status.success() && output.stderr.contains("mounted"), "{output:?}");
}

#[test]
fn faults_in_the_files_are_found_before_a_restart() {
    let cluster = CertCluster::start("3.5", 1, EC);
    assert_eq!(cluster.examine(), [Json::Null; 0]);
    let restart = json!({ "dry_run": true, "allow": ["quorum_at_risk"] });
    let file = cluster.sandbox.directory().join("s.db");
    cluster.call("snapshot save", json!({ "path": file })).unwrap();
    let restore = json!({ "file": file, "dry_run": true, "allow": ["cluster_serves"] });
    // Unlike the profile, etcd reads the CA file only at its start.
    cluster.run_shell("make_other; cp ca/ca.crt own.crt; sed -i s,ca/ca.crt,own.crt, *.toml");
    for (fault, code, may_restart) in [
        ("cp other.key certs/infra1.key", "cert_file_invalid", false),
        ("rm certs/infra1.crt", "cert_file_invalid", false),
        ("issue infra1 ca/ca serverAuth", "cert_rejected", true),
        ("cp other.crt ca/ca.crt", "cert_rejected", false),
        ("cat other.crt >> ca/ca.crt", "authority_not_loaded", true),
    ] {
        // This connection stays open.
        cluster.call("health", json!({})).unwrap();
        cluster.with_fault(fault, || {
            assert!(cluster.examine().iter().any(|row| row["code"] == code), "{fault}");
            let report = cluster.call("rolling-restart", restart.clone()).unwrap();
            assert_eq!(report["ok"], may_restart, "{fault}: {report:#}");
            let refusal = cluster.call("restore cluster", restore.clone()).err();
            let expected = if may_restart { None } else { Some("cert_invalid") };
            assert_eq!(refusal.as_ref().map(etcdsh_core::error::Error::code), expected, "{fault}: {refusal:?}");
        });
    }
    cluster.use_crl();
    assert_eq!(get_column(&json!(cluster.examine()), "code"), ["crl_format_old"]);
    let is_blocked =
        || cluster.call("cluster upgrade-check", json!({})).unwrap()["reason"].to_string().contains("ca/crl");
    assert!(is_blocked());
    cluster.run_shell("openssl crl -in ca/crl -outform der -out der; mv der ca/crl");
    assert!(!is_blocked());
}

#[test]
fn expiry_of_stopped_members_is_named_and_repaired() {
    let cluster = CertCluster::start("3.7", 3, EC);
    cluster.kill_all();
    cluster.list_leaves()[..3].iter().for_each(|file| cluster.set_expiry(file, -60));
    cluster.check_advice("cert renew");
    assert!(cluster.run_etcdsh("health").stdout.contains("cert renew"));
    for operation in ["cluster recover", "rolling-restart"] {
        assert_eq!(cluster.call(operation, json!({})).unwrap_err().code(), "peer_cert_expired");
    }
    cluster.set_expiry(CLIENT, -60);
    let rows = cluster.call("cert list", json!({})).unwrap();
    assert_eq!(get_column(&rows, "expires").iter().filter(|time| time.is_string()).count(), 8, "{rows:#}");
    assert_eq!(
        cluster.run_until_crash("sandbox", &["acted"], Some(2), "cert renew", &json!({})),
        CrashOutcome::Crashed
    );
    let report = cluster.resume();
    assert_eq!(count_steps(&report, "replace_certificate"), 2, "{report:#}");
    assert_eq!(cluster.call("change undo", json!({ "id": report["change_id"] })).unwrap_err().code(), "cert_invalid");
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap()["ok"], true);
    cluster.check_writes();
}

#[rstest]
#[case("3.6")]
#[ignore = "slow"]
#[case("3.4")]
#[ignore = "slow"]
#[case("3.5")]
#[ignore = "slow"]
#[case("3.7")]
fn members_that_started_with_an_expired_ca_restart_together(#[case] version: &str) {
    let cluster = CertCluster::start(version, 3, EC);
    let described = cluster.describe_certificates();
    cluster.kill_all();
    cluster.set_expiry(CA, -60);
    for name in &cluster.names {
        cluster.call("sandbox break", json!({ "member": name, "how": "expired-cert" })).unwrap();
    }
    cluster.check_advice("cert renew --ca");
    assert_eq!(cluster.call("cert renew", json!({})).unwrap_err().code(), "cert_not_renewable");
    let report = cluster.renew(json!({ "ca": true }));
    assert!(count_steps(&report, "reload_ca") == 3 && report["plan"].to_string().contains("together"), "{report:#}");
    cluster.check_writes();
    assert_eq!((cluster.describe_certificates(), cluster.examine()), (described, Vec::new()));
}

#[rstest]
#[case::valid_certificates(86_400)]
#[case::expired_certificates(-60)]
#[ignore = "slow"]
fn valid_ca_is_extended_with_a_rolling_restart(#[case] seconds: i64) {
    let cluster = CertCluster::start("3.6", 3, RSA);
    let described = cluster.describe_certificates();
    cluster.set_expiry(CA, 86_400);
    cluster.list_leaves().iter().for_each(|file| cluster.set_expiry(file, seconds));
    let crash =
        cluster.run_until_crash("sandbox", &["outcome restart_member"], Some(1), "cert renew", &json!({ "ca": true }));
    assert_eq!(crash, CrashOutcome::Crashed);
    let report = cluster.resume();
    assert_eq!(["replace_certificate", "restart_member"].map(|word| count_steps(&report, word)), [0, 2], "{report:#}");
    assert!(report["summary"].to_string().contains("new CA before"), "{report:#}");
    assert_eq!((cluster.describe_certificates(), cluster.examine()), (described, Vec::new()));
}

#[rstest]
#[case::by_etcdsh("cert renew --ca")]
#[case::by_hand("rolling-restart")]
#[ignore = "slow"]
fn members_that_have_outlived_their_ca_restart_in_turn(#[case] command: &str) {
    let cluster = CertCluster::start("3.5", 3, EC);
    cluster.set_expiry(CA, 30);
    cluster.restart_all("60s");
    if command == "rolling-restart" {
        cluster.set_expiry(CA, 100_000_000);
    }
    wait_until_within(Duration::from_secs(90), "the CA has expired", || {
        cluster.run_etcdctl_with_input(&["get", "/"], "").err().ok_or_else(String::new)
    });
    cluster.check_advice(command);
    let report = cluster.run_etcdsh(&format!("{command} -o json")).parse_json();
    assert!(count_steps(&report, "reload_ca") == 3 && !report["plan"].to_string().contains("together"), "{report:#}");
    cluster.check_writes();
    assert_eq!(cluster.examine(), [Json::Null; 0]);
}

#[rstest]
#[case::certificates("3.4", 3, json!({}))]
#[case::ca("3.7", 1, json!({ "ca": true, "allow": ["quorum_at_risk"] }))]
#[ignore = "slow"]
fn kill_at_each_step_leaves_every_member_able_to_start(
    #[case] version: &str,
    #[case] members: usize,
    #[case] args: Json,
) {
    let cluster = CertCluster::start(version, members, EC);
    let described = cluster.describe_certificates();
    for at in 1.. {
        match cluster.run_until_crash("sandbox", &["intent", "acted"], Some(at), "cert renew", &args) {
            CrashOutcome::Crashed => {}
            CrashOutcome::Completed { .. } => return assert_eq!(at, 11),
            CrashOutcome::Failed { error, .. } => panic!("{at}: {error}"),
        }
        cluster.restart_all("60s");
        wait_until("the cluster accepts a write", || cluster.run_etcdctl_with_input(&["put", "/key", "v"], ""));
        assert_eq!(cluster.resume()["ok"], true);
        assert_eq!(cluster.describe_certificates(), described);
    }
}

#[rstest]
#[case::issue("cert issue", 7)]
#[case::put_file("member put-file", 3)]
#[case::renew("cert renew", 11)]
#[ignore = "slow"]
fn killed_change_of_files_is_undone(#[case] operation: &str, #[case] end: usize, #[values(false, true)] resumes: bool) {
    let cluster = CertCluster::start("3.6", 3, EC);
    cluster.run_shell("cat certs/infra1.crt ca/ca.crt > chain.crt");
    let place = |file: &str| cluster.sandbox.directory().join(file);
    let args = match operation {
        "cert issue" => json!({ "force": true }),
        "member put-file" => {
            json!({ "member": "infra1", "files": [place("chain.crt")], "to": [place("certs/infra1.crt")] })
        }
        _ => json!({}),
    };
    let read = || cluster.read_files() + &cluster.run_shell("cat certs/*.key");
    let before = read();

    for at in 1..end {
        let outcome = cluster.run_until_crash("sandbox", &["intent", "acted"], Some(at), operation, &args);
        assert_eq!(outcome, CrashOutcome::Crashed, "{at}");
        let killed = cluster.call("change list", json!({})).unwrap()[0]["id"].clone();
        let id = if resumes {
            cluster.call("change resume", json!({ "id": killed })).unwrap()["change_id"].clone()
        } else {
            killed
        };

        cluster.call("change undo", json!({ "id": id })).unwrap_or_else(|error| panic!("{at}: {error:?}"));
        assert_eq!(read(), before, "{at}");
    }
    cluster.check_writes();
}

#[test]
fn timer_fails_for_a_due_ca_and_finishes_its_interrupted_extension() {
    let cluster = CertCluster::start("3.6", 1, EC);
    cluster.set_expiry(CA, 10 * 86_400);
    let error = cluster.call("cert renew", json!({ "within": "30d" })).unwrap_err();
    assert!(error.help().unwrap().contains("`cert renew --ca`"), "{error:?}");

    let date = cluster.run_shell("date -u +%F -d \"$(openssl x509 -in ca/ca.crt -noout -enddate | cut -d= -f2)\"");
    let processes = cluster.list_processes();
    let args = json!({ "ca": true, "within": "30d", "allow": ["quorum_at_risk"] });
    assert!(matches!(
        cluster.run_until_crash("sandbox", &["acted"], Some(1), "cert renew", &args),
        CrashOutcome::Crashed
    ));
    let report = cluster.renew(args.clone());
    assert!(report["summary"].as_str().unwrap().contains(&format!("new CA before {}", date.trim())), "{report}");
    assert_ne!(cluster.list_processes(), processes);
    assert_eq!(cluster.renew(args)["changed"], false);
}

#[test]
fn extension_after_an_undone_one_restarts_every_member() {
    let cluster = CertCluster::start("3.5", 3, EC);
    cluster.set_expiry(CA, 10 * 86_400);
    let args = json!({ "ca": true });
    let first = cluster.list_processes();
    let outcome = cluster.run_until_crash("sandbox", &["outcome restart_member"], Some(1), "cert renew", &args);
    assert!(matches!(outcome, CrashOutcome::Crashed));
    let second = cluster.list_processes();
    assert_ne!(first, second);

    let run = cluster.call("change list", json!({})).unwrap()[0]["id"].take();
    cluster.call("change undo", json!({ "id": run })).unwrap();
    cluster.renew(args);
    assert!(cluster.list_processes().iter().all(|process| !second.contains(process)));
}
