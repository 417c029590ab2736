//! `fail_on` in Nushell and Rhai. It turns the verdict that decides the exit code of the command line into an error.

use etcdsh_base::args::{ParamList, from_value};
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::report::OperationOutput;
use etcdsh_base::result_level::ResultLevel;
use etcdsh_base::screen::{ResultScreen, ScreenPart};
use etcdsh_base::value::{Record, Value};
use etcdsh_observe::call::operation::CatalogueEntry;
use etcdsh_observe::call::spec::OperationEffect;

use crate::output::multi_cluster::overview::describe_problems;
use crate::output::multi_cluster::{choose_shape, has_failure};

pub const FAIL_ON: &str = "fail_on";

etcdsh_base::choice! {
    /// The lowest severity at which a call fails.
    pub enum FailThreshold {
        Warning = "warning",
        Error = "error",
        Never = "never",
    }
}

etcdsh_base::args! {
    pub struct FailOnArgs() {
        /// Fail if the result has this severity or a higher one. By default, a bad result is returned like a good one,
        /// except that of a change on multiple clusters.
        fail_on: Option<FailThreshold>,
    }
}

/// Returns the parameters of an operation in Nushell and Rhai.
pub fn list_script_params(entry: &CatalogueEntry) -> ParamList {
    if entry.has_verdict() { entry.param_list.with_front_end::<FailOnArgs>() } else { entry.param_list }
}

/// What one call demands of its verdict.
pub struct VerdictDemand {
    entry: &'static CatalogueEntry,
    is_multi_cluster: bool,
    threshold: FailThreshold,
}

impl VerdictDemand {
    /// Takes `fail_on` out of the arguments of a call. A preview is a dry run that the real run of a script makes too.
    ///
    /// # Errors
    /// Its value is invalid.
    pub fn take_from(
        args: &mut Record,
        entry: &'static CatalogueEntry,
        is_multi_cluster: bool,
        is_preview: bool,
    ) -> Result<Self> {
        let given = if entry.has_verdict() { args.remove(FAIL_ON) } else { None };
        let threshold = match given {
            // On one cluster, the same failure would be an error.
            None if is_multi_cluster && entry.spec.effect != OperationEffect::Reads && !is_preview => {
                FailThreshold::Error
            }
            None => FailThreshold::Never,
            Some(value) => from_value(value).map_err(|bad| bad.for_argument(FAIL_ON))?,
        };

        Ok(VerdictDemand { entry, is_multi_cluster, threshold })
    }

    /// Checks the result of the call.
    ///
    /// # Errors
    /// Its verdict reaches the threshold, or one of multiple clusters has failed.
    pub fn check_output(&self, output: &OperationOutput, screen: Option<&ResultScreen>) -> Result<()> {
        let OperationOutput::Value(report) = output else { return Ok(()) };
        let lowest = match self.threshold {
            FailThreshold::Warning => ResultLevel::Warning,
            FailThreshold::Error => ResultLevel::Error,
            FailThreshold::Never => return Ok(()),
        };

        let level = ResultLevel::of_result(choose_shape(self.entry, self.is_multi_cluster).columns(), report);
        if level < Some(lowest) && !(self.is_multi_cluster && has_failure(report)) {
            return Ok(());
        }

        let screen = match screen {
            _ if self.is_multi_cluster => ResultScreen::new(describe_problems(self.entry, report, lowest))
                .with_next(Some("to get the rows of all clusters as the result, pass `--fail-on never`".to_owned())),
            Some(screen) => screen.clone(),
            None => ResultScreen::new(format!("{} has found a problem", self.entry.spec.name))
                .with_next(Some("repeat the call without the option to fail, to see its whole result".to_owned())),
        };
        Err(BadVerdict { screen, report: report.clone() }.into())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{}", screen.answer)]
#[info(code = "bad_verdict", outcome = describe_causes(screen), report = report.clone())]
#[help(screen.next.clone())]
struct BadVerdict {
    screen: ResultScreen,
    report: Value,
}

/// Returns what explains the answer of a screen.
fn describe_causes(screen: &ResultScreen) -> Option<String> {
    let mut lines = Vec::new();
    for part in &screen.parts {
        match part {
            ScreenPart::Line(line) | ScreenPart::Abridged(line) => lines.push(line.clone()),
            ScreenPart::Items(items) => {
                lines.extend(items.iter().map(|item| format!("{}  {}", item.labels.join(" "), item.text)));
            }
            ScreenPart::Verbatim(_) | ScreenPart::Columns(_) | ScreenPart::Table(_) => {}
        }
    }

    (!lines.is_empty()).then(|| etcdsh_base::units::escape_text(&lines.join("\n")))
}
