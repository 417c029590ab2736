//! Converts a Nushell call into arguments and connection settings for core, with the source span of each.

use etcdsh_core::args::{Kind, ParamList};
use etcdsh_core::error::{Error, Result};
use etcdsh_core::frontend::fail_on::list_script_params;
use etcdsh_core::frontend::text_commands::parse_value;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::profile::ConnectionSettings;
use etcdsh_core::value::{Record, Value};
use nu_plugin::EvaluatedCall;
use nu_protocol::engine::Closure;
use nu_protocol::{Span, Spanned};

use crate::syntax::to_flag_name;
use crate::value::NuValueReader;

/// Source spans of a call and its arguments, for error labels.
#[derive(Debug, Clone)]
pub struct ArgumentSpans {
    head: Span,
    positional: Vec<(String, Span)>,
    named: Vec<(String, Span)>,
}

impl ArgumentSpans {
    /// Creates spans for a call without arguments.
    pub fn new(head: Span) -> Self {
        ArgumentSpans { head, positional: Vec::new(), named: Vec::new() }
    }

    /// Removes the positional arguments before a connection error is labelled. `get KEY` and the connection both have
    /// an argument `key`.
    pub fn remove_positional(&mut self) {
        self.positional.clear();
    }

    /// Adds the span of a positional argument.
    pub fn add_positional(&mut self, name: impl Into<String>, span: Span) {
        self.positional.push((name.into(), span));
    }

    pub fn add_flag(&mut self, name: impl Into<String>, span: Span) {
        self.named.push((name.into(), span));
    }

    /// Returns the span of the command name.
    pub fn head_span(&self) -> Span {
        self.head
    }

    /// Returns the span of an argument, or `None` if it was not passed.
    pub fn find_span(&self, argument: &str) -> Option<Span> {
        let name = argument.replace('-', "_");
        self.positional.iter().chain(&self.named).find(|(known, _)| *known == name).map(|(_, span)| *span)
    }
}

/// The parsed arguments of a call.
#[derive(Debug)]
pub struct ParsedCall {
    /// Arguments of the operation.
    pub args: Record,
    /// Connection settings.
    pub flags: Record,
    /// Closures, indexed by `Value::Closure`.
    pub closures: Vec<Spanned<Closure>>,
}

/// Parses a call. `spans` is filled while parsing, so that parse errors are labelled too.
///
/// # Errors
/// An argument has an unsupported type or is null, or there are too many arguments.
pub fn parse_call(
    entry: &'static CatalogueEntry,
    call: &EvaluatedCall,
    spans: &mut ArgumentSpans,
) -> Result<ParsedCall> {
    let mut reader = NuValueReader::default();
    let mut positional = Vec::with_capacity(call.positional.len());
    let names = entry.positional_params().map(|param| param.name);
    for (value, name) in call.positional.iter().zip(names.chain(std::iter::repeat(""))) {
        spans.add_positional(name, value.span());
        positional.push(reader.read_value(value.clone()).map_err(|error| with_argument_name(name, error))?);
    }

    let mut own = Record::new();
    let mut flags = Record::new();
    for (flag, value) in &call.named {
        let name = flag.item.replace('-', "_");
        spans.add_flag(&name, value.as_ref().map_or(flag.span, nu_protocol::Value::span));
        let value = match value {
            Some(value) => reader.read_value(value.clone()).map_err(|error| with_argument_name(&name, error))?,
            None => Value::Bool(true),
        };

        match list_script_params(entry).all_params().find(|param| !param.positional && param.name == name) {
            Some(param) => own.insert(name, split_at_commas(param.kind, value)),
            None => flags.insert(name, value),
        }
    }

    let mut args = entry.merge_args(positional, own)?;
    list_script_params(entry).remove_nulls(&mut args, suggest_optional)?;
    ParamList::for_args::<ConnectionSettings>().remove_nulls(&mut flags, suggest_optional)?;
    Ok(ParsedCall { args, flags, closures: reader.closures })
}

fn suggest_optional(name: &str) -> String {
    let flag = to_flag_name(name);
    format!(
        "To pass on an optional flag, write ...({{{flag}: ${name}}} | compact), or before Nushell 0.116, use if and else"
    )
}

/// Reads `--members a,b` as the command line does. Other strings, such as keys and paths, may contain a comma.
fn split_at_commas(kind: Kind, value: Value) -> Value {
    match (kind, value) {
        (Kind::List(Kind::Member | Kind::SandboxMember | Kind::Choice(_)), Value::Text(text)) => {
            parse_value(kind, &text)
        }
        (_, value) => value,
    }
}

fn with_argument_name(name: &str, error: Error) -> Error {
    if name.is_empty() { error } else { error.for_argument(name) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nu_protocol::{IntoSpanned, Value as NuValue};

    const HEAD: Span = Span { start: 0, end: 4 };
    const FLAG: Span = Span { start: 5, end: 16 };
    const BOTH: Span = Span { start: 5, end: 30 };

    fn member_list() -> &'static CatalogueEntry {
        etcdsh_core::catalogue::find_entry("member list").unwrap()
    }

    #[test]
    fn arguments_and_connection_settings_are_separated() {
        let endpoints = NuValue::list(vec![NuValue::string("a:1", FLAG)], BOTH);
        let mut call = EvaluatedCall::new(HEAD);
        call.named.push(("endpoints".to_owned().into_spanned(FLAG), Some(endpoints)));
        call.named.push(("tls-pin".to_owned().into_spanned(FLAG), Some(NuValue::string("ab", BOTH))));
        let mut spans = ArgumentSpans::new(HEAD);
        let parsed = parse_call(member_list(), &call, &mut spans).unwrap();
        assert!(parsed.args.is_empty());
        assert_eq!(parsed.flags.get("endpoints"), Some(&Value::List(vec![Value::from("a:1")])));
        assert_eq!(parsed.flags.get("tls_pin"), Some(&Value::from("ab")));
        assert_eq!(spans.find_span("endpoints"), Some(BOTH));
        assert_eq!(spans.find_span("tls-pin"), Some(BOTH));
        assert_eq!(spans.find_span("tls_pin"), Some(BOTH));
        assert_eq!(spans.find_span("timeout"), None);
    }

    #[test]
    fn an_unsupported_value_names_its_flag() {
        let path = NuValue::cell_path(nu_protocol::ast::CellPath { members: vec![] }, BOTH);
        let mut call = EvaluatedCall::new(HEAD);
        call.named.push(("cacert".to_owned().into_spanned(FLAG), Some(path)));
        let mut spans = ArgumentSpans::new(HEAD);
        let error = parse_call(member_list(), &call, &mut spans).unwrap_err();
        assert_eq!(error.argument_name(), Some("cacert"));
        assert_eq!(spans.find_span("cacert"), Some(BOTH));
    }
}
