//! Functions of the shell that are not operations. The list `HAND_WRITTEN` of the catalogue names them too.

use std::any::TypeId;
use std::sync::Arc;

use etcdsh_core::Result;
use etcdsh_core::args::{Args, BadArgument, ParamList, complete_args, from_record};
use etcdsh_core::data_source::SelectionArgs;
use etcdsh_core::frontend::fail_on::list_script_params;
use etcdsh_core::frontend::predicted_files::redirect_input;
use etcdsh_core::profile::ConnectionSettings;
use etcdsh_core::units::{ElapsedTime, format_rfc3339};
use etcdsh_core::value::{Record, Value};
use rhai::{Dynamic, Engine, FLOAT, FuncRegistration, INT, ImmutableString, Map, Module, NativeCallContext};

use crate::render::rhai_syntax::{HandleSettings, WITH_SETTINGS};
use crate::script::cluster::Cluster;
use crate::script::docs;
use crate::script::error::{EngineResult, to_engine_error};
use crate::script::options::suggest_optional;
use crate::script::raw_function::build_raw_function;
use crate::script::script_io::find_io_function;
use crate::script::session::ScriptSession;
use crate::script::stop_reason::StopReason;
use crate::script::value::ArgumentClosures;

etcdsh_core::args! {
    /// Arguments of `sleep`.
    pub struct SleepArgs(
        /// Duration.
        span: ElapsedTime,
    ) {}
}

etcdsh_core::args! {
    /// Arguments of `open_db`.
    pub struct OpenDbArgs(
        /// Snapshot file, or data directory of a stopped member.
        db: std::path::PathBuf,
    ) {
        /// Read the file even if its SHA-256 checksum does not match.
        skip_hash_check: bool,
        /// Read the data as of this time. `db` must be the location of a continuous backup.
        at: Option<etcdsh_core::units::UtcTimestamp>,
        /// Read the data as of this revision. `db` must be a backup location.
        revision: Option<i64>,
    }
}

/// Returns the name and the parameters of a function. `connect` has only the settings in its map, or a profile name.
pub fn find_parameters(function: &str) -> Option<(&'static str, ParamList)> {
    match function {
        "connect" => Some(("connect", ParamList::for_groups::<ConnectionSettings, SelectionArgs>())),
        WITH_SETTINGS => Some((WITH_SETTINGS, ParamList::for_args::<HandleSettings>())),
        "open_db" => Some(("open_db", ParamList::for_args::<OpenDbArgs>())),
        "sleep" => Some(("sleep", ParamList::for_args::<SleepArgs>())),
        _ => match find_io_function(function) {
            Some(io_function) => Some((io_function.name, io_function.params)),
            None => docs::find_operation(function).map(|entry| (entry.spec.name, list_script_params(entry))),
        },
    }
}

/// Registers the functions.
pub fn register_functions(engine: &mut Engine, session: &Arc<ScriptSession>) {
    register_connect(engine, session);
    register_with_settings(engine);
    register_open_db(engine, session);
    register_sleep(engine, session);
    register_exit(engine);
    register_now(engine, session);

    let show = |cluster: &mut Cluster| cluster.to_string();
    engine.register_fn("to_string", show).register_fn("to_debug", show);
}

fn register_connect(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let shared = Arc::clone(session);
    FuncRegistration::new("connect")
        .with_params_info(["which: string|map", "Cluster"])
        .with_comments(["/// Returns a handle for another cluster. Pass the name of a profile, or a map of connection settings\n\
                         /// (`endpoints`, `cacert`, `user`, `password`, …). Flags and environment variables are ignored, except\n\
                         /// `ETCDCTL_PASSWORD` for a profile without a password. The first operation opens the connection.\n///\n\
                         /// Settings that name no cluster apply to the selected one, as with `etcd.with_settings`.\n\
                         /// Settings that name a program need `--allow exec`.\n///\n\
                         /// With `profiles` or `label`, the handle refers to multiple clusters, and results have a `cluster` column:\n\
                         /// `connect(#{ profiles: \"prod-*\" }).health()`.\n///\n\
                         /// # Example\n/// ```rhai\n/// let backup = connect(#{ endpoints: [\"https://10.0.0.7:2379\"], cacert: \"ca.pem\" });\n/// ```"])
        .with_volatility(true)
        .register_into_engine(engine, move |ctx: NativeCallContext<'_>, which: Dynamic| -> EngineResult<Cluster> {
            connect_cluster(&shared, which).map_err(|error| to_engine_error(error, &shared, Some(&ctx)))
        });
}

fn register_with_settings(engine: &mut Engine) {
    FuncRegistration::new(WITH_SETTINGS)
        .with_params_info(["cluster: Cluster", "settings: map", "Cluster"])
        .with_comments(["/// Returns a handle for the same cluster with another login or timeout. All other settings stay, including\n\
                         /// `hosts`, and the original handle is not changed.\n///\n\
                         /// Settings: `user`, `password`, `password_file`, `auth_jwt_token`, `allow_plaintext_credentials`, `cert`, `key`,\n\
                         /// `cacert`, `server_name`, `tls_pin`, `cluster_id`, `timeout` and `connect_timeout`.\n///\n\
                         /// # Example\n/// ```rhai\n/// let root = etcd.with_settings(#{ user: \"root\", password_file: \"root.password\" });\n/// ```"])
        .with_volatility(true)
        .register_into_engine(engine, |ctx: NativeCallContext<'_>, cluster: Cluster, settings: Map| -> EngineResult<Cluster> {
            derive_handle(&cluster, settings).map_err(|error| to_engine_error(error, cluster.session(), Some(&ctx)))
        });
}

/// Reads the map of a function that returns a handle.
fn read_settings(function: &str, settings: Map) -> Result<Record> {
    let mut settings = ArgumentClosures::default().read_options(settings)?;
    if let Some((_, params)) = find_parameters(function) {
        params.remove_nulls(&mut settings, suggest_optional)?;
    }
    Ok(settings)
}

fn derive_handle(cluster: &Cluster, settings: Map) -> Result<Cluster> {
    let settings = read_settings(WITH_SETTINGS, settings)?;
    // This refuses the settings that could lead to another cluster.
    complete_args(&[HandleSettings::PARAMS], settings.clone(), &|path| path.into())?;

    cluster.with_settings(settings)
}

fn register_open_db(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let shared = Arc::clone(session);
    let without_options = move |ctx: NativeCallContext<'_>, db: Dynamic| -> EngineResult<Cluster> {
        open_file(&shared, db, Map::new()).map_err(|error| to_engine_error(error, &shared, Some(&ctx)))
    };
    describe_open_db(&["db: string", "Cluster"]).register_into_engine(engine, without_options);

    let shared = Arc::clone(session);
    let with_options = move |ctx: NativeCallContext<'_>, db: Dynamic, options: Map| -> EngineResult<Cluster> {
        open_file(&shared, db, options).map_err(|error| to_engine_error(error, &shared, Some(&ctx)))
    };
    describe_open_db(&["db: string", "options: map", "Cluster"]).register_into_engine(engine, with_options);
}

fn describe_open_db(params: &[&str]) -> FuncRegistration {
    FuncRegistration::new("open_db")
        .with_params_info(params)
        .with_comments(["/// Returns a handle for a snapshot, or for the data directory of a stopped member. It has the same methods as a\n\
                         /// cluster; operations that need a running cluster fail. The file is never changed.\n///\n\
                         /// Option: `skip_hash_check` reads the file even if its SHA-256 checksum does not match.\n\
                         /// Options: `at` or `revision` reads the data as of a point in time; `db` must be the location of a continuous backup.\n///\n\
                         /// # Example\n/// ```rhai\n/// let db = open_db(\"backup.db\");\n/// print(db.member_list());\n/// ```"])
        .with_volatility(true)
}

fn open_file(session: &Arc<ScriptSession>, db: Dynamic, options: Map) -> Result<Cluster> {
    let params = ParamList::for_args::<OpenDbArgs>();
    let mut db = ArgumentClosures::default().read_argument("db", db)?;
    redirect_input(&session.view_files(), &mut db);
    let mut settings = params.merge_args("open_db", vec![db], ArgumentClosures::default().read_options(options)?)?;
    params.remove_nulls(&mut settings, suggest_optional)?;

    etcdsh_core::data_source::move_time_into_db(&mut settings)?;
    Cluster::from_script(session, settings)
}

fn connect_cluster(session: &Arc<ScriptSession>, which: Dynamic) -> Result<Cluster> {
    let settings = match which.flatten().try_cast_result::<Map>() {
        Ok(settings) => read_settings("connect", settings)?,
        Err(name) => connect_settings(ArgumentClosures::default().read_argument("profile", name)?)?,
    };
    Cluster::from_script(session, settings)
}

/// Reads the argument of `connect`.
///
/// # Errors
/// It is neither a profile name nor a map.
pub fn connect_settings(which: Value) -> Result<Record, BadArgument> {
    match which {
        Value::Record(settings) => Ok(settings),
        name @ Value::Text(_) => Ok([("profile", name)].into_iter().collect()),
        other => {
            let name = Some("profile".to_owned());
            let found = other.type_name().to_owned();
            let expected = "the name of a profile, or a map of settings".to_owned();
            Err(BadArgument::Type { name, expected, found })
        }
    }
}

fn register_sleep(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let describe = |kind: &str| {
        FuncRegistration::new("sleep")
            .with_params_info([format!("span: {kind}"), "()".to_owned()])
            .with_comments(["/// Waits for a duration: `\"250ms\"`, `\"30s\"`, `\"5min\"`, a number of seconds, or a duration from a result.\n/// Ctrl-C interrupts it."])
    };

    let mut module = Module::new();
    // Rhai has its own `sleep` for each number type. It would be used if there were no replacement for that type.
    for (kind, type_id) in
        [("float", TypeId::of::<FLOAT>()), ("int", TypeId::of::<INT>()), ("string", TypeId::of::<ImmutableString>())]
    {
        let session = Arc::clone(session);
        let pause = move |ctx: Option<NativeCallContext<'_>>, args: &mut [&mut Dynamic]| -> EngineResult<Dynamic> {
            let argument = args.first().map(|span| span.flatten_clone()).unwrap_or_default();
            let span = read_span(argument).map_err(|error| to_engine_error(error, &session, ctx.as_ref()))?;
            session.sleep_interruptibly(span.to_duration()).map(Dynamic::from)
        };

        let pause = build_raw_function(pause);
        describe(kind).in_global_namespace().set_into_module_raw(&mut module, [type_id], pause);
    }

    engine.register_global_module(module.into());
}

fn read_span(argument: Dynamic) -> Result<ElapsedTime> {
    let value = ArgumentClosures::default().read_argument("span", argument)?;
    let SleepArgs { span } = from_record::<SleepArgs>([("span", value)].into_iter().collect())?;
    Ok(span)
}

fn register_exit(engine: &mut Engine) {
    let describe = |params: &[&str]| {
        FuncRegistration::new("exit")
            .with_params_info(params)
            .with_comments(["/// Ends the script with an exit code from 0 to 255. The default is 0."])
            .with_volatility(true)
    };

    describe(&["()"]).register_into_engine(engine, || -> EngineResult<()> { Err(StopReason::Exit(0).into_error()) });
    // This accepts any value, because Rhai's own `exit` would be used for all types that it does not accept.
    describe(&["code: int", "()"]).register_into_engine(engine, |code: Dynamic| -> EngineResult<()> {
        Err(StopReason::Exit(parse_exit_code(&code)?).into_error())
    });
}

fn register_now(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let session = Arc::clone(session);
    FuncRegistration::new("now")
        .with_params_info(["string"])
        .with_comments([
            "/// Returns the current time in UTC as an RFC 3339 string. Times can be compared and subtracted, and a\n\
                         /// duration can be added.\n///\n\
                         /// # Example\n/// ```rhai\n/// let day = now().sub_string(0, 10);\n\
                         /// let is_late = now() - \"2026-01-01\" > \"30d\";\n/// ```",
        ])
        .with_volatility(true)
        .register_into_engine(engine, move || format_rfc3339(session.now().0));
}

/// Reads the argument of `exit`.
///
/// # Errors
/// It is not an exit code.
pub fn parse_exit_code(code: &Dynamic) -> std::result::Result<u8, String> {
    let number = code.as_int().ok().and_then(|code| u8::try_from(code).ok());
    number.ok_or_else(|| format!("the exit code must be between 0 and 255, not {code:?}"))
}
