//! The old members are started from outside in the middle of a restore, a rebuild or a password reset, and a client
//! writes. Whether the run then goes on or is killed and resumed, the write is kept, unless an override has named its
//! loss.

use std::path::PathBuf;

use etcdsh_core::profile::{Profile, SecretText, UserCredentials};
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::{ETCD_VERSIONS, add_flags, is_full_run, run_command, wait_until, without_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

use self::Ending::{GoesOn, IsResumed};
use self::Outsider::{LeavesRunning, StopsAgain};
use self::Work::{Rebuild, Reset, RestoreOfServing, RestoreOfStopped};
use crate::data::rights::add_user;
use crate::hosts::hosted_cluster::{HostKind, HostedCluster};

const MEMBERS: [&str; 3] = ["infra1", "infra2", "infra3"];
const RECOVERY_STEPS: [&str; 2] = ["fence_members", "choose_source"];
const RESTORE_STEPS: [&str; 6] =
    ["create_data_dirs", "copy_data_dirs", "stop_members", "install_data_dirs", "start_members", "compare_members"];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Work {
    /// With `--allow newer_data`, which is about the data that the plan has seen.
    RestoreOfStopped,
    RestoreOfServing,
    /// The volumes of two members are missing, and are mounted when the members are started.
    Rebuild,
    Reset,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Outsider {
    LeavesRunning,
    StopsAgain,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Ending {
    GoesOn,
    IsResumed,
}

struct Scene {
    fleet: HostedCluster,
    work: Work,
    writer: Profile,
}

impl Scene {
    fn prepare(version: &str, work: Work, kind: HostKind, has_wal_apart: bool) -> Self {
        let options = add_flags(SandboxOptions { auth: work == Reset, ..without_tls(3) }, &["--bcrypt-cost=4"]);
        let fleet = HostedCluster::start_with_wal(version, options, kind, has_wal_apart);
        let cluster = &fleet.cluster;
        let mut writer = cluster.profile();
        cluster.run_etcdctl(&["put", "/client/first", "1"]);
        fleet.call("snapshot save", json!({ "path": cluster.home().join("saved.db") })).unwrap();

        if work == Reset {
            add_user(cluster, "ann", &["readwrite --prefix /client/"]);
            cluster.run_etcdctl_with_input(&["user", "passwd", "root", "--interactive=false"], "lost").unwrap();
            writer.user = Some(UserCredentials { name: "ann".to_owned(), password: SecretText::new("pw".to_owned()) });
        }

        let scene = Scene { fleet, work, writer };
        if matches!(work, RestoreOfStopped | Rebuild) {
            scene.stop_all();
        }
        if work == Rebuild {
            for (mounted, hidden) in scene.list_volumes() {
                std::fs::rename(mounted, hidden).unwrap();
            }
        }
        scene
    }

    /// Lists the data of the members whose volumes can be missing, each with the place where it is meanwhile.
    fn list_volumes(&self) -> [(PathBuf, PathBuf); 2] {
        ["infra2", "infra3"]
            .map(|name| (self.fleet.data_dir(name).join("member"), self.fleet.cluster.home().join(name)))
    }

    fn command(&self) -> (&'static str, Json) {
        let file = self.fleet.cluster.home().join("saved.db");
        match self.work {
            RestoreOfStopped => ("restore cluster", json!({ "file": file, "allow": ["newer_data"] })),
            RestoreOfServing => ("restore cluster", json!({ "file": file, "allow": ["cluster_serves"] })),
            Rebuild => ("cluster recover", json!({})),
            Reset => ("cluster recover", json!({ "reset_root_password": true, "allow": ["cluster_serves"] })),
        }
    }

    fn stop_all(&self) {
        for name in self.fleet.process_ids().keys() {
            self.fleet.kill(name);
        }
    }

    fn start_and_write(&self, names: &[&str], outsider: Outsider) {
        for (mounted, hidden) in self.list_volumes() {
            if hidden.exists() && !mounted.exists() {
                std::fs::rename(hidden, mounted).unwrap();
            }
        }

        for name in names.iter().filter(|name| self.fleet.process_id(name).is_none()) {
            self.fleet.start_by_hand(name);
        }
        self.run_as_writer(&["put", "/client/later", "acknowledged"]);

        if outsider == StopsAgain {
            self.stop_all();
        }
    }

    fn run_as_writer(&self, words: &[&str]) -> String {
        let command = || self.fleet.cluster.etcdctl_for_profile(&self.writer);
        wait_until("the cluster responds", || run_command(command().arg("--command-timeout=5s").args(words), ""))
    }

    /// Resumes the killed run. If that is refused, it keeps the later writes in the way that the refusal advises.
    fn resume(&self) -> Option<String> {
        let run = json!({ "id": self.fleet.call("change list", json!({})).unwrap()[0]["id"] });
        let refusal = self.fleet.call("change resume", run.clone()).err()?;

        let help = refusal.help().unwrap();
        if help.contains("change abandon") {
            self.fleet.call("change abandon", run).unwrap();
        } else {
            assert!(help.contains("--source"), "{refusal:?}");
            let (operation, mut args) = self.command();
            args["source"] = json!("infra1");
            self.fleet.call(operation, args).unwrap_or_else(|error| panic!("{error:?}"));
        }
        Some(refusal.code().to_owned())
    }

    /// Brings the cluster back after a run that has failed, and returns the value of the later write.
    fn recover_and_read(&self) -> String {
        let (operation, args) = if self.work == Reset { self.command() } else { ("cluster recover", json!({})) };
        let report = self.fleet.call(operation, args).unwrap_or_else(|error| panic!("{error:?}"));
        assert_eq!(report["ok"], true, "{report:#}");

        self.fleet.wait_until_healthy();
        assert!(self.run_as_writer(&["get", "/client/first"]).contains('1'));
        self.run_as_writer(&["get", "/client/later", "--print-value-only"]).trim().to_owned()
    }
}

fn check_case(version: &str, work: Work, step: &str, outsider: Outsider, ending: Ending) {
    eprintln!("{work:?} on {version} before {step}: {outsider:?}, {ending:?}");
    let scene = Scene::prepare(version, work, HostKind::Script, false);
    let (operation, args) = scene.command();
    let call = scene.fleet.cluster.run_until_pause("prod", &format!("intent {step}"), operation, &args);

    scene.start_and_write(&MEMBERS, outsider);
    let failure = match ending {
        GoesOn => call.finish()["error"]["code"].as_str().map(str::to_owned),
        IsResumed => {
            call.kill();
            scene.resume()
        }
    };

    // The override gives up the writes until the run has stopped the members.
    let is_before = |later: &str| RESTORE_STEPS.iter().take_while(|other| **other != later).any(|other| *other == step);
    let may_be_given_up = work == RestoreOfServing && is_before("install_data_dirs");
    if operation == "restore cluster" && ending == GoesOn && is_before("start_members") {
        assert_eq!(failure.as_deref(), if may_be_given_up { None } else { Some("stale_plan") });
    }

    let is_given_up = may_be_given_up && failure.is_none();
    assert_eq!(scene.recover_and_read(), if is_given_up { "" } else { "acknowledged" }, "{failure:?}");
}

#[rstest]
#[case::restore(RestoreOfStopped, "3.4", "copy_data_dirs", StopsAgain)]
#[case::rebuild(Rebuild, "3.7", "install_data_dirs", StopsAgain)]
#[case::reset(Reset, "3.5", "copy_data_dirs", LeavesRunning)]
fn write_after_an_outside_start_is_kept(
    #[case] work: Work,
    #[case] version: &str,
    #[case] step: &str,
    #[case] outsider: Outsider,
) {
    check_case(version, work, step, outsider, GoesOn);
}

/// A full run has both kinds of outsider at each step, and any other run the two in turn.
#[rstest]
#[ignore = "slow"]
fn outside_start_at_any_step_loses_no_write(
    #[values(RestoreOfStopped, RestoreOfServing, Rebuild, Reset)] work: Work,
    #[values(GoesOn, IsResumed)] ending: Ending,
) {
    let first_steps: &[&str] = if matches!(work, Rebuild | Reset) { &RECOVERY_STEPS } else { &[] };
    let mut versions = ETCD_VERSIONS.iter().cycle();

    for (number, step) in first_steps.iter().chain(&RESTORE_STEPS).enumerate() {
        let mut outsiders = [LeavesRunning, StopsAgain];
        outsiders.rotate_left((number + usize::from(ending == IsResumed)) % 2);

        for outsider in outsiders.into_iter().take(if is_full_run() { 2 } else { 1 }) {
            check_case(versions.next().unwrap(), work, step, outsider, ending);
        }
    }
}

/// The first member has its new data already, and the others are started between their check and their rename.
#[rstest]
#[case::stopped_again(StopsAgain, false)]
#[ignore = "slow"]
#[case::renamed_while_running(LeavesRunning, true)]
fn start_during_the_renames_brings_the_old_data_back(#[case] outsider: Outsider, #[case] has_wal_apart: bool) {
    let scene = Scene::prepare("3.6", RestoreOfServing, HostKind::Script, has_wal_apart);
    let cluster = &scene.fleet.cluster;
    let home = cluster.home();
    let (operation, args) = scene.command();
    let mut call = cluster.run_until_pause("prod", "intent install_data_dirs", operation, &args);

    // Only a rename has the option -inum.
    let hold = format!(
        "#!/bin/sh
         case \"$*\" in *infra[23]*-inum*)
             mktemp {0}/held.XXXXXX >/dev/null
             while [ -e {0}/hold ]; do sleep 0.1; done
         esac
         exec /usr/bin/find \"$@\"",
        home.display()
    );
    cluster.write_file("hold", "");
    write_program(&cluster.bin().join("find"), &hold);
    call.release();

    let count = |directory: &std::path::Path, prefix: &str| {
        let names = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name());
        names.filter(|name| name.to_string_lossy().starts_with(prefix)).count()
    };
    wait_until("one member has new data, and two wait", || {
        let counts = (count(scene.fleet.data_dir("infra1"), "member.aside-"), count(home, "held."));
        if counts == (1, 2) { Ok(()) } else { Err(format!("{counts:?}")) }
    });
    scene.start_and_write(&["infra2", "infra3"], outsider);
    std::fs::remove_file(home.join("hold")).unwrap();

    let result = call.finish();
    assert_eq!(result["error"]["code"], "stale_plan", "{result:#}");
    scene.fleet.wait_until_healthy();
    for name in MEMBERS {
        assert!(cluster.run_etcdctl_on(name, &["get", "/client/later"]).contains("acknowledged"), "{name}");
        let leftovers = ["member.", ".member."].map(|prefix| count(scene.fleet.data_dir(name), prefix));
        assert_eq!(leftovers, [0, 0], "{name} has more than its old data");
    }
    assert_eq!(scene.fleet.call("change list", json!({})).unwrap()[0]["state"], "undone");
}
