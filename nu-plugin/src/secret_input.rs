//! Reads a secret for an operation, from the pipeline input or with Nushell's `input` command without echo. A secret is
//! never an argument, because it would be saved in the history.

use etcdsh_core::context::refuse_secret;
use etcdsh_core::error::{CallInterrupted, Error, ErrorInfo, Result, SendState};
use etcdsh_core::frontend::piped_input::PipedCall;
use etcdsh_core::profile::SecretText;
use etcdsh_core::text_file::decode_secret;
use nu_plugin::{EngineInterface, EvaluatedCall};
use nu_protocol::{IntoSpanned, PipelineData, Span, Value as NuValue};

use crate::settings::wrap_shell_error;

/// The most bytes of a secret, as on the command line.
const MAX_PIPED: usize = 1 << 16;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "invalid_password", sent = SendState::Never)]
enum SecretInputError {
    #[error("the passwords do not match")]
    #[help("nothing was changed; try again")]
    Different,
    #[error("the pipeline input is not valid text")]
    #[help("pipe the password in as UTF-8 text, or pass a file")]
    NotText,
}

/// Reads a secret; `what` is the prompt. Without pipeline input, it is entered twice, because typing errors are not
/// visible.
///
/// # Errors
/// The input is not text, the two entries differ, or there is no terminal.
pub fn read_secret(engine: &EngineInterface, input: &PipedCall, what: &str, span: Span) -> Result<SecretText> {
    if let Some(bytes) = input.read_bytes(MAX_PIPED) {
        let secret = bytes.and_then(|bytes| decode_secret(&bytes));
        return secret.map(SecretText::new).map_err(|_| SecretInputError::NotText.into());
    }

    let secret = enter_secret(engine, &format!("{what}: "), span)?;
    let again = enter_secret(engine, "Enter it again: ", span)?;
    if again == secret { Ok(secret) } else { Err(SecretInputError::Different.into()) }
}

fn enter_secret(engine: &EngineInterface, prompt: &str, span: Span) -> Result<SecretText> {
    let Some(input) = engine.find_decl("input").map_err(wrap_shell_error)? else { return refuse_secret(prompt) };
    let call = EvaluatedCall::new(span)
        .with_positional(NuValue::string(prompt, span))
        .with_flag("suppress-output".into_spanned(span));

    // Without a terminal, the command fails.
    let entered = engine.call_decl(input, call, PipelineData::empty(), true, false);
    if let Ok(PipelineData::Value(NuValue::String { val, .. }, _)) = entered {
        return Ok(SecretText::new(val));
    }

    if engine.signals().interrupted() { Err(Error::from(CallInterrupted)) } else { refuse_secret(prompt) }
}
