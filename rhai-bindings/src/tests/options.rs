//! Tests of the function `options`.

use std::sync::Arc;

use rstest::rstest;

use super::setup;
use crate::script::capabilities::GrantedCapabilities;
use crate::script::engine::{Interpreter, run_on_deep_stack};
use crate::script::session::{ScriptSession, SessionSetup};
use crate::terminal::interrupt::InterruptState;

/// Arguments declared by most tests.
const DECLARED: &str = "options([\"dir\"], #{ keep: 3, wait: \"10min\", label: (), dry_run: false, all: true })";
/// Usage line of these arguments.
const DECLARED_USAGE: &str = "DIR [--all] [--dry-run] [--keep KEEP] [--label LABEL] [--wait WAIT]";
/// A script that takes a command.
const COMMAND: &str = "options([\"host\", \"command...\"], #{ dry_run: false })";

/// Runs a script with these arguments; those that start with `=` are passed with `--set`. Returns the value of the
/// script, or the argument and the help of the error.
fn run_with_words(script: &str, words: &[&str]) -> Result<String, (String, String)> {
    let (set, args): (Vec<&str>, Vec<&str>) = words.iter().partition(|word| word.starts_with('='));
    let split =
        |word: &str| word[1..].split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).unwrap();
    let setup = SessionSetup {
        args: args.into_iter().map(str::to_owned).collect(),
        opts: set.into_iter().map(split).collect(),
        ..setup(GrantedCapabilities::read_only_and(&[]), Arc::default())
    };
    run_with_setup(setup, script)
}

fn run_with_setup(setup: SessionSetup, script: &str) -> Result<String, (String, String)> {
    let script = script.to_owned();
    let done = run_on_deep_stack(move || {
        let interpreter = Interpreter::new(ScriptSession::new(setup, Arc::new(InterruptState::default())));
        interpreter.run("test", &script).map(|value| format!("{value:?}")).map_err(|failure| {
            let fields = interpreter.describe_failure(failure).unwrap().json_fields();
            assert_eq!(fields["code"], "invalid_argument");
            let text = |name: &str| fields[name].as_str().unwrap_or_default().to_owned();
            (text("argument"), text("hint"))
        })
    });
    done.unwrap()
}

#[rstest]
#[case(&["a"], "#{\"all\": true, \"dir\": \"a\", \"dry_run\": false, \"keep\": 3, \"label\": (), \"wait\": \"10min\"}")]
#[case(
    &["--dry-run", "a", "--keep", "-5", "--label=", "--all=false", "--wait", "2 s"],
    "#{\"all\": false, \"dir\": \"a\", \"dry_run\": true, \"keep\": -5, \"label\": \"\", \"wait\": \"2 s\"}"
)]
#[case(
    &["=dry-run=true", "=keep=0", "a", "--label=--x=y", "--all"],
    "#{\"all\": true, \"dir\": \"a\", \"dry_run\": true, \"keep\": 0, \"label\": \"--x=y\", \"wait\": \"10min\"}"
)]
#[case(
    &["=dry_run=true", "--label", "-", "--", "--keep"],
    "#{\"all\": true, \"dir\": \"--keep\", \"dry_run\": true, \"keep\": 3, \"label\": \"-\", \"wait\": \"10min\"}"
)]
fn options_and_arguments_are_parsed(#[case] words: &[&str], #[case] expected: &str) {
    assert_eq!(run_with_words(DECLARED, words).as_deref(), Ok(expected));
}

#[rstest]
#[case(&["a"], "[]")]
#[case(&["--dry_run", "a", "ls", "-l", "--dry-run", "--", "--x"], r#"["ls", "-l", "--dry-run", "--", "--x"]"#)]
#[case(&["a", "--dry-run", "--", "--x"], r#"["--x"]"#)]
#[case(&["a", "ls", "--all", "-n", "--", "--dry-run"], r#"["ls", "--all", "-n", "--", "--dry-run"]"#)]
fn options_of_a_command_belong_to_the_command(#[case] words: &[&str], #[case] expected: &str) {
    let result = run_with_words(&format!("let given = {COMMAND}; [given.dry_run, given.command]"), words).unwrap();
    let is_dry = words.get(1).is_some_and(|word| *word == "--dry-run") || words.first() == Some(&"--dry_run");
    assert_eq!(result, format!("[{is_dry}, {expected}]"));
}

#[rstest]
#[case(&["a", "infra1", "infra2", "--dry-run"], true)]
#[case(&["a", "infra1", "--dry_run", "infra2"], true)]
#[case(&["a", "infra1", "--dry-run=true", "infra2"], true)]
#[case(&["a", "infra1", "infra2", "--dry-run=false"], false)]
fn dry_run_is_recognized_after_the_arguments(#[case] words: &[&str], #[case] is_dry: bool) {
    let result = run_with_words(&format!("let given = {COMMAND}; [given.dry_run, given.command]"), words).unwrap();
    assert_eq!(result, format!(r#"[{is_dry}, ["infra1", "infra2"]]"#));
}

#[rstest]
#[case(DECLARED, &["a", "--dryrun"], "--dryrun", "--dry-run")]
#[case(DECLARED, &["a", "=dryrun=true"], "--dryrun", "--dry-run")]
#[case(DECLARED, &["a", "--weit=1s"], "--weit", "--wait")]
#[case(DECLARED, &["a", "--allow", "snapshot"], "--allow", "etcdsh run --allow … FILE")]
#[case(DECLARED, &["a", "--profile=prod"], "--profile", "etcdsh run --profile … FILE")]
#[case(DECLARED, &["a", "-n"], "-n", DECLARED_USAGE)]
#[case(DECLARED, &["a", "--keep", "abc"], "--keep", "")]
#[case(DECLARED, &["a", "=keep=1.5"], "--keep", "")]
#[case(DECLARED, &["a", "--dry-run=yes"], "--dry-run", "")]
#[case(DECLARED, &["a", "=dry_run=1"], "--dry-run", "")]
#[case(DECLARED, &["a", "--wait"], "--wait", "--wait=VALUE")]
#[case(DECLARED, &["a", "--label", "--dry-run"], "--label", "--label=VALUE")]
#[case(DECLARED, &["a", "=dry_run=true", "--dry-run=false"], "--dry-run", "once")]
#[case(DECLARED, &["--dry-run"], "DIR", DECLARED_USAGE)]
#[case(DECLARED, &["a", "--dry-run", "true"], "true", DECLARED_USAGE)]
#[case(COMMAND, &[], "HOST", "HOST [--dry-run] [COMMAND...]")]
#[case(COMMAND, &["a", "--dry"], "--dry", "--dry-run")]
#[case(COMMAND, &["a", "b", "--dryrun"], "--dryrun", "--dry-run")]
#[case(COMMAND, &["a", "b", "-dry-run"], "-dry-run", "--dry-run")]
#[case(COMMAND, &["a", "\u{2014}dry-run"], "\u{2014}dry-run", "--dry-run")]
#[case("options(#{})", &["extra"], "extra", "usage: ")]
#[case("options(#{})", &["--help"], "--help", "usage: ")]
#[case("options(#{ list: [] })", &[], "list", "")]
#[case("options([1], #{})", &[], "words", "")]
#[case("options([\"a...\", \"b\"], #{})", &[], "words", "...")]
#[case("options([\"a\", \"a\"], #{})", &[], "words", "name")]
#[case("options([\"a-b...\"], #{ a_b: 1 })", &[], "words", "name")]
fn an_error_names_the_argument(
    #[case] script: &str,
    #[case] words: &[&str],
    #[case] argument: &str,
    #[case] help: &str,
) {
    let (named, hint) = run_with_words(script, words).unwrap_err();
    assert_eq!(named, argument);
    assert!(hint.contains(help) && hint.is_empty() == help.is_empty(), "{hint}");
}

#[rstest]
#[case(&["a", "--keep", "abc"], "abc")]
#[case(&["a", "=keep=1.5"], "1.5")]
#[case(&["a", "--dry-run=yes"], "yes")]
#[case(&["a", "=dry_run=1"], "1")]
fn an_error_shows_the_refused_value(#[case] words: &[&str], #[case] value: &str) {
    let script = format!("let seen = (); try {{ {DECLARED} }} catch (error) {{ seen = error.message }} seen");
    let message = run_with_words(&script, words).unwrap();
    assert!(message.contains(value), "{message}");
}

#[test]
fn dry_run_needs_no_declaration() {
    let script = r#"[options(["members..."], #{}), type_of(run(["true"]))]"#;
    let value = run_with_words(script, &["infra1", "--dry-run"]).unwrap();
    assert_eq!(value, r#"[#{"members": ["infra1"]}, "result that the dry run has skipped"]"#);
}

#[rstest]
#[case::unset_option("options(#{ size: () })", true)]
#[case::copied("#{ size: options(#{ size: () }).size }", true)]
#[case::literal("#{ size: () }", false)]
#[case::failed_lookup(r#"#{ size: options(#{ size: () }).get("szie") }"#, false)]
fn only_an_unset_option_is_omitted(#[case] named: &str, #[case] is_omitted: bool) {
    let script = super::catch_script(&format!(r#"caught = etcd.test_echo("a", {named}).size"#), "error.code");
    let done = run_on_deep_stack(move || {
        let setup = SessionSetup { args: Vec::new(), ..setup(GrantedCapabilities::all(), Arc::default()) };
        super::test_interpreter(setup, |_| {}).run("test", &script).unwrap().to_string()
    });

    assert_eq!(done.unwrap(), if is_omitted { "1048576" } else { "invalid_argument" });
}

#[test]
fn a_thrown_error_names_its_option() {
    let script =
        "let seen = (); try { options(#{ keep: 1 }) } catch (error) { seen = error.argument + error.line } seen";
    assert_eq!(run_with_words(script, &["--keep=x"]).unwrap(), "\"--keep1\"");
}
