//! Carries out the steps of a sequence, and checks its rules.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::process::Command;

use etcdsh_core::args::Kind;
use etcdsh_core::catalogue::find_entry;
use etcdsh_core::event::OperationEvent;
use etcdsh_core::value::Record;
use etcdsh_tests::load::SteadyClient;
use etcdsh_tests::{
    CrashOutcome, LONG_TIMEOUT, PausedCall, TestCaller, TestCluster, run_command, wait_until, wait_until_within,
    without_tls,
};
use serde_json::{Value as Json, json};

use crate::fixtures::terminal::TestTerminal;

const PROFILE: &str = "prod";
/// The number of failed puts that outlasts an election.
const FAILED_PUTS: usize = 45;
/// The number of printed commands that has to be enough.
const MAX_ADVICE: usize = 4;

enum WaitingCommand {
    AtPrompt(TestTerminal),
    AtEvent(PausedCall),
}

struct SequenceScene<'s> {
    cluster: &'s TestCluster,
    operators: [&'s TestCaller; 2],
    client: SteadyClient,
    /// The keys that an override has given up, or that no disk may have.
    given_up: BTreeSet<String>,
    crashed_run: String,
    /// The report or the error of the last command.
    last_result: Json,
    waiting: Option<WaitingCommand>,
    has_quorum: bool,
}

/// Returns an operator of the same hosts who has no journal.
pub(super) fn make_second_operator(cluster: &TestCluster) -> TestCaller {
    let other = TestCaller::new();
    std::fs::create_dir_all(&other.dirs.state).unwrap();
    std::os::unix::fs::symlink(cluster.dirs.sandbox_dir(), other.dirs.sandbox_dir()).unwrap();
    other
}

pub(super) fn run_sequence(version: &str, line: &str) {
    eprintln!("etcd {version}: {line}");
    let cluster = TestCluster::start(version, without_tls(3));
    let other = make_second_operator(&cluster);

    let mut scene = SequenceScene {
        cluster: &cluster,
        operators: [&cluster.caller, &other],
        client: SteadyClient::start(&cluster.profile()),
        given_up: BTreeSet::new(),
        crashed_run: String::new(),
        last_result: Json::Null,
        waiting: None,
        has_quorum: true,
    };
    assert!(scene.wait_for_write());
    for step in line.split("; ").chain(["A follow", "B follow"]) {
        eprintln!("{step}");
        scene.run_step(step);
    }
    scene.check_writes();
}

impl SequenceScene<'_> {
    fn run_step(&mut self, step: &str) {
        let (word, rest) = step.split_once(' ').unwrap_or((step, ""));
        match word {
            "A" => self.run_as(self.operators[0], rest),
            "B" => self.run_as(self.operators[1], rest),
            "said" => assert!(self.last_result.to_string().contains(rest), "{:#}", self.last_result),
            "continue" => {
                let waiting = self.waiting.take().unwrap();
                self.keep_quorum(|| waiting.finish());
            }
            fault => self.cause_fault(fault, &rest.split(' ').collect::<Vec<_>>()),
        }
    }

    fn run_as(&mut self, operator: &TestCaller, text: &str) {
        self.write_profile(operator, text.ends_with("& prompt"));
        if text == "follow" {
            self.follow_health(operator);
        } else if text == "retry" {
            if let Some(command) = self.find_remedy() {
                assert_eq!(self.run_line(operator, &command, None), "ok", "{:#}", self.last_result);
            }
        } else if let Some((line, event)) = text.split_once(" & ") {
            self.waiting = Some(WaitingCommand::start(operator, line, event));
        } else if let Some((line, event)) = text.split_once(" @ ") {
            assert_eq!(self.run_line(operator, line, Some(event)), "crashed", "{:#}", self.last_result);
            let runs = operator.call(&self.cluster.profile(), "change list", json!({})).unwrap();
            self.crashed_run = runs[0]["id"].as_str().unwrap().to_owned();
        } else if let Some((line, expected)) = text.split_once(" => ") {
            assert_eq!(self.run_line(operator, line, None), expected, "{:#}", self.last_result);
        } else {
            self.run_line(operator, text, None);
        }
    }

    fn write_profile(&self, operator: &TestCaller, confirms: bool) {
        let endpoints: Vec<_> = self.cluster.profile().endpoints.iter().map(ToString::to_string).collect();
        let backups = self.cluster.home().join("backups");
        std::fs::create_dir_all(&backups).unwrap();
        operator.test_home().write_config(&format!(
            "[profiles.{PROFILE}]\nendpoints = {endpoints:?}\nconfirm = {confirms}\nbackups = {backups:?}\n\
             hosts = {{ driver = 'sandbox', sandbox = 'sandbox' }}\n"
        ));
    }

    /// Returns ok, not_ok, crashed, or the code of the error.
    fn run_line(&mut self, operator: &TestCaller, line: &str, crash: Option<&str>) -> String {
        let line = line
            .replace(" RUN", &format!(" {}", self.crashed_run))
            .replace(" URL", &format!(" {}", self.cluster.find_free_peer_url()))
            .replace(" BACKUPS", &format!(" {}/backups", self.cluster.home().display()));
        let (operation, args) = parse_command(&line);
        let run = || operator.test_home().run_until_crash(PROFILE, crash.as_slice(), Some(1), &operation, &args);

        let has_override = line.contains("--allow");
        let outcome = if has_override { run() } else { self.keep_quorum(run) };
        if has_override && !matches!(outcome, CrashOutcome::Failed { .. }) {
            self.given_up.extend(self.client.list_puts().into_iter().map(|put| put.key));
        }
        self.has_quorum = self.wait_for_write();

        let (ending, result) = match outcome {
            CrashOutcome::Crashed => ("crashed".to_owned(), Json::Null),
            CrashOutcome::Completed { report, .. } if report["ok"] == false => ("not_ok".to_owned(), report),
            CrashOutcome::Completed { report, .. } => ("ok".to_owned(), report),
            CrashOutcome::Failed { error, .. } => (error["code"].as_str().unwrap().to_owned(), error),
        };
        eprintln!("  {line}: {ending} {}", result.get("help").unwrap_or(&result["summary"]));
        self.last_result = result;
        ending
    }

    /// Checks that a quorum, if there is one, runs during some work and serves afterwards.
    fn keep_quorum<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        if !self.has_quorum {
            return work();
        }

        let result = std::thread::scope(|scope| {
            let worker = scope.spawn(work);
            wait_until_within(LONG_TIMEOUT * 10, "the command ends", || {
                assert!(self.list_running().len() >= 2, "the command has stopped the quorum");
                if worker.is_finished() { Ok(()) } else { Err(String::new()) }
            });
            worker.join().unwrap()
        });
        wait_until("the quorum serves", || if self.wait_for_write() { Ok(()) } else { Err(String::new()) });
        result
    }

    fn list_running(&self) -> Vec<String> {
        let rows = self.cluster.sandbox.member_rows().unwrap().into_iter();
        rows.filter(|row| row.pid.is_some()).map(|row| row.name).collect()
    }

    /// Waits until the client has made a new write. Returns false if there is no quorum for it.
    fn wait_for_write(&self) -> bool {
        let earlier = self.client.list_puts().len();
        wait_until("the client has tried to write", || {
            let puts = self.client.list_puts().split_off(earlier);
            let is_written = puts.iter().any(|put| put.acknowledged_by.is_some());
            let is_down = puts.len() > FAILED_PUTS || self.list_running().len() < 2;
            if is_written || is_down { Ok(is_written) } else { Err(format!("{puts:?}")) }
        })
    }

    fn list_acknowledged(&self) -> BTreeSet<String> {
        let puts = self.client.list_puts().into_iter();
        puts.filter(|put| put.acknowledged_by.is_some()).map(|put| put.key).collect()
    }

    fn cause_fault(&mut self, fault: &str, names: &[&str]) {
        if fault == "wipe" && names.len() > 1 {
            self.kill_majority(names);
        }

        for name in names {
            let data = self.cluster.member(name).data_dir().join("member");
            let image = self.cluster.home().join(name);
            if fault != "copy" && self.list_running().iter().any(|running| running == name) {
                self.cluster.kill(&[name]);
            }

            match fault {
                "kill" => {}
                "wipe" => std::fs::remove_dir_all(data).unwrap(),
                "revert" => std::fs::remove_dir_all(&data).and_then(|()| std::fs::rename(image, data)).unwrap(),
                "copy" => {
                    self.cluster.pause(name);
                    run_command(Command::new("cp").arg("-a").args([data, image]), "").unwrap();
                    self.cluster.resume(name);
                    self.cluster.use_long_timeout();
                    self.cluster.wait_until_serving(&[name]);
                }
                unknown => panic!("there is no step {unknown:?}"),
            }
        }
        self.has_quorum = self.wait_for_write();
    }

    /// Kills members, and gives up the writes that only they may have.
    fn kill_majority(&mut self, names: &[&str]) {
        let mut kept = BTreeSet::new();
        if let Some(survivor) = self.list_running().iter().find(|name| !names.contains(&name.as_str())) {
            kept = self.read_keys(survivor);
        }

        self.cluster.kill(names);
        self.given_up.extend(self.client.list_puts().into_iter().map(|put| put.key).filter(|key| !kept.contains(key)));
    }

    fn read_keys(&self, member: &str) -> BTreeSet<String> {
        let listing = self.cluster.run_etcdctl_on(member, &["get", "--prefix", "/client/", "--keys-only"]);
        listing.lines().map(str::to_owned).collect()
    }

    fn find_remedy(&self) -> Option<String> {
        find_command(self.last_result["help"].as_str()?)
    }

    fn follow_health(&mut self, operator: &TestCaller) {
        for _ in 0..MAX_ADVICE {
            let Some(command) = ask_health(operator) else { break };
            self.run_line(operator, &command, None);
            if let Some(remedy) = self.find_remedy() {
                assert!(!remedy.contains("--allow"), "{:#}", self.last_result);
                self.run_line(operator, &remedy, None);
            }
        }
        assert_eq!(ask_health(operator), None);

        let members = self.cluster.run_etcdctl(&["member", "list"]);
        let is_voter = |line: &str| line.contains(", started, ") && line.ends_with("false");
        assert!(members.lines().count() == 3 && members.lines().all(is_voter), "{members}");
    }

    fn check_writes(&mut self) {
        self.client.stop();
        let expected = &self.list_acknowledged() - &self.given_up;
        assert!(!expected.is_empty());

        for member in self.cluster.sandbox.members().unwrap() {
            let lost = &expected - &self.read_keys(member.name());
            assert!(lost.is_empty(), "{} lacks {lost:?}", member.name());
        }
    }
}

impl WaitingCommand {
    fn start(operator: &TestCaller, line: &str, event: &str) -> Self {
        let home = operator.test_home();
        if event == "prompt" {
            let mut command = home.etcdsh_command();
            let terminal = TestTerminal::start(command.args(line.split(' ')).args(["--profile", PROFILE]), 60, 120);
            terminal.wait_for_text("to continue");
            return WaitingCommand::AtPrompt(terminal);
        }

        let (operation, args) = parse_command(line);
        WaitingCommand::AtEvent(home.run_until_pause(PROFILE, event, &operation, &args))
    }

    fn finish(self) {
        match self {
            WaitingCommand::AtPrompt(mut terminal) => {
                terminal.type_in(&format!("{PROFILE}\r"));
                let code = terminal.wait_for_exit();
                let screen = terminal.read_screen();
                assert!(code == 0 || screen.contains("stale_plan"), "{screen}");
            }
            WaitingCommand::AtEvent(call) => {
                let result = call.finish();
                assert!(result["error"].is_null(), "{result:#}");
            }
        }
    }
}

/// Returns the command in the next step of `health`, or else in a warning.
fn ask_health(operator: &TestCaller) -> Option<String> {
    let advice = RefCell::new(Vec::new());
    let collect = |event: &OperationEvent| match event {
        OperationEvent::Screen(screen) => advice.borrow_mut().insert(0, screen.next.clone().unwrap_or_default()),
        OperationEvent::Warning { message } => advice.borrow_mut().push(message.clone()),
        _ => {}
    };
    let profile = operator.profile(&[("profile", PROFILE)]).unwrap();
    operator.call_for_value_with_events(&profile, "health", Record::new(), &collect).unwrap();

    let advice = advice.into_inner();
    eprintln!("  health: {advice:?}");
    advice.iter().find_map(|text| find_command(text))
}

/// Finds the first command in a message that changes something, or whose dry run is suggested.
fn find_command(message: &str) -> Option<String> {
    let changes = |quoted: &&str| {
        let name = quoted.split(' ').take(2).collect::<Vec<_>>().join(" ");
        find_entry(&name).is_some_and(|entry| entry.has_dry_run())
    };
    message.split('`').skip(1).step_by(2).find(changes).map(|command| command.replace(" --dry-run", ""))
}

/// Converts a command line to an operation and its arguments. Only the first parameter may be positional.
fn parse_command(line: &str) -> (String, Json) {
    let words = shell_words::split(line).unwrap();
    let (length, entry) =
        (1..=words.len()).rev().find_map(|at| Some((at, find_entry(&words[..at].join(" "))?))).unwrap();

    let mut args = json!({});
    let mut rest = words[length..].iter().peekable();
    while let Some(word) = rest.next() {
        let Some(name) = word.strip_prefix("--").map(|flag| flag.replace('-', "_")) else {
            args[entry.all_params().next().unwrap().name] = json!(word);
            continue;
        };

        let is_list = entry.all_params().any(|param| param.name == name && matches!(param.kind, Kind::List(_)));
        args[name] = match rest.next_if(|value| !value.starts_with("--")) {
            None => json!(true),
            Some(value) if is_list => value.split(',').collect(),
            Some(value) => value.parse::<i64>().map_or(json!(value), Json::from),
        };
    }

    args.as_object_mut().unwrap().remove("profile");
    (entry.spec.name.to_owned(), args)
}
