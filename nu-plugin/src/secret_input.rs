//! Reads a secret that an operation asks for: from the input of the command, or with Nushell's own `input`, which does not show it. It is never
//! an argument, which would stand in the history.

use etcdsh_core::context::refuse_secret;
use etcdsh_core::error::{CallInterrupted, Error, ErrorInfo, Result, SendState};
use etcdsh_core::profile::SecretText;
use etcdsh_core::text_file::decode_secret;
use nu_plugin::{EngineInterface, EvaluatedCall};
use nu_protocol::{IntoSpanned, PipelineData, Span, Value as NuValue};

use crate::settings::wrap_shell_error;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "invalid_password", sent = SendState::Never)]
enum SecretInputError {
    #[error("the two entries differ")]
    #[help("nothing was changed; try again")]
    Different,
    #[error("the input of the command is not text")]
    #[help("send the password as UTF-8 text, or pass a file")]
    NotText,
}

/// Reads a secret. `what` says which. If there is no input, it is entered twice, because nobody sees a typing error.
///
/// # Errors
/// The input is not text, the two entries differ, or there is no terminal.
pub fn read_secret(engine: &EngineInterface, input: &NuValue, what: &str, span: Span) -> Result<SecretText> {
    match input {
        NuValue::Nothing { .. } => {}
        NuValue::String { val, .. } => return decode_input(val.as_bytes()),
        NuValue::Binary { val, .. } => return decode_input(val),
        _ => return Err(SecretInputError::NotText.into()),
    }
    let secret = enter_secret(engine, &format!("{what}: "), span)?;
    let again = enter_secret(engine, "The same again: ", span)?;
    if again == secret { Ok(secret) } else { Err(SecretInputError::Different.into()) }
}

fn decode_input(bytes: &[u8]) -> Result<SecretText> {
    decode_secret(bytes).map(SecretText::new).map_err(|_| SecretInputError::NotText.into())
}

fn enter_secret(engine: &EngineInterface, prompt: &str, span: Span) -> Result<SecretText> {
    let Some(input) = engine.find_decl("input").map_err(wrap_shell_error)? else { return refuse_secret(prompt) };
    let call = EvaluatedCall::new(span)
        .with_positional(NuValue::string(prompt, span))
        .with_flag("suppress-output".into_spanned(span));
    // Without a terminal, the command fails.
    let entered = engine.call_decl(input, call, PipelineData::empty(), true, false);
    match entered {
        Ok(PipelineData::Value(NuValue::String { val, .. }, _)) => Ok(SecretText::new(val)),
        _ if engine.signals().interrupted() => Err(Error::from(CallInterrupted)),
        _ => refuse_secret(prompt),
    }
}
