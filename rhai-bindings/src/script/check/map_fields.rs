//! Restores the constant fields of map literals. Of `#{ limit: 5, prefix: p }`, Rhai's syntax tree has an expression
//! only for `prefix`. The 5 is a plain value without a position, so the positions come from the tokens.

use std::collections::{BTreeMap, HashMap, HashSet};

use rhai::{Array, Dynamic, Expr, Ident, Identifier, Map, Position};

use crate::script::parsing::ScriptTokens;

/// The constant fields of all map literals of a script.
#[derive(Default)]
pub(super) struct ConstantFields {
    /// Positions end at line 65,535, so the key has the values too.
    by_map: HashMap<(Position, String), Vec<(Ident, Expr)>>,
}

fn build_key(pos: Position, values: &BTreeMap<Identifier, Dynamic>) -> (Position, String) {
    (pos, format!("{values:?}"))
}

impl ConstantFields {
    /// Restores the fields of a map literal, and returns them. Maps in them need their own call.
    pub(super) fn restore(&mut self, map: &Expr, tokens: &ScriptTokens) -> &[(Ident, Expr)] {
        let Expr::Map(parts, pos) = map else { return &[] };
        let (computed, values) = &**parts;
        let computed: HashSet<&str> = computed.iter().map(|(name, _)| name.as_str()).collect();
        let written = tokens.find_fields(*pos);

        let restore_field = |(name, value): (&Identifier, &Dynamic)| {
            let [name_pos, value_pos] = written.get(name.as_str()).copied().unwrap_or([*pos; 2]);
            (Ident { name: name.into(), pos: name_pos }, build_literal(value.clone(), value_pos, tokens))
        };
        let constants = values.iter().filter(|(name, _)| !computed.contains(name.as_str()));
        self.by_map.entry(build_key(*pos, values)).or_insert_with(|| constants.map(restore_field).collect())
    }

    /// Lists all fields of a map literal. Any other expression has none.
    pub(super) fn list_fields<'a>(&'a self, map: &'a Expr) -> Vec<&'a (Ident, Expr)> {
        let Expr::Map(parts, pos) = map else { return Vec::new() };
        let constants = self.by_map.get(&build_key(*pos, &parts.1));
        parts.0.iter().chain(constants.into_iter().flatten()).collect()
    }
}

/// Returns the expression that a value was written as.
fn build_literal(value: Dynamic, pos: Position, tokens: &ScriptTokens) -> Expr {
    if value.is_map() {
        return Expr::Map(Box::new((Default::default(), value.cast::<Map>())), pos);
    }
    if !value.is_array() {
        return Expr::from_dynamic(value, pos);
    }

    let positions = tokens.find_items(pos).into_iter().chain(std::iter::repeat(pos));
    let items = value.cast::<Array>().into_iter().zip(positions);
    Expr::Array(items.map(|(item, pos)| build_literal(item, pos, tokens)).collect(), pos)
}
