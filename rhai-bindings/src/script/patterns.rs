//! Regular expressions.

use std::sync::Arc;

use etcdsh_core::args::BadArgument;
use parking_lot::Mutex;
use regex::Regex;
use rhai::{Array, Dynamic, Engine, FuncRegistration, NativeCallContext};

use crate::script::error::{EngineResult, to_engine_error};
use crate::script::session::ScriptSession;

/// The number of compiled patterns that are kept for the next calls.
const KEPT_PATTERNS: usize = 32;

type SearchFn = fn(&Regex, &str) -> Dynamic;

/// Compiles a pattern.
///
/// # Errors
/// It is not a regular expression.
pub(crate) fn compile_pattern(pattern: &str) -> Result<Regex, BadArgument> {
    Regex::new(pattern).map_err(|error| {
        let text = error.to_string();
        let problem = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
        let help = "write the pattern between backticks, in which a backslash needs no escaping";
        BadArgument::invalid("pattern", format!("is not a regular expression: {problem}"), help)
    })
}

/// Registers the functions.
pub fn register_patterns(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let session = Arc::clone(session);
    let kept = Arc::new(Mutex::new(Vec::<Arc<Regex>>::new()));
    let compile = move |ctx: &NativeCallContext<'_>, pattern: &str| -> EngineResult<Arc<Regex>> {
        let mut kept = kept.lock();
        if let Some(known) = kept.iter().find(|known| known.as_str() == pattern) {
            return Ok(Arc::clone(known));
        }

        let regex = Arc::new(compile_pattern(pattern).map_err(|bad| to_engine_error(bad.into(), &session, Some(ctx)))?);
        kept.truncate(KEPT_PATTERNS - 1);
        kept.insert(0, Arc::clone(&regex));
        Ok(regex)
    };

    let describe = |name: &str, more: &[&str], help: &str, example: &str| {
        FuncRegistration::new(name)
            .with_params_info(["text: string", "pattern: string"].iter().chain(more))
            .with_comments([format!("/// {help}\n///\n/// # Example\n/// ```rhai\n/// {example}\n/// ```")])
    };

    let searches: [(_, _, _, _, SearchFn); 3] = [
        (
            "regex_match",
            "bool",
            "Returns whether a regular expression matches anywhere in a string.",
            r#""infra12".regex_match(`^infra\d+$`)"#,
            |regex, text| regex.is_match(text).into(),
        ),
        (
            "regex_captures",
            "any",
            "Returns the first match of a regular expression and its groups as an array, or `()` if there is no match.",
            r#""etcd 3.6.16".regex_captures(`(\d+)\.(\d+)`)[2]"#,
            |regex, text| {
                let convert =
                    |group: Option<regex::Match<'_>>| group.map_or(Dynamic::UNIT, |found| found.as_str().into());
                regex
                    .captures(text)
                    .map_or(Dynamic::UNIT, |groups| groups.iter().map(convert).collect::<Array>().into())
            },
        ),
        (
            "regex_find_all",
            "array",
            "Returns all matches of a regular expression.",
            r#""10.0.0.1, 10.0.0.2".regex_find_all(`[\d.]+`)"#,
            |regex, text| regex.find_iter(text).map(|found| found.as_str().into()).collect::<Array>().into(),
        ),
    ];

    for (name, result, help, example, search) in searches {
        let compile = compile.clone();
        describe(name, &[result], help, example).register_into_engine(
            engine,
            move |ctx: NativeCallContext<'_>, text: &str, pattern: &str| {
                compile(&ctx, pattern).map(|regex| search(&regex, text))
            },
        );
    }

    describe(
        "regex_replace",
        &["with: string", "string"],
        "Returns a string in which all matches of a regular expression are replaced. `$1` stands for the first group.",
        r#""/old/a".regex_replace("^/old/(.*)", "/new/$1")"#,
    )
    .register_into_engine(engine, move |ctx: NativeCallContext<'_>, text: &str, pattern: &str, with: &str| {
        compile(&ctx, pattern).map(|regex| regex.replace_all(text, with).into_owned())
    });
}
