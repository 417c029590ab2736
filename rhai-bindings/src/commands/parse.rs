//! Parses a command line, including one in the syntax of etcdctl or kubectl.

use std::ffi::OsString;
use std::path::Path;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use etcdsh_core::error::find_similar_name;
use etcdsh_core::frontend::foreign_words::{WordTranslation, translate_words};
use etcdsh_core::frontend::suggestions::list_by_last_word;
use etcdsh_core::frontend::topics::is_in_catalogue;
use etcdsh_core::masking::mask_command;
use etcdsh_core::spec::OperationEffect;
use etcdsh_core::units::{is_quotable, quote_argument};
use itertools::Itertools;

use super::PROGRAM;
use super::call::CliCall;
use super::grammar::{build_grammar, build_partial_grammar};
use super::help::{OPTIONS_COMMAND, apply_help_layout};
use super::params::GrammarOptions;
use crate::render::cli_syntax::translate_text;

/// Parses words that begin with the name of the binary. Help texts are built only if they are asked for.
///
/// # Errors
/// The words are not a valid command, or ask for help.
pub fn parse_words(words: &[OsString]) -> Result<ArgMatches, clap::Error> {
    let matches = parse_in_order(words)?;
    let Some((parent, child)) = find_late_subcommand(&matches) else { return Ok(matches) };
    let start = words.iter().take_while(|word| *word != parent).count() + 1;

    // The subcommand would ignore the options before it, so it is moved in front of them. Its word may also be a value.
    let mut parsed = Ok(matches.clone());
    for (position, word) in words.iter().enumerate().skip(start) {
        if word != child {
            continue;
        }

        let mut reordered = words.to_vec();
        reordered.remove(position);
        reordered.insert(start, word.clone());
        parsed = parse_in_order(&reordered);
        if parsed.is_ok() {
            break;
        }
    }
    parsed
}

/// Finds a command and its subcommand that have options between them, as in `top --profile prod keys`.
fn find_late_subcommand(matches: &ArgMatches) -> Option<(&str, &str)> {
    let (parent, own) = matches.subcommand()?;
    let child = own.subcommand_name()?;

    let has_options = own.ids().any(|id| own.value_source(id.as_str()) == Some(ValueSource::CommandLine));
    if has_options { Some((parent, child)) } else { find_late_subcommand(own) }
}

fn parse_in_order(words: &[OsString]) -> Result<ArgMatches, clap::Error> {
    let asks_help = |word: &OsString| ["-h", "--help", "help"].iter().any(|help| word == help);
    let options = GrammarOptions { documented: words.iter().any(asks_help), values: None };

    let is_long = !words.iter().any(|word| word == "-h");
    let parse = |grammar: Command| {
        let grammar = if options.documented { apply_help_layout(grammar, is_long) } else { grammar };
        grammar.try_get_matches_from(words)
    };

    // Only errors mention other commands, and building all of them takes longer than a simple call.
    match parse(build_partial_grammar(&options, |name| words.iter().any(|word| word == name))) {
        Ok(matches) if matches.subcommand_name() != Some(OPTIONS_COMMAND) => return Ok(matches),
        Err(help) if matches!(help.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) => return Err(help),
        _ => {}
    }

    match parse(build_grammar(&options)) {
        Ok(matches) if matches.subcommand_name() == Some(OPTIONS_COMMAND) => {
            parse_words(&[PROGRAM, OPTIONS_COMMAND, "--help"].map(OsString::from))
        }
        Err(error) if error.use_stderr() && error.kind() != ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            parse_foreign_words(words, &options, error)
        }
        parsed => parsed,
    }
}

/// Tries words that the grammar has refused as a command of etcdctl or kubectl, or else adds a tip to their error.
fn parse_foreign_words(
    words: &[OsString],
    options: &GrammarOptions,
    error: clap::Error,
) -> Result<ArgMatches, clap::Error> {
    let typed: Option<Vec<String>> = words.iter().skip(1).map(|word| word.to_str().map(str::to_owned)).collect();

    if let Some([program, rest @ ..]) = typed.as_deref()
        && ["etcdctl", "etcdutl"].contains(&program.as_str())
        && !rest.is_empty()
    {
        let ours: Vec<_> = with_program(rest).map(OsString::from).collect();
        let matches = parse_words(&ours)?;

        // A change of the same name may differ from that of etcdctl.
        if let Ok(Some(call)) = CliCall::from_matches(&matches)
            && call.entry.spec.effect == OperationEffect::Reads
        {
            return Ok(matches);
        }
        let tip = suggest_command(rest).unwrap_or_else(|| format!("omit '{program}'"));
        return Err(with_tip(error, tip));
    }

    let parse = |words: &[String]| build_grammar(options).try_get_matches_from(with_program(words));
    let tip = match (error.get(ContextKind::InvalidSubcommand), typed.as_deref().and_then(translate_words)) {
        (Some(ContextValue::String(word)), None) if Path::new(word).is_file() => {
            format!("to run a script, use 'etcdsh run {}'", quote_argument(word))
        }
        // Reordering alone is not a translation: before the operation, `--allow` means something else.
        (_, Some(WordTranslation::Accepted(ours))) if Some(sort_parts(&ours)) != typed.as_deref().map(sort_parts) => {
            return parse(&ours).map_err(remove_guesses);
        }
        (_, Some(WordTranslation::Suggested(name, ours))) => match suggest_command(&ours) {
            Some(tip) if parse(&ours).is_ok() => tip,
            _ => format!("see `etcdsh {name} --help`"),
        },
        (_, Some(WordTranslation::Advice(advice))) => translate_text(advice),
        (Some(ContextValue::String(word)), None) => {
            suggest_for_unknown(word, typed.as_deref().unwrap_or_default(), &error)
        }
        _ => return Err(remove_guesses(error)),
    };
    Err(with_tip(error, tip))
}

/// Returns the tip for a word that is no command. The parser's own guesses go by letters, and offer `top` for `stop`.
fn suggest_for_unknown(word: &str, typed: &[String], error: &clap::Error) -> String {
    let before = typed.iter().map(String::as_str).take_while(|earlier| *earlier != word);
    let group = before.last().filter(|earlier| is_in_catalogue(earlier));
    let prefix = group.map(|group| format!("{group} ")).unwrap_or_default();

    let in_groups = list_by_last_word(word);
    if group.is_none() && !in_groups.is_empty() {
        let names = in_groups.iter().map(|spec| format!("`{}`", spec.name)).join(", ");
        return format!("'{word}' is part of {names}; `etcdsh help {word}` finds more");
    }

    if let Some(ContextValue::Strings(guesses)) = error.get(ContextKind::SuggestedSubcommand)
        && let Some(near) = find_similar_name(word, &guesses.iter().map(String::as_str).collect_vec())
    {
        return format!("did you mean `etcdsh {prefix}{near}`?");
    }
    format!("`etcdsh help {prefix}{}` searches the commands and the manual", quote_argument(word))
}

fn with_program(words: &[String]) -> impl Iterator<Item = &str> {
    [PROGRAM].into_iter().chain(words.iter().map(String::as_str))
}

fn sort_parts(words: &[String]) -> Vec<&str> {
    let mut parts: Vec<_> = words.iter().flat_map(|word| word.split('=')).collect();
    parts.sort();
    parts
}

/// Returns none if the printed command would mean other bytes, such as a shorter prefix.
fn suggest_command(words: &[String]) -> Option<String> {
    if !words.iter().all(|word| is_quotable(word)) {
        return None;
    }
    Some(format!("did you mean `etcdsh {}`?", mask_command(words)))
}

/// Replaces the parser's own guesses by a tip.
fn with_tip(mut error: clap::Error, tip: String) -> clap::Error {
    for guess in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg, ContextKind::Usage] {
        error.remove(guess);
    }
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}

/// Removes the parser's tips for an unknown option, unless it is a likely typo, or a value such as `-1`.
fn remove_guesses(mut error: clap::Error) -> clap::Error {
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidArg).cloned() else { return error };
    let name = typed.strip_prefix("--").or_else(|| typed.strip_prefix('-')).unwrap_or_default();
    if name.starts_with(char::is_alphabetic) || !is_quotable(name) {
        error.remove(ContextKind::Suggested);
    }

    if let Some(ContextValue::String(near)) = error.get(ContextKind::SuggestedArg)
        && (near.len().abs_diff(typed.len()) > 2 || find_similar_name(name, &[near.trim_start_matches('-')]).is_none())
    {
        error.remove(ContextKind::SuggestedArg);
        // The usage line repeats the suggestion.
        error.remove(ContextKind::Usage);
    }

    error
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn parse_line(line: &str) -> ArgMatches {
        let words: Vec<_> = [PROGRAM].into_iter().chain(line.split(' ')).map(OsString::from).collect();
        parse_words(&words).unwrap()
    }

    #[rstest]
    #[case("top --profile prod keys", "top keys --profile prod")]
    #[case("top --profile keys --sample 1s keys", "top keys --profile keys --sample 1s")]
    #[case("snapshot restore --revision 7 plan backups", "snapshot restore plan --revision 7 backups")]
    fn options_before_a_subcommand_apply_to_it(#[case] typed: &str, #[case] meant: &str) {
        assert_eq!(parse_line(typed), parse_line(meant));
    }

    #[rstest]
    #[case("members", "`etcdsh member list`")]
    #[case("list members", "`etcdsh member list`")]
    #[case("stop infra2", "`etcdsh member stop infra2`")]
    #[case("stop member infra2", "`etcdsh member stop infra2`")]
    #[case("delete user ann", "`etcdsh user delete ann`")]
    #[case("member status", "`etcdsh status`")]
    #[case("cluster health", "`etcdsh health`")]
    #[case("restore prev.db", "`etcdsh restore cluster prev.db`")]
    #[case("backup restore /backups", "`etcdsh restore cluster /backups`")]
    #[case("backup create /backups", "`etcdsh backup run /backups`")]
    #[case("member remove infra2 --force", "`--allow`")]
    #[case("member logs infra2 --tail 20", "`etcdsh member logs infra2 --lines 20`")]
    #[case("del /t/ --prefix", "`etcdsh delete --prefix /t/`")]
    #[case("del /t/\x1b[31m --prefix", "`etcdsh delete --help`")]
    #[case("del /t/\r --prefix", "`etcdsh delete --help`")]
    #[case("etcdctl put /t/\x1b[31m v", "omit 'etcdctl'")]
    #[case("add infra4", "`member add`")]
    #[case("evall 1", "`etcdsh eval`")]
    #[case("member xyzzy", "`etcdsh help member xyzzy`")]
    fn guess_gets_a_tip(#[case] typed: &str, #[case] tip: &str) {
        let words: Vec<_> = [PROGRAM].into_iter().chain(typed.split(' ')).map(OsString::from).collect();
        let error = parse_words(&words).unwrap_err().to_string();

        assert!(error.contains(tip), "{error}");
    }
}
