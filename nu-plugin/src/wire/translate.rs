//! Translates messages between any Nushell and the version of our crates. The parts that differ between releases are
//! those that the plugin never reads: most of a syntax tree, and the values that are [sealed](super::sealed).
//!
//! A part of a message is named by a path of field names and indexes. In this shortened message, `Call.0` is the ID 7,
//! and `Call.1.Run.call.positional.0` is the value with the string `/a`:
//!
//! ```text
//! {Call: [7, {Run: {name: "etcd get", call: {positional: [{String: {val: "/a"}}], named: []}, input: "Empty"}}]}
//! ```

use nu_plugin_protocol::{
    DynamicCompletionCall, GetCompletionInfo, PluginCall, PluginInput, PluginOutput, ProtocolInfo,
};
use nu_protocol::ast::{Argument, Call, CellPath, Expr, Expression, ListItem};
use nu_protocol::{IntoSpanned, Range, Span, Type, Value};
use rmpv::Value as Tree;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::msgpack::encode_message;
use super::sealed::{seal_closure, seal_metadata, seal_value};

/// The cause of a failed translation.
pub(super) type Result<T> = std::result::Result<T, String>;

/// Where a message has values, and where it has pipeline data. `*` stands for every item or field.
const VALUES: [&str; 3] = ["Call.1.Run.call.positional.*", "Call.1.Run.call.named.*.1", "Data.1.List"];
const PIPELINES: [&str; 2] = ["Call.1.Run.input", "EngineCallResponse.1.PipelineData"];

/// Decodes a message of Nushell.
///
/// # Errors
/// It has an unknown form, or a field that the decoded message would lack.
pub(super) fn decode_input(message: &mut Tree) -> Result<PluginInput> {
    // Each row of a result is acknowledged.
    if let Some(id) = find(message, "Ack").and_then(|id| usize::try_from(id.as_u64()?).ok()) {
        return Ok(PluginInput::Ack(id));
    }
    if let Some(request) = find(message, "Call.1.GetCompletion") {
        let id = from_tree(find(message, "Call.0").ok_or("the call has no ID")?)?;
        return Ok(PluginInput::Call(id, PluginCall::GetCompletion(read_completion(request)?)));
    }

    for path in VALUES {
        change_at(message, path, &mut simplify_value)?;
    }
    for path in PIPELINES {
        change_at(message, path, &mut simplify_pipeline)?;
    }
    change_at(message, "Data.1.Raw.Ok", &mut compact_bytes)?;
    change_at(message, "EngineCallResponse.1.ValueMap", &mut simplify_environment)?;

    let decoded = from_tree(message)?;
    match find_lost_field(message, &to_tree(&decoded)?) {
        Some(name) => Err(format!("unknown field {name}")),
        None => Ok(decoded),
    }
}

/// Encodes the plugin's first message, with the version of this Nushell. Without the added feature, which our crates do
/// not know, Nushell would remove the time zone of each date that it sends.
///
/// # Errors
/// The message cannot be encoded.
pub(super) fn encode_hello(info: &ProtocolInfo, version: &str) -> Result<Vec<u8>> {
    let mut hello = to_tree(&PluginOutput::Hello(ProtocolInfo { version: version.to_owned(), ..info.clone() }))?;
    change_at(&mut hello, "Hello.features", &mut |features| {
        if let Tree::Array(features) = features {
            features.push(Tree::Map(vec![("name".into(), "DateTimeZones".into())]));
        }
        Ok(())
    })?;
    write_tree(&hello)
}

/// Drops the configuration, which is large, and any variable of an unknown type. No program would get them.
fn simplify_environment(environment: &mut Tree) -> Result<()> {
    if let Tree::Map(variables) = environment {
        variables.retain_mut(|(name, value)| {
            let is_config = name.as_str() == Some("config");
            !is_config && simplify_value(value).is_ok() && from_tree::<Value>(value).is_ok()
        });
    }
    Ok(())
}

fn simplify_pipeline(header: &mut Tree) -> Result<()> {
    for path in ["Value.1", "ListStream.metadata", "ByteStream.metadata"] {
        change_at(header, path, &mut seal_metadata)?;
    }

    change_at(header, "Value.0", &mut simplify_value)
}

/// Seals the parts of a value that our crates may not be able to read.
fn simplify_value(value: &mut Tree) -> Result<()> {
    let Tree::Map(variant) = value else { return Ok(()) };
    let [(kind, content)] = variant.as_mut_slice() else { return Ok(()) };

    let stand_in = match kind.as_str() {
        Some("List") => return change_at(content, "vals.*", &mut simplify_value),
        Some("Record") => return change_at(content, "val.*", &mut simplify_value),
        Some("Binary") => return change_at(content, "val", &mut compact_bytes),
        Some("Closure") => return change_at(content, "val", &mut seal_closure),
        // No command takes these two, so any other one will do for its error.
        Some("CellPath") => to_tree(&CellPath { members: Vec::new() })?,
        Some("Range") => to_tree(&"0..0".parse::<Range>().map_err(to_cause)?)?,
        Some("Date")
            if let Some((instant, _zone)) = find(content, "val").and_then(|date| date.as_str()?.split_once('[')) =>
        {
            instant.into()
        }
        _ => return Ok(()),
    };
    seal_value(value, &stand_in)
}

/// Nushell sends bytes as an array of numbers, which each further pass would have to read.
fn compact_bytes(bytes: &mut Tree) -> Result<()> {
    let to_byte = |number: &Tree| u8::try_from(number.as_u64()?).ok();
    if let Some(compact) = bytes.as_array().and_then(|numbers| numbers.iter().map(to_byte).collect()) {
        *bytes = Tree::Binary(compact);
    }
    Ok(())
}

/// Reads a request for completions, with only the names of flags and the literal strings and lists.
fn read_completion(request: &Tree) -> Result<GetCompletionInfo> {
    let field = |path| find(request, path).ok_or_else(|| format!("missing field {path}"));

    let mut call = Call::new(Span::unknown());
    for argument in field("call.call.arguments")?.as_array().into_iter().flatten() {
        call.arguments.push(match find(argument, "Named.0.item").and_then(Tree::as_str) {
            Some(flag) => {
                let value = find(argument, "Named.2").filter(|value| !value.is_nil()).map(read_literal);
                Argument::Named((flag.to_owned().into_spanned(Span::unknown()), None, value))
            }
            None => Argument::Positional(read_literal(find(argument, "Positional").unwrap_or(argument))),
        });
    }

    let call =
        DynamicCompletionCall { call, strip: from_tree(field("call.strip")?)?, pos: from_tree(field("call.pos")?)? };
    Ok(GetCompletionInfo { name: from_tree(field("name")?)?, arg_type: from_tree(field("arg_type")?)?, call })
}

fn read_literal(expression: &Tree) -> Expression {
    let list_at = |path| find(expression, path).and_then(Tree::as_array);
    if let Some(head) = find(expression, "expr.FullCellPath.head")
        && list_at("expr.FullCellPath.tail").is_some_and(Vec::is_empty)
    {
        return read_literal(head);
    }

    let text =
        ["expr.String", "expr.RawString", "expr.Filepath.0"].iter().find_map(|path| find(expression, path)?.as_str());
    let read_item = |item| ListItem::Item(read_literal(find(item, "Item").unwrap_or(item)));
    let literal = match (text, list_at("expr.List")) {
        (Some(text), _) => Expr::String(text.to_owned()),
        (None, Some(items)) => Expr::List(items.iter().map(read_item).collect()),
        (None, None) => Expr::Garbage,
    };

    let span = find(expression, "span").and_then(|span| from_tree(span).ok());
    Expression::new_unknown(literal, span.unwrap_or(Span::unknown()), Type::Any)
}

/// Returns the first field of `sent` that `kept` lacks.
fn find_lost_field(sent: &Tree, kept: &Tree) -> Option<String> {
    match (sent, kept) {
        (Tree::Map(sent), Tree::Map(kept)) => sent.iter().enumerate().find_map(|(index, (name, field))| {
            // The order is nearly always the same, and a record can have very many fields.
            match kept.get(index).into_iter().chain(kept).find(|(known, _)| known == name) {
                Some((_, kept)) => find_lost_field(field, kept),
                None => Some(name.to_string()),
            }
        }),
        (Tree::Array(sent), Tree::Array(kept)) if sent.len() > kept.len() => Some(format!("number {}", kept.len() + 1)),
        (Tree::Array(sent), Tree::Array(kept)) => {
            sent.iter().zip(kept).find_map(|(item, kept)| find_lost_field(item, kept))
        }
        _ => None,
    }
}

/// Returns the part at a path of field names and indexes.
pub(super) fn find<'t>(tree: &'t Tree, path: &str) -> Option<&'t Tree> {
    path.split('.').try_fold(tree, |tree, step| match tree {
        Tree::Map(fields) => fields.iter().find(|(name, _)| name.as_str() == Some(step)).map(|(_, field)| field),
        Tree::Array(items) => items.get(step.parse::<usize>().ok()?),
        _ => None,
    })
}

/// Calls a function for each part at a path.
pub(super) fn change_at(tree: &mut Tree, path: &str, change: &mut dyn FnMut(&mut Tree) -> Result<()>) -> Result<()> {
    if path.is_empty() {
        return change(tree);
    }

    let (step, rest) = path.split_once('.').unwrap_or((path, ""));
    match tree {
        Tree::Map(fields) => {
            for (name, field) in fields {
                if step == "*" || name.as_str() == Some(step) {
                    change_at(field, rest, change)?;
                }
            }
        }
        Tree::Array(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                if step == "*" || step.parse() == Ok(index) {
                    change_at(item, rest, change)?;
                }
            }
        }
        _ => {}
    }
    Ok(())
}

fn to_cause(error: impl std::fmt::Display) -> String {
    error.to_string()
}

pub(super) fn parse_tree(mut bytes: &[u8]) -> Result<Tree> {
    rmpv::decode::read_value(&mut bytes).map_err(to_cause)
}

pub(super) fn write_tree(tree: &Tree) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    rmpv::encode::write_value(&mut bytes, tree).map_err(to_cause)?;
    Ok(bytes)
}

pub(super) fn to_tree(item: &impl Serialize) -> Result<Tree> {
    let mut bytes = Vec::new();
    encode_message(item, &mut bytes).map_err(to_cause)?;
    parse_tree(&bytes)
}

pub(super) fn from_tree<T: DeserializeOwned>(tree: &Tree) -> Result<T> {
    rmp_serde::from_slice(&write_tree(tree)?).map_err(to_cause)
}
