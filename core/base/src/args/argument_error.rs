//! Errors in the arguments of a call, with suggestions for misspelled names.

use std::borrow::Cow;

use crate::error::{ErrorInfo, find_similar_name};

/// An error in the arguments of a call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadArgument {
    /// A required argument is missing.
    #[error("the argument {name} is missing")]
    Missing {
        /// Name of the parameter.
        name: &'static str,
        /// Help text of the parameter.
        doc: &'static str,
    },
    /// No parameter has this name.
    #[error("there is no argument named {name}")]
    Unknown {
        /// Name in the call.
        name: String,
        /// Most similar known name.
        suggestion: Option<String>,
        /// All known names.
        known: Vec<&'static str>,
    },
    /// There are more positional arguments than positional parameters.
    #[error("too many positional arguments: `{operation}` takes {takes}, not {given}")]
    TooMany {
        /// Name of the operation.
        operation: &'static str,
        /// Number of its positional parameters.
        takes: usize,
        /// Number of positional arguments in the call.
        given: usize,
        /// Option that the value is probably meant for.
        option: Option<&'static str>,
    },
    /// The value has the wrong type.
    #[error("{} should be {expected}, not {found}", argument(name))]
    Type {
        /// Name of the parameter.
        name: Option<String>,
        /// Expected type.
        expected: String,
        /// Type of the given value.
        found: String,
    },
    /// The value is not one of the allowed words.
    #[error("{} should be one of {}, not {found:?}", argument(name), expected.join(", "))]
    Choice {
        /// Name of the parameter.
        name: Option<String>,
        /// Given word.
        found: String,
        /// Allowed words.
        expected: Vec<String>,
    },
    /// The value has the right type, but is invalid.
    #[error("{} {problem}", argument(name))]
    Invalid {
        /// Name of the parameter.
        name: Option<String>,
        /// The problem, as a predicate that follows the parameter's name.
        problem: String,
        /// Advice to the user.
        help: Option<String>,
    },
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

impl ErrorInfo for BadArgument {
    fn code(&self) -> &'static str {
        "invalid_argument"
    }

    fn argument_name(&self) -> Option<&str> {
        match self {
            BadArgument::Missing { name, .. } => Some(name),
            BadArgument::Unknown { name, .. } => Some(name),
            BadArgument::TooMany { .. } => None,
            BadArgument::Type { name, .. } | BadArgument::Choice { name, .. } | BadArgument::Invalid { name, .. } => {
                name.as_deref()
            }
        }
    }

    fn help(&self) -> Option<String> {
        match self {
            BadArgument::Missing { name, doc } => Some(format!("give {name}: {}", doc.trim())),
            BadArgument::Unknown { suggestion: Some(near), .. } => Some(format!("did you mean {near}?")),
            BadArgument::Unknown { known, .. } if known.is_empty() => Some("it takes no named arguments".to_owned()),
            BadArgument::Unknown { known, .. } => Some(format!("it takes {}", known.join(", "))),
            BadArgument::Choice { found, expected, .. } => {
                let words: Vec<_> = expected.iter().map(String::as_str).collect();
                find_similar_name(found, &words).map(|near| format!("did you mean {near}?"))
            }
            BadArgument::Invalid { help, .. } => help.clone(),
            BadArgument::TooMany { operation, option, .. } => {
                option.map(|option| format!("give it by name: `{operation} --{option}`"))
            }
            BadArgument::Type { .. } => None,
        }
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
