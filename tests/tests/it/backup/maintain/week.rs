//! A week of `maintain` in fast motion. Its backups and its state share a disk that fills up, members fail, and its
//! clock jumps.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::path::Path;

use etcdsh_tests::{TestCluster, is_full_run, shared_runner, without_tls};

use super::*;

/// A library that moves the wall clock of a program by `CLOCK_SHIFT` seconds.
const CLOCK_LIBRARY: &str = r#"
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
    long failed = syscall(SYS_clock_gettime, clock, time);
    if (!failed && clock == CLOCK_REALTIME) time->tv_sec += atol(getenv("CLOCK_SHIFT"));
    return failed;
}
"#;

#[derive(Debug, Clone, Copy)]
enum WeekEvent {
    Nothing,
    Kill(&'static [&'static str]),
    StartAll,
    FillDisk,
    FreeDisk,
    /// The clock is wrong by these hours from now on.
    Jump(i64),
}
use WeekEvent::*;

/// The hours in which something happens, with all news of that run. The members keep the real time, so their clocks
/// look wrong.
const WEEK: &[(i64, WeekEvent, &[&str])] = &[
    (0, Nothing, &[]),
    (1, Nothing, &["new clock_off"]),
    (10, Kill(&["infra3"]), &["new member_unhealthy infra3", "new no_tolerance"]),
    (11, Nothing, &[]),
    (20, StartAll, &["ended member_unhealthy infra3", "ended no_tolerance"]),
    (40, FillDisk, &["new backup_failed"]),
    (41, Nothing, &[]),
    (50, FreeDisk, &["ended backup_failed"]),
    (
        70,
        Kill(&["infra2", "infra3"]),
        &["new member_unhealthy infra2", "new member_unhealthy infra3", "new member_waiting infra1", "new no_quorum"],
    ),
    (75, Kill(&["infra1"]), &["new backup_failed"]),
    (
        80,
        StartAll,
        &[
            "ended backup_failed",
            "ended member_unhealthy infra2",
            "ended member_unhealthy infra3",
            "ended member_waiting infra1",
            "ended no_quorum",
        ],
    ),
    (100, Jump(365 * 24), &[]),
    (104, Jump(-48), &[]),
    (130, Jump(0), &[]),
    (168, Jump(-168), &["ended clock_off"]),
];

/// A machine with a small disk, in a namespace that ends with its input.
struct SmallMachine {
    home: TestHome,
    namespace: Child,
}

impl SmallMachine {
    fn start(cluster: &TestCluster) -> Self {
        etcdsh_tests::require_mounts();
        let home = TestHome::new();
        let rules = format!(
            "keep_last = 2\nkeep_daily = 12\ndefrag = \"db_free > 1MB\"\netcd = {:?}",
            cluster.tools.program("etcd")
        );
        home.write_file("config/etcdsh/config.toml", &format_profile(cluster, "prod", "~/state/backups", &rules));
        home.write_file("clock.c", CLOCK_LIBRARY);
        let compiled =
            ProgramOutput::run(home.command("cc".into()).args(["-shared", "-fPIC", "-o", "clock.so", "clock.c"]));
        assert!(compiled.status.success(), "{compiled:?}");
        let mut command = home.command("unshare".into());
        command.args(["-rm", "sh", "-c", "mkdir state && mount -t tmpfs -o size=1g none state && echo ready && cat"]);
        let mut namespace = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let is_ready = BufReader::new(namespace.stdout.take().unwrap()).lines().next().is_some();
        assert!(is_ready, "the disk is not mounted");
        SmallMachine { home, namespace }
    }

    fn build_command(&self) -> Command {
        let mut command = self.home.command("nsenter".into());
        command
            .args(["-t", &self.namespace.id().to_string(), "-U", "-m", "--preserve-credentials", "env", "-C"])
            .arg(self.home.path());
        command
    }

    fn run_shell(&self, line: &str) -> String {
        let output = ProgramOutput::run(self.build_command().args(["sh", "-c", line]));
        assert!(output.status.success(), "{line}: {output:?}");
        output.stdout
    }

    fn run_etcdsh(&self, hours: i64, line: &str) -> ProgramOutput {
        let mut command = self.build_command();
        command
            .arg(format!("LD_PRELOAD={}/clock.so", self.home.path().display()))
            .arg(format!("CLOCK_SHIFT={}", hours * 3600));
        ProgramOutput::run(command.arg(find_program("etcdsh")).args(line.split_whitespace()))
    }

    fn list_backups(&self) -> BTreeSet<String> {
        self.run_shell("ls state/backups").lines().filter(|name| name.ends_with(".db")).map(str::to_owned).collect()
    }
}

/// What the next run has to cope with.
#[derive(Default)]
struct WeekState {
    down: usize,
    is_full: bool,
    clock_error: i64,
}

fn apply_event(cluster: &TestCluster, machine: &SmallMachine, state: &mut WeekState, event: WeekEvent) {
    match event {
        Nothing => {}
        Kill(members) => {
            cluster.kill(members);
            state.down += members.len();
        }
        StartAll => {
            shared_runner().block_on(cluster.sandbox.restart(None, Duration::from_secs(120))).unwrap();
            state.down = 0;
        }
        FillDisk => drop(machine.run_shell("mount -o remount,size=64m state && ! cat /dev/zero > state/fill")),
        FreeDisk => drop(machine.run_shell("rm state/fill && mount -o remount,size=1g state")),
        Jump(hours) => state.clock_error = hours,
    }
    state.is_full = matches!(event, FillDisk) || (state.is_full && !matches!(event, FreeDisk));
    if state.down == 3 {
        return;
    }
    wait_until("the members have noticed", || {
        let view = cluster.observe().map_err(|error| error.to_single_line())?;
        let serving = view.members.iter().filter(|member| member.is_serving()).count();
        let has_leader =
            view.members.iter().any(|member| member.known_status().is_some_and(|status| status.leader.is_some()));
        let is_settled = if state.down < 2 { serving == 3 - state.down } else { !has_leader };
        if is_settled { Ok(()) } else { Err(format!("{serving} serve")) }
    });
}

/// Leaves free pages in the databases.
fn fragment_databases(cluster: &TestCluster) {
    for _ in 0..2 {
        cluster.run_etcdctl_with_input(&["put", "big"], &"x".repeat(1_200_000)).unwrap();
    }
    cluster.run_etcdctl(&["del", "big"]);
    cluster.call("compact", serde_json::json!({"keep": 0})).unwrap();
}

fn list_news(report: &Json) -> Vec<String> {
    let members = report["news"].as_array().unwrap().iter().map(|row| row["member"].as_str().unwrap_or_default());
    let news = list_pairs(&report["news"], "state", "code").into_iter().zip(members);
    BTreeSet::from_iter(news.map(|(change, member)| format!("{change} {member}").trim_end().to_owned()))
        .into_iter()
        .collect()
}

/// Runs each hour with `cargo xtask test --full`, and else only in those that are listed.
#[test]
#[ignore = "slow"]
fn week_reports_each_problem_once_and_loses_no_backup() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let machine = SmallMachine::start(&cluster);
    let mut state = WeekState::default();
    let mut last_of_day = BTreeMap::new();
    let mut drills = Vec::new();
    let mut defrags = 0;
    let mut written = 0;
    for hour in 0..=168 {
        let listed = WEEK.iter().find(|(at, ..)| *at == hour).map(|(_, event, news)| (*event, *news));
        let Some((event, news)) = listed.or(is_full_run().then_some((Nothing, &[]))) else { continue };
        if hour == 10 {
            fragment_databases(&cluster);
        }
        apply_event(&cluster, &machine, &mut state, event);
        if state.down < 2 {
            cluster.run_etcdctl(&["put", "hour", &hour.to_string()]);
            written = hour;
        }
        let before = (hour > 0).then(|| machine.list_backups());
        let output = machine.run_etcdsh(hour + state.clock_error, "maintain --profile prod -o json");
        let report = parse_report(&output);
        let is_sick = state.down > 0 || state.is_full;
        assert_eq!(list_news(&report), news, "hour {hour}: {report}");
        let code =
            [(is_sick, 4), (hour % 168 > 0, 3)].into_iter().find(|(applies, _)| *applies).map_or(0, |(_, code)| code);
        assert_eq!(output.status.code(), Some(code), "hour {hour}: {report}");
        let steps = list_steps(&report);
        assert!(!is_sick || steps[2] == "defrag skipped", "hour {hour}: {report}");
        defrags += usize::from(steps[2] == "defrag done");
        drills.extend((steps[3] == "drill done").then_some(hour));
        if state.is_full || state.down == 3 {
            assert_eq!((steps[0].as_str(), Some(machine.list_backups())), ("backup failed", before), "hour {hour}");
            continue;
        }
        let saved = report["steps"][0]["detail"].as_str().unwrap().split([' ', ';']).nth(1).unwrap();
        let name = Path::new(saved).file_name().unwrap().to_str().unwrap().to_owned();
        let day = name.split(['-', 'T']).nth(1).unwrap().to_owned();
        last_of_day.insert(day, (saved.to_owned(), written));
    }
    assert!(defrags >= 1, "the free pages are still there");
    assert_eq!(drills, [0, 100, 104, 168], "after a week, and after a drill that is dated in the future");
    for (day, (path, hour)) in &last_of_day {
        let output = machine.run_etcdsh(0, &format!("get hour --db {path} -o raw"));
        assert_eq!(output.stdout, hour.to_string(), "the last backup of {day}: {output:?}");
    }
    assert!(machine.list_backups().len() <= 2 * last_of_day.len() + 4, "{:?}", machine.list_backups());
}
