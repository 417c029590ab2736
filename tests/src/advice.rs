//! Injects a fault on real machines, and then does only what `Next:` says, as a stranger would.
//!
//! A case passes if three voters serve as one cluster with all keys, after at most three rounds and `profile init`. No
//! advice may repeat, or fail. `ETCDSH_ADVICE_CASES=WORD,WORD` selects the cases with one of these words in their names.

mod cases;
mod faults;
mod lab;
mod steps;

use std::sync::Mutex;

pub use cases::{AdviceCase, Supervisor, list_cases};
use lab::{AdviceLab, ClusterOutcome};
use steps::{AdviceStep, find_next, parse_steps};

const ROUNDS: usize = 3;
/// The lines of the first screen, at 120 columns.
const MAX_LINES: usize = 20;

/// Runs cases of one supervisor on several sets of machines at once, and returns a line for each that fails.
///
/// # Panics
/// A case has lost a key.
pub fn follow_advice(mut cases: Vec<AdviceCase>, labs: usize) -> Vec<String> {
    if let Ok(words) = std::env::var("ETCDSH_ADVICE_CASES") {
        cases.retain(|case| words.split(',').any(|word| case.to_string().contains(word)));
    }
    let Some(supervisor) = cases.first().map(|case| case.supervisor) else { return Vec::new() };

    let labs = labs.min(cases.len());
    let waiting = Mutex::new(cases.iter());
    let failures = Mutex::new(Vec::new());
    let work = || {
        let lab = AdviceLab::boot(supervisor);
        while let Some(case) = waiting.lock().ok().and_then(|mut rest| rest.next()) {
            let mut operator = Operator { lab: &lab, case, transcript: String::new(), is_lifted: false };
            let outcome = operator.follow();
            println!("==== {case}: {outcome:?}\n{}", operator.transcript);
            failures.lock().expect("a lock").extend(outcome.err().map(|why| format!("{case}: {why}")));
        }
    };

    let name = std::thread::current().name().unwrap_or_default().to_owned();
    std::thread::scope(|scope| {
        for _ in 0..labs {
            std::thread::Builder::new().name(name.clone()).spawn_scoped(scope, work).expect("a thread");
        }
    });

    let failures = failures.into_inner().expect("a lock");
    println!("{} of {} cases pass\n{}", cases.len() - failures.len(), cases.len(), failures.join("\n"));
    failures
}

/// The person at the first machine.
struct Operator<'o> {
    lab: &'o AdviceLab,
    case: &'o AdviceCase,
    transcript: String,
    is_lifted: bool,
}

impl Operator<'_> {
    fn follow(&mut self) -> Result<(), String> {
        self.lab.set_up(self.case);

        let screen = self.check();
        if self.case.victims == [1] {
            self.compare_with_rows(&screen)?;
        }
        let lines = screen.lines().count();
        self.follow_rounds(screen)?;
        if lines > MAX_LINES { Err(format!("the first screen has {lines} lines")) } else { Ok(()) }
    }

    fn follow_rounds(&mut self, mut screen: String) -> Result<(), String> {
        let mut followed: Vec<String> = Vec::new();
        let mut rounds = 0;
        while rounds < ROUNDS {
            let next = find_next(&screen).ok_or("there is no next step")?;
            if followed.contains(&next) {
                return Err("the advice repeats".to_owned());
            }

            let steps = parse_steps(&next);
            let has_lifted = self.lift_fault(&next);
            let dry_run = self.take_steps(&steps)?;
            followed.push(next);

            let is_only_profile = !has_lifted && steps.iter().any(AdviceStep::writes_profile) && steps.len() == 1;
            rounds += usize::from(!is_only_profile);
            if let Some(plan) = dry_run {
                screen = plan;
                continue;
            }

            match self.lab.wait_for_cluster(self.case, !is_only_profile) {
                ClusterOutcome::Serves => return Ok(()),
                ClusterOutcome::LacksKeys => panic!("{} has lost keys:\n{}", self.case, self.transcript),
                ClusterOutcome::Broken => screen = self.check(),
            }
        }
        Err(format!("the cluster does not serve after {ROUNDS} rounds"))
    }

    /// A script gets the next step in the first row.
    fn compare_with_rows(&self, screen: &str) -> Result<(), String> {
        let output = self.lab.try_run(1, &format!("{} -o json", self.case.check));
        let rows: serde_json::Value = serde_json::from_str(&output.stdout).unwrap_or_default();
        let is_missing = screen.contains("\nNext: ") && rows.is_array() && !rows[0]["next"].is_string();
        if is_missing { Err("the first row lacks the next step".to_owned()) } else { Ok(()) }
    }

    /// Several sets of machines can make a host too slow for the time limits of a check. It then advises a recovery,
    /// which tries the start once more, and fails while the fault remains.
    fn check(&mut self) -> String {
        let screen = self.run(1, self.case.check).unwrap_or_else(|screen| screen);

        let is_cut_short = screen.lines().any(|line| line.starts_with("warning: ") && line.contains("timed out"));
        if !is_cut_short {
            return screen;
        }
        self.run(1, &format!("{} --timeout 30s", self.case.check)).unwrap_or_else(|screen| screen)
    }

    /// Removes a cause that is beyond etcdsh's reach, once the advice names it.
    fn lift_fault(&mut self, next: &str) -> bool {
        let Some((cause, lift)) = self.case.fault.outside else { return false };
        if self.is_lifted || !next.contains(cause) {
            return false;
        }

        self.transcript += &format!("# {lift}\n");
        self.lab.run_on_all(&self.case.victims, lift);
        self.is_lifted = true;
        true
    }

    /// Returns the screen of a dry run, which has the next step in place of a check.
    fn take_steps(&mut self, steps: &[AdviceStep]) -> Result<Option<String>, String> {
        for step in steps {
            if step.line.ends_with("--dry-run") {
                let plan = self.run(1, &step.line).map(|plan| plan + "\nNext: run `etcdsh cluster recover`");
                return Ok(Some(plan.unwrap_or_else(|refusal| refusal)));
            }
            for machine in &step.machines {
                self.run(*machine, &step.line).map_err(|screen| format!("`{}` has failed: {screen}", step.line))?;
            }
        }
        Ok(None)
    }

    /// Returns all output, as an error unless the exit code is 0.
    fn run(&mut self, machine: usize, line: &str) -> Result<String, String> {
        let output = self.lab.try_run(machine, &format!("exec 2>&1; {line}"));
        self.transcript += &format!("node{machine}$ {line}\n{}", output.stdout);
        if output.status.success() { Ok(output.stdout) } else { Err(output.stdout) }
    }
}
