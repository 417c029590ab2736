//! Access keys that a program prints: the `credential_process` of an AWS profile, or the AWS CLI.

use std::path::PathBuf;
use std::time::Duration;

use chrono::{DateTime, Utc};
use itertools::Itertools;
use serde_json::Value as Json;
use zeroize::Zeroizing;

use super::aws_settings::{AccessKeys, AwsValues};
use crate::caller_dirs::TerminalGroup;
use crate::login_program::{LentTerminal, LoginProgram, summarize_error_output};
use crate::profile::SecretText;
use crate::program::ProgramEnvironment;
use crate::text_file::decode_text;
use crate::units::{ElapsedTime, escape_word};

const MAX_OUTPUT_BYTES: usize = 1 << 20;
/// The names that secrets have in JSON, in files and in variables, in lower case.
const SECRET_NAMES: [&str; 6] =
    ["accesskeyid", "access_key_id", "secretaccesskey", "secret_access_key", "sessiontoken", "session_token"];
/// Shorter texts are no keys, and hiding them would garble a message.
const MIN_SECRET_LENGTH: usize = 6;
/// The length of an access key ID, the shortest part of AWS's credentials.
const MIN_KEY_LENGTH: usize = 20;

/// Equal programs give equal keys.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct KeyProgram {
    pub(super) path: PathBuf,
    pub(super) arguments: Vec<String>,
    /// True for a `credential_process`, whose arguments may have a password.
    pub(super) has_user_arguments: bool,
    pub(super) profile_values: AwsValues,
    pub(super) environment: ProgramEnvironment,
    pub(super) terminal_group: Option<TerminalGroup>,
    pub(super) may_use_metadata: bool,
    pub(super) time_limit: Duration,
}

impl std::fmt::Debug for KeyProgram {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.path.display())
    }
}

impl KeyProgram {
    /// Returns the keys with their remaining lifetime, or a problem that has none of `secrets`.
    pub(super) async fn fetch_keys(
        &self,
        mut secrets: Vec<SecretText>,
    ) -> Result<(AccessKeys, Option<Duration>), String> {
        let mut command = self.environment.command(&self.path);
        command.args(&self.arguments).env("AWS_CLI_AUTO_PROMPT", "off");
        if !self.may_use_metadata {
            command.env("AWS_EC2_METADATA_DISABLED", "true");
            command
                .env_remove("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
                .env_remove("AWS_CONTAINER_CREDENTIALS_FULL_URI");
        }

        let terminal = match self.terminal_group {
            Some(group) => LentTerminal::acquire(group).await,
            None => None,
        };
        let program =
            LoginProgram { command, input: "", time_limit: self.time_limit, output_limit: MAX_OUTPUT_BYTES, terminal };
        let name = escape_word(&self.path.to_string_lossy());
        let done = program.run().await.map_err(|error| format!("{name} cannot be started: {error}"))?;
        if done.stdout.len() > MAX_OUTPUT_BYTES {
            return Err("the program printed more than 1 MiB".to_owned());
        }

        let output = Zeroizing::new(decode_text(&done.stdout).unwrap_or_default());
        let problem = match done.status {
            Some(status) if status.success() => return parse_keys(&output, Utc::now()),
            Some(status) => format!("the program failed ({status})"),
            None => format!("the program did not finish within {}", ElapsedTime::from(self.time_limit)),
        };

        let mut private: Vec<&str> = output.split(['"', '\n']).collect();
        if self.has_user_arguments {
            private.extend(self.arguments.iter().filter_map(|argument| argument.rsplit('=').next()));
        }
        secrets.extend(private.into_iter().map(|text| SecretText::new(text.to_owned())));

        let message = summarize_error_output(&hide_secrets(&done.stderr, &secrets));
        Err(if message.is_empty() { problem } else { format!("{problem}: {message}") })
    }
}

/// No problem quotes the output.
fn parse_keys(output: &str, now: DateTime<Utc>) -> Result<(AccessKeys, Option<Duration>), String> {
    let fields: Json = serde_json::from_str(output).map_err(|_| "the program's output is not JSON")?;
    if fields.get("Version").and_then(Json::as_u64) != Some(1) {
        return Err("the program's output lacks \"Version\": 1".to_owned());
    }

    let read_text = |name: &str| fields.get(name)?.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    let keys = AccessKeys::from_parts(["AccessKeyId", "SecretAccessKey", "SessionToken"].map(read_text));
    let keys = keys.map_err(|problem| format!("the program's output {problem}"))?;
    let keys = keys.ok_or("the program's output has no AccessKeyId and no SecretAccessKey")?;

    let Some(expiration) = fields.get("Expiration").filter(|time| !time.is_null()) else { return Ok((keys, None)) };
    let text = expiration.as_str().unwrap_or_default();
    // A time without a zone is in UTC.
    let parsed = text.parse::<DateTime<Utc>>().or_else(|_| format!("{text}Z").parse());
    let expiry = parsed.map_err(|_| "Expiration in the program's output is not a time such as 2030-01-31T12:00:00Z")?;

    match (expiry - now).to_std() {
        Ok(lifetime) => Ok((keys, Some(lifetime))),
        Err(_) => Err(format!("the program printed credentials that expired at {expiry}")),
    }
}

/// Hides known secrets in the message of a source, and whatever is named or looks like one.
pub(super) fn hide_secrets(message: &str, secrets: &[SecretText]) -> String {
    let mut text = message.lines().map(hide_named_secret).join("\n");
    for secret in secrets.iter().map(SecretText::expose_secret) {
        if secret.len() >= MIN_SECRET_LENGTH {
            text = text.replace(secret, "***");
        }
    }

    let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && !"+/_-".contains(letter);
    let mut clean = String::new();
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        let is_random =
            word.len() >= MIN_KEY_LENGTH && word.contains(char::is_numeric) && word.contains(char::is_uppercase);
        let is_identity = ["role/", "assumed-role/", "user/"].iter().any(|kind| word.starts_with(kind));
        clean.push_str(&if is_random && !is_identity { piece.replacen(word, "***", 1) } else { piece.to_owned() });
    }
    clean
}

/// Cuts a line after the name of a secret.
fn hide_named_secret(line: &str) -> String {
    let lower = line.to_ascii_lowercase();
    let end = SECRET_NAMES.iter().filter_map(|name| Some(lower.find(name)? + name.len())).min();
    match end.and_then(|end| line.get(..end)) {
        Some(start) => format!("{start} ***"),
        None => line.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case(r#""Version": 1"#, Some(None))]
    #[case(r#""Version": 1, "SessionToken": null, "Expiration": null"#, Some(None))]
    #[case(r#""Version": 1, "Expiration": "2030-01-01T00:01:00Z""#, Some(Some(60)))]
    #[case(r#""Version": 1, "Expiration": "2030-01-01T02:01:00.5+0200""#, Some(Some(60)))]
    #[case(r#""Version": 1, "Expiration": "2030-01-01T00:01:00""#, Some(Some(60)))]
    #[case(r#""Version": 1, "Expiration": "2029-01-01T00:00:00Z""#, None)]
    #[case(r#""Version": 1, "Expiration": "HIDDEN""#, None)]
    #[case(r#""Version": 1, "SessionToken": "HIDDEN\n""#, None)]
    #[case(r#""Version": 2"#, None)]
    #[case("HIDDEN", None)]
    fn output_gives_a_lifetime_or_a_problem_without_secrets(
        #[case] fields: &str,
        #[case] seconds: Option<Option<u64>>,
    ) {
        let output = format!(r#"{{"AccessKeyId": "ID", "SecretAccessKey": "HIDDEN", {fields}}}"#);
        let parsed = parse_keys(&output, "2030-01-01T00:00:00Z".parse().unwrap());

        assert!(!format!("{parsed:?}").contains("HIDDEN"));
        assert_eq!(parsed.ok().map(|(_, lifetime)| lifetime.map(|time| time.as_secs())), seconds);
    }

    #[rstest]
    #[case("the key earlier is revoked", "the key *** is revoked")]
    #[case("+ AWS_SECRET_ACCESS_KEY=a\nsealed", "+ AWS_SECRET_ACCESS_KEY ***\nsealed")]
    #[case("got 'k3Jd/8sLq+PzX0vB7nMw2Tg'.", "got '***'.")]
    #[case("arn:aws:iam::1:role/EtcdBackupsProduction2024", "arn:aws:iam::1:role/EtcdBackupsProduction2024")]
    #[case("AssumeRoleWithWebIdentity: enter ABCD-1234", "AssumeRoleWithWebIdentity: enter ABCD-1234")]
    fn message_keeps_everything_but_secrets(#[case] message: &str, #[case] shown: &str) {
        assert_eq!(hide_secrets(message, &[SecretText::new("earlier".to_owned())]), shown);
    }
}
