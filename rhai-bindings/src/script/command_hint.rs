//! Help for a command in the syntax of the command line that stands in Rhai code, such as the body of a loop.

use etcdsh_core::frontend::text_commands::TextCommand;

use crate::render::rhai_syntax::format_call;

/// Returns the Rhai call for the statement around a syntax error, which is between these two parts of its line.
pub(super) fn suggest_rhai_call(before: &str, rest: &str) -> Option<String> {
    let start = before.rsplit(['{', '}', ';', '|', '=']).next()?;
    let end = rest.split(['{', '}', ';', ')']).next()?;
    let statement = format!("{start}{end}");
    let statement = statement.trim().trim_start_matches("etcdsh ").trim_start_matches("etcd ");

    let command = TextCommand::parse(statement)?;
    let mut call = format_call(command.entry?, &command.arguments);
    for word in statement.split([' ', ',', '"']) {
        if let Some(expression) = word.strip_prefix('$') {
            call = call.replace(&format!("{word:?}"), expression);
        }
    }

    Some(format!("in Rhai code, write the command as a call: `{call}`"))
}
