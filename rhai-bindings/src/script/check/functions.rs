//! The signatures of the engine's functions.

use std::any::TypeId;
use std::collections::{BTreeSet, HashMap};
use std::ops::{Range, RangeInclusive};

use itertools::Itertools;
use rhai::{Array, Blob, Dynamic, Engine, FLOAT, FnPtr, INT, ImmutableString, Map};

use super::types::{BOOLEAN, ClosureType, INTEGER, ScriptType, TEXT, TextType};
use crate::script::cluster::Cluster;
use crate::script::stream::Rows;

/// The functions of an engine, by name.
pub(super) struct EngineFunctions(HashMap<String, Vec<FunctionSignature>>);

struct FunctionSignature {
    params: Vec<TypeId>,
    result: ScriptType,
}

impl FunctionSignature {
    /// Reports whether the first parameters may take these values.
    fn begins_with(&self, args: &[&ScriptType]) -> bool {
        self.params.len() >= args.len() && self.params.iter().zip(args).all(|(param, value)| may_take(*param, value))
    }
}

fn may_take(param: TypeId, value: &ScriptType) -> bool {
    fn is<T: 'static>(param: TypeId) -> bool {
        param == TypeId::of::<T>()
    }

    if is::<Dynamic>(param) || value.name().is_none() {
        return true;
    }

    match value {
        ScriptType::Bool(_) => is::<bool>(param),
        ScriptType::Int(..) => is::<INT>(param),
        ScriptType::Float(_) => is::<FLOAT>(param),
        ScriptType::Text(text) => is::<ImmutableString>(param) || (*text == TextType::KeyBytes && is::<Blob>(param)),
        ScriptType::Char => is::<char>(param),
        ScriptType::Blob => is::<Blob>(param),
        ScriptType::Range => is::<Range<INT>>(param) || is::<RangeInclusive<INT>>(param),
        ScriptType::Cluster | ScriptType::Clusters => is::<Cluster>(param),
        ScriptType::List(_) => is::<Array>(param),
        ScriptType::Rows(_) => is::<Rows>(param),
        ScriptType::Map(_) => is::<Map>(param),
        _ => is::<FnPtr>(param),
    }
}

/// Reads a return type as Rhai or etcdsh have written it.
fn parse_result(written: &str, function: &str) -> ScriptType {
    let inner = match written.split_once('<') {
        Some((outer, inner)) if outer.contains("Result") => inner,
        _ => written,
    };
    let path = inner.split([',', '>']).next().unwrap_or_default();

    match path.rsplit("::").next().unwrap_or_default().trim() {
        "()" => ScriptType::Nothing(Some(function.into())),
        "bool" => BOOLEAN,
        "INT" | "i64" | "int" => INTEGER,
        "FLOAT" | "f64" | "float" => ScriptType::Float(None),
        "ImmutableString" | "String" | "string" => TEXT,
        "char" => ScriptType::Char,
        "Blob" | "blob" => ScriptType::Blob,
        "Array" | "array" => ScriptType::list_of(ScriptType::Any),
        "Cluster" => ScriptType::Cluster,
        _ => ScriptType::Any,
    }
}

impl EngineFunctions {
    pub(super) fn from_engine(engine: &Engine) -> Self {
        let read = |info: rhai::FuncInfo<'_>| {
            let function = info.metadata;
            let is_described = !function.params_info.is_empty();
            let written = if function.return_type.is_empty() && is_described { "()" } else { &function.return_type };
            let signature = FunctionSignature {
                params: function.param_types.to_vec(),
                result: parse_result(written, &function.name),
            };

            // Only values that were caught have such a property.
            let is_of_error = function.name.starts_with("get$") && signature.params == [TypeId::of::<Dynamic>()];
            if is_of_error && function.name != "get$tag" {
                return None;
            }
            Some((function.name.to_string(), signature))
        };

        let mut functions: HashMap<_, Vec<_>> = HashMap::new();
        for (name, signature) in engine.collect_fn_metadata(None, read, true) {
            functions.entry(name).or_default().push(signature);
        }
        EngineFunctions(functions)
    }

    fn signatures(&self, name: &str) -> impl Iterator<Item = &FunctionSignature> {
        self.0.get(name).into_iter().flatten()
    }

    /// Returns the result of a call, if a function may take these values.
    pub(super) fn find_result(&self, name: &str, args: &[&ScriptType]) -> Option<ScriptType> {
        let fitting = self.signatures(name).filter(|form| form.params.len() == args.len() && form.begins_with(args));
        // A function that returns nothing for one type may return something for another.
        fitting.map(|form| form.result.clone()).reduce(|all, next| if all == next { all } else { ScriptType::Any })
    }

    /// Returns the numbers of parameters of the functions whose first parameters may take these values.
    pub(super) fn list_arities(&self, name: &str, args: &[&ScriptType]) -> Vec<usize> {
        self.signatures(name).filter(|form| form.begins_with(args)).map(|form| form.params.len()).collect()
    }

    /// Returns the signatures of a function whose first parameters may take these values, without these parameters.
    pub(super) fn describe_signatures(&self, name: &str, args: &[&ScriptType]) -> String {
        let closure = ScriptType::Closure(ClosureType { function: 0, params: 0 });
        let list = ScriptType::list_of(TEXT);
        let rows = ScriptType::Rows(TEXT.into());
        let map = ScriptType::open_map(TEXT);
        let others =
            [ScriptType::Float(None), ScriptType::Char, ScriptType::Blob, ScriptType::Range, ScriptType::Cluster];
        let types = [&[TEXT, INTEGER, BOOLEAN, list, rows, map, closure][..], &others].concat();

        let describe = |param: &TypeId| {
            if *param == TypeId::of::<Dynamic>() {
                return Some("any");
            }
            types.iter().find(|value| may_take(*param, value))?.name()
        };

        let forms = self.signatures(name).filter(|form| form.begins_with(args));
        let forms =
            forms.filter_map(|form| form.params.iter().skip(args.len()).map(describe).collect::<Option<Vec<_>>>());
        let forms: BTreeSet<_> = forms.map(|params| format!("{name}({})", params.join(", "))).collect();
        forms.into_iter().join(", or ")
    }

    /// Reports whether only a cluster has this function, for this number of parameters.
    pub(super) fn takes_only_cluster(&self, name: &str, params: usize) -> bool {
        let mut forms = self.signatures(name).filter(|form| form.params.len() == params);
        forms.all(|form| form.params.first() == Some(&TypeId::of::<Cluster>()))
    }

    /// Reports whether a function that returns nothing is one of those that change a string, an array or a map.
    pub(super) fn changes_in_place(&self, name: &str) -> bool {
        self.has_name(name)
            && !matches!(name, "print" | "debug" | "exit" | "defer")
            && crate::script::functions::find_parameters(name).is_none()
    }

    pub(super) fn has_name(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Returns the names of the functions whose first parameters may take these values.
    pub(super) fn list_names(&self, args: &[&ScriptType]) -> Vec<&str> {
        let is_callable = |name: &&str| {
            name.starts_with(char::is_alphabetic) && !name.contains('$') && !self.list_arities(name, args).is_empty()
        };
        let mut names: Vec<_> = self.0.keys().map(String::as_str).filter(is_callable).collect();
        names.sort_unstable();
        names
    }
}
