//! The function `format_time`.

use std::fmt::Write;
use std::sync::Arc;

use etcdsh_core::args::BadArgument;
use rhai::{Engine, FuncRegistration, NativeCallContext};

use crate::script::error::{EngineResult, fault_to_engine_error};
use crate::script::quantities::read_time;
use crate::script::session::ScriptSession;

const HELP: &str = "/// Formats a time in UTC with a strftime pattern: `%F` is the date, `%T` the time of day, `%a` the name of the weekday,\n\
                    /// `%u` its number from 1 for Monday, and `%s` the seconds since 1970.\n///\n\
                    /// # Example\n/// ```rhai\n/// let file = format_time(now(), \"etcd-%Y%m%d-%H%M.db\");\n/// ```";

pub fn register_format_time(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let session = Arc::clone(session);
    let call = move |ctx: NativeCallContext<'_>, time: &str, pattern: &str| -> EngineResult<String> {
        format_time(time, pattern).map_err(|bad| fault_to_engine_error(bad, &session, &ctx))
    };

    FuncRegistration::new("format_time")
        .with_params_info(["time: string", "pattern: string", "string"])
        .with_comments([HELP])
        .register_into_engine(engine, call);
}

fn format_time(time: &str, pattern: &str) -> Result<String, BadArgument> {
    let Some(nanoseconds) = read_time(time) else {
        return Err(BadArgument::invalid("time", "is not a time", "pass the time first: format_time(now(), \"%F\")"));
    };

    let mut text = String::new();
    if write!(text, "{}", chrono::DateTime::from_timestamp_nanos(nanoseconds).format(pattern)).is_err() {
        let help = "use the fields of strftime, such as %Y-%m-%d %H:%M:%S, and %% for a percent sign";
        return Err(BadArgument::invalid("pattern", "has an unknown field", help));
    }
    Ok(text)
}
