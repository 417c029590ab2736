//! The variables that Nushell would give to an external program.

use etcdsh_core::program::VariableMap;
use nu_plugin::EngineInterface;
use nu_protocol::{IntoSpanned, Value as NuValue};

use crate::wire::open_value;

/// Lists the caller's variables. Like Nushell, it omits those that have no form as text.
pub(crate) fn list_variables(engine: &EngineInterface) -> Result<VariableMap, String> {
    let values = engine.get_env_vars().map_err(|error| error.to_string())?;
    let conversions = values.get("ENV_CONVERSIONS");

    let mut variables = VariableMap::new();
    for (name, value) in &values {
        let text = match value {
            NuValue::List { vals, .. } if name == "PATH" => Some(join_search_path(vals, values.get("HOME"))),
            NuValue::List { .. } | NuValue::Record { .. } => convert_to_text(engine, conversions, name, value),
            _ => open_value(value.clone()).coerce_string().ok(),
        };
        if let Some(text) = text
            && !text.contains('\0')
        {
            variables.insert(name.clone(), text);
        }
    }
    Ok(variables)
}

fn join_search_path(directories: &[NuValue], home: Option<&NuValue>) -> String {
    let home = home.and_then(|home| home.as_str().ok()).unwrap_or("~");

    let mut expanded = Vec::new();
    for directory in directories.iter().filter_map(|directory| directory.coerce_string().ok()) {
        expanded.push(match directory.strip_prefix("~/") {
            Some(rest) => format!("{home}/{rest}"),
            None => directory,
        });
    }
    expanded.join(":")
}

/// Calls the closure that the user has configured for a structured variable.
fn convert_to_text(
    engine: &EngineInterface,
    conversions: Option<&NuValue>,
    name: &str,
    value: &NuValue,
) -> Option<String> {
    let conversion = conversions?.as_record().ok()?.get(name)?.as_record().ok()?.get("to_string")?;
    let closure = conversion.as_closure().ok()?.clone().into_spanned(conversion.span());

    let converted = engine.eval_closure(&closure, vec![value.clone()], Some(value.clone())).ok()?;
    converted.coerce_string().ok()
}
