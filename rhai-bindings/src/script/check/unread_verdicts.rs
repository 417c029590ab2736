//! Warns of a check whose result nothing reads. On the command line its exit code would stop a script; in Rhai it does
//! not.

use etcdsh_core::codes::ErrorCode;
use etcdsh_core::frontend::fail_on::FAIL_ON;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::spec::OperationEffect;
use rhai::{Expr, Stmt};

use super::calls::CallSite;
use super::chains::find_last_position;
use super::flow::FlowChecker;
use super::types::ScriptType;

impl<'a> FlowChecker<'a> {
    /// Remembers a call that returns a bad verdict instead of throwing it. A change throws, and so does a check that
    /// waits.
    pub(super) fn note_verdict(&mut self, entry: &'static CatalogueEntry, site: &CallSite<'a>) {
        let has_option = |name| {
            let mut values = site.args.iter().map(|argument| &argument.value);
            values.any(|value| matches!(value, ScriptType::Map(options) if options.find_field(name).is_some()))
        };
        let waits = entry.spec.effect == OperationEffect::Reads && has_option("wait");

        let place = (self.script_index, site.pos);
        if !entry.has_verdict() || entry.has_dry_run() || waits || has_option(FAIL_ON) {
            self.traps.verdicts.remove(&place);
        } else {
            self.traps.verdicts.insert(place, entry.spec.to_identifier());
        }
    }

    /// Checks an expression whose value is not read.
    pub(super) fn inspect_unread_verdict(&mut self, expr: &Expr) {
        let pos = find_last_position(expr);
        let Some(function) = self.traps.verdicts.get(&(self.script_index, pos)) else { return };

        let problem = format!("the verdict of {function} is ignored");
        let help = format!(
            "{function} does not throw if it finds a problem: pass #{{ fail_on: \"error\" }}, or test its result"
        );
        self.report(ErrorCode::IGNORED_RESULT, problem, Some(help), pos);
    }

    /// Checks the last statement of a script. Without a semicolon, a verdict is the script's result.
    pub(super) fn inspect_last_statement(&mut self, last: &'a Stmt) {
        if let Stmt::Expr(expr) = last
            && matches!(**expr, Expr::Dot(..))
            && let Some(first) = find_last_position(expr).line()
        {
            let mut lines = (first..).map_while(|line| self.interpreter.sources.find_line(&self.script.source, line));
            if !lines.any(|line| line.trim_end().ends_with(';')) {
                return;
            }
        }

        self.inspect_unused(last, 0);
    }
}
