//! Command lines in the syntax of etcdctl and kubectl. They are translated only after our own parser has rejected them.
//! An exact equivalent is accepted. Otherwise a complete command is suggested, which never changes more than the typed
//! one would.

use OptionMeaning::{Lacking, Same, Similar};
use etcdsh_base::args::{Kind, Param};
use etcdsh_observe::call::operation::CatalogueEntry;
use etcdsh_observe::call::spec::OperationEffect;

use super::suggestions::{find_reworded, suggest_operation};
use crate::catalogue::{CATALOGUE, COMMAND_PARAM, find_entry};

/// The equivalent of another program's option in etcdsh.
#[derive(Clone, Copy)]
enum OptionMeaning {
    /// These options, or none. A final `=` takes the typed value.
    Same(&'static str),
    /// Like `Same`, but the result differs, so it is only suggested.
    Similar(&'static str),
    /// There is no equivalent; the text says what to do.
    Lacking(&'static str),
}

/// Operations (empty for all), options, and their meaning. A final `=` matches every value. The first match counts.
#[rustfmt::skip]
const OPTIONS: &[(&str, &str, OptionMeaning)] = &[
    ("", "-w=table -w=simple --write-out=table --write-out=simple", Same("")),
    ("", "-w=fields --write-out=fields", Similar("-o=yaml")),
    ("", "-w= --write-out=", Similar("-o=")),
    ("", "--command-timeout= --request-timeout=", Same("--timeout=")),
    ("", "--dial-timeout=", Same("--connect-timeout=")),
    ("", "-d=", Same("--discovery-srv=")),
    ("", "--endpoint=", Same("--endpoints=")),
    ("", "--ca-file=", Same("--cacert=")),
    ("", "--cert-file=", Same("--cert=")),
    ("", "--key-file=", Same("--key=")),
    ("", "--no-headers", Same("--no-header")),
    ("", "--dry-run=client --dry-run=server", Same("--dry-run")),
    ("", "--keepalive-time= --keepalive-timeout= --max-request-bytes= --max-recv-bytes=", Similar("")),
    ("", "--context= --kubeconfig=", Lacking("etcdsh talks to etcd, not to an API server: pass `--profile` or `--endpoints`")),
    ("", "--password=", Lacking("pass `--password-file`, or set ETCDCTL_PASSWORD")),
    ("", "--auth-jwt-token=", Lacking("set ETCDCTL_AUTH_JWT_TOKEN")),
    ("", "--insecure-skip-tls-verify", Lacking("certificates are always checked: pass `--cacert` or `--tls-pin`")),
    ("", "--insecure-transport --insecure-transport=false", Lacking("prefix the endpoints with http:// or https://")),
    ("", "--insecure-discovery --insecure-discovery=false", Lacking("set ETCDCTL_INSECURE_DISCOVERY")),
    ("", "--debug", Lacking("set ETCDSH_LOG=debug")),
    ("", "--hex", Lacking("IDs are always in hex; -o csv writes binary keys and values in hex")),
    ("health,status,hash,defrag", "--cluster", Same("")),
    ("maintain", "--every= --keep-last= --keep-within= --keep-hourly= --keep-daily= --keep-weekly= --keep-monthly=",
        Lacking("the timer reads its rules from the profile: first run, for example, `profile set maintain.keep_daily=7`")),
    ("defrag", "--data-dir=", Lacking("`defrag --restart --members MEMBER` defragments a member offline")),
    ("get,keys,watch,hash", "--rev=", Same("--revision=")),
    ("get,keys", "--consistency=s", Same("--serializable")),
    ("get,keys", "--consistency=l --order=ASCEND --sort-by=KEY", Same("")),
    ("member list", "--consistency=", Similar("")),
    ("get,keys", "--print-value-only", Same("--columns=value -o=raw")),
    ("get", "--keys-only", Same("--columns=key -o=raw")),
    ("get", "--limit=", Same("")),
    ("get,keys", "--count-only", Lacking("`usage --prefix PREFIX --depth 0` counts keys")),
    ("get,keys", "--order= --sort-by= --min-mod-rev= --max-mod-rev= --min-create-rev= --max-create-rev=",
        Lacking("`keys` takes `--sort-by` with a column, such as -mod_revision; to filter the rows, process the output of -o jsonl")),
    ("ls", "--prefix -p", Same("")),
    ("watch", "--prev-kv", Same("--previous")),
    ("watch", "--progress-notify", Similar("")),
    ("put,delete", "--prev-kv", Lacking("omit this option; `history KEY` shows earlier values")),
    ("put", "--ignore-lease --ignore-value", Lacking("pass the value and `--lease`; `get KEY` shows both")),
    ("delete", "--from-key --range", Lacking(NO_RANGES)),
    ("member add", "--learner", Same("")),
    ("member add", "--learner=false", Same("--voter")),
    ("lease list", "--keys", Similar("")),
    ("user list", "--detail", Similar("")),
    ("user add,user password", "--interactive --interactive=false", Same("")),
    ("user add", "--new-user-password=", Lacking("pass the password on standard input, or as `--new-password-file`")),
    ("backup follow", "--fold-every=", Similar("--base-every=")),
    ("backup follow", "--join-every=", Similar("--merge-every=")),
    ("snapshot restore plan", "--hosts", Lacking("`restore cluster FILE` restores on the members' hosts")),
    ("kube get,kube list", "-n=", Same("--namespace=")),
    ("kube list,kube usage", "-A --all-namespaces", Same("")),
    ("kube get", "-A --all-namespaces", Lacking("`kube list KIND --name NAME` searches all namespaces")),
    ("kube get", "--show-managed-fields", Same("--managed-fields")),
    ("kube list", "-o=name --output=name", Similar("--columns=name -o=raw")),
    ("kube get,kube list", "-l= --selector= --field-selector= --sort-by= --show-labels",
        Lacking("`kube list` selects by `--namespace` and `--name`; to sort or filter by other fields, process the output of -o jsonl")),
    ("kube get,kube list", "--watch -w", Lacking("`watch --prefix /registry/KIND/` shows events")),
];

/// Options that users type, and the parameter that an operation without such an option may have in its place.
const OPTION_SYNONYMS: &[(&str, &str)] = &[
    ("--tail", "lines"),
    ("--tail", "limit"),
    ("--limit", "lines"),
    ("--follow", "watch"),
    ("--member", "members"),
    ("--members", "member"),
    ("--node", "members"),
    ("--node", "member"),
    ("--since", "at"),
];

const NO_FORCE: &str =
    "omit this option: if a safety check refuses the change, its error says whether `--allow` can override it";

const NO_RANGES: &str = "`delete` does not accept a key range: `keys --from KEY --keys-only` lists keys, and \
                         `delete --keys KEY` or `delete --stdin` deletes several";

/// Commands that have no counterpart, and what to do.
const COMMANDS: &[(&str, &str)] = &[
    ("cluster-health", "`health` checks each member, and `quorum` the cluster as a whole"),
    (
        "check perf,check datascale",
        "etcdsh puts no test load on a cluster; `disk test DIR` tests a disk, and `top` shows the current load",
    ),
    ("export", "`etcdsh keys -o jsonl` writes the keys and values in a form that can be imported"),
    ("lease keep-alive", "`lease renew ID` renews a lease once; repeat it within the time to live"),
    ("elect", "use etcdctl for this command; `profile env` prints the connection settings for etcdctl"),
    (
        "make-mirror",
        "to copy keys once, save the output of `keys --prefix PREFIX` with -o jsonl, and run `import FILE` on the other cluster",
    ),
    ("check v2store", "`cluster upgrade-check 3.6` looks for v2 data, if the profile has `hosts`"),
    (
        "migrate",
        "etcdsh does not migrate data in place; `snapshot restore FILE --target-version VERSION` creates a data directory for an older version",
    ),
    ("version", "`status` shows the versions of the members, and `etcdsh --version` shows the version of etcdsh"),
];

/// Options of all CLI commands that take a value.
const OUTPUT_OPTIONS: [&str; 5] = ["-o", "--output", "--columns", "--fail-on", "--host"];

/// The translation of a command line.
#[derive(Debug, PartialEq, Eq)]
pub enum WordTranslation {
    /// These words mean the same.
    Accepted(Vec<String>),
    /// These words, of this operation, are probably meant.
    Suggested(&'static str, Vec<String>),
    /// No command does the same.
    Advice(&'static str),
}

/// Returns the advice for a command of etcdctl that has no counterpart.
pub fn find_advice(words: &[String]) -> Option<&'static str> {
    COMMANDS.iter().find(|(names, _)| names.split(',').any(|name| begins_with(words, name))).map(|(_, advice)| *advice)
}

fn begins_with(words: &[String], name: &str) -> bool {
    words.iter().map(String::as_str).take(name.split(' ').count()).eq(name.split(' '))
}

/// Translates the arguments after the name of the binary. Returns none if they name no operation.
pub fn translate_words(words: &[String]) -> Option<WordTranslation> {
    if let [program, command, rest @ ..] = words
        && program == "kubectl"
        && command == "get"
    {
        let own_words = [&["kube".to_owned(), command.clone()], rest].concat();
        return match translate_words(&own_words)? {
            WordTranslation::Accepted(words) => Some(WordTranslation::Suggested("kube get", words)),
            other => Some(other),
        };
    }

    // Which options take a value depends on the operation, so the words are split again once it is known.
    let operands = OptionSyntax::default().split_words(words).operands;
    if let Some(advice) = find_advice(&operands) {
        return Some(WordTranslation::Advice(advice));
    }

    let NamedOperation { entry, word_count } = find_operation(&operands)?;
    let is_renamed = !begins_with(&operands, entry.spec.name);
    let own_words = rename_options(entry, words);
    let is_same = !is_renamed && own_words == words;

    let SplitWords { options, operands } =
        OptionSyntax { entry: Some(entry), is_etcdctl: is_renamed }.split_words(&own_words);
    let mut line = TypedLine { entry, options, operands: operands.get(word_count..)?.to_vec(), is_same };
    if line.has_option(&["--force"]) && entry.has_param("allow") && !entry.has_param("force") {
        return Some(WordTranslation::Advice(NO_FORCE));
    }

    line.choose_neighbour();
    Some(match line.translate_options().and_then(|()| line.place_operands(is_renamed)) {
        Err(advice) => WordTranslation::Advice(advice),
        Ok(()) if line.is_same => WordTranslation::Accepted(line.into_words()),
        Ok(()) => WordTranslation::Suggested(line.entry.spec.name, line.into_words()),
    })
}

/// Replaces each option that the operation has under another name.
fn rename_options(entry: &'static CatalogueEntry, words: &[String]) -> Vec<String> {
    let mut renamed = words.to_vec();
    for word in renamed.iter_mut().take_while(|word| *word != "--") {
        let (option, value) = word.split_at(word.find('=').unwrap_or(word.len()));
        if find_option(Some(entry), option).is_some() {
            continue;
        }

        let mut names =
            OPTION_SYNONYMS.iter().filter(|(typed, _)| *typed == option).map(|(_, ours)| format!("--{ours}"));
        if let Some(ours) = names.find(|ours| find_option(Some(entry), ours).is_some()) {
            *word = format!("{ours}{value}");
        }
    }
    renamed
}

/// The operation at the beginning of a command line.
#[derive(Clone, Copy)]
struct NamedOperation {
    entry: &'static CatalogueEntry,
    /// The number of words that name it.
    word_count: usize,
}

fn find_operation(words: &[String]) -> Option<NamedOperation> {
    let named = CATALOGUE.iter().filter(|entry| begins_with(words, entry.spec.name));
    if let Some(entry) = named.max_by_key(|entry| entry.spec.name.len()) {
        let word_count = entry.spec.name.split(' ').count();
        // In `delete user ann`, `user` is not a key, because the operation takes only one.
        let has_spare_words = word_count == 1 && words.len() > word_count + entry.positional_params().count();
        let reworded = if has_spare_words { find_reworded_operation(words) } else { None };
        return reworded.or(Some(NamedOperation { entry, word_count }));
    }

    if let Some(reworded) = find_reworded_operation(words) {
        return Some(reworded);
    }

    let by_first_word = suggest_for_first_words(words, 1);
    if by_first_word.is_some_and(|operation| operation.entry.spec.effect != OperationEffect::Reads) {
        // The next word is its target, which the suggestion must keep.
        return by_first_word;
    }
    if let Some(suggestion) = suggest_for_first_words(words, 2) {
        return Some(suggestion);
    }

    let group = format!("{} ", words.first()?);
    let is_group = CATALOGUE.iter().any(|entry| entry.spec.name.starts_with(&group));
    if is_group { None } else { by_first_word }
}

/// Finds the operation whose name the first two words are, if they are swapped or replaced by synonyms.
fn find_reworded_operation(words: &[String]) -> Option<NamedOperation> {
    let [first, second, ..] = words else { return None };
    find_reworded(first, second)?;

    // A whole name, such as `backup restore`, takes precedence over its single words.
    suggest_for_first_words(words, 2)
}

fn suggest_for_first_words(words: &[String], word_count: usize) -> Option<NamedOperation> {
    let spec = suggest_operation(&words.get(..word_count)?.join(" "))?;
    let entry = find_entry(spec.name)?;
    Some(NamedOperation { entry, word_count })
}

/// Returns the short form of a flag on the command line, unless kubectl or the user's own command may have the same
/// one.
pub fn find_short_flag(entry: &CatalogueEntry, param: &Param) -> Option<char> {
    let short = param.short_flag()?;
    let is_foreign = OPTIONS.iter().any(|(operations, options, _)| {
        operations.split(',').any(|name| name == entry.spec.name) && options.contains(&format!("-{short}="))
    });
    let runs_command = entry.all_params().any(|param| param.name == COMMAND_PARAM);

    if is_foreign || runs_command { None } else { Some(short) }
}

fn find_option(entry: Option<&'static CatalogueEntry>, option: &str) -> Option<&'static Param> {
    let name = option.strip_prefix("--").unwrap_or_default().replace('-', "_");
    let is_short = |param: &Param| {
        let short = match entry {
            Some(entry) => find_short_flag(entry, param),
            None => param.short_flag(),
        };
        short.is_some_and(|short| option.chars().eq(['-', short]))
    };

    let own = entry.into_iter().flat_map(CatalogueEntry::all_params);
    own.chain(etcdsh_observe::call::data_source::list_source_params())
        .find(|param| (!param.positional && param.name == name) || is_short(param))
}

fn is_option(word: &str) -> bool {
    word.len() > 1 && word.starts_with('-')
}

/// Looks up an option, as `--name` or `--name=value`, in `OPTIONS`.
fn find_meaning(operation: &str, typed: &str) -> Option<OptionMeaning> {
    let fits = |known: &str| if known.ends_with('=') { typed.starts_with(known) } else { typed == known };

    for (operations, options, meaning) in OPTIONS {
        let applies = operations.is_empty() || operations.split(',').any(|name| name == operation);
        if applies && options.split(' ').any(fits) {
            return Some(*meaning);
        }
    }
    None
}

struct SplitWords {
    /// Each as `--name` or `--name=value`.
    options: Vec<String>,
    operands: Vec<String>,
}

/// What decides whether the word after an option is its value or an operand.
#[derive(Default)]
struct OptionSyntax {
    /// None while the operation is unknown.
    entry: Option<&'static CatalogueEntry>,
    /// In a command of etcdctl, `--prefix` is a switch.
    is_etcdctl: bool,
}

impl OptionSyntax {
    fn takes_value(&self, option: &str) -> bool {
        if let Some(param) = find_option(self.entry, option) {
            let is_etcdctl_switch = self.is_etcdctl && option == "--prefix";
            return param.kind != Kind::Bool && !is_etcdctl_switch;
        }

        let mut foreign_options = OPTIONS.iter().flat_map(|(_, options, _)| options.split(' '));
        OUTPUT_OPTIONS.contains(&option) || foreign_options.any(|known| known.strip_suffix('=') == Some(option))
    }

    fn split_words(&self, words: &[String]) -> SplitWords {
        let mut options = Vec::new();
        let mut operands = Vec::new();
        let mut words = words.iter().peekable();
        while let Some(word) = words.next() {
            // Turning one of these switches off is the same as omitting it.
            if let Some(switch @ ("--prefix" | "--from-key")) = word.strip_suffix("=false")
                && !self.takes_value(switch)
            {
                continue;
            }

            if word == "--" {
                operands.extend(words.by_ref().cloned());
            } else if !is_option(word) {
                operands.push(word.clone());
            } else if let Some(switch) = word.strip_suffix("=true")
                && !self.takes_value(switch)
            {
                options.push(switch.to_owned());
            } else if let Some(value) = words.next_if(|next| self.takes_value(word) && !is_option(next)) {
                options.push(format!("{word}={value}"));
            } else if let Some((short, value)) = word.split_at_checked(2)
                && self.takes_value(short)
                && !value.is_empty()
            {
                // A short option with its value attached: -wjson or -w=json.
                options.push(format!("{short}={}", value.strip_prefix('=').unwrap_or(value)));
            } else {
                options.push(word.clone());
            }
        }
        SplitWords { options, operands }
    }
}

/// A command line that is being rewritten into our syntax.
struct TypedLine {
    entry: &'static CatalogueEntry,
    options: Vec<String>,
    operands: Vec<String>,
    /// True while the line is an exact equivalent of the typed one, and so may run.
    is_same: bool,
}

impl TypedLine {
    fn has_option(&self, names: &[&str]) -> bool {
        self.options.iter().any(|option| option.split('=').next().is_some_and(|name| names.contains(&name)))
    }

    fn switch_to(&mut self, name: &str) {
        self.entry = find_entry(name).unwrap_or(self.entry);
        self.is_same = false;
    }

    /// Chooses among the operations that other programs all call `get`.
    fn choose_neighbour(&mut self) {
        if self.entry.spec.name == "get" && self.has_option(&["--prefix", "--from-key"]) {
            self.switch_to("keys");
        } else if self.entry.spec.name == "get" && self.has_option(&["-n", "-A", "--all-namespaces", "--namespace"]) {
            self.switch_to("kube get");
        }

        if self.entry.spec.name == "kube get"
            && let [only] = self.operands.as_slice()
        {
            match only.split_once('/') {
                Some((kind, name)) => self.operands = vec![kind.to_owned(), name.to_owned()],
                None => self.switch_to("kube list"),
            }
        }
    }

    fn translate_options(&mut self) -> Result<(), &'static str> {
        for typed in std::mem::take(&mut self.options) {
            let ours = match find_meaning(self.entry.spec.name, &typed) {
                None => {
                    self.options.push(typed);
                    continue;
                }
                Some(Lacking(advice)) => return Err(advice),
                Some(Same(ours)) => ours,
                Some(Similar(ours)) => {
                    self.is_same = false;
                    ours
                }
            };

            let value = typed.split_once('=').map_or("", |(_, value)| value);
            let fill = |option: &str| format!("{option}{}", if option.ends_with('=') { value } else { "" });
            self.options.extend(ours.split_whitespace().map(fill));
        }
        Ok(())
    }

    /// Turns operands into the options that take them here. `is_renamed` means that the operation was typed under
    /// another name, such as `del`.
    fn place_operands(&mut self, is_renamed: bool) -> Result<(), &'static str> {
        let name = self.entry.spec.name;
        let is_access = |word: &String| ["read", "write", "readwrite"].contains(&word.as_str());
        if name == "role grant" && self.operands.get(1).is_some_and(is_access) {
            self.options.push(format!("--access={}", self.operands.remove(1)));
            self.is_same = false;
        }

        // The first operand of a role command is the role.
        let key_count = self.operands.len().saturating_sub(usize::from(name.starts_with("role ")));
        self.attach_key_to_switch(key_count);
        self.place_several_keys(key_count, is_renamed)?;
        self.place_main_option(key_count, is_renamed);
        Ok(())
    }

    /// Turns etcdctl's `KEY --prefix` into `--prefix=KEY`, and `KEY --from-key` into `--from=KEY`.
    fn attach_key_to_switch(&mut self, key_count: usize) {
        let is_read = self.entry.spec.effect == OperationEffect::Reads;
        for (switch, ours) in [("--prefix", "--prefix"), ("--from-key", "--from")] {
            if key_count == 1
                && let Some(option) = self.options.iter_mut().find(|option| *option == switch)
            {
                *option = format!("{ours}={}", self.operands.pop().unwrap_or_default());
                self.is_same &= is_read;
            }
        }
    }

    /// Translates or refuses more than one key, which is a range for etcdctl.
    fn place_several_keys(&mut self, key_count: usize, is_renamed: bool) -> Result<(), &'static str> {
        match self.entry.spec.name {
            // The second key of etcdctl is the exclusive end of a range, and must not be deleted.
            "delete" if is_renamed && key_count > 1 => return Err(NO_RANGES),
            "delete" if key_count > 1 && !self.has_option(&["--prefix"]) => {
                self.options.extend(self.operands.drain(..).map(|key| format!("--keys={key}")));
                self.is_same = false;
            }
            "get" if key_count > 1 => {
                return Err("`get` reads one key; `keys --from KEY --limit 100` reads a range of keys");
            }
            "role grant" | "role revoke" if is_renamed && key_count == 2 => {
                if let Some(end) = self.operands.pop() {
                    self.options.push(format!("--range-end={end}"));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Passes the remaining operands as the main option of an operation that takes no operands.
    fn place_main_option(&mut self, key_count: usize, is_renamed: bool) {
        // Beside a key, a further operand must not become a prefix.
        let takes_operands = self.entry.positional_params().any(|param| !is_renamed || param.kind != Kind::Closure);
        if self.operands.is_empty() || takes_operands {
            return;
        }

        let option = match (self.entry.spec.name, self.entry.param_list.main_option(), key_count) {
            ("profile show" | "profile env", _, 1) => "profile",
            ("compact", _, 1) => "revision",
            (_, Some(param), _) if key_count == 1 || matches!(param.kind, Kind::List(_)) => param.name,
            _ => return,
        };
        self.is_same &= option == "profile";
        self.options.insert(0, format!("--{option}={}", std::mem::take(&mut self.operands).join(",")));
    }

    fn into_words(self) -> Vec<String> {
        let mut options = Vec::new();
        for option in &self.options {
            // Apart from a switch or an unknown option, a value would become an operand.
            let takes_value = |name: &str| {
                OUTPUT_OPTIONS.contains(&name)
                    || find_option(Some(self.entry), name).is_some_and(|param| param.kind != Kind::Bool)
            };
            if let Some((name, value)) = option.split_once('=')
                && takes_value(name)
                && !is_option(value)
            {
                options.extend([name.to_owned(), value.to_owned()]);
            } else {
                options.push(option.clone());
            }
        }

        let name = self.entry.spec.name.split(' ').map(str::to_owned);
        if self.operands.iter().any(|word| is_option(word)) {
            name.chain(options).chain(["--".to_owned()]).chain(self.operands).collect()
        } else {
            name.chain(self.operands).chain(options).collect()
        }
    }
}
