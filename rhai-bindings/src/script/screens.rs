//! Screens in Rhai. An unchanged result of an operation is shown as on the command line.

use std::io::{self, IsTerminal, Write};

use etcdsh_core::frontend::terminal::UserTerminal;
use etcdsh_core::output::display::{ScreenStyle, TextLayout};
use etcdsh_core::report::Column;
use etcdsh_core::screen::ResultScreen;
use etcdsh_core::value::Value;
use parking_lot::Mutex;
use rhai::Dynamic;

use crate::render::rhai_syntax::translate_text;
use crate::script::session::ScriptSession;
use crate::script::value::{from_dynamic, to_dynamic};
use crate::terminal::measure_terminal;
use crate::terminal::secret_input::ask_line;

/// What the user of a script sees, and has agreed to.
#[derive(Debug, Clone, Copy)]
pub struct ScriptAudience {
    /// The value of the script is shown as a screen.
    pub sees_results: bool,
    /// Each change says what it did, on standard error.
    pub reports_changes: bool,
    /// Destructive changes are confirmed in advance.
    pub has_confirmed: bool,
}

/// The last result that had a screen.
#[derive(Default)]
pub struct LastScreen(Mutex<Option<(ResultScreen, Value, &'static [Column])>>);

impl LastScreen {
    pub(super) fn keep(&self, screen: ResultScreen, value: Value, columns: &'static [Column]) {
        *self.0.lock() = Some((screen, value, columns));
    }

    /// Formats the screen, if a value is its result. That works once, so `ans` shows the fields.
    pub fn format_once(&self, shown: &Dynamic, layout: TextLayout) -> Option<String> {
        let (screen, value, columns) = self.0.lock().take()?;
        if from_dynamic(&to_dynamic(value.clone())) != from_dynamic(shown) {
            return None;
        }

        Some(ScreenStyle { layout, translate: &translate_text }.format_screen(&screen, &value, columns))
    }
}

/// Runs a call with the user's terminal, if there is one.
pub fn lend_terminal<T>(
    session: &ScriptSession,
    style: ScreenStyle<'_>,
    call: impl FnOnce(Option<UserTerminal<'_>>) -> T,
) -> T {
    let terminal = UserTerminal {
        style,
        measure: &measure_terminal,
        write: &|text| _ = write!(io::stderr(), "{}{text}", etcdsh_core::progress::ERASE_LINE),
        ask: &|question| ask_line(&session.interrupt, question, ""),
    };

    let has_terminal = io::stdin().is_terminal() && io::stderr().is_terminal();
    call(has_terminal.then_some(terminal))
}
