//! `tests/surface/names.txt` is a snapshot of all that programs can rely on: commands, flags, parameters, columns,
//! words, codes, settings, variables and script arguments. A line may leave it only with an upgrade step in the
//! changelog.
//!
//! A line is a path of names, and may end with a property of the last one: `member add / (name): position 1`.

use std::collections::BTreeSet;
use std::process::Command;

use etcdsh_core::args::{Args, Kind, Param};
use etcdsh_core::catalogue::{CATALOGUE, HAND_WRITTEN};
use etcdsh_core::codes::ErrorCode;
use etcdsh_core::data_source::FileSourceArgs;
use etcdsh_core::profile::{ConnectionSettings, HostSettings};
use etcdsh_core::report::Column;
use etcdsh_tests::pages::{compare_page, read_page, read_product_sources, work_tree_root};
use etcdsh_tests::{find_nu, find_program};
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use rstest::rstest;
use serde_json::Value;

const SNAPSHOT: &str = "tests/surface/names.txt";
/// The one property that breaks programs when it appears, and not when it goes.
const REQUIRED: &str = ": required";

#[derive(Default)]
struct SurfaceList(BTreeSet<String>);

impl SurfaceList {
    fn add(&mut self, line: String) {
        self.0.insert(line);
    }

    fn add_kind(&mut self, path: &str, kind: Kind) {
        let mut kind = kind;
        let mut lists = String::new();
        while let Kind::List(inner) = kind {
            lists += "list of ";
            kind = *inner;
        }

        let word = match kind {
            Kind::Choice(words) => {
                words.iter().for_each(|word| self.add(format!("{path} / {word}")));
                "choice".to_owned()
            }
            Kind::Record(columns) => {
                self.add_columns(path, columns);
                "record".to_owned()
            }
            Kind::Run { .. } => "run".to_owned(),
            // Programs cannot tell these from the plain kinds.
            Kind::Message => "text".to_owned(),
            Kind::Share => "float".to_owned(),
            other => format!("{other:?}").to_lowercase(),
        };
        self.add(format!("{path}: {lists}{word}"));
    }

    fn add_columns(&mut self, path: &str, columns: &[Column]) {
        for column in columns {
            self.add_kind(&format!("{path} / {}", column.name), column.kind);
        }
    }

    fn add_params<'p>(&mut self, owner: &str, params: impl Iterator<Item = &'p Param>) {
        let mut position = 0;
        for param in params {
            let path = format!("{owner} / ({})", param.name);
            if param.positional {
                position += 1;
                self.add(format!("{path}: position {position}"));
            }
            if param.required {
                self.add(format!("{path}{REQUIRED}"));
            }
            if let Some(default) = param.default {
                self.add(format!("{path}: default {default}"));
            }
            self.add_kind(&path, param.kind);
        }
    }

    fn add_operations(&mut self) {
        for entry in CATALOGUE {
            let name = entry.spec.name;
            self.add(format!("{name}: needs {}", entry.spec.capability));
            self.add_params(name, entry.all_params());
            self.add_columns(name, entry.shape.columns());
        }
        self.add_params("settings", ConnectionSettings::PARAMS.iter());
        self.add_params("file", FileSourceArgs::PARAMS.iter());
        self.add_params("hosts", HostSettings::PARAMS.iter());
    }

    fn add_nushell(&mut self) {
        let commands: Value = serde_json::from_str(&nushell(
            "help commands | where category == etcd | select name params | to json --raw",
        ))
        .unwrap();

        for command in commands.as_array().unwrap() {
            let name = command["name"].as_str().unwrap();
            let name = name.strip_prefix("etcd ").unwrap_or(name);
            for param in command["params"].as_array().unwrap() {
                // The short form of a flag follows in parentheses.
                let mut spellings = param["name"].as_str().unwrap().trim_end_matches(')').split('(');
                let long = spellings.next().unwrap();
                spellings.for_each(|short| self.add(format!("{name} / {short}: nushell {long}")));

                // Each type has its own line, because a further one breaks nothing.
                let kind = param["type"].as_str().unwrap_or_default();
                let types = kind.strip_prefix("oneof<").and_then(|types| types.strip_suffix('>')).unwrap_or(kind);
                for kind in types.split(", ") {
                    self.add(format!("{name} / {long}: nushell {kind}").trim_end().to_owned());
                }
            }
        }
    }

    fn add_rhai(&mut self) {
        let metadata: Value =
            serde_json::from_str(&run(find_program("etcdsh"), &["docs", "--format", "json"])).unwrap();
        for function in metadata["functions"].as_array().unwrap() {
            let name = function["name"].as_str().unwrap();
            let is_ours = CATALOGUE.iter().any(|entry| entry.spec.to_identifier() == name)
                || HAND_WRITTEN.iter().any(|(known, _)| *known == format!("rhai: {name}"));
            if is_ours {
                self.add(format!("rhai / {name}: {} arguments", function["numParams"]));
            }
        }
    }

    /// Adds the options of `etcdsh` and its commands, from its help.
    fn add_command_line(&mut self) {
        let own = ["", "run", "eval", "check", "docs", "test", "completion", "man", "help"];
        for command in own.into_iter().chain(CATALOGUE.iter().map(|entry| entry.spec.name)) {
            let words: Vec<&str> = command.split_whitespace().chain(["--help"]).collect();
            let help = run(find_program("etcdsh"), &words);
            let owner = if command.is_empty() { "etcdsh" } else { command };

            for line in help.lines().map(str::trim).filter(|line| line.starts_with('-')) {
                // A description follows after two spaces, and may name the options of other programs.
                let usage = line.split("  ").next().unwrap();
                let options = usage.split([' ', ',']).filter(|word| is_option(word));
                options.for_each(|option| self.add(format!("{owner} / {option}: command line")));
            }
        }
    }

    /// Adds the arguments of the runbook scripts: those of `options(…)` in Rhai, and the parameters of `main` in
    /// Nushell.
    fn add_scripts(&mut self) {
        for entry in
            std::fs::read_dir(work_tree_root().join("scripts")).unwrap().flatten().filter(|it| it.path().is_file())
        {
            let name = entry.file_name().into_string().unwrap();
            let text = std::fs::read_to_string(entry.path()).unwrap();
            for argument in if name.ends_with(".rhai") { rhai_arguments(&text) } else { nu_arguments(&text) } {
                self.add(format!("scripts / {name} / {argument}"));
            }
        }
    }

    /// Creates the list of the current commit. Step words, and variables of rules and of the environment come from the
    /// sources.
    fn of_current_commit(words: &WordScan) -> Self {
        let mut list = SurfaceList::default();
        list.add_operations();
        list.add_nushell();
        list.add_rhai();
        list.add_command_line();
        list.add_scripts();
        ErrorCode::all().for_each(|code| list.add(format!("codes / {}", code.word)));
        words.stable.iter().for_each(|word| list.add(format!("words / {word}")));
        list
    }
}

fn is_option(word: &str) -> bool {
    word.starts_with('-')
        && word.len() > 1
        && word.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '-')
}

/// Returns the quoted positional arguments and the names in the map in a call of `options`.
fn rhai_arguments(script: &str) -> Vec<String> {
    // The comments that describe the options contain commas and colons too.
    let script: String = script.lines().map(|line| line.split_once("// ").map_or(line, |(code, _)| code)).collect();
    let Some((before, rest)) = script.split_once("options(") else { return Vec::new() };
    let call = rest.split_once(");").unwrap().0;
    let map = format!("{before}{call}");
    let map = map.rsplit_once("#{").and_then(|(_, map)| map.split_once('}')).map_or("", |(map, _)| map).to_owned();
    let names = map.split(',').filter_map(|part| part.split_once(':')).map(|(name, _)| name.trim().to_owned());
    let words = call.split('"').skip(1).step_by(2).filter(|_| call.starts_with('[')).take(1).map(str::to_owned);
    words.chain(names).collect()
}

/// Returns the names of the parameters of `main`, which are on separate lines.
fn nu_arguments(script: &str) -> Vec<String> {
    let Some((_, rest)) = script.split_once("def main [") else { return Vec::new() };
    let lines = rest.split_once("\n]").unwrap().0.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    lines
        .filter_map(|line| line.split([':', ' ', '=']).next())
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect()
}

/// The texts in source files without tests.
#[derive(Default)]
struct WordScan {
    /// The words that scripts compare with.
    stable: BTreeSet<String>,
    /// All texts.
    all: BTreeSet<String>,
}

/// The constant that names every step. It is read like the body of a function.
const STEP_TABLE: &str = "STEP_WORDS";
/// Functions whose texts are step words, types, or variables of rules and of the environment.
const WORD_FUNCTIONS: [&str; 9] = [
    STEP_TABLE,
    "word",
    "as_str",
    "type_name",
    "define_variable",
    "with_alias",
    "find_variable",
    "read_env",
    "read_env_var",
];
/// The constant with the name of the cluster in Rhai scripts.
const CLUSTER_CONSTANT: &str = "ETCD";

impl WordScan {
    /// Reads the code inside a function or call with this name.
    fn read(&mut self, stream: TokenStream, context: &str) {
        let tokens: Vec<TokenTree> = stream.into_iter().collect();
        let name_at = |index: usize| match tokens.get(index) {
            Some(TokenTree::Ident(name)) => name.to_string(),
            Some(TokenTree::Punct(mark)) => mark.to_string(),
            _ => String::new(),
        };
        let name_before = |index: usize, back: usize| index.checked_sub(back).map(name_at).unwrap_or_default();
        let mut function = String::new();
        let mut is_test = false;
        for (index, token) in tokens.iter().enumerate() {
            match token {
                TokenTree::Group(group) if name_before(index, 1) == "#" => {
                    let attribute = group.stream().to_string();
                    is_test |= attribute == "cfg (test)";
                    if attribute.starts_with("info") {
                        self.read(group.stream(), "");
                    }
                }
                TokenTree::Group(group) => {
                    let is_block = group.delimiter() == Delimiter::Brace;
                    let called = name_before(index, 1);
                    let inner = match () {
                        () if function == STEP_TABLE => STEP_TABLE,
                        () if is_block && !function.is_empty() => function.as_str(),
                        () if WORD_FUNCTIONS.contains(&called.as_str()) => called.as_str(),
                        () => context,
                    };
                    if !is_test {
                        self.read(group.stream(), inner);
                    }
                    if is_block {
                        (function, is_test) = (String::new(), false);
                    }
                }
                TokenTree::Ident(name) if name_before(index, 1) == "fn" => function = name.to_string(),
                TokenTree::Ident(name) if name == STEP_TABLE && name_before(index, 1) == "const" => {
                    function = name.to_string()
                }
                TokenTree::Literal(literal) => {
                    let Ok(syn::Lit::Str(text)) = syn::parse_str(&literal.to_string()) else { continue };
                    let is_constant =
                        name_before(index, 1) == "=" && (2..8).any(|back| name_before(index, back) == CLUSTER_CONSTANT);
                    self.add(text.value(), WORD_FUNCTIONS.contains(&context) || is_constant);
                }
                TokenTree::Punct(mark) if mark.as_char() == ';' => (function, is_test) = (String::new(), false),
                _ => {}
            }
        }
    }

    fn add(&mut self, text: String, is_listed: bool) {
        let is_word = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
        let is_variable = ["ETCDCTL_", "ETCDSH_", "XDG_"].iter().any(|start| text.starts_with(start));
        if !text.is_empty() && text.chars().all(is_word) && (is_listed || is_variable) {
            self.stable.insert(text.clone());
        }
        self.all.insert(text);
    }

    /// Reads the sources of core and of both front ends.
    fn of_sources() -> Self {
        let mut scan = WordScan::default();
        read_product_sources().iter().for_each(|(_, text)| scan.read(text.parse().unwrap(), ""));
        scan
    }
}

fn run(program: impl AsRef<std::ffi::OsStr>, args: &[&str]) -> String {
    let output = Command::new(program).args(args).env("NO_COLOR", "1").env("COLUMNS", "200").output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn nushell(pipeline: &str) -> String {
    let plugin = format!("[{}]", find_program("nu_plugin_etcd").display());
    run(find_nu(), &["-n", "--no-std-lib", "--plugins", &plugin, "-c", pipeline])
}

fn split_path(line: &str) -> Vec<&str> {
    line.split_once(": ").map_or(line, |(path, _)| path).split(" / ").collect()
}

/// Lists the paths of all lines, and those of their owners.
fn list_paths<'l>(lines: &BTreeSet<&'l str>) -> BTreeSet<Vec<&'l str>> {
    let mut paths = BTreeSet::new();
    for path in lines.iter().map(|line| split_path(line)) {
        paths.extend((1..=path.len()).map(|length| path[..length].to_vec()));
    }
    paths
}

/// Lists the lines that break programs, each with the name that an upgrade step has to quote. That is the first name of
/// its path that is gone, so the step for a command covers its flags and columns.
fn list_breaks<'l>(old: &BTreeSet<&'l str>, new: &BTreeSet<&'l str>) -> Vec<(&'l str, &'l str)> {
    let old_paths = list_paths(old);
    let new_paths = list_paths(new);
    let mut breaks = Vec::new();

    for line in old.difference(new).filter(|line| !line.ends_with(REQUIRED)) {
        let path = split_path(line);
        let gone = (0..path.len()).find(|last| !new_paths.contains(&path[..=*last]));
        breaks.push((*line, path[gone.unwrap_or(path.len() - 1)]));
    }

    for line in new.difference(old).filter(|line| line.ends_with(REQUIRED)) {
        let path = split_path(line);
        if old_paths.contains(&path[..1]) {
            breaks.push((*line, path[1]));
        }
    }
    breaks
}

/// Gives `--peer-urls`, `(peer_urls)` and `peer_urls` the same form, with a space at each end.
fn normalize_name(text: &str) -> String {
    let words = text.split(|letter: char| !letter.is_alphanumeric() && !"-_".contains(letter));
    let words: Vec<_> = words.map(|word| word.trim_start_matches('-').replace('-', "_")).collect();
    format!(" {} ", words.join(" ").trim())
}

/// Returns the code spans in the upgrade steps of the next release.
fn list_quoted_in_upgrade_steps(changelog: &str) -> Vec<String> {
    let unreleased = changelog.split("\n## ").find(|section| section.starts_with("Unreleased\n")).unwrap_or_default();
    let steps = unreleased.split("\n### ").find(|section| section.starts_with("Upgrading")).unwrap_or_default();
    steps.split('`').skip(1).step_by(2).map(normalize_name).collect()
}

fn list_unannounced<'l>(old: &BTreeSet<&'l str>, new: &BTreeSet<&'l str>, changelog: &str) -> Vec<&'l str> {
    let quoted = list_quoted_in_upgrade_steps(changelog);
    let is_announced = |name: &str| {
        // In Rhai, `member add` is `member_add`.
        let spellings = [normalize_name(name), normalize_name(&name.replace('_', " "))];
        quoted.iter().any(|span| spellings.iter().any(|spelling| span.contains(spelling)))
    };
    list_breaks(old, new).into_iter().filter(|(_, name)| !is_announced(name)).map(|(line, _)| line).collect()
}

/// The check comes first, so that `ETCDSH_UPDATE` cannot drop a name without its step.
#[test]
fn surface_page_loses_names_only_with_an_upgrade_step() {
    let snapshot = read_page(SNAPSHOT);
    let mut old: BTreeSet<_> = snapshot.lines().collect();
    assert!(old.len() > 10_000, "{SNAPSHOT} has {} lines", old.len());

    let words = WordScan::of_sources();
    let current = SurfaceList::of_current_commit(&words);
    let new: BTreeSet<_> = current.0.iter().map(String::as_str).collect();
    // The scan misses a word that has only moved to another function.
    old.retain(|line| !line.strip_prefix("words / ").is_some_and(|word| words.all.contains(word)));

    let unannounced = list_unannounced(&old, &new, &read_page("CHANGELOG.md")).join("\n");
    assert!(unannounced.is_empty(), "quote these names under Unreleased, Upgrading in CHANGELOG.md:\n{unannounced}");

    compare_page(SNAPSHOT, &new.iter().flat_map(|line| [*line, "\n"]).collect::<String>());
}

#[rstest]
#[case::added("get: needs read", "get: needs read; get / size: int; put / (key): required", None)]
#[case::made_optional("get / (key): text; get / (key): required", "get / (key): text", None)]
#[case::column("get / key: text; get / size: int", "get / key: text", Some("Read `bytes` instead of `size`."))]
#[case::value("get / kind / a; get / kind / b", "get / kind / a", Some("`kind` is never `b`."))]
#[case::flag(
    "get / (keys_only): bool; get / --keys-only: command line; get / a",
    "get / a",
    Some("Omit `--keys-only`.")
)]
#[case::default("lock / (ttl): default 10s", "lock / (ttl): default 1min", Some("Pass `lock --ttl 10s`."))]
#[case::required("get / a", "get / a; get / (key): required", Some("Pass `key`."))]
#[case::command("user add / (name): text; rhai / user_add; rhai / get", "rhai / get", Some("Avoid `etcdsh user add`."))]
fn break_needs_its_name_in_the_next_upgrade_steps(#[case] old: &str, #[case] new: &str, #[case] step: Option<&str>) {
    let passes = |changelog: String| {
        list_unannounced(&old.split("; ").collect(), &new.split("; ").collect(), &changelog).is_empty()
    };
    let upgrading = "# Changelog\n\n## Unreleased\n\n### Upgrading\n\n";
    assert_eq!(passes(format!("{upgrading}1. Run `get_size keys`.\n")), step.is_none());

    let Some(step) = step else { return };
    assert!(passes(format!("{upgrading}1. {step}\n")));
    assert!(!passes(format!("{upgrading}### Changed\n\n- {step}\n")));
    assert!(!passes(format!("{upgrading}## 0.5.0\n\n### Upgrading\n\n1. {step}\n")));
}
