//! Formats commands as Rhai source code, for examples and texts of core.

use std::path::PathBuf;

use etcdsh_core::args::{Args, Kind, Param};
use etcdsh_core::frontend::text_commands::{
    CommandArgument, HOST_CLOSURE, PATCH_CLOSURE, RESTART_CLOSURE, rewrite_commands,
};
use etcdsh_core::id::ClusterId;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::units::ElapsedTime;
use etcdsh_core::value::Value;
use itertools::Itertools;

/// The method that derives a handle for the same cluster.
pub const WITH_SETTINGS: &str = "with_settings";

etcdsh_core::args! {
    /// The settings of that method: those that select no cluster.
    pub struct HandleSettings() {
        /// User, as NAME or NAME:PASSWORD.
        user: Option<String>,
        /// The user's password.
        password: Option<String>,
        /// File with the user's password.
        password_file: Option<PathBuf>,
        /// JWT to use instead of a user.
        auth_jwt_token: Option<String>,
        /// Allow sending the password to remote hosts without TLS.
        allow_plaintext_credentials: bool,
        /// Client certificate file.
        cert: Option<PathBuf>,
        /// Private key file of the client certificate.
        key: Option<PathBuf>,
        /// CA certificate file.
        cacert: Option<PathBuf>,
        /// Name expected in the servers' certificates.
        server_name: Option<String>,
        /// SHA-256 of the server certificate to accept.
        tls_pin: Option<String>,
        /// Expected cluster ID.
        cluster_id: Option<ClusterId>,
        /// Timeout for a response.
        timeout: Option<ElapsedTime>,
        /// Timeout for connecting.
        connect_timeout: Option<ElapsedTime>,
    }
}

/// Returns a text of core with its commands in Rhai's syntax.
pub fn translate_text(text: &str) -> String {
    rewrite_commands(text, |command| match command.entry {
        Some(entry) => Some(format_call(entry, &command.arguments)),
        None => format_options(&command.arguments),
    })
}

/// Formats a command as a call. `…` stands for required arguments that it lacks.
pub fn format_call(entry: &CatalogueEntry, arguments: &[CommandArgument]) -> String {
    let (source, own): (Vec<&CommandArgument>, Vec<_>) = arguments.iter().partition(|argument| argument.selects_source);
    // After an omitted positional argument, the others must be named.
    let in_place =
        entry.positional_params().zip(&own).take_while(|(param, argument)| param.name == argument.param.name);
    let (positional, named) = own.split_at(in_place.count());

    let mut words: Vec<String> = positional.iter().map(|argument| format_value(&argument.value)).collect();
    let is_missing = |param: &Param| param.required && own.iter().all(|argument| argument.param.name != param.name);
    if entry.all_params().any(is_missing) {
        words.push("…".to_owned());
    }
    if !named.is_empty() {
        words.push(format_map(named));
    }

    format!("{}.{}({})", format_receiver(&source), entry.spec.to_identifier(), words.join(", "))
}

/// Formats the receiver of a call: `etcd`, or the cluster or file that the arguments select.
fn format_receiver(source: &[&CommandArgument]) -> String {
    let keeps_cluster =
        |setting: &&CommandArgument| HandleSettings::PARAMS.iter().any(|param| param.name == setting.param.name);

    match source {
        [] => "etcd".to_owned(),
        settings if settings.iter().all(keeps_cluster) => format!("etcd.{WITH_SETTINGS}({})", format_map(settings)),
        [db] if db.param.name == "db" => format!("open_db({})", format_value(&db.value)),
        [db, options @ ..] if db.param.name == "db" => {
            format!("open_db({}, {})", format_value(&db.value), format_map(options))
        }
        [profile] if profile.param.kind == Kind::Profile => format!("connect({})", format_value(&profile.value)),
        settings => format!("connect({})", format_map(settings)),
    }
}

/// Formats options without a command as named arguments. Options that select the cluster or file stay as they are,
/// because `etcdsh` has the same flags.
fn format_options(arguments: &[CommandArgument]) -> Option<String> {
    if arguments.iter().any(|argument| argument.selects_source) {
        return None;
    }

    let option = |argument: &CommandArgument| match argument.value {
        Value::Null => argument.param.name.to_owned(),
        _ => format_field(argument),
    };
    Some(arguments.iter().map(option).join(", "))
}

fn format_map(arguments: &[&CommandArgument]) -> String {
    let fields: Vec<_> = arguments.iter().map(|argument| format_field(argument)).collect();
    format!("#{{ {} }}", fields.join(", "))
}

fn format_field(argument: &CommandArgument) -> String {
    format!("{}: {}", argument.param.name, format_value(&argument.value))
}

fn format_value(value: &Value) -> String {
    match value {
        Value::Null => "…".to_owned(),
        Value::Bool(flag) => flag.to_string(),
        Value::Int(number) => number.to_string(),
        Value::List(items) => format!("[{}]", items.iter().map(format_value).join(", ")),
        Value::Closure(HOST_CLOSURE) => r#"|it| run(["member.sh", it.task, it.name, it.start.to_json()])"#.to_owned(),
        Value::Closure(RESTART_CLOSURE) => r#"|m| run(["ssh", m.name, "sudo systemctl restart etcd"])"#.to_owned(),
        Value::Closure(PATCH_CLOSURE) => r#"|m| etcd.member_exec(m.name, ["/usr/local/sbin/patch-host"])"#.to_owned(),
        Value::Closure(_) => r#"|| run(["./job.sh"])"#.to_owned(),
        _ => format!("{:?}", value.as_text().unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("`health` shows them", "`etcd.health()` shows them")]
    #[case("run `member replace infra2`", "run `etcd.member_replace(\"infra2\")`")]
    #[case("use `member replace`", "use `etcd.member_replace(…)`")]
    #[case("`member replace --allow data_in_use`", "`etcd.member_replace(…, #{ allow: \"data_in_use\" })`")]
    #[case(
        "`snapshot restore plan FILE --live --wait 5m`",
        "`etcd.snapshot_restore_plan(\"FILE\", #{ live: true, wait: \"5m\" })`"
    )]
    #[case("`rolling-restart --members a,b`", "`etcd.rolling_restart(#{ members: [\"a\", \"b\"] })`")]
    #[case("`change resume 2026 --profile prod`", "`connect(\"prod\").change_resume(\"2026\")`")]
    #[case("`health --endpoints a:1`", "`connect(#{ endpoints: \"a:1\" }).health()`")]
    #[case("`health --timeout 30s`", "`etcd.with_settings(#{ timeout: \"30s\" }).health()`")]
    #[case("`keys --db b.db`", "`open_db(\"b.db\").keys()`")]
    #[case("`keys --db FILE --skip-hash-check`", "`open_db(\"FILE\", #{ skip_hash_check: true }).keys()`")]
    #[case("pass `--wait 5m`, `--live` or `--name`", "pass `wait: \"5m\"`, `live: true` or `name`")]
    #[case("pass `--allow newer_data`", "pass `allow: \"newer_data\"`")]
    #[case("pass `--profile` or `--user NAME`", "pass `--profile` or `--user NAME`")]
    #[case("`etcd.member_replace(\"infra2\")` in `etcdsh run`", "`etcd.member_replace(\"infra2\")` in `etcdsh run`")]
    fn commands_in_texts_use_rhai_syntax(#[case] text: &str, #[case] expected: &str) {
        assert_eq!(translate_text(text), expected);
    }
}
