//! `snapshot restore plan` on clusters without a quorum, with systemd units and static pods, on this host and over ssh.

use std::path::Path;

use etcdsh_core::profile::HostsConfig;
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::{ETCD_VERSIONS, get_column, run_on_versions, select_versions, without_tls};
use serde_json::json;

use super::hosted_cluster::{HostKind, HostedCluster};
use crate::files::offline::write_test_data;
use etcdsh_tests::failures::find_value;

#[test]
fn a_cluster_is_restored_on_its_machines() {
    run_on_versions(select_versions("3.5", ETCD_VERSIONS), |setup| {
        // Half of the clusters have separate WAL directories.
        let apart = setup.index % 2 == 0;
        let fleet = HostedCluster::start_for_version_with_wal(&setup, 2, apart);
        write_test_data(&fleet.cluster);
        let file = fleet.cluster.home().join("backup.db");
        fleet.call("snapshot save", json!({ "path": file })).unwrap();
        fleet.cluster.run_etcdctl(&["put", "later", "1"]);
        fleet.corrupt_database("infra1");
        fleet.corrupt_database("infra2");
        let old = fleet.process_id("infra3").unwrap();
        let refused = fleet.call("restore cluster", json!({ "file": file })).unwrap_err();
        assert_eq!(refused.code(), "newer_data", "{refused:?}");
        let report = match setup.index % 2 {
            0 => fleet.run_nu(&format!("etcd restore cluster {} --allow newer_data --profile prod", file.display())),
            _ => fleet.run_rhai(&format!(
                "etcd.restore_cluster({:?}, #{{ allow: [\"newer_data\"] }})",
                file.display().to_string()
            )),
        };
        assert_eq!(report["ok"], true, "{report}");
        let members = report["members"].as_array().unwrap();
        for member in members {
            let name = member["name"].as_str().unwrap();
            let aside = member["data_dir_aside"].as_str().unwrap();
            assert_eq!((aside.contains(" and "), &member["outcome"]), (apart, &json!("restored")), "{report}");
            assert!(aside.split(" and ").all(|aside| Path::new(aside).exists()), "{aside}");
            assert_eq!(Path::new(member["data_dir"].as_str().unwrap()), fleet.data_dir(name), "{report}");
            assert_eq!(
                member["host"].as_str().unwrap().contains(&format!("root@{name}.test")),
                fleet.kind.is_remote(),
                "{report}"
            );
            // No temporary file is left.
            let names = std::fs::read_dir(fleet.data_dir(name)).unwrap().flatten().map(|entry| entry.file_name());
            assert!(names.into_iter().all(|name| !name.to_string_lossy().contains("etcdsh")), "{name}");
        }
        fleet.wait_until_healthy();
        assert_ne!(fleet.process_id("infra3"), Some(old));
        // etcd 3.4 returns no hash yet.
        let open = usize::from(setup.version == "3.4");
        let ok = get_column(&report["checks"], "ok");
        assert_eq!(ok.iter().filter(|ok| **ok == true).count(), ok.len() - open, "{report}");
        let get = |key: &str| fleet.cluster.run_etcdctl(&["get", key, "--print-value-only"]);
        assert_eq!((get("/k/07/x").trim(), get("later").trim()), ("value 2", ""));
        fleet.cluster.run_etcdctl(&["put", "after", "1"]);
    });
}

#[test]
fn a_profile_with_wrong_hosts_restores_nothing() {
    let fleet = HostedCluster::start("3.6", without_tls(3), HostKind::Unit);
    let file = fleet.cluster.home().join("backup.db");
    fleet.call("snapshot save", json!({ "path": file })).unwrap();
    ["infra1", "infra2"].iter().for_each(|name| fleet.kill(name));
    let refused = |host_of: &dyn Fn(&str) -> &'static str| {
        fleet.write_profile(|name| fleet.host_settings(host_of(name)));
        let before = fleet.process_ids();
        let error = fleet.call("restore cluster", json!({ "file": file })).unwrap_err();
        assert_eq!(fleet.process_ids(), before, "{error:?}");
        assert_eq!(error.code(), "data_in_use", "{error:?}");
        assert!(["infra1", "infra2"].iter().all(|name| error.to_string().contains(name)), "{error}");
        error.to_string()
    };
    refused(&|name| match name {
        "infra1" => "infra2",
        "infra2" => "infra1",
        _ => "infra3",
    });
    let same_data_dir = refused(&|name| if name == "infra3" { "infra3" } else { "infra1" });
    assert!(same_data_dir.contains(fleet.data_dir("infra1").to_str().unwrap()), "{same_data_dir}");
    // The profile may name only the last member, after the other machines have failed. Its process still runs.
    let mut profile = fleet.profile();
    if let Some(HostsConfig::Members(hosts)) = &mut profile.hosts {
        hosts.retain(|name, _| name == "infra3");
    }
    let members = [format!("infra3={}", fleet.peer_url("infra3"))];
    let args = json!({ "file": file, "initial_cluster": members, "dry_run": true });
    let dry = fleet.cluster.call_with_profile(&profile, "restore cluster", args).unwrap();
    assert_eq!(dry["executed"], false, "{dry}");
}

/// etcd does not start with a new database and an old WAL. The WAL directory may be set in a variable, as in Debian's
/// unit, or in a configuration file.
#[test]
fn a_separate_wal_dir_is_found_in_variables_and_files() {
    let fleet = HostedCluster::start_with_wal("3.6", without_tls(3), HostKind::RemoteUnit, true);
    let file = fleet.cluster.home().join("backup.db");
    fleet.call("snapshot save", json!({ "path": file })).unwrap();
    fleet.write_profile(|name| {
        fleet.host_settings(name).replace("wal_dir", if name == "infra1" { "# wal_dir" } else { "wal_dir" })
    });
    let unit = fleet.machine_dir("infra1").join("unit");
    let command = std::fs::read_to_string(unit.join("command")).unwrap();
    let (before, flag) = command.split_once("--wal-dir=").unwrap();
    let settings = unit.join("etcd.yml");
    std::fs::write(&settings, format!("name: infra1\nwal-dir: {flag} # on the fast disk\n")).unwrap();
    let refused = |command: &str, variables: &str| {
        std::fs::write(unit.join("command"), command).unwrap();
        std::fs::write(unit.join("etcd.default"), format!("ETCD_NAME=infra1\n{variables}\n")).unwrap();
        let args = json!({ "file": file, "allow": ["cluster_serves"], "dry_run": true });
        let error = fleet.call("restore cluster", args).unwrap_err();
        assert_eq!(error.code(), "host_data_dir", "{error:?}");
        let profile = fleet.data_dir("infra1").join("member/wal");
        for directory in [fleet.cluster.home().join("wals/infra1"), profile] {
            assert!(error.to_string().contains(directory.to_str().unwrap()), "{error}");
        }
    };
    refused(&format!("{before} $DAEMON_ARGS"), &format!("DAEMON_ARGS=\"--wal-dir={flag}\""));
    refused(&format!("/usr/bin/etcd --config-file={}", settings.display()), "");
}

#[test]
#[ignore = "slow"]
fn a_full_disk_on_one_machine_prevents_the_restore() {
    let fleet = HostedCluster::start("3.6", without_tls(3), HostKind::RemoteUnit);
    let file = fleet.cluster.home().join("backup.db");
    fleet.call("snapshot save", json!({ "path": file })).unwrap();
    // These flags would override a start configuration. A restore does not need one.
    let unit = fleet.machine_dir("infra1").join("unit");
    let command = std::fs::read_to_string(unit.join("command")).unwrap();
    let flags = format!("--initial-cluster=infra1={} --initial-cluster-state=new", fleet.peer_url("infra1"));
    std::fs::write(unit.join("command"), format!("{command} {flags}")).unwrap();
    std::fs::write(unit.join("etcd.default"), "ETCD_NAME=infra1\n").unwrap();
    let before = fleet.process_ids();
    let refused = |dry_run: bool| {
        let args = json!({ "file": file, "allow": ["cluster_serves"], "dry_run": dry_run });
        let error = fleet.call("restore cluster", args).unwrap_err();
        // No member was stopped, and the copies on the other machines were removed.
        assert_eq!(fleet.process_ids(), before, "{error:?}");
        for name in fleet.member_names() {
            let left: Vec<_> =
                std::fs::read_dir(fleet.data_dir(name)).unwrap().map(|e| e.unwrap().file_name()).collect();
            assert_eq!(left, ["member"]);
        }
        error
    };
    // First the write fails, and then the check of the free space.
    let programs = fleet.machine_dir("infra2");
    let tar = "#!/bin/sh\ncase $* in *etcdsh-try*) exec /usr/bin/tar \"$@\" ;; esac\n\
               echo 'tar: ./snap/db: Cannot write: No space left on device' >&2\nexit 2\n";
    write_program(&programs.join("tar"), tar);
    let error = refused(false);
    assert!(error.code() == "host_failed" && error.to_string().contains("No space left on device"), "{error:?}");
    let write_fake_stat = |figures: &str| {
        let stat = format!("#!/bin/sh\n[ \"$1\" = -f ] && echo '{figures}' || exec /usr/bin/stat \"$@\"\n");
        write_program(&programs.join("stat"), &stat);
    };
    write_fake_stat("90000000 10 4096");
    let error = refused(true);
    assert_eq!(error.code(), "disk_full", "{error:?}");
    // Some file systems report no size.
    write_fake_stat("0 0 4096");
    let args = json!({ "file": file, "allow": ["cluster_serves"], "dry_run": true });
    fleet.call("restore cluster", args).unwrap();
    for program in ["tar", "stat"] {
        std::fs::remove_file(programs.join(program)).unwrap();
    }
    // If one member fails, the error names all old data directories, and the restore is resumed with its token.
    write_program(
        &programs.join("mv"),
        "#!/bin/sh\ncase \"$*\" in *.member.etcdsh-*) exit 1 ;; esac\nexec /usr/bin/mv \"$@\"\n",
    );
    let mut args = json!({ "file": file, "allow": ["cluster_serves"] });
    let error = fleet.call("restore cluster", args.clone()).unwrap_err();
    let outcome = error.outcome_text().unwrap();
    let help = error.help().unwrap();
    let dirs: Vec<_> = fleet.member_names().map(|name| fleet.data_dir(name).display().to_string()).collect();
    assert!(dirs.iter().all(|dir| outcome.contains(&format!("{dir}/member."))), "{outcome}");
    std::fs::remove_file(programs.join("mv")).unwrap();
    args["initial_cluster_token"] = json!(find_value(&help, "initial_cluster_token").unwrap());
    let made = fleet.call("restore cluster", args).unwrap();
    assert_eq!(
        (&made["ok"], get_column(&made["members"], "outcome")),
        (&json!(true), ["already", "restored", "already"].map(|outcome| json!(outcome)).iter().collect())
    );
}

#[test]
fn an_etcd_outside_of_its_unit_prevents_the_restore() {
    let fleet = HostedCluster::start("3.6", without_tls(3), HostKind::RemoteUnit);
    let file = fleet.cluster.home().join("backup.db");
    fleet.call("snapshot save", json!({ "path": file })).unwrap();
    // The unit has no process, as after a manual start of etcd.
    let known = fleet.machine_dir("infra2").join("unit/pid");
    let pid = std::fs::read_to_string(&known).unwrap();
    std::fs::write(&known, "").unwrap();
    let args = json!({ "file": file, "allow": ["cluster_serves"], "dry_run": true });
    let error = fleet.call("restore cluster", args).unwrap_err();
    std::fs::write(&known, &pid).unwrap();
    assert_eq!(error.code(), "host_state", "{error:?}");
    let process = format!("process {} ", pid.trim());
    assert!(["infra2", process.as_str()].iter().all(|data| error.to_string().contains(data)), "{error}");
}

/// `10min` means another second at each call, so a resumed restore takes its second from the journal.
#[test]
#[ignore = "slow"]
fn a_point_in_time_restore_is_resumed_with_the_same_target() {
    let fleet = HostedCluster::start("3.6", without_tls(3), HostKind::Unit);
    let user = crate::backup::point_in_time::PastUser { cluster: &fleet.cluster, variables: Vec::new() };
    let follower = user.follow("backups", "");
    fleet.cluster.run_etcdctl(&["put", "key", "good"]);
    let at = user.wait_for_revision("backups", user.read_revision());
    fleet.cluster.run_etcdctl(&["put", "key", "bad"]);
    user.stop_follower("backups", follower);
    let args = json!({ "file": fleet.cluster.home().join("backups"), "at": at, "allow": ["cluster_serves"] });
    let ended = fleet.cluster.run_until_crash("prod", &["outcome"], Some(4), "restore cluster", &args);
    assert_eq!(ended, etcdsh_tests::CrashOutcome::Crashed);
    let run = fleet.call("change list", json!({})).unwrap()[0]["id"].clone();
    let token = fleet.call("change show", json!({ "id": run })).unwrap()["args"]["initial_cluster_token"].clone();
    let again = json!({ "file": "backups", "at": "0s", "initial_cluster_token": token, "dry_run": true });
    let dry = fleet.call("restore cluster", again).unwrap();
    assert!(dry["token"] == token && dry["path"].as_str().unwrap().ends_with(&at), "{dry}");
    assert_eq!(fleet.call("change resume", json!({ "id": run })).unwrap()["ok"], true);
    fleet.wait_until_healthy();
    assert_eq!(fleet.cluster.run_etcdctl(&["get", "key", "--print-value-only"]).trim(), "good");
    assert!(user.read_revision() > 1_000_000_000);
}

#[test]
fn a_restore_follows_a_member_that_has_moved() {
    let mut fleet = HostedCluster::start("3.6", without_tls(3), HostKind::Unit);
    fleet.add_spare_machine("infra4");
    let file = fleet.cluster.home().join("backup.db");
    fleet.call("snapshot save", json!({ "path": file })).unwrap();
    let urls = [fleet.peer_url("infra4")];
    let args = json!({ "member": "infra3", "name": "infra4", "peer_urls": urls, "allow": ["member_healthy"] });
    fleet.call("member replace", args).unwrap();

    let today = ["infra1", "infra2", "infra4"];
    let dry_run = json!({ "file": file, "allow": ["cluster_serves"], "dry_run": true });
    let plan = fleet.call("restore cluster", dry_run.clone()).unwrap();
    assert_eq!(get_column(&plan["members"], "name"), today, "{plan}");

    // Another operator has only the disks.
    today.iter().for_each(|name| fleet.kill(name));
    std::fs::remove_dir_all(fleet.cluster.dirs.state.join("members")).unwrap();
    let plan = fleet.call("restore cluster", dry_run).unwrap();
    assert_eq!(get_column(&plan["members"], "name"), today, "{plan}");

    // Without them, only the profile shows where the member has gone.
    for name in today {
        std::fs::remove_dir_all(fleet.data_dir(name).join("member")).unwrap();
    }
    let mut profile = fleet.profile();
    let Some(HostsConfig::Members(hosts)) = &mut profile.hosts else { panic!("no hosts") };
    hosts.remove("infra3");
    let error = fleet.cluster.call_with_profile(&profile, "restore cluster", json!({ "file": file })).unwrap_err();

    let help = error.help().unwrap();
    let command = help.split('`').find(|part| part.starts_with("restore cluster ")).unwrap();
    let voters = command.split_once("--initial-cluster ").unwrap().1.trim_matches(['\'', '"']);
    let args = json!({ "file": file, "initial_cluster": [voters] });
    let report = fleet.cluster.call_with_profile(&profile, "restore cluster", args).unwrap();
    assert!(report["ok"] == true && get_column(&report["members"], "name") == today, "{report}");
}
