//! The terminal of Nushell, for screens, questions and `--watch`.

use std::io::IsTerminal;

use etcdsh_core::error::{CallInterrupted, Result};
use etcdsh_core::frontend::blocking::{OperationCall, OperationRunner};
use etcdsh_core::frontend::terminal::UserTerminal;
use etcdsh_core::output::display::{ScreenStyle, TextLayout};
use etcdsh_core::progress::ERASE_LINE;
use etcdsh_core::report::OperationOutput;
use nu_plugin::{EngineInterface, EvaluatedCall};
use nu_protocol::{PipelineData, Span, Value as NuValue};

use crate::log::read_env;
use crate::progress_output::write_stderr;
use crate::settings::wrap_shell_error;
use crate::syntax::translate_text;

/// Returns the style of screens.
pub fn choose_style() -> ScreenStyle<'static> {
    let is_plain = read_env("NO_COLOR").is_some_and(|value| !value.is_empty())
        || read_env("TERM").is_some_and(|value| value == "dumb");
    let colour = !is_plain && std::io::stderr().is_terminal();

    ScreenStyle {
        layout: TextLayout { width: Some(measure_terminal().0), colour, ..TextLayout::PLAIN },
        translate: &translate_text,
    }
}

/// Runs a call with the user's terminal, if there is one.
///
/// # Errors
/// The operation failed.
pub fn run_on_terminal(
    runner: &OperationRunner,
    engine: &EngineInterface,
    span: Span,
    call: OperationCall<'_>,
) -> Result<OperationOutput> {
    let terminal = UserTerminal {
        style: choose_style(),
        measure: &measure_terminal,
        write: &|text| write_stderr(&format!("{ERASE_LINE}{text}")),
        ask: &|question| ask_line(engine, question, span),
    };
    runner.run_call(OperationCall { terminal: std::io::stderr().is_terminal().then_some(terminal), ..call })
}

fn measure_terminal() -> (u16, u16) {
    let size = rustix::termios::tcgetwinsize(std::io::stderr()).map(|size| (size.ws_col, size.ws_row));
    size.ok().filter(|(width, height)| *width > 0 && *height > 0).unwrap_or((80, 24))
}

fn ask_line(engine: &EngineInterface, question: &str, span: Span) -> Result<String> {
    let Some(input) = engine.find_decl("input").map_err(wrap_shell_error)? else { return Ok(String::new()) };
    let call = EvaluatedCall::new(span).with_positional(NuValue::string(format!("{question} "), span));

    match engine.call_decl(input, call, PipelineData::empty(), true, false) {
        Ok(PipelineData::Value(NuValue::String { val, .. }, _)) => Ok(val),
        _ => Err(CallInterrupted.into()),
    }
}
