//! Completion of arguments. Nushell blocks all other calls of the plugin meanwhile and cannot show an error, so
//! completion is fast and never fails.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_core::args::{Args, Kind, Param};
use etcdsh_core::codes::is_word_offered;
use etcdsh_core::data_source::DataSource;
use etcdsh_core::frontend::suggestions::list_names;
use etcdsh_core::member::Member;
use etcdsh_core::observe::local_history::runs::{RunRecord, list_selectable};
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::profile::{self, ConnectionSettings, Profile};
use etcdsh_core::rpc::{Cluster, ReadConsistency, list_next_level};
use etcdsh_core::sandbox::{MemberRow, Sandbox};
use etcdsh_core::units::escape_word;
use etcdsh_core::value::{Record, Value};
use nu_plugin::{DynamicCompletionCall, EngineInterface};
use nu_protocol::DynamicSuggestion;
use nu_protocol::ast::{Argument, Call, Expr, Expression, ListItem};
use nu_protocol::engine::ArgType;
use parking_lot::Mutex;

use crate::EtcdPlugin;
use crate::settings::CallerShell;
use crate::signature::command_params;
use crate::syntax::{quote_word, to_flag_name};

/// Time limit for reading from the cluster. With Nushell's own overhead, a completion takes less than half a second.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(350);
/// Lifetime of a cached member list. Nushell requests completions after every keystroke.
const MEMBER_LIST_LIFETIME: Duration = Duration::from_secs(3);

/// The member list of the last completion.
#[derive(Default)]
pub struct MemberCache(Mutex<Option<CachedMembers>>);

struct CachedMembers {
    cluster: Arc<Cluster>,
    when: Instant,
    members: Arc<Vec<Member>>,
}

impl MemberCache {
    /// Returns the members of a cluster from the cache, or calls `ask` if the cache is too old. If the cluster does not
    /// respond, the old list is cached again, so that not every keystroke waits.
    fn get_or_fetch(
        &self,
        cluster: Arc<Cluster>,
        ask: impl FnOnce(&Cluster) -> Option<Vec<Member>>,
    ) -> Arc<Vec<Member>> {
        let mut last = self.0.lock();
        let known = last.take().filter(|cached| Arc::ptr_eq(&cached.cluster, &cluster));
        let cached = match known {
            Some(cached) if cached.when.elapsed() < MEMBER_LIST_LIFETIME => cached,
            known => {
                let stale = known.map(|cached| cached.members).unwrap_or_default();
                let members = ask(&cluster).map_or(stale, Arc::new);
                CachedMembers { cluster, when: Instant::now(), members }
            }
        };

        let members = Arc::clone(&cached.members);
        *last = Some(cached);
        members
    }
}

/// Returns the suggestions for an argument, or none to leave them to Nushell.
pub fn complete_argument(
    plugin: &EtcdPlugin,
    engine: &EngineInterface,
    entry: &CatalogueEntry,
    request: &DynamicCompletionCall,
    argument: &ArgType<'_>,
) -> Option<Vec<DynamicSuggestion>> {
    let param = find_param(entry, argument)?;
    match param.kind {
        Kind::Path | Kind::SecretFile | Kind::List(Kind::Path) => None,
        // Nushell would offer files otherwise.
        _ => Some(suggest_values(plugin, engine, entry, request, param).unwrap_or_default()),
    }
}

/// Returns the parameter that is being completed.
fn find_param(entry: &CatalogueEntry, argument: &ArgType<'_>) -> Option<&'static Param> {
    match argument {
        ArgType::Positional(index) => {
            let rest = entry.positional_params().find(|param| param.takes_rest());
            entry.positional_params().nth(*index).or(rest)
        }
        ArgType::Flag(flag) => {
            command_params(entry).find(|param| !param.positional && to_flag_name(param.name) == **flag)
        }
    }
}

/// Suggests values for an argument, or for the last item of its list. Returns `None` if they are not available in time.
fn suggest_values(
    plugin: &EtcdPlugin,
    engine: &EngineInterface,
    entry: &CatalogueEntry,
    request: &DynamicCompletionCall,
    param: &Param,
) -> Option<Vec<DynamicSuggestion>> {
    let word = TypedWord::find(request);
    let lookup = ValueLookup { plugin, engine, call: &request.call, deadline: Instant::now() + LOOKUP_TIMEOUT };
    let mut suggestions = lookup.list_values(entry, param, &word.item)?;
    suggestions.retain(|suggestion| !word.earlier.contains(&suggestion.value));

    // Nushell keeps the suggestions that begin with the whole argument.
    let mut arguments = Vec::new();
    for start in &word.starts {
        for suggestion in &suggestions {
            arguments.push(DynamicSuggestion {
                value: format!("{start}{}", suggestion.value),
                append_whitespace: suggestion.append_whitespace && start.is_empty(),
                ..suggestion.clone()
            });
        }
    }
    Some(arguments)
}

/// The argument at the cursor.
struct TypedWord {
    /// The possible spellings of the text before the last item. Nushell does not send the text itself.
    starts: Vec<String>,
    /// The items before the last one.
    earlier: Vec<String>,
    item: String,
}

impl TypedWord {
    fn find(request: &DynamicCompletionCall) -> Self {
        let is_at_cursor = |value: &&Expression| (value.span.start..=value.span.end).contains(&request.pos);
        let argument = request.call.arguments.iter().filter_map(Argument::expr).find(is_at_cursor);
        let Some(Expr::List(items)) = argument.map(|value| &value.expr) else {
            return TypedWord::from_text(&read_typed_text(request, argument));
        };

        let before =
            items.iter().map(ListItem::expr).filter(|item| item.span.end < request.pos).filter_map(literal_value);
        let earlier: Vec<_> = before.filter_map(|item| Some(quote_word(item.as_text()?).into_owned())).collect();

        let spell = |separator: &str| {
            format!("[{}", earlier.iter().map(|item| [item.as_str(), separator].concat()).collect::<String>())
        };
        let mut starts = [" ", ", "].map(spell).to_vec();
        starts.dedup();

        let item = read_typed_text(request, items.iter().map(ListItem::expr).find(is_at_cursor));
        TypedWord { starts, earlier, item }
    }

    /// Reads a single value, or a list without its closing bracket, which Nushell parses as a string.
    fn from_text(text: &str) -> Self {
        let item_start = match text.rfind(['[', ' ', ',']) {
            Some(separator) if text.starts_with('[') => separator + 1,
            _ => 0,
        };

        let (start, item) = text.split_at(item_start);
        let earlier = start.split(['[', ' ', ',']).map(str::to_owned).collect();
        TypedWord { starts: vec![start.to_owned()], earlier, item: item.to_owned() }
    }
}

/// Returns the text of the expression at the cursor. It is empty unless that is a literal string.
fn read_typed_text(request: &DynamicCompletionCall, expression: Option<&Expression>) -> String {
    let Some(literal) = expression.and_then(literal_value) else { return String::new() };
    let mut text = literal.as_text().unwrap_or_default().to_owned();

    // Older releases add a letter at the cursor.
    if request.strip {
        text.pop();
    }
    text
}

/// Finds the possible values of an argument. Its methods return `None` if something is not available.
struct ValueLookup<'a> {
    plugin: &'a EtcdPlugin,
    engine: &'a EngineInterface,
    /// The command as far as it is typed.
    call: &'a Call,
    deadline: Instant,
}

impl ValueLookup<'_> {
    fn list_values(&self, entry: &CatalogueEntry, param: &Param, begun: &str) -> Option<Vec<DynamicSuggestion>> {
        if let Some(words) = entry.spec.list_suggested(param.name) {
            let suggest = |word: &String| DynamicSuggestion { append_whitespace: false, ..new_suggestion(word, None) };
            return Some(words.iter().map(suggest).collect());
        }
        if let Some((_, operation)) = entry.spec.listed_by.iter().find(|(name, _)| *name == param.name) {
            return self.list_with_operation(operation);
        }

        let reads_file = self.call.named_iter().any(|(flag, ..)| flag.item == "db");
        let item_kind = if let Kind::List(item) = param.kind { *item } else { param.kind };
        match item_kind {
            Kind::Choice(words) => {
                let offered = words.iter().filter(|word| is_word_offered(entry.spec.name, param.name, word));
                Some(offered.map(|word| new_suggestion(word, None)).collect())
            }
            Kind::Profile => {
                let shell = self.open_shell()?;
                Some(suggest_names(profile::profile_names(shell.plugin_config().ok()?.as_ref(), &shell.dirs).ok()?))
            }
            Kind::Sandbox => Some(suggest_names(Sandbox::list_names(&self.open_shell()?.dirs))),
            Kind::Run { open } => {
                let suggest = |run: RunRecord| new_suggestion(&run.id, Some(run.state.word().to_owned()));
                Some(list_selectable(&self.open_shell()?.dirs.state, open).map(suggest).collect())
            }
            Kind::SandboxMember => {
                let sandbox = Sandbox::with_name(&self.open_shell()?.dirs, &sandbox_name(entry, self.call)?).ok()?;
                let suggest = |row: MemberRow| new_suggestion(&row.name, Some(row.state.word().to_owned()));
                Some(sandbox.member_rows().ok()?.into_iter().map(suggest).collect())
            }
            Kind::Member => self.list_members(),
            Kind::KeyBytes if param.name != "value" && !reads_file => self.list_keys(begun),
            _ => None,
        }
    }

    /// Runs an operation such as `user list`, and suggests its first column.
    fn list_with_operation(&self, operation: &str) -> Option<Vec<DynamicSuggestion>> {
        let profile = self.resolve_profile()?.with_timeout(LOOKUP_TIMEOUT);
        let names = list_names(self.plugin.driver().ok()?, operation, profile, &self.open_shell()?.dirs)?;
        Some(names.iter().map(|name| new_suggestion(name, None)).collect())
    }

    fn list_members(&self) -> Option<Vec<DynamicSuggestion>> {
        let driver = self.plugin.driver().ok()?;
        let cluster = driver.get_or_connect(self.resolve_profile()?).ok()?;

        let members = self.plugin.member_cache().get_or_fetch(cluster, |cluster| {
            let found = driver.block_on(cluster.list_members(ReadConsistency::Serializable, self.deadline));
            found.ok().map(|list| list.members)
        });
        Some(suggest_members(&members))
    }

    /// Suggests the keys that begin with the typed text, up to their next slash.
    fn list_keys(&self, begun: &str) -> Option<Vec<DynamicSuggestion>> {
        let driver = self.plugin.driver().ok()?;
        let cluster = driver.get_or_connect(self.resolve_profile()?).ok()?;
        let (keys, _) = driver.block_on(list_next_level(&cluster, begun.as_bytes(), self.deadline, self.deadline));

        let suggest =
            |key: String| DynamicSuggestion { append_whitespace: !key.ends_with('/'), ..new_suggestion(&key, None) };
        Some(keys.into_iter().flat_map(String::from_utf8).map(suggest).collect())
    }

    /// Returns the caller's shell, or the plugin's own environment if Nushell cannot be asked during a completion.
    fn open_shell(&self) -> Option<CallerShell<'_>> {
        if self.plugin.nushell.answers_during_completion() {
            CallerShell::new(self.engine).ok()
        } else {
            Some(CallerShell::from_process())
        }
    }

    /// Returns the profile of the cluster on which the command would run.
    fn resolve_profile(&self) -> Option<Profile> {
        let flags = typed_settings(self.call)?;

        // The environment of the process may select another cluster than that of the caller.
        let names_cluster = flags.get("profile").is_some() || flags.get("endpoints").is_some();
        if !names_cluster && !self.plugin.nushell.answers_during_completion() {
            return None;
        }

        match self.open_shell()?.resolve_source(flags).ok()?.without_discovery() {
            DataSource::Cluster(profile) => Some(profile),
            _ => None,
        }
    }
}

fn suggest_names(names: Vec<String>) -> Vec<DynamicSuggestion> {
    names.iter().map(|name| new_suggestion(name, None)).collect()
}

/// Returns the sandbox name from the command line, or the default.
fn sandbox_name(entry: &CatalogueEntry, call: &Call) -> Option<String> {
    let param = entry.all_params().find(|param| param.kind == Kind::Sandbox)?;
    let mut flags = call.named_iter();
    match flags.find(|(flag, ..)| flag.item == to_flag_name(param.name)) {
        Some((_, _, value)) => literal_value(value.as_ref()?)?.as_text().map(str::to_owned),
        None => param.default.map(str::to_owned),
    }
}

/// Suggests each member by ID, and by name if the name is unique.
fn suggest_members(members: &[Member]) -> Vec<DynamicSuggestion> {
    let known_by_name = |member: &&Member| members.iter().filter(|other| other.name == member.name).count() == 1;
    let role = |member: &Member| {
        if !member.has_started() {
            ", unstarted"
        } else if member.is_learner {
            ", learner"
        } else {
            ""
        }
    };

    let by_name = members
        .iter()
        .filter(|member| member.has_started())
        .filter(known_by_name)
        .map(|member| new_suggestion(&member.name, Some(format!("{}{}", member.id, role(member)))));
    let by_id = members.iter().map(|member| {
        let label = if member.has_started() { escape_word(&member.name) } else { "no name yet".to_owned() };
        new_suggestion(&member.id.to_string(), Some(format!("{label}{}", role(member))))
    });
    by_name.chain(by_id).collect()
}

fn new_suggestion(value: &str, description: Option<String>) -> DynamicSuggestion {
    DynamicSuggestion { value: quote_word(value).into_owned(), description, ..DynamicSuggestion::default() }
}

/// Reads the connection settings from the command line. Returns `None` if one is not known yet, such as a variable,
/// because suggestions from another cluster would be wrong.
fn typed_settings(call: &Call) -> Option<Record> {
    let mut typed = Record::new();
    for (flag, _, value) in call.named_iter() {
        let known = ConnectionSettings::PARAMS.iter().find(|param| to_flag_name(param.name) == flag.item);
        match (known, value) {
            // The timeout does not select the cluster.
            (Some(Param { kind: Kind::Elapsed, .. }) | None, _) => {}
            (Some(param), Some(value)) => typed.insert(param.name, literal_value(value)?),
            (Some(_), None) => return None,
        }
    }
    Some(typed)
}

fn literal_value(expression: &Expression) -> Option<Value> {
    match &expression.expr {
        Expr::String(text) => Some(Value::from(text.as_str())),
        Expr::List(items) => {
            let item = |item: &ListItem| match item {
                ListItem::Item(expression) => literal_value(expression),
                ListItem::Spread(..) => None,
            };
            items.iter().map(item).collect::<Option<_>>().map(Value::List)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use etcdsh_core::id::MemberId;
    use nu_protocol::{IntoSpanned, Span, Type};
    use rstest::rstest;

    fn member(id: u64, name: &str, is_learner: bool) -> Member {
        Member { id: MemberId(id), name: name.to_owned(), peer_urls: vec![], client_urls: vec![], is_learner }
    }

    #[test]
    fn members_are_suggested_by_name_and_by_id() {
        let list = [
            member(0xa, "infra1", false),
            member(0xb, "twin", false),
            member(0xc, "twin", true),
            member(0xd, "", false),
        ];
        let shown: Vec<_> =
            suggest_members(&list).into_iter().map(|s| (s.value, s.description.unwrap_or_default())).collect();
        let expected =
            [("infra1", "a"), ("a", "infra1"), ("b", "twin"), ("c", "twin, learner"), ("d", "no name yet, unstarted")];
        assert_eq!(shown, expected.map(|(value, description)| (value.to_owned(), description.to_owned())));
    }

    #[test]
    fn cached_members_are_suggested_without_a_response() {
        let driver = etcdsh_core::frontend::blocking::OperationRunner::new().unwrap();
        let at = |endpoint: &str| {
            let flags = [("endpoints", Value::from(endpoint))].into_iter().collect();
            let dirs = etcdsh_core::caller_dirs::CallerDirs::from_env(std::path::PathBuf::from("/"), |_| None);
            let layers = profile::SettingLayers { flags, env: &|_| None, shell: None };
            driver.get_or_connect(profile::resolve_profile(layers, &dirs).unwrap()).unwrap()
        };
        let names = |list: Arc<Vec<Member>>| list.iter().map(|member| member.name.clone()).collect::<Vec<_>>();
        let cache = MemberCache::default();
        let first = at("127.0.0.1:1");
        assert_eq!(
            names(cache.get_or_fetch(Arc::clone(&first), |_| Some(vec![member(1, "infra1", false)]))),
            ["infra1"]
        );
        assert_eq!(names(cache.get_or_fetch(Arc::clone(&first), |_| panic!("asked too soon"))), ["infra1"]);
        cache.0.lock().as_mut().unwrap().when -= MEMBER_LIST_LIFETIME;
        assert_eq!(names(cache.get_or_fetch(Arc::clone(&first), |_| None)), ["infra1"]);
        assert_eq!(names(cache.get_or_fetch(first, |_| panic!("asked again at once"))), ["infra1"]);
        // Members of another cluster are never suggested.
        assert_eq!(names(cache.get_or_fetch(at("127.0.0.1:2"), |_| None)), [""; 0]);
    }

    #[test]
    fn a_member_name_with_a_command_is_quoted() {
        let shown = suggest_members(&[member(1, "x; rm -rf ~\u{1b}", false)]);
        assert_eq!(shown[0].value, "\"x; rm -rf ~\\u{1b}\"");
        assert_eq!(shown[1].description.as_deref(), Some("x; rm -rf ~\\u{1b}"));
    }

    fn expression(expr: Expr) -> Expression {
        Expression::new_unknown(expr, Span::test_data(), Type::Any)
    }

    fn typed(flag: &str, expr: Expr) -> Call {
        let mut call = Call::new(Span::test_data());
        call.add_named((flag.to_owned().into_spanned(Span::test_data()), None, Some(expression(expr))));
        call
    }

    #[test]
    fn connection_flags_are_read_from_the_command_line() {
        let list = Expr::List(vec![ListItem::Item(expression(Expr::String("a:1".to_owned())))]);
        let read = typed_settings(&typed("endpoints", list)).unwrap();
        assert_eq!(read.get("endpoints"), Some(&Value::List(vec![Value::from("a:1")])));
        let read = typed_settings(&typed("server-name", Expr::String("x".to_owned()))).unwrap();
        assert_eq!(read.get("server_name"), Some(&Value::from("x")));
    }

    #[rstest]
    #[case("endpoints", Expr::Var(nu_protocol::VarId::new(9)), true)]
    #[case("timeout", Expr::Var(nu_protocol::VarId::new(9)), false)]
    #[case("no-such-flag", Expr::Var(nu_protocol::VarId::new(9)), false)]
    fn an_unknown_connection_flag_value_prevents_suggestions(
        #[case] flag: &str,
        #[case] expr: Expr,
        #[case] unknown: bool,
    ) {
        assert_eq!(typed_settings(&typed(flag, expr)).is_none(), unknown);
    }
}
