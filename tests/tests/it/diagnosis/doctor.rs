//! `doctor` on real clusters: healthy ones, and one real fault for each of the most important findings.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use etcdsh_core::profile::{Profile, TlsSettings};
use etcdsh_core::sandbox::{MemberOptions, SandboxOptions};
use etcdsh_tests::{ETCD_VERSIONS, TestCluster, VersionSetup, run_command, run_on_versions, wait_until, with_tls};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use rstest::rstest;
use serde_json::{Value as Json, json};

/// Findings that depend on the release, and not on the cluster.
const RELEASE_CODES: [&str; 3] = ["version_faulty", "version_unsupported", "upgrade_blocked"];

pub(crate) fn examine(cluster: &TestCluster, args: Json) -> Vec<Json> {
    let rows = cluster.call("doctor", args).unwrap_or_else(|error| panic!("{error:?}"));
    rows.as_array().unwrap().clone()
}

pub(crate) fn examine_quickly(cluster: &TestCluster) -> Vec<Json> {
    examine(cluster, json!({ "sample": "500ms" }))
}

/// Returns the finding with this code, which a healthy cluster does not have.
pub(crate) fn find<'r>(rows: &'r [Json], code: &str) -> &'r Json {
    rows.iter().find(|row| row["code"] == code).unwrap_or_else(|| panic!("no {code} in {rows:#?}"))
}

/// Beside other tests, members and hosts can really be too slow for the time limits of `doctor`.
#[test]
fn healthy_cluster_has_no_finding_by_the_clock() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let version = setup.version;
        let cluster = TestCluster::start(setup.version, setup.options);
        let before = cluster.observe().unwrap();
        let rows = examine(&cluster, json!({}));
        let wrong: Vec<_> = rows
            .iter()
            .filter(|row| {
                row["severity"] != "info"
                    && !RELEASE_CODES.iter().chain(&etcdsh_tests::TEST_HOST_CODES).any(|code| row["code"] == *code)
            })
            .collect();
        assert!(wrong.is_empty(), "{version}: {wrong:#?}");
        let is_about_data = |row: &&Json| row["remedy"].as_str().is_some_and(|remedy| remedy.contains("`hash`"));
        assert!(rows.iter().filter(is_about_data).any(|row| row["code"] == "not_checked"), "{rows:#?}");
        let has_old_release = rows.iter().any(|row| row["code"] == "version_unsupported");
        assert_eq!(has_old_release, version == "3.4", "{rows:#?}");
        // Nothing was written to the cluster.
        let index = |view: &etcdsh_core::observe::ClusterView| view.newest_revision();
        assert_eq!(index(&before), index(&cluster.observe().unwrap()));
    });
}

#[test]
fn member_that_hangs_does_not_slow_it_down_by_the_clock() {
    let cluster = TestCluster::start("3.6", SandboxOptions::default());
    cluster.pause("infra2");
    let start = Instant::now();
    let rows = examine(&cluster, json!({}));
    let took = start.elapsed();
    eprintln!("with a member that hangs: {took:?}");
    assert_eq!((&find(&rows, "member_unhealthy")["member"], took < Duration::from_secs(10)), (&json!("infra2"), true));
    find(&rows, "no_tolerance");
    cluster.pause("infra3");
    assert_eq!(find(&examine_quickly(&cluster), "no_quorum")["severity"], "error");
    cluster.pause("infra1");
    // A cluster that does not answer is a finding, and no failure.
    let unresponsive = Profile { hosts: None, ..cluster.profile() };
    let rows = cluster.call_with_profile(&unresponsive, "doctor", json!({ "sample": "500ms" })).unwrap();
    find(rows.as_array().unwrap(), "no_quorum");
}

/// Through one member, a transaction with a write and a read at a revision that does not exist yet makes members
/// differ.
#[rstest]
#[case("3.4")]
#[case("3.5")]
#[case("3.6")]
#[ignore = "slow"]
fn members_with_different_data_are_found(#[case] version: &str) {
    let cluster = TestCluster::start(version, SandboxOptions::default());
    let revision = cluster.observe().unwrap().newest_revision().unwrap().0;
    assert!(
        cluster.call("health", json!({})).unwrap().as_array().unwrap().iter().all(|row| row["verdict"] == "healthy")
    );
    let mut etcdctl = cluster.etcdctl_for_profile(&cluster.profile_of_members(&["infra1"]));
    // Whether it is refused does not matter.
    let _ = run_command(etcdctl.arg("txn"), &format!("\nput a b\nget a --rev={}\n\n\n", revision + 100));
    wait_until("the data differs", || {
        let rows = examine_quickly(&cluster);
        rows.iter().find(|row| row["code"] == "data_differs").map(drop).ok_or_else(|| format!("{rows:#?}"))
    });
    let health = cluster.call("health", json!({})).unwrap();
    assert!(health.as_array().unwrap().iter().any(|row| row["verdict"] == "degraded"), "{health:#}");
}

/// Replaces a member's certificate while it runs. etcd reads the file at the next connection.
pub(crate) fn replace_certificate(directory: &Path, member: &str, days: i64, name: &str) {
    let key = KeyPair::from_pem(&std::fs::read_to_string(directory.join("ca/ca.key")).unwrap()).unwrap();
    let mut ca = CertificateParams::default();
    ca.distinguished_name = rcgen::DistinguishedName::new();
    ca.distinguished_name.push(DnType::CommonName, "etcdsh sandbox");
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    let date = |days: i64| {
        let seconds = i64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_secs()).unwrap() + days * 86_400;
        (std::time::UNIX_EPOCH + Duration::from_secs(seconds.unsigned_abs())).into()
    };
    (params.not_before, params.not_after) = (date(-300), date(days));
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let own = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = params.signed_by(&own, &Issuer::new(ca, key)).unwrap();
    std::fs::write(directory.join(format!("certs/{member}.crt")), certificate.pem()).unwrap();
    std::fs::write(directory.join(format!("certs/{member}.key")), own.serialize_pem()).unwrap();
}

#[test]
#[ignore = "slow"]
fn certificates_that_end_or_have_another_name_are_found() {
    run_on_versions(ETCD_VERSIONS, |VersionSetup { version, .. }| {
        let cluster = TestCluster::start(version, SandboxOptions::default());
        let directory = cluster.sandbox.directory().to_owned();
        // A leader with an expired certificate would keep the restarted member out.
        cluster.call("leader move", json!({ "member": "infra3" })).unwrap();
        replace_certificate(&directory, "infra1", 5, "127.0.0.1");
        replace_certificate(&directory, "infra2", 20, "127.0.0.1");
        replace_certificate(&directory, "infra3", 300, "other.example");
        let rows = examine_quickly(&cluster);
        let of = |code: &str, member: &str| {
            let row = rows.iter().find(|row| row["code"] == code && row["member"] == member);
            row.map(|row| row["severity"].as_str().unwrap().to_owned()).unwrap_or_else(|| panic!("{code}: {rows:#?}"))
        };
        let found = ["server_cert_expiring", "peer_cert_expiring"].map(|code| (of(code, "infra1"), of(code, "infra2")));
        let expected = || ("error".to_owned(), "warning".to_owned());
        assert_eq!(found, [expected(), expected()], "{version}");
        assert_eq!(of("cert_name_mismatch", "infra3"), "error", "{version}");
        // An expired peer certificate does no harm until the next restart of another member.
        replace_certificate(&directory, "infra1", -1, "127.0.0.1");
        replace_certificate(&directory, "infra3", 300, "127.0.0.1");
        cluster.call("sandbox restart", json!({ "member": "infra2" })).unwrap();
        // No member can be asked any more, which is a finding too.
        let only = cluster.profile_of_members(&["infra1"]);
        let rows = cluster.call_with_profile(&only, "doctor", json!({ "sample": "500ms" })).unwrap();
        find(rows.as_array().unwrap(), "server_cert_expiring");
        // The members notice the lost link after some seconds.
        wait_until("the lost link is found", || {
            let rows = examine_quickly(&cluster);
            let link = rows.iter().find(|row| row["code"] == "peer_link_down");
            link.filter(|row| row["message"].as_str().unwrap().contains("infra1")).map(drop).ok_or(format!("{rows:#?}"))
        });
    });
}

#[test]
fn expired_client_certificate_is_a_finding() {
    let cluster = TestCluster::start("3.6", SandboxOptions::default());
    let directory = cluster.sandbox.directory().to_owned();
    let profile = cluster.profile();
    replace_certificate(&directory, "old", -1, "client");
    let tls = TlsSettings {
        cert: Some(directory.join("certs/old.crt")),
        key: Some(directory.join("certs/old.key")),
        ..profile.tls.clone()
    };
    let rows = cluster.call_with_profile(&Profile { tls, ..profile }, "doctor", json!({})).unwrap();
    find(rows.as_array().unwrap(), "client_cert_expiring");
}

#[test]
fn dangerous_flags_are_found() {
    let only = MemberOptions { flags: vec!["--unsafe-no-fsync".to_owned()], ..MemberOptions::default() };
    let options = SandboxOptions { only: BTreeMap::from([("infra2".to_owned(), only)]), ..SandboxOptions::default() };
    let cluster = TestCluster::start("3.6", options);
    assert_eq!(find(&examine_quickly(&cluster), "fsync_off")["member"], "infra2");
    // Without access to the machines, the member itself tells its flags.
    let remote = Profile { hosts: None, ..cluster.profile() };
    let rows = cluster.call_with_profile(&remote, "doctor", json!({ "sample": "500ms" })).unwrap();
    find(rows.as_array().unwrap(), "fsync_off");
    let flags = vec!["--force-new-cluster".to_owned()];
    let single = TestCluster::start("3.5", SandboxOptions { members: 1, flags, ..SandboxOptions::default() });
    assert_eq!(find(&examine_quickly(&single), "force_new_cluster")["severity"], "error");
}

#[test]
#[ignore = "slow"]
fn space_and_alarms_are_found() {
    const QUOTA: &str = "--quota-backend-bytes=33554432";
    run_on_versions(ETCD_VERSIONS, |VersionSetup { version, .. }| {
        let options = SandboxOptions { members: 1, flags: vec![QUOTA.to_owned()], ..SandboxOptions::default() };
        let cluster = TestCluster::start(version, options);
        let value = "x".repeat(1 << 20);
        for _ in 0..20 {
            cluster.run_etcdctl_with_input(&["put", "big"], &value).unwrap();
        }
        wait_until("the quota is near", || {
            let _ = cluster.run_etcdctl_with_input(&["put", "big"], &value);
            let rows = examine_quickly(&cluster);
            let near = rows.iter().any(|row| row["code"] == "db_near_quota" || row["code"] == "alarm_raised");
            if near { Ok(()) } else { Err(format!("{rows:#?}")) }
        });
        wait_until("the alarm is raised", || {
            let _ = cluster.run_etcdctl_with_input(&["put", "big"], &value);
            let alarms = cluster.run_etcdctl(&["alarm", "list"]);
            if alarms.contains("NOSPACE") { Ok(()) } else { Err(alarms) }
        });
        assert_eq!(find(&examine_quickly(&cluster), "alarm_raised")["severity"], "error", "{version}");
    });
}

#[test]
fn backups_and_ignored_codes() {
    let cluster = TestCluster::start("3.7", with_tls(1));
    let directory = cluster.home().join("backups");
    std::fs::create_dir(&directory).unwrap();
    let args = json!({ "sample": "500ms", "backups": directory });
    assert_eq!(find(&examine(&cluster, args.clone()), "backup_old")["severity"], "error");
    let ignoring = json!({ "sample": "500ms", "backups": directory, "ignore": ["backup_old"] });
    assert!(examine(&cluster, ignoring).iter().all(|row| row["code"] != "backup_old"));
    // The profile may name the directory, for both commands.
    let profile = Profile { backups: Some(directory.clone()), ..cluster.profile() };
    cluster.call_with_profile(&profile, "backup run", json!({})).unwrap();
    assert_eq!(cluster.call_with_profile(&profile, "backup list", json!({})).unwrap().as_array().unwrap().len(), 1);
    assert!(examine(&cluster, args).iter().all(|row| row["code"] != "backup_old"));
    let missing = cluster.call("backup list", json!({})).unwrap_err();
    assert_eq!((missing.code(), missing.argument_name()), ("invalid_argument", Some("folder")));
}

#[test]
#[ignore = "slow"]
fn defragmentation_at_a_restart_frees_space() {
    run_on_versions(&["3.5", "3.6", "3.7"], |VersionSetup { version, .. }| {
        let cluster = TestCluster::start(version, SandboxOptions::default());
        let value = "x".repeat(1 << 20);
        for number in 0..12 {
            cluster.run_etcdctl_with_input(&["put", &format!("big/{number}")], &value).unwrap();
        }
        cluster.run_etcdctl(&["del", "--prefix", "big/"]);
        let revision = cluster.observe().unwrap().newest_revision().unwrap().to_string();
        cluster.run_etcdctl(&["compact", "--physical", &revision]);
        let size = || {
            let status = cluster.call("status", json!({})).unwrap();
            status.as_array().unwrap().iter().map(|row| row["db_size"].as_i64().unwrap()).max().unwrap()
        };
        let before = size();
        let report = cluster.call("defrag", json!({ "restart": true })).unwrap_or_else(|error| panic!("{error:?}"));
        assert_eq!(report["ok"], true, "{version}: {report:#}");
        let after = size();
        assert!(after * 4 < before, "{version}: {before} {after}");
    });
    let old = TestCluster::start("3.4", SandboxOptions::default());
    let refused = old.call("defrag", json!({ "restart": true })).unwrap_err();
    assert_eq!((refused.code(), refused.argument_name()), ("invalid_argument", Some("restart")));
}
