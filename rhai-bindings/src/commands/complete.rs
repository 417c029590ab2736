//! Completion for bash, zsh, fish and Nushell. The shell asks `etcdsh` at each Tab, so that members, profiles and
//! changes are current.

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap_complete::CompleteEnv;
use clap_complete::env::Shells;
use etcdsh_core::args::Kind;
use etcdsh_core::data_source::DataSource;
use etcdsh_core::frontend::suggestions::list_names;
use etcdsh_core::member::Member;
use etcdsh_core::observe::local_history::runs::list_selectable;
use etcdsh_core::profile;
use etcdsh_core::rpc::{ReadConsistency, list_next_level};
use etcdsh_core::sandbox::Sandbox;
use etcdsh_core::spec::OperationTarget;
use etcdsh_core::value::Record;

use super::grammar::build_grammar;
use super::params::{GrammarOptions, SuggestedValue, ValueSource};
use crate::script::session::ScriptSession;

/// Variable in which the shell's script asks for completions.
const REQUEST_VARIABLE: &str = "ETCDSH_COMPLETE";
/// Time limit for reading members or keys. Typing should not stop for a cluster that does not respond.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(350);

/// Handles a completion request from a shell. Returns false if there is none.
///
/// # Errors
/// The shell is unknown, or the completions cannot be written.
pub fn handle_request(
    words: Vec<OsString>,
    directory: &Path,
    session: impl Fn() -> Arc<ScriptSession> + 'static,
) -> Result<bool, clap::Error> {
    let typed = words.clone();
    let grammar = move || {
        let session = session();
        let typed = typed_settings(&typed);
        let values: ValueSource = Arc::new(move |wanted, begun| match wanted.kind {
            _ if let Some(operation) = wanted.listed_by => list_rows(&session, operation, &typed).unwrap_or_default(),
            Kind::KeyBytes => {
                list_keys(&session, session.resolve_with_environment(typed.clone()).ok(), begun).unwrap_or_default()
            }
            kind => list_values(&session, kind, &typed),
        });
        build_grammar(&GrammarOptions { documented: true, values: Some(values) })
    };

    CompleteEnv::with_factory(grammar).var(REQUEST_VARIABLE).try_complete(words, Some(directory))
}

/// Writes the script that a shell reads at its start.
///
/// # Errors
/// The script cannot be written.
pub fn write_script(shell: &str, out: &mut dyn io::Write) -> io::Result<()> {
    if shell == "nushell" {
        return out.write_all(include_bytes!("completion.nu"));
    }

    let shells = Shells::builtins();
    let Some(completer) = shells.completer(shell) else { return Ok(()) };
    completer.write_registration(REQUEST_VARIABLE, super::PROGRAM, super::PROGRAM, super::PROGRAM, out)
}

/// Returns the connection settings among typed words.
pub(crate) fn typed_settings(words: &[OsString]) -> Record {
    let words: Vec<&str> = words.iter().filter_map(|word| word.to_str()).collect();
    let mut settings = Record::new();
    for param in OperationTarget::ClusterOrFile.source_params() {
        let flag = format!("--{}", param.name.replace('_', "-"));
        let joined = words.iter().find_map(|word| word.strip_prefix(&flag)?.strip_prefix('='));
        let next = || words.iter().position(|word| *word == flag).and_then(|at| words.get(at + 1)).copied();

        if param.kind != Kind::Bool
            && let Some(value) = joined.or_else(next)
        {
            settings.insert(param.name, value);
        }
    }
    settings
}

/// Returns the current values of a kind. If they cannot be read, nothing is suggested: the command itself reports the
/// error.
pub fn list_values(session: &ScriptSession, kind: Kind, settings: &Record) -> Vec<SuggestedValue> {
    let dirs = &session.setup.dirs;
    let without_text = |names: Vec<String>| names.into_iter().map(|name| (name, String::new())).collect();
    match kind {
        Kind::Profile => without_text(profile::profile_names(None, dirs).unwrap_or_default()),
        Kind::Sandbox => without_text(Sandbox::list_names(dirs)),
        Kind::Run { open } => {
            list_selectable(&dirs.state, open).map(|run| (run.id, run.state.word().to_owned())).collect()
        }
        Kind::SandboxMember => {
            let names = Sandbox::list_names(dirs).into_iter();
            let rows = names.filter_map(|name| Sandbox::with_name(dirs, &name).ok()?.member_rows().ok()).flatten();
            rows.map(|row| (row.name, row.state.word().to_owned())).collect()
        }
        Kind::Member => list_members(session, settings).unwrap_or_default(),
        _ => Vec::new(),
    }
}

/// Returns the names that an operation lists, except those that a shell would interpret.
fn list_rows(session: &ScriptSession, operation: &str, settings: &Record) -> Option<Vec<SuggestedValue>> {
    let DataSource::Cluster(profile) = session.resolve_with_environment(settings.clone()).ok()? else { return None };
    let names =
        list_names(&*session.driver().ok()?, operation, profile.with_timeout(LOOKUP_TIMEOUT), &session.setup.dirs)?;
    Some(names.into_iter().filter(|name| is_plain(name)).map(|name| (name, String::new())).collect())
}

fn is_plain(word: &str) -> bool {
    !word.starts_with('-') && word.chars().all(|c| c.is_alphanumeric() || "/-_.:@+,".contains(c))
}

/// Returns the next level of the keys of a cluster. Keys with special characters are omitted, because a shell would
/// interpret them.
fn list_keys(session: &ScriptSession, source: Option<DataSource>, begun: &str) -> Option<Vec<SuggestedValue>> {
    let DataSource::Cluster(profile) = source? else { return None };
    let driver = session.driver().ok()?;
    let cluster = driver.get_or_connect(profile).ok()?;
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    let (keys, _) = driver.block_on(list_next_level(&cluster, begun.as_bytes(), deadline, deadline));

    let keys = keys.into_iter().flat_map(String::from_utf8).filter(|key| is_plain(key));
    Some(keys.map(|key| (key, String::new())).collect())
}

/// Returns the members by name. A member whose name has special characters is suggested by ID, because a shell would
/// interpret them.
fn list_members(session: &ScriptSession, settings: &Record) -> Option<Vec<SuggestedValue>> {
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    let DataSource::Cluster(profile) = session.resolve_with_environment(settings.clone()).ok()? else { return None };
    let driver = session.driver().ok()?;
    let cluster = driver.get_or_connect(profile).ok()?;
    let list = driver.block_on(cluster.list_members(ReadConsistency::Serializable, deadline)).ok()?;

    let role = |member: &Member| {
        if !member.has_started() {
            "unstarted"
        } else if member.is_learner {
            "learner"
        } else {
            "voter"
        }
    };
    let mut names: Vec<_> =
        list.members.iter().map(|member| (member.command_name(), role(member).to_owned())).collect();
    names.sort();
    Some(names)
}
