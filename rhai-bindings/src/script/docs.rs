//! Builds the Rhai documentation of operations: signatures, doc comments and examples.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::sync::LazyLock;

use etcdsh_core::args::{Kind, Param};
use etcdsh_core::catalogue::{CATALOGUE, HAND_WRITTEN};
use etcdsh_core::codes::is_word_offered;
use etcdsh_core::frontend::fail_on::list_script_params;
use etcdsh_core::frontend::suggestions::suggest_operation;
use etcdsh_core::frontend::text_commands::TextCommand;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::output::filled_columns::list_filled_columns;
use etcdsh_core::output::multi_cluster::ClusterColumns;
use etcdsh_core::report::Row;
use etcdsh_core::report::{Column, ReportShape};
use etcdsh_core::spec::{OperationExample, OperationSpec};
use itertools::Itertools;
use rhai::Engine;

use crate::render::rhai_syntax::{format_call, translate_text};
use crate::script::script_io::IoFunction;

/// Returns a signature of Rhai's own with the names that scripts have for the types.
fn rename_types(signature: &str) -> String {
    let plain = signature.replace("&mut ", "").replace("&str", "string");
    let plain = match plain.strip_suffix(", Box<EvalAltResult>>") {
        Some(start) => start.replacen("Result<", "", 1),
        None => plain,
    };

    let names = [
        ("ImmutableString", "string"),
        ("String", "string"),
        ("Dynamic", "any"),
        ("FnPtr", "Fn"),
        ("Array", "array"),
        ("Blob", "blob"),
        ("Map", "map"),
        ("i64", "int"),
        ("f64", "float"),
    ];
    names.iter().fold(plain, |text, (rust, script)| text.replace(rust, script))
}

/// Returns the parameters of the function with this number of arguments, followed by its return type, in the form of
/// Rhai's metadata.
pub fn function_signature(entry: &CatalogueEntry, arguments: usize) -> Vec<String> {
    let mut params = vec!["cluster: Cluster".to_owned()];
    params.extend(
        entry
            .positional_params()
            .take(arguments)
            .map(|param| format!("{}: {}", param.name, parameter_type(param.kind))),
    );
    if arguments > entry.positional_params().count() {
        params.push("options: map".to_owned());
    }

    params.push(return_type(entry).to_owned());
    params
}

/// Finds an operation by the name of its function.
pub fn find_operation(function: &str) -> Option<&'static CatalogueEntry> {
    static ENTRIES: LazyLock<HashMap<String, &CatalogueEntry>> =
        LazyLock::new(|| CATALOGUE.iter().map(|entry| (entry.spec.to_identifier(), entry)).collect());
    ENTRIES.get(function).copied()
}

/// Returns the existing operation whose name is most similar.
pub fn find_similar_operation(name: &str) -> Option<String> {
    suggest_operation(name).map(OperationSpec::to_identifier)
}

/// Returns the call in one line: `etcd.member_add(name, #{ peer_urls, … })`.
pub fn call_usage(entry: &CatalogueEntry) -> String {
    let required = |param: &&Param| param.required && !param.positional;
    let mut words: Vec<String> = entry.positional_params().map(|param| param.name.to_owned()).collect();
    let mut named: Vec<_> = entry.all_params().filter(required).map(|param| param.name).collect();
    if list_script_params(entry).all_params().any(|param| !param.positional && !param.required) {
        named.push("…");
    }
    if !named.is_empty() {
        words.push(format!("#{{ {} }}", named.join(", ")));
    }

    format!("etcd.{}({}) -> {}", entry.spec.to_identifier(), words.join(", "), return_type(entry))
}

fn return_type(entry: &CatalogueEntry) -> &'static str {
    match entry.shape {
        ReportShape::Record(_) => "map",
        ReportShape::Maybe(_) => "map or ()",
        ReportShape::Table(_) => "array",
        ReportShape::Stream(_) => "Rows",
    }
}

/// Returns the Rhai type of a parameter.
pub fn parameter_type(kind: Kind) -> String {
    match kind {
        Kind::Bool => "bool".to_owned(),
        Kind::Int => "int".to_owned(),
        Kind::Float | Kind::Share => "float".to_owned(),
        Kind::Text | Kind::Message | Kind::Path | Kind::SecretFile | Kind::Profile => "string".to_owned(),
        Kind::Word | Kind::Sandbox | Kind::SandboxMember | Kind::Run { .. } => "string".to_owned(),
        Kind::Member => "string or row".to_owned(),
        Kind::KeyBytes => "string or blob".to_owned(),
        Kind::Size => "size".to_owned(),
        Kind::Elapsed => "duration".to_owned(),
        Kind::Time => "time".to_owned(),
        Kind::Closure => "closure".to_owned(),
        Kind::Choice(words) => words.iter().map(|word| format!("{word:?}")).join(" | "),
        Kind::List(item) => format!("array of {}", self::parameter_type(*item)),
        Kind::Record(_) | Kind::Map => "map".to_owned(),
    }
}

/// Returns the Rhai type of a column. Rhai has no types for sizes, durations and times.
fn column_type(kind: Kind) -> String {
    match kind {
        Kind::Size => "int (bytes)".to_owned(),
        Kind::Elapsed => "int (nanoseconds)".to_owned(),
        Kind::Time => "string (RFC 3339)".to_owned(),
        Kind::List(item) => format!("array of {}", column_type(*item)),
        Kind::Member => "string".to_owned(),
        other => self::parameter_type(other),
    }
}

/// Returns the reference of all functions as Markdown.
pub fn reference_page(engine: &Engine) -> String {
    let mut pages: Vec<_> =
        CATALOGUE.iter().map(|entry| format!("## {}\n\n{}\n", call_usage(entry), operation_page(entry))).collect();
    for name in HAND_WRITTEN.iter().filter_map(|(name, _)| name.strip_prefix("rhai: ")) {
        let found = function_docs(engine, name, false);
        let signatures: Vec<_> = found.iter().map(|(signature, _)| signature.as_str()).collect();
        let page = found.first().map_or("", |(_, page)| page);
        pages.push(format!("## {}\n\n{page}\n", signatures.join(" · ")));
    }

    // Headings inside a page belong below the heading of the function.
    pages.join("\n").replace("\n# ", "\n### ")
}

/// Returns signature and documentation of all functions with this name, except operations. Rhai's own functions are
/// optional.
pub fn function_docs(engine: &Engine, name: &str, with_rhais_own: bool) -> Vec<(String, String)> {
    let mut found = engine.collect_fn_metadata(
        None,
        |info| {
            let found = info.metadata;
            if found.name != name {
                return None;
            }

            let page = found.comments.iter().map(|comment| strip_comment_marks(comment)).join("\n");
            Some((rename_types(&found.gen_signature(|kind| kind.into())), page.trim().to_owned()))
        },
        with_rhais_own,
    );

    if with_rhais_own {
        // Ours replaces the one with the same signature.
        let ours = function_docs(engine, name, false);
        found.retain(|form| ours.contains(form) || ours.iter().all(|(signature, _)| *signature != form.0));
    }

    found.sort();
    found.dedup();
    found
}

fn strip_comment_marks(comment: &str) -> String {
    let line = |line: &str| {
        let line = line.trim_start().trim_start_matches("///");
        line.strip_prefix(' ').unwrap_or(line).to_owned()
    };
    comment.lines().map(line).join("\n")
}

/// Returns the documentation of an operation as Markdown.
pub fn operation_page(entry: &CatalogueEntry) -> String {
    let mut page = translate_text(entry.spec.summary);
    if !entry.spec.details.is_empty() {
        let _ = write!(page, "\n\n{}", translate_text(entry.spec.details.trim()));
    }

    write_section(&mut page, "Arguments", entry.positional_params().map(|param| param_line(entry.spec.name, param)));
    write_section(
        &mut page,
        "Options",
        list_script_params(entry)
            .all_params()
            .filter(|param| !param.positional)
            .map(|param| param_line(entry.spec.name, param)),
    );
    write_section(&mut page, "Returns", std::iter::once(return_type(entry).to_owned()));
    write_section(&mut page, "Columns", list_filled_columns(entry).into_iter().map(column_line));
    if entry.spec.multi_cluster.is_some() {
        page.push_str("\n\nWith multiple clusters (`connect` with `profiles` or `label`), the result is one array with these additional columns:\n");
        for column in ClusterColumns::COLUMNS {
            page.extend(["\n", &column_line(column)]);
        }
    }

    let _ = write!(page, "\n\n# Example\n```rhai");
    for (about, code) in example_calls(entry) {
        let _ = write!(page, "\n// {about}\n{code}");
    }
    page.push_str("\n```");

    if entry.spec.capability != etcdsh_core::spec::Capability::Read {
        let dry_run = if entry.has_dry_run() { "; a dry run does not" } else { "" };
        let _ = write!(page, "\n\nA script needs `--allow {}`{dry_run}.", entry.spec.capability);
    }
    page
}

/// Returns the documentation of an operation as a doc comment.
pub fn operation_comment(entry: &CatalogueEntry) -> String {
    to_comment(&operation_page(entry))
}

/// Returns the parameters and the return type of an I/O function, like [`function_signature`].
pub fn io_signature(function: &IoFunction, arguments: usize) -> Vec<String> {
    let describe = |param: &Param| match param.kind {
        Kind::Map => format!("{}: any", param.name),
        // Rhai removes the spaces in a type.
        Kind::List(_) => format!("{}: array", param.name),
        kind => format!("{}: {}", param.name, parameter_type(kind).replace(" or ", "|")),
    };

    let mut params: Vec<_> = function.params.positional_params().map(describe).collect();
    params.resize(arguments, "options: map".to_owned());
    params.push(match function.result {
        None => "()".to_owned(),
        Some(Kind::List(_)) => "array".to_owned(),
        Some(kind) => parameter_type(kind),
    });
    params
}

/// Returns the documentation of an I/O function, as a doc comment.
pub fn io_comment(function: &IoFunction) -> String {
    let mut page = function.about.to_owned();
    write_section(
        &mut page,
        "Arguments",
        function.params.positional_params().map(|param| param_line(function.name, param)),
    );
    write_section(
        &mut page,
        "Options",
        function.params.all_params().filter(|param| !param.positional).map(|param| param_line(function.name, param)),
    );
    if let Some(Kind::Record(columns) | Kind::List(&Kind::Record(columns))) = function.result {
        write_section(&mut page, "Columns", columns.iter().map(column_line));
    }

    let _ = write!(page, "\n\n# Example\n```rhai\n{}\n```", function.example);
    if function.capability != etcdsh_core::spec::Capability::Read {
        let _ = write!(page, "\n\nA script needs `--allow {}`.", function.capability);
    }
    to_comment(&page)
}

fn to_comment(page: &str) -> String {
    page.lines().map(|line| format!("/// {line}").trim_end().to_owned()).join("\n")
}

fn write_section(page: &mut String, title: &str, lines: impl Iterator<Item = String>) {
    let lines: Vec<_> = lines.collect();
    if !lines.is_empty() {
        let _ = write!(page, "\n\n# {title}\n{}", lines.join("\n"));
    }
}

/// Returns the type of a parameter, with only the words that have an effect on this command.
fn offered_type(command: &str, param: &Param) -> String {
    let Kind::List(Kind::Choice(words)) = param.kind else { return parameter_type(param.kind) };

    let offered = words.iter().filter(|word| is_word_offered(command, param.name, word));
    format!("array of {}", offered.map(|word| format!("{word:?}")).join(" | "))
}

fn param_line(command: &str, param: &Param) -> String {
    let more = match param.default {
        Some(default) => format!(" (default {default})"),
        None if param.required => " (required)".to_owned(),
        None => String::new(),
    };
    let doc = translate_text(param.trimmed_doc());
    format!("- `{}`: {}. {doc}{more}", param.name, offered_type(command, param))
}

fn column_line(column: &Column) -> String {
    let or_nothing = if column.optional { " or ()" } else { "" };
    let doc = translate_text(column.doc.trim());
    format!("- `{}`: {}{or_nothing}. {doc}", column.name, column_type(column.kind))
}

/// Returns the examples of an operation as code, each with its description.
pub fn example_calls(entry: &CatalogueEntry) -> Vec<(&'static str, String)> {
    let samples = if entry.spec.examples.is_empty() {
        &[OperationExample { about: "Without arguments", args: &[] }]
    } else {
        entry.spec.examples
    };

    let calls = samples.iter().map(|example| {
        let command = TextCommand::from_example(entry, example);
        (example.about, format_call(entry, &command.arguments))
    });
    calls.collect()
}
