//! Base64.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use etcdsh_core::args::BadArgument;
use etcdsh_core::units::decode_value;
use rhai::{Blob, Dynamic, Engine, FuncRegistration, NativeCallContext};

use crate::script::error::to_engine_error;
use crate::script::session::ScriptSession;

/// Registers the functions.
pub(crate) fn register_base64(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let describe = |name: &str, help: &str, input: &str| {
        let comment = format!("/// {help}\n///\n/// # Example\n/// ```rhai\n/// {name}({input:?})\n/// ```");
        FuncRegistration::new(name).with_comments([comment])
    };

    let describe_encoder = |param: &str| {
        describe("base64_encode", "Returns a string or a blob in base64.", "/app/a").with_params_info([param, "string"])
    };
    describe_encoder("text: string").register_into_engine(engine, |text: &str| STANDARD.encode(text));
    describe_encoder("bytes: blob").register_into_engine(engine, |bytes: Blob| STANDARD.encode(bytes));

    let session = Arc::clone(session);
    let help =
        "Decodes base64. Like the value of a key, the result is a string if it is printable text, or else a blob.";
    describe("base64_decode", help, "L2FwcC9h").with_params_info(["text: string", "any"]).register_into_engine(
        engine,
        move |ctx: NativeCallContext<'_>, text: &str| {
            decode_base64(text).map_err(|bad| to_engine_error(bad.into(), &session, Some(&ctx)))
        },
    );
}

fn decode_base64(text: &str) -> Result<Dynamic, BadArgument> {
    // Programs wrap their output.
    let bytes = STANDARD.decode(text.replace(['\r', '\n'], ""));
    let help = "pass base64 with the standard alphabet and its padding";
    let bytes = bytes.map_err(|_| BadArgument::invalid("text", "is not base64", help))?;

    Ok(match decode_value(&bytes) {
        Some(text) => text.into(),
        None => Dynamic::from_blob(bytes),
    })
}
