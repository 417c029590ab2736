//! Finds the fields of the value before the cursor, as in `ans[0].` or `health.filter(|m| m.`. Nothing is evaluated:
//! the shape comes from the values of variables, and from the columns of operations.

use std::any::TypeId;

use etcdsh_core::args::Kind;
use etcdsh_core::report::{Column, ReportShape};
use rhai::{Array, Dynamic, ImmutableString, Map};

use super::input::find_readable;
use crate::render::rhai_syntax::translate_text;
use crate::script::docs::find_operation;
use crate::script::stream::Rows;
use crate::script::tokens::{ScannedToken, TokenKind, before_brackets, tokenize};

/// Limits for what is kept of a variable.
const MAX_DEPTH: usize = 5;
const MAX_FIELDS: usize = 200;
/// Methods that return some of the items of a list, and those that return one.
const LIST_METHODS: &[&str] = &["filter", "sort_by", "take", "to_array", "extract", "drain", "split"];
const ITEM_METHODS: &[&str] = &["first", "find", "get", "pop", "shift"];

/// The shape of a value.
#[derive(Debug, Clone)]
pub(super) enum ValueShape {
    /// Names, descriptions and shapes of the fields.
    Record(Vec<(String, String, ValueShape)>),
    /// An array or stream, and the shape of its items.
    List(TypeId, Box<ValueShape>),
    Other(TypeId),
}

impl ValueShape {
    pub(super) fn of_value(value: &Dynamic) -> Self {
        Self::of_nested_value(value, MAX_DEPTH)
    }

    fn of_nested_value(value: &Dynamic, depth: usize) -> Self {
        let Some(depth) = depth.checked_sub(1) else { return ValueShape::Other(value.type_id()) };

        if let Some(map) = value.read_lock::<Map>() {
            let fields = map.iter().filter(|(name, _)| rhai::is_valid_identifier(name)).take(MAX_FIELDS);
            let describe = |(name, value): (_, _)| {
                (ToString::to_string(name), "field".to_owned(), Self::of_nested_value(value, depth))
            };
            return ValueShape::Record(fields.map(describe).collect());
        }

        if let Some(rows) = value.read_lock::<Rows>()
            && let Some(entry) = etcdsh_core::catalogue::find_entry(rows.operation())
        {
            return Self::of_result(entry.shape);
        }

        if let Some(items) = value.read_lock::<Array>()
            && let Some(first) = items.first()
        {
            return ValueShape::List(TypeId::of::<Array>(), Self::of_nested_value(first, depth).into());
        }
        ValueShape::Other(value.type_id())
    }

    fn of_result(shape: ReportShape) -> Self {
        let record = Self::of_columns(shape.columns());
        match shape {
            ReportShape::Record(_) | ReportShape::Maybe(_) => record,
            ReportShape::Table(_) => ValueShape::List(TypeId::of::<Array>(), record.into()),
            ReportShape::Stream(_) => ValueShape::List(TypeId::of::<Rows>(), record.into()),
        }
    }

    fn of_columns(columns: &[Column]) -> Self {
        let describe =
            |column: &Column| (column.name.to_owned(), translate_text(column.doc.trim()), Self::of_kind(column.kind));
        ValueShape::Record(columns.iter().map(describe).collect())
    }

    fn of_kind(kind: Kind) -> Self {
        match kind {
            Kind::Record(columns) => Self::of_columns(columns),
            Kind::List(item) => ValueShape::List(TypeId::of::<Array>(), Self::of_kind(*item).into()),
            Kind::Text | Kind::Message => ValueShape::Other(TypeId::of::<ImmutableString>()),
            _ => ValueShape::Other(TypeId::of::<()>()),
        }
    }

    /// Returns the type whose methods the value has.
    pub(super) fn method_type(&self) -> TypeId {
        match self {
            ValueShape::Record(_) => TypeId::of::<Map>(),
            ValueShape::List(kind, _) | ValueShape::Other(kind) => *kind,
        }
    }

    /// Returns the names of the fields, with their descriptions.
    pub(super) fn list_fields(&self) -> Vec<(String, String)> {
        let ValueShape::Record(fields) = self else { return Vec::new() };
        fields.iter().map(|(name, about, _)| (name.clone(), about.clone())).collect()
    }

    fn into_item(self) -> Option<Self> {
        if let ValueShape::List(_, item) = self { Some(*item) } else { None }
    }
}

/// Finds shapes in a text that ends at the cursor.
pub(super) struct ShapeFinder<'f> {
    pub(super) text: &'f str,
    pub(super) find_variable: &'f dyn Fn(&str) -> Option<ValueShape>,
}

impl ShapeFinder<'_> {
    /// Returns the shape of the value before the dot at the end of the text.
    pub(super) fn find_receiver(&self) -> Option<ValueShape> {
        self.find_shape(strip_dot(&tokenize(self.text))?)
    }

    /// Returns the shape of the rows whose method has the argument at the end of the text, as in `ans.sort_by("`.
    pub(super) fn find_rows(&self) -> Option<ValueShape> {
        self.find_called_item(&tokenize(self.text))
    }

    /// Returns the shape of the expression with which some tokens end.
    fn find_shape(&self, tokens: &[ScannedToken]) -> Option<ValueShape> {
        let (last, before) = tokens.split_last()?;
        match last.kind {
            TokenKind::Mark(']') => self.find_shape(before_brackets(tokens)?)?.into_item(),
            TokenKind::Mark(')') => {
                let (name, before) = before_brackets(tokens)?.split_last()?;
                let name = self.read_word(name)?;
                match self.find_shape(strip_dot(before)?) {
                    Some(list @ ValueShape::List(..)) if LIST_METHODS.contains(&name) => Some(list),
                    Some(ValueShape::List(_, item)) if ITEM_METHODS.contains(&name) => Some(*item),
                    Some(ValueShape::List(..) | ValueShape::Record(_)) => None,
                    _ => find_operation(name).map(|entry| ValueShape::of_result(entry.shape)),
                }
            }
            _ => {
                let name = self.read_word(last)?;
                let Some(receiver) = strip_dot(before) else {
                    let command = || find_readable(name).map(|entry| ValueShape::of_result(entry.shape));
                    return self.find_loop_item(name, before).or_else(|| (self.find_variable)(name)).or_else(command);
                };

                let ValueShape::Record(fields) = self.find_shape(receiver)? else { return None };
                fields.into_iter().find(|(known, ..)| known == name).map(|(.., shape)| shape)
            }
        }
    }

    /// Returns the shape of a variable that `rows.map(|name|` or `for name in rows {` has introduced.
    fn find_loop_item(&self, name: &str, tokens: &[ScannedToken]) -> Option<ValueShape> {
        (1..tokens.len()).rev().find_map(|at| {
            let (before, [variable, after @ ..]) = tokens.split_at_checked(at)? else { return None };
            if self.read_word(variable) != Some(name) {
                return None;
            }

            let previous = before.last()?;
            if self.read_word(previous) == Some("for") {
                let last_of_rows = after.windows(2).position(opens_block)?;
                return self.find_shape(after.get(..=last_of_rows)?)?.into_item();
            }

            let is_closure_parameter = matches!(
                (previous.kind, after.first()?.kind),
                (TokenKind::Mark('|' | ','), TokenKind::Mark('|')) | (TokenKind::Mark('|'), TokenKind::Mark(','))
            );
            if is_closure_parameter { self.find_called_item(before) } else { None }
        })
    }

    /// Returns the shape of the items of the list whose method has the last open parenthesis.
    fn find_called_item(&self, mut tokens: &[ScannedToken]) -> Option<ValueShape> {
        loop {
            tokens = match tokens.split_last()? {
                (ScannedToken { kind: TokenKind::Mark('('), .. }, before) => {
                    return self.find_shape(strip_dot(before.split_last()?.1)?)?.into_item();
                }
                (ScannedToken { kind: TokenKind::Mark(')'), .. }, _) => before_brackets(tokens)?,
                (_, before) => before,
            };
        }
    }

    fn read_word(&self, token: &ScannedToken) -> Option<&str> {
        if token.kind == TokenKind::Word { self.text.get(token.range.clone()) } else { None }
    }
}

/// Reports whether the second of two tokens opens a block, and not a map.
fn opens_block(pair: &[ScannedToken]) -> bool {
    matches!(pair, [before, brace] if before.kind != TokenKind::Mark('#') && brace.kind == TokenKind::Mark('{'))
}

/// Returns the tokens before a final `.` or `?.`.
fn strip_dot(tokens: &[ScannedToken]) -> Option<&[ScannedToken]> {
    match tokens {
        [
            before @ ..,
            ScannedToken { kind: TokenKind::Mark('?'), .. },
            ScannedToken { kind: TokenKind::Mark('.'), .. },
        ]
        | [before @ .., ScannedToken { kind: TokenKind::Mark('.'), .. }] => Some(before),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("ans[0].", Some("inner"))]
    #[case("print(ans[f(1)]?.inner.", Some("deep"))]
    #[case("ans.filter(|m| m.a > 1).map(|row| 1 + row.", Some("inner"))]
    #[case("for m in ans { if m.inner.", Some("deep"))]
    #[case("health[0].", Some("verdict"))]
    #[case("etcd.keys(#{ limit: 1 }).first().", Some("mod_revision"))]
    #[case("for k in etcd.keys(#{ limit: 1 }) { k.", Some("mod_revision"))]
    #[case("ans.map(|m| 1)[0].", None)]
    #[case("nothing.", None)]
    #[case(").", None)]
    fn fields_are_found_without_evaluation(#[case] text: &str, #[case] expected: Option<&str>) {
        let rows = rhai::Engine::new().eval::<Dynamic>("[#{ inner: #{ deep: 1 }, \"odd\\x1b\": 1 }]").unwrap();
        let find_variable = |name: &str| (name == "ans").then(|| ValueShape::of_value(&rows));
        let fields =
            ShapeFinder { text, find_variable: &find_variable }.find_receiver().map(|shape| shape.list_fields());
        assert_eq!(fields.is_some(), expected.is_some(), "{fields:?}");
        let names: Vec<_> = fields.iter().flatten().map(|(name, _)| name.as_str()).collect();
        assert!(expected.is_none_or(|name| names.contains(&name)) && !names.concat().contains("odd"), "{names:?}");
    }
}
