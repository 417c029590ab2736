//! Errors in the arguments of a call, with suggestions for misspelled names.

use std::borrow::Cow;

use crate::error::{ErrorInfo, find_similar_name};

/// An error in the arguments of a call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, ErrorInfo)]
#[info(code = "invalid_argument", argument = name.as_deref())]
pub enum BadArgument {
    #[error("the argument {name} is missing")]
    #[info(argument = *name)]
    #[help("give {name}: {}", doc.trim())]
    Missing { name: &'static str, doc: &'static str },
    #[error("there is no argument named {name}")]
    #[info(argument = name.as_str())]
    #[help(if let Some(near) = suggestion, "did you mean {near}?")]
    #[help(if known.is_empty(), "it takes no named arguments")]
    #[help("it takes {}", known.join(", "))]
    Unknown { name: String, suggestion: Option<String>, known: Vec<&'static str> },
    #[error("too many positional arguments: `{operation}` takes {takes}, not {given}")]
    #[info(argument = None)]
    #[help(if let Some(option) = option, "give it by name: `{operation} --{option}`")]
    TooMany { operation: &'static str, takes: usize, given: usize, option: Option<&'static str> },
    #[error("{} should be {expected}, not {found}", argument(name))]
    Type { name: Option<String>, expected: String, found: String },
    #[error("{} should be one of {}, not {found:?}", argument(name), expected.join(", "))]
    #[help(if let Some(near) = find_similar_name(found, &Vec::from_iter(expected.iter().map(String::as_str))), "did you mean {near}?")]
    Choice { name: Option<String>, found: String, expected: Vec<String> },
    /// The value has the right type, but is invalid.
    #[error("{} {problem}", argument(name))]
    #[help(help.clone())]
    Invalid { name: Option<String>, problem: String, help: Option<String> },
}

/// Stands for the name of an argument if the value is the result of a closure.
pub const CLOSURE_RESULT: &str = "the closure's result";

fn argument(name: &Option<String>) -> Cow<'static, str> {
    match name {
        Some(name) if name == CLOSURE_RESULT => Cow::Borrowed(CLOSURE_RESULT),
        Some(name) => Cow::Owned(format!("the argument {name}")),
        None => Cow::Borrowed("the value"),
    }
}

impl BadArgument {
    /// Creates an error for an invalid value; `problem` is a predicate that follows "the argument NAME".
    pub fn invalid(name: &str, problem: impl Into<String>, help: impl Into<String>) -> Self {
        BadArgument::Invalid { name: Some(name.to_owned()), problem: problem.into(), help: Some(help.into()) }
    }

    /// Sets the name of the argument, unless an inner value has set it already.
    pub fn for_argument(mut self, argument: &str) -> Self {
        if let BadArgument::Type { name, .. } | BadArgument::Choice { name, .. } | BadArgument::Invalid { name, .. } =
            &mut self
        {
            name.get_or_insert_with(|| argument.to_owned());
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("remov", Some("did you mean remove?"))]
    #[case("Remove", Some("did you mean remove?"))]
    #[case("move-leader", Some("did you mean move_leader?"))]
    #[case("xyz", None)]
    fn misspelled_choice_suggests_the_nearest_word(#[case] found: &str, #[case] help: Option<&str>) {
        let expected = ["remove", "move_leader"].map(str::to_owned).to_vec();
        let error = BadArgument::Choice { name: Some("action".to_owned()), found: found.to_owned(), expected };
        assert_eq!(error.help().as_deref(), help);
        let message = error.to_string();
        assert!(["remove", "move_leader", found].iter().all(|word| message.contains(word)), "{message}");
    }
}
