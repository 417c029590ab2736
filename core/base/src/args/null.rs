//! The rule for null. An unset variable and a failed lookup give null, and an omitted option often means more: all
//! members, the default cluster, no condition, or no encryption. So null is refused, unless the parameter is declared
//! to take it as "omitted".

use super::{BadArgument, Kind, Param, ParamList};
use crate::value::{Record, Value};

/// The options for which null means "omitted" in every call. None of them selects what a call changes.
const OMITTED_BY_NULL: &[&str] = &[
    // The newest state.
    "at",
    "revision",
    "revision_a",
    "revision_b",
    // Time limits and intervals.
    "base_every",
    "connect_timeout",
    "duration",
    "idle",
    "interval",
    "max_lag",
    "merge_every",
    "sample",
    "settle",
    "timeout",
    "wait",
    // The size and form of a result.
    "by",
    "depth",
    "ignore",
    "limit",
    "lines",
    "separator",
    "since",
    // No overrides, the quota that etcd reports, and the matching release of etcd.
    "allow",
    "quota",
    "etcd",
];

/// The lists that are refused if they are empty, because that would omit them.
const NEVER_EMPTY: [&str; 2] = ["endpoints", "encrypt_to"];

/// Stands for all named parameters of a call, in [`ParamList::with_omitted_by_null`].
pub const ALL_OPTIONS: &[&str] = &["*"];

/// Returns a front end's advice on how to pass on an optional value for a parameter.
pub type SuggestOptionalFn = fn(&str) -> String;

impl Param {
    /// Returns whether null means "omitted" for this parameter in every call that has it.
    pub fn is_omitted_by_null(&self) -> bool {
        !self.positional && OMITTED_BY_NULL.contains(&self.name)
    }
}

impl ParamList {
    /// Declares further parameters for which null means "omitted".
    #[must_use]
    pub const fn with_omitted_by_null(self, names: &'static [&'static str]) -> Self {
        ParamList { omitted_by_null: names, ..self }
    }

    /// Returns whether null means "omitted" for one of these parameters, or for a connection setting beside them.
    pub fn is_omitted_by_null(&self, param: &Param) -> bool {
        let is_own_option = || self.all_params().any(|own| own.name == param.name && !own.positional);
        let is_among_all = self.omitted_by_null == ALL_OPTIONS && is_own_option();
        param.is_omitted_by_null() || is_among_all || self.omitted_by_null.contains(&param.name)
    }

    /// Removes the nulls that mean "omitted" from the arguments of a call.
    ///
    /// # Errors
    /// Another argument is null, or is a list with null.
    pub fn remove_nulls(&self, args: &mut Record, suggest: SuggestOptionalFn) -> Result<(), BadArgument> {
        for param in self.all_params().filter(|param| self.is_omitted_by_null(param)) {
            if args.get(param.name) == Some(&Value::Null) {
                args.remove(param.name);
            }
        }

        // Null is a valid part of a document.
        let is_document = |name| self.all_params().any(|param| param.name == name && param.kind == Kind::Map);
        for (name, value) in args.iter() {
            let (problem, help) = match value {
                Value::Null => ("is null", self.suggest_value(name, suggest)),
                Value::List(items) if items.contains(&Value::Null) && !is_document(name) => {
                    ("has a null item", "check the variable or the lookup that gives this item".to_owned())
                }
                Value::List(items) if items.is_empty() && NEVER_EMPTY.contains(&name) => {
                    ("is an empty list", "pass at least one item, or omit the option".to_owned())
                }
                _ => continue,
            };
            return Err(BadArgument::invalid(name, problem, help));
        }
        Ok(())
    }

    fn suggest_value(&self, name: &str, suggest: SuggestOptionalFn) -> String {
        if name == "mod_revision" {
            "pass 0 if the key must not exist, or omit the option to write without a condition".to_owned()
        } else if self.positional_params().any(|param| param.name == name) {
            "check the variable or the lookup that gives this value".to_owned()
        } else {
            format!("pass a value, or omit the option. {}", suggest(name))
        }
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    crate::args! {
        #[expect(dead_code, unreachable_pub, reason = "only its parameters are used")]
        pub struct RestartArgs(
            /// A target.
            revision: Option<i64>,
        ) {
            /// A selection.
            members: Vec<String>,
            /// Recipients.
            encrypt_to: Vec<String>,
            /// A time limit.
            wait: Option<i64>,
        }
    }

    #[rstest]
    #[case::declared_everywhere("wait", Value::Null, &[], Ok(false))]
    #[case::not_declared("members", Value::Null, &[], Err("is null"))]
    #[case::declared_by_the_call("members", Value::Null, &["members"], Ok(false))]
    #[case::all_options("members", Value::Null, ALL_OPTIONS, Ok(false))]
    #[case::positional_is_no_option("revision", Value::Null, ALL_OPTIONS, Err("is null"))]
    #[case::item("members", Value::List(vec![Value::Null]), &["members"], Err("has a null item"))]
    #[case::no_members("members", Value::List(Vec::new()), &[], Ok(true))]
    #[case::no_recipients("encrypt_to", Value::List(Vec::new()), &[], Err("is an empty list"))]
    fn null_is_refused_unless_it_is_declared(
        #[case] name: &'static str,
        #[case] value: Value,
        #[case] declared: &'static [&'static str],
        #[case] is_kept: Result<bool, &str>,
    ) {
        let params = ParamList::for_args::<RestartArgs>().with_omitted_by_null(declared);
        let mut args = Record::from_iter([(name, value)]);

        let done = params.remove_nulls(&mut args, str::to_owned).map_err(|bad| bad.to_string());

        let expected = is_kept.map_err(|problem| format!("the argument {name} {problem}"));
        assert_eq!(done.map(|()| args.get(name).is_some()), expected);
    }
}
