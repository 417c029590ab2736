//! The user's terminal, for the calls that ask a question or redraw their result.

use etcdsh_base::error::Result;
use etcdsh_base::screen::ResultScreen;
use etcdsh_base::value::Value;

use crate::output::display::ScreenStyle;

/// What a front end provides if it runs on a terminal.
#[derive(Clone, Copy)]
pub struct UserTerminal<'t> {
    pub style: ScreenStyle<'t>,
    /// Returns the columns and the lines.
    pub measure: &'t dyn Fn() -> (u16, u16),
    /// Writes to it, after erasing the progress line.
    pub write: &'t dyn Fn(&str),
    /// Shows a question, and reads the answer.
    pub ask: &'t dyn Fn(&str) -> Result<String>,
}

impl UserTerminal<'_> {
    /// Returns the style for the current width.
    pub(super) fn fit_style(&self) -> ScreenStyle<'_> {
        let mut style = self.style;
        style.layout.width = Some((self.measure)().0);
        style
    }

    pub(super) fn ask_about(&self, plan: &ResultScreen, question: &str) -> Result<String> {
        (self.write)(&(self.fit_style().format_screen(plan, &Value::Null, &[]) + "\n"));
        (self.ask)(question)
    }
}
