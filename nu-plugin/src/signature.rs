//! Builds command signatures and help texts from operation specs.

use etcdsh_core::args::{Kind, Param};
use etcdsh_core::catalogue::COMMAND_PARAM;
use etcdsh_core::change::ChangeReport;
use etcdsh_core::frontend::fail_on::list_script_params;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::report::{Column, ReportShape, Row};
use etcdsh_core::spec::OperationTarget;
use nu_protocol::{Category, Completion, Flag, PositionalArg, Signature, Span, SyntaxShape, Type};

use crate::syntax::{to_flag_name, translate_text};
use crate::value::to_nu;

/// Help for commands that stream their rows.
const STREAM_HELP: &str = "\
The rows are streamed. If the stream fails midway, `collect`, `to json` and `save` raise its error. With a command that \
ignores the error, such as `length` or `where`, the error is printed and the script is interrupted.";

/// Stands for the fields that most changes share.
const CHANGE_REPORT_HELP: &str = "The result is the report of a change, with `ok`, `changed` and `summary`. `help etcd` describes all of its fields.";

/// Returns the category of all etcd commands in `help commands`.
pub fn command_category() -> Category {
    Category::Custom("etcd".to_owned())
}

/// Returns the parameters of a command: those of the operation, then those that select the cluster or file.
pub fn command_params(entry: &CatalogueEntry) -> impl Iterator<Item = &'static Param> {
    list_script_params(entry).all_params().chain(entry.spec.source_params())
}

/// Builds the signature of an operation.
pub fn build_signature(entry: &CatalogueEntry, name: &str) -> Signature {
    let types = list_types(entry);
    let mut signature = Signature::build(name).category(command_category()).input_output_types(types);
    for param in command_params(entry) {
        signature = if param.positional {
            signature.param(build_positional(entry, param))
        } else {
            let mut flag = build_flag(param, entry.param_list.is_omitted_by_null(param));
            flag.required &= !entry.accepts_piped(param);
            signature.param(flag)
        };
    }
    signature
}

/// Returns the types of input, each with that of the output. The help prints every pair in full, so there are few.
fn list_types(entry: &CatalogueEntry) -> Vec<(Type, Type)> {
    if entry.runs_for_each_backup() {
        return vec![(Type::Nothing, Type::record()), (Type::list(Type::Any), Type::table()), (Type::Any, Type::Any)];
    }

    // A secret can come through the pipeline, and never as an argument.
    let takes_input = entry.spec.input.is_some()
        || entry.spec.target == OperationTarget::ClusterOrFile
        || entry.asks_for_secret()
        || entry.has_param(COMMAND_PARAM);
    // Nushell refuses all other input, unless `nothing` is the only type. So `any` lets a loop pass its item.
    let input = if takes_input { Type::Any } else { Type::Nothing };

    // Nushell completes no column of a type with alternatives.
    let output = match (entry.spec.multi_cluster, entry.shape) {
        (None, shape) => output_type(shape),
        (Some(_), ReportShape::Table(_) | ReportShape::Stream(_)) => Type::table(),
        (Some(_), ReportShape::Record(_)) => Type::one_of([Type::record(), Type::table()]),
        (Some(_), ReportShape::Maybe(_)) => Type::one_of([Type::record(), Type::table(), Type::Nothing]),
    };
    vec![(input, output)]
}

fn build_positional(entry: &CatalogueEntry, param: &Param) -> nu_protocol::Parameter {
    let doc = translate_text(param.trimmed_doc());
    let mut argument = PositionalArg::new(param.name, choose_syntax(param)).desc(doc);
    argument.completion = fixed_completion(param.kind);
    if param.takes_rest() {
        return argument.rest();
    }
    if param.required && !entry.accepts_piped(param) {
        return argument.required();
    }

    argument.default_value = param.default_value().map(|value| to_nu(value, Span::unknown()));
    argument.optional()
}

pub(crate) fn build_flag(param: &Param, is_omitted_by_null: bool) -> Flag {
    let mut flag = Flag::new(to_flag_name(param.name)).desc(translate_text(param.trimmed_doc()));
    if param.kind == Kind::Profile {
        flag.desc.push_str(" Nushell also reads profiles from $env.config.plugins.etcd.profiles.");
    }

    flag.required = param.required;
    flag.short = param.short_flag();
    if param.kind == Kind::Bool {
        return flag;
    }

    flag.completion = fixed_completion(param.kind);
    flag.default_value = param.default_value().map(|value| to_nu(value, Span::unknown()));
    let shape = choose_syntax(param);
    flag.arg(if is_omitted_by_null { shape } else { accept_null(shape) })
}

/// Lets a null reach core. Since 0.116, Nushell otherwise omits the flag, and `--profile $env.UNSET?` would select the
/// default cluster.
fn accept_null(shape: SyntaxShape) -> SyntaxShape {
    let mut shapes = match shape {
        SyntaxShape::OneOf(shapes) => shapes,
        single => vec![single],
    };
    shapes.push(SyntaxShape::Nothing);
    SyntaxShape::OneOf(shapes)
}

fn fixed_completion(kind: Kind) -> Option<Completion> {
    match kind {
        Kind::Choice(words) => Some(Completion::new_list(words)),
        _ => None,
    }
}

fn choose_syntax(param: &Param) -> SyntaxShape {
    if param.takes_seconds() {
        SyntaxShape::OneOf(vec![SyntaxShape::Duration, SyntaxShape::Int])
    } else {
        syntax_shape(param.kind)
    }
}

/// Returns the syntax shape of a kind.
fn syntax_shape(kind: Kind) -> SyntaxShape {
    match kind {
        Kind::Bool => SyntaxShape::Boolean,
        Kind::Int => SyntaxShape::Int,
        Kind::Float | Kind::Share => SyntaxShape::Number,
        Kind::Text
        | Kind::Message
        | Kind::Profile
        | Kind::Sandbox
        | Kind::SandboxMember
        | Kind::Run { .. }
        | Kind::Choice(_) => SyntaxShape::String,
        Kind::Member => SyntaxShape::OneOf(vec![SyntaxShape::record(), SyntaxShape::String]),
        Kind::List(Kind::Member) => {
            let names = SyntaxShape::List(Box::new(SyntaxShape::String));
            let rows = SyntaxShape::List(Box::new(SyntaxShape::Any));
            SyntaxShape::OneOf(vec![names, rows, SyntaxShape::record(), SyntaxShape::String])
        }
        Kind::List(Kind::Map) => {
            let records = SyntaxShape::List(Box::new(SyntaxShape::record()));
            let texts = SyntaxShape::List(Box::new(SyntaxShape::Any));
            SyntaxShape::OneOf(vec![records, texts, SyntaxShape::String, SyntaxShape::record()])
        }
        Kind::KeyBytes => SyntaxShape::OneOf(vec![SyntaxShape::Binary, SyntaxShape::String]),
        Kind::Word => SyntaxShape::OneOf(vec![SyntaxShape::Boolean, SyntaxShape::String]),
        Kind::Size => SyntaxShape::Filesize,
        Kind::Elapsed => SyntaxShape::Duration,
        // A duration means that long ago.
        Kind::Time => SyntaxShape::OneOf(vec![SyntaxShape::DateTime, SyntaxShape::Duration, SyntaxShape::String]),
        Kind::Path | Kind::SecretFile => SyntaxShape::Filepath,
        // With `Any`, Nushell would refuse closures whose parameter has a type.
        Kind::Closure => SyntaxShape::Closure(Some(vec![SyntaxShape::record()])),
        // The first matching shape is used. Everything matches a string, so the list comes first.
        Kind::List(item) => {
            SyntaxShape::OneOf(vec![SyntaxShape::List(Box::new(syntax_shape(*item))), syntax_shape(*item)])
        }
        Kind::Record(_) => SyntaxShape::record(),
        // A record may also be written as text, such as JSON.
        Kind::Map => SyntaxShape::OneOf(vec![SyntaxShape::record(), SyntaxShape::String]),
    }
}

/// Returns the output type of a command.
fn output_type(shape: ReportShape) -> Type {
    let columns = column_types(shape.columns());
    match shape {
        ReportShape::Record(_) => Type::Record(columns),
        ReportShape::Maybe(_) => Type::one_of([Type::Record(columns), Type::Nothing]),
        ReportShape::Table(_) | ReportShape::Stream(_) => Type::Table(columns),
    }
}

fn column_types(columns: &[Column]) -> nu_protocol::CollectionColumns<Type> {
    // A nullable column has type `any`, because Nushell refuses `where version == null` for a string column.
    let typed = |column: &Column| if column.optional { Type::Any } else { column_type(column.kind) };
    columns.iter().map(|column| (column.name.to_owned(), typed(column))).collect()
}

fn column_type(kind: Kind) -> Type {
    match kind {
        Kind::Bool => Type::Bool,
        Kind::Int => Type::Int,
        Kind::Float | Kind::Share => Type::Float,
        Kind::Text
        | Kind::Word
        | Kind::Message
        | Kind::Member
        | Kind::Profile
        | Kind::Sandbox
        | Kind::SandboxMember => Type::String,
        Kind::Choice(_) | Kind::Path | Kind::SecretFile | Kind::Run { .. } => Type::String,
        Kind::Size => Type::Filesize,
        Kind::Elapsed => Type::Duration,
        Kind::Time => Type::Date,
        // Inner columns would make the type fill a screen of help.
        Kind::List(Kind::Record(_)) => Type::table(),
        Kind::List(item) => Type::List(Box::new(column_type(*item))),
        Kind::Record(_) | Kind::Map => Type::record(),
        // Text or binary. A closure is never returned.
        Kind::KeyBytes | Kind::Closure => Type::Any,
    }
}

/// Builds the help below the flags: details, notes about the input and streams, and columns.
pub fn extra_description(entry: &CatalogueEntry) -> String {
    let mut parts = Vec::new();
    if !entry.spec.details.is_empty() {
        parts.push(translate_text(entry.spec.details.trim()));
    }

    let input = match entry.spec.input {
        Some(input) => Some(input.describe()),
        None if entry.spec.target == OperationTarget::ClusterOrFile => {
            Some("the bytes of a snapshot, in place of `--db`")
        }
        None if entry.has_param(COMMAND_PARAM) => Some("anything, and is passed to the closure"),
        None => None,
    };
    if let Some(input) = input {
        parts.push(translate_text(&format!("The input can be {input}.")));
    }

    if let ReportShape::Stream(_) = entry.shape {
        parts.push(STREAM_HELP.to_owned());
    }

    let title = match entry.shape {
        ReportShape::Record(_) | ReportShape::Maybe(_) => "The record has these fields:",
        ReportShape::Table(_) | ReportShape::Stream(_) => "The table has these columns:",
    };
    match entry.shape.columns() {
        [] => {}
        columns if columns == ChangeReport::COLUMNS => parts.push(CHANGE_REPORT_HELP.to_owned()),
        columns => parts.push(describe_columns(title, columns)),
    }

    parts.join("\n\n")
}

pub fn describe_columns(title: &str, columns: &[Column]) -> String {
    let width = columns.iter().map(|column| column.name.len()).max().unwrap_or_default();

    let mut text = title.to_owned();
    for column in columns {
        let null = if column.optional { " or nothing" } else { "" };
        let doc = translate_text(column.doc.trim());
        text += &format!("\n  {:width$}  {}{null}. {doc}", column.name, type_name(column.kind));
    }
    text
}

/// Returns the type name of a column for the help.
fn type_name(kind: Kind) -> String {
    match kind {
        Kind::List(Kind::Record(_)) => "table".to_owned(),
        Kind::List(item) => format!("list of {}", type_name(*item)),
        Kind::KeyBytes => "string or binary".to_owned(),
        Kind::Time => "datetime".to_owned(),
        other => column_type(other).to_string(),
    }
}

/// Returns the group commands: all prefixes of command names that are not operations themselves.
pub fn group_names<'a>(names: impl Iterator<Item = &'a str> + Clone) -> Vec<String> {
    let mut parents = vec!["etcd".to_owned()];
    for name in names.clone() {
        for (end, _) in name.match_indices(' ') {
            let prefix = name.get(..end).unwrap_or_default();
            let full = format!("etcd {prefix}");
            if !parents.contains(&full) && !names.clone().any(|known| known == prefix) {
                parents.push(full);
            }
        }
    }

    parents
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_without_an_operation_are_groups() {
        let names = ["status", "member list", "member add", "change", "change show", "a b c"];
        assert_eq!(group_names(names.into_iter()), ["etcd", "etcd member", "etcd a", "etcd a b"]);
    }
}
