//! Converts errors of core into Nushell errors.

use std::path::PathBuf;

use etcdsh_core::error::Error;
use etcdsh_core::message::split_at_code;
use etcdsh_core::output::multi_cluster::describe_cluster_row;
use etcdsh_core::value::Value;
use itertools::Itertools;
use nu_protocol::{LabeledError, ShellError};

use crate::call::ArgumentSpans;
use crate::progress_output::read_terminal_width;
use crate::syntax::translate_text;

/// The columns that Nushell uses beside the text of a help.
const HELP_MARGIN: usize = 10;

/// Converts an error of core into a Nushell error with a label on the argument at fault. An error that came from
/// Nushell, such as from a closure or the configuration, is returned unchanged.
pub fn to_labeled_error(error: Error, spans: &ArgumentSpans) -> LabeledError {
    let data = list_change_data(&error);

    let mut labeled = to_prompt_error(error, spans);
    labeled.inner.extend(data.into_iter().map(ShellError::from));
    labeled
}

/// Converts an error that no `catch` can read. It has no data, which Nushell would draw as further errors.
pub fn to_prompt_error(error: Error, spans: &ArgumentSpans) -> LabeledError {
    let (native, error) = error.split_native::<ShellError>();
    let mut labeled = match native {
        Some(native) => with_change_report(native, error, spans),
        None => label_core_error(&error, spans),
    };

    if let Some(width) = read_terminal_width() {
        let room = width.saturating_sub(HELP_MARGIN);
        labeled.help = labeled.help.map(|help| keep_commands_copyable(&help, room));
    }
    labeled
}

/// Gives each command with a hyphen lines of its own, because Nushell would break a flag or an ID there. A command that
/// needs several lines is put in parentheses, in which it can be pasted.
fn keep_commands_copyable(text: &str, room: usize) -> String {
    let mut result = String::new();
    let mut rest = text;

    while let Some((before, command, after)) = split_at_code(rest) {
        if !command.starts_with("etcd ") || !command.contains('-') {
            result.extend([before, "`", command, "`"]);
            rest = after;
            continue;
        }

        result.extend([before.trim_end(), "\n", &wrap_command(command, room), "\n"]);
        rest = after.trim_start_matches(['.', ',', ';', ' ', '\n']);
    }

    format!("{result}{rest}").trim().to_owned()
}

fn wrap_command(command: &str, room: usize) -> String {
    if command.len() <= room { command.to_owned() } else { format!("({})", command.replace(" --", "\n --")) }
}

/// Adds the state of the interrupted change to a Nushell error.
fn with_change_report(native: ShellError, mut error: Error, spans: &ArgumentSpans) -> LabeledError {
    let mut labeled = match native {
        ShellError::LabeledError(own) => *own,
        native => native.into(),
    };
    labeled.msg = error.prefix_situation(&labeled.msg);
    error.take_situation();

    if error.partial_report().is_some() {
        let stopped = label_core_error(&error, spans);
        let help: Vec<String> = labeled.help.take().into_iter().chain([stopped.msg]).chain(stopped.help).collect();
        labeled.help = Some(help.join("\n"));
    }
    labeled
}

/// Returns the refusals, the rows of multiple clusters and the ID of a change as inner errors, because a Nushell error
/// has no field for data.
fn list_change_data(error: &Error) -> Vec<LabeledError> {
    let text = |record: &Value, name| record.as_record()?.get(name)?.as_text().map(str::to_owned);
    let to_refusal = |row: &Value| {
        let (message, code) = match describe_cluster_row(row) {
            Some(of_cluster) => of_cluster,
            None => (text(row, "message")?, text(row, "code")?),
        };
        Some(LabeledError::new(translate_text(&message)).with_code(qualify_code(&code)))
    };

    let Some(report) = error.partial_report() else { return Vec::new() };
    let refusals = match report.as_record() {
        Some(fields) => fields.get("refusals"),
        None => Some(&report),
    };
    let refusals = match refusals {
        Some(Value::List(refusals)) => refusals.as_slice(),
        _ => &[],
    };
    let mut data: Vec<_> = refusals.iter().filter_map(to_refusal).collect();

    if let Some(journal) = text(&report, "journal").map(PathBuf::from)
        && let Some(id) = journal.file_stem().and_then(|stem| stem.to_str())
    {
        data.push(LabeledError::new(id).with_code("etcd::change_id"));
    }
    data
}

fn label_core_error(error: &Error, spans: &ArgumentSpans) -> LabeledError {
    let (label, span) = match error.argument_name().and_then(|argument| spans.find_span(argument)) {
        Some(span) => ("passed here", span),
        None => ("in this call", spans.head_span()),
    };
    let message = translate_text(&error.to_string());
    let mut labeled = LabeledError::new(&message).with_code(qualify_code(error.code())).with_label(label, span);

    let help = error.help().into_iter().chain(error_details(error, &message)).join("\n");
    let help = translate_text(&help);

    // Transport errors often repeat their cause, and so do the steps of a change.
    let is_repeated = |cause: &String| message.contains(cause) || help.contains(cause);
    let causes = error.cause_messages().into_iter().map(|cause| translate_text(&cause));
    for cause in causes.filter(|cause| !is_repeated(cause)) {
        labeled = labeled.with_inner(LabeledError::new(cause));
    }

    if help.is_empty() { labeled } else { labeled.with_help(help) }
}

/// Returns details that the message lacks: member, endpoint, and the outcome of a change.
fn error_details(error: &Error, message: &str) -> Vec<String> {
    let mut details = Vec::new();
    let mut add_detail = |what: &str, value: Option<String>| {
        if let Some(value) = value.filter(|value| !message.contains(value.as_str())) {
            details.push(format!("{what}: {value}"));
        }
    };

    add_detail("member", error.member());
    add_detail("endpoint", error.endpoint());
    details.extend(error.outcome_text());
    details
}

/// Returns a code as Nushell shows it.
pub(crate) fn qualify_code(code: &str) -> String {
    format!("etcd::{code}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use etcdsh_core::args::BadArgument;
    use etcdsh_core::error::{CallInterrupted, ErrorInfo, SendState};
    use nu_protocol::Span;

    const HEAD: Span = Span { start: 0, end: 9 };
    const FLAG: Span = Span { start: 10, end: 20 };

    fn spans() -> ArgumentSpans {
        let mut spans = ArgumentSpans::new(HEAD);
        spans.add_flag("tls_pin", FLAG);
        spans
    }

    #[derive(Debug, thiserror::Error, ErrorInfo)]
    #[error("no response from infra1")]
    #[info(code = "unreachable", member = "infra1".to_owned(), sent = SendState::Maybe)]
    #[help("start the member")]
    struct NoResponse(#[source] std::io::Error);

    #[test]
    fn an_error_labels_its_argument() {
        let error = BadArgument::invalid("tls_pin", "is too short", "give 64 digits").into();
        let labeled = to_labeled_error(error, &spans());
        assert_eq!(labeled.code.as_deref(), Some("etcd::invalid_argument"));
        assert!(labeled.msg.contains("is too short"), "{}", labeled.msg);
        assert_eq!(labeled.help.as_deref(), Some("give 64 digits"));
        assert_eq!(labeled.labels[0].span, FLAG);
    }

    #[test]
    fn an_error_about_an_omitted_argument_labels_the_command() {
        let labeled = to_labeled_error(BadArgument::invalid("timeout", "is none", "").into(), &spans());
        assert_eq!(labeled.labels[0].span, HEAD);
    }

    #[test]
    fn causes_and_details_are_not_repeated() {
        let source = std::io::Error::other("connection reset");
        let error = Error::from(NoResponse(source)).at_endpoint("http://a:1").mark_as_change();
        let outcome = error.outcome_text().unwrap();
        let labeled = to_labeled_error(error, &spans());
        assert_eq!(labeled.inner.len(), 1);
        assert_eq!(labeled.inner[0].to_string(), "connection reset");
        let help = labeled.help.unwrap();
        let lines: Vec<_> = help.lines().collect();
        assert_eq!(lines, ["start the member", "endpoint: http://a:1", outcome.as_str()]);
    }

    #[test]
    fn a_long_command_can_be_pasted() {
        let help = "see `etcd health`, and run `etcd change resume 2026-defrag --profile prod` again";
        let start = "see `etcd health`, and run";

        let wide = format!("{start}\netcd change resume 2026-defrag --profile prod\nagain");
        assert_eq!(keep_commands_copyable(help, 70), wide);

        let narrow = format!("{start}\n(etcd change resume 2026-defrag\n --profile prod)\nagain");
        assert_eq!(keep_commands_copyable(help, 40), narrow);
    }

    #[test]
    fn a_failed_read_has_no_outcome() {
        let error = Error::from(NoResponse(std::io::Error::other("connection reset")));
        assert_eq!(to_labeled_error(error, &spans()).help.as_deref(), Some("start the member"));
    }

    #[test]
    fn nushell_errors_are_unchanged() {
        let own = LabeledError::new("veto").with_code("my::code").with_label("here", FLAG);
        let error = Error::from_closure("veto", ShellError::from(own.clone()));
        assert_eq!(to_labeled_error(error, &spans()), own);
    }

    #[test]
    fn an_interruption_has_its_own_code() {
        assert_eq!(to_labeled_error(CallInterrupted.into(), &spans()).code.as_deref(), Some("etcd::interrupted"));
    }
}
