//! An unset variable or option inside a string. Rhai turns `()` into an empty text, so `/app/${tenant}` would select all
//! tenants. Rhai also ignores the errors of that conversion. So the string gets a mark, and no call accepts it.

use std::any::TypeId;

use etcdsh_core::args::BadArgument;
use etcdsh_core::value::{Record, Value};
use rhai::{Dynamic, Engine, FuncRegistration, ImmutableString, Module, NativeCallContext};

use crate::script::options::is_unset_option;
use crate::script::raw_function::build_raw_function;

const MARK: &str = "⟨not set⟩";
const UNSET_VARIABLE_TAG: i32 = 0x6574_0020;

/// Returns the `()` of an environment variable that is not set.
pub(super) fn build_unset_variable() -> Dynamic {
    let mut value = Dynamic::UNIT;
    value.set_tag(UNSET_VARIABLE_TAG);
    value
}

/// Returns the text that a value has inside a string.
pub(super) fn to_marked_text(value: &Dynamic) -> String {
    let is_unset = is_unset_option(value) || (value.is_unit() && value.flatten_clone().tag() == UNSET_VARIABLE_TAG);
    if is_unset { MARK.to_owned() } else { value.to_string() }
}

/// Replaces the functions with which Rhai puts `()` into a string.
pub(super) fn register_unset_texts(engine: &mut Engine) {
    let unit = TypeId::of::<()>();
    let text = TypeId::of::<ImmutableString>();
    let forms = [("to_string", &[unit][..]), ("+", &[text, unit]), ("+", &[unit, text]), ("+=", &[text, unit])];

    let mut module = Module::new();
    for (name, types) in forms {
        let call = move |_: Option<NativeCallContext<'_>>, args: &mut [&mut Dynamic]| {
            let joined: String = args.iter().map(|value| to_marked_text(value)).collect();
            match args {
                [target, _] if name == "+=" => **target = joined.into(),
                _ => return Ok(joined.into()),
            }
            Ok(Dynamic::UNIT)
        };

        let function = FuncRegistration::new(name).in_global_namespace().with_params_info(["value: ()", "string"]);
        function.set_into_module_raw(&mut module, types, build_raw_function(call));
    }
    engine.register_global_module(module.into());
}

/// Checks that no argument of a call has such a string.
pub(super) fn check_no_mark(args: &Record) -> Result<(), BadArgument> {
    let Some((name, _)) = args.iter().find(|(_, value)| has_mark(value)) else { return Ok(()) };
    let help = "set it, or give it a default, as in env(\"TENANT\") ?? \"test\"";
    Err(BadArgument::invalid(name, "contains a variable or an option that is not set", help))
}

fn has_mark(value: &Value) -> bool {
    match value {
        Value::Text(text) => text.contains(MARK),
        Value::List(items) => items.iter().any(has_mark),
        Value::Record(fields) => fields.iter().any(|(_, field)| has_mark(field)),
        _ => false,
    }
}
