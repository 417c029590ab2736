//! Chooses the source of a bucket's credentials. Only the setting `credentials` can choose a metadata service.

use std::path::PathBuf;

use super::aws_settings::{AccessKeys, AwsProfile, AwsValues, check_endpoint};
use super::key_program::KeyProgram;
use crate::caller_dirs::CallerDirs;
use crate::error::{ErrorInfo, Result};
use crate::profile::{CredentialSource, ObjectStorageSettings};
use crate::units::{escape_word, quote_argument};

#[derive(Debug)]
pub(super) enum Credentials {
    /// Access keys, and their profile if they come from a file. The file is reread, because other tools renew session
    /// tokens.
    Keys(AccessKeys, Option<AwsProfile>),
    Program(KeyProgram),
    /// Credentials issued by a service. These are its settings, under their AWS names, and the file of its token.
    Service(Vec<(&'static str, String)>, Option<PathBuf>),
}

/// A source of credentials, as messages name it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum KeyOrigin {
    #[error("the environment")]
    Environment,
    #[error("the AWS profile {}", escape_word(.0))]
    Profile(String),
    #[error("the credential_process of the AWS profile {}", escape_word(.0))]
    Process(String),
    #[error("the AWS CLI for the profile {}", escape_word(.0))]
    AwsCli(String),
    #[error("the token service (STS) at {url} for the web identity role {}", escape_word(role))]
    WebIdentity { url: String, role: String },
    #[error("the container credentials service")]
    Container,
    #[error("the instance metadata service")]
    Instance,
}

impl KeyOrigin {
    fn suggest_repair(&self) -> String {
        match self {
            KeyOrigin::Environment | KeyOrigin::Profile(_) => "renew the access keys".to_owned(),
            KeyOrigin::Process(_) => {
                "log in again, or correct credential_process, so that it prints valid credentials".to_owned()
            }
            KeyOrigin::AwsCli(profile) => format!(
                "make sure that `aws configure export-credentials --profile {0}` works, which needs AWS CLI 2.9 or \
                 later; for single sign-on, run `aws sso login --profile {0}`",
                quote_argument(profile)
            ),
            KeyOrigin::WebIdentity { .. } => {
                "check AWS_ROLE_ARN, AWS_WEB_IDENTITY_TOKEN_FILE and the role's trust policy; outside AWS, set \
                 AWS_ENDPOINT_URL_STS"
                    .to_owned()
            }
            KeyOrigin::Container => "check the role of the task or pod, and its AWS_CONTAINER_* variables".to_owned(),
            KeyOrigin::Instance => {
                "check that the instance has a role; in a container, its metadata hop limit must be at least 2"
                    .to_owned()
            }
        }
    }

    pub(super) fn fail(&self, problem: impl Into<String>) -> KeySourceFailed {
        KeySourceFailed { origin: self.clone(), problem: problem.into(), is_temporary: false }
    }
}

#[derive(Debug, Clone, thiserror::Error, ErrorInfo)]
#[error("cannot get object storage credentials from {origin}: {problem}")]
#[info(code = "store_credentials_missing", retryable = *is_temporary)]
#[help(origin.suggest_repair())]
pub(super) struct KeySourceFailed {
    origin: KeyOrigin,
    problem: String,
    pub(super) is_temporary: bool,
}

type ChosenSource = (KeyOrigin, Credentials);

/// What the choice depends on.
pub(super) struct CredentialChoice<'c> {
    pub(super) settings: &'c ObjectStorageSettings,
    pub(super) dirs: &'c CallerDirs,
    pub(super) profile: &'c AwsProfile,
    pub(super) values: &'c AwsValues,
    /// The default endpoint of the token service.
    pub(super) token_service: String,
    pub(super) allows_http: bool,
}

impl CredentialChoice<'_> {
    pub(super) fn choose(&self) -> Result<ChosenSource> {
        match self.settings.credentials {
            CredentialSource::Keys => self.choose_by_default(),
            CredentialSource::WebIdentity => Ok(self.find_web_identity()?.ok_or(NoKeySource::WebIdentity)?),
            CredentialSource::Metadata => {
                // The role of the instance may only serve to get other credentials.
                let is_meant = self.settings.aws_profile.is_some() || self.values.contains_key("credential_source");
                if is_meant && let Ok(Some(program)) = self.find_program() {
                    return Ok(program);
                }
                self.choose_metadata_service()
            }
        }
    }

    fn read_variable(&self, name: &str) -> Option<String> {
        self.dirs.variables.read(&name.to_ascii_uppercase())
    }

    fn choose_by_default(&self) -> Result<ChosenSource> {
        if self.settings.aws_profile.is_none()
            && let Some(keys) = AccessKeys::read(&KeyOrigin::Environment, |name| self.read_variable(name))?
        {
            return Ok((KeyOrigin::Environment, Credentials::Keys(keys, None)));
        }
        if let Some(keys) = self.profile.read_keys()? {
            return Ok((
                KeyOrigin::Profile(self.profile.name.clone()),
                Credentials::Keys(keys, Some(self.profile.clone())),
            ));
        }

        // The platform sets the variables of a web identity, whereas the user selects a profile.
        let is_selected = self.settings.aws_profile.is_some() || self.profile.name != "default";
        if is_selected && let Some(program) = self.find_program()? {
            return Ok(program);
        }
        if let Some(identity) = self.find_web_identity()? {
            return Ok(identity);
        }
        Ok(self.find_program()?.ok_or_else(|| NoKeySource::Keys { profile: escape_word(&self.profile.name) })?)
    }

    fn find_program(&self) -> Result<Option<ChosenSource>> {
        let name = &self.profile.name;
        let has_role = self.values.contains_key("role_arn");
        let has_sign_on =
            ["sso_session", "sso_start_url", "login_session"].iter().any(|key| self.values.contains_key(*key));

        let (origin, words) = match self.values.get("credential_process") {
            Some(line) if !has_role => (KeyOrigin::Process(name.clone()), shell_words::split(line).unwrap_or_default()),
            _ if has_role || has_sign_on => {
                let words = ["aws", "configure", "export-credentials", "--format", "process", "--profile", name];
                (KeyOrigin::AwsCli(name.clone()), words.map(str::to_owned).to_vec())
            }
            _ => return Ok(None),
        };
        let (first, arguments) = words.split_first().ok_or_else(|| origin.fail("the command has an unclosed quote"))?;

        let path =
            if first.contains('/') { Some(self.dirs.absolute_path(first)) } else { self.dirs.find_program(first) };
        // No shell runs the command, so an assignment before it is taken for the program. Its value may be secret.
        let shown = escape_word(first.split('=').next().unwrap_or_default());
        let program = KeyProgram {
            path: path
                .filter(|path| path.is_file())
                .ok_or_else(|| origin.fail(format!("the program {shown} was not found")))?,
            arguments: arguments.to_vec(),
            has_user_arguments: matches!(origin, KeyOrigin::Process(_)),
            profile_values: self.values.clone(),
            environment: self.dirs.environment(),
            terminal_group: self.dirs.terminal_group,
            may_use_metadata: self.settings.credentials == CredentialSource::Metadata,
            time_limit: self.settings.timeout.to_duration(),
        };
        Ok(Some((origin, Credentials::Program(program))))
    }

    fn find_web_identity(&self) -> Result<Option<ChosenSource>> {
        // Without both, the library would fall back to the instance metadata service.
        let Some(file) = self.read_variable("AWS_WEB_IDENTITY_TOKEN_FILE") else { return Ok(None) };
        let Some(role) = self.read_variable("AWS_ROLE_ARN") else { return Ok(None) };

        let file = self.dirs.absolute_path(&file);
        let given = self.read_variable("AWS_ENDPOINT_URL_STS");
        let url = check_endpoint(given.as_ref().unwrap_or(&self.token_service), self.allows_http)?;
        let mut service = vec![
            ("aws_web_identity_token_file", file.display().to_string()),
            ("aws_role_arn", role.clone()),
            ("aws_endpoint_url_sts", url.clone()),
        ];
        if let Some(name) = self.read_variable("AWS_ROLE_SESSION_NAME") {
            service.push(("aws_role_session_name", name));
        }
        Ok(Some((KeyOrigin::WebIdentity { url, role }, Credentials::Service(service, Some(file)))))
    }

    fn choose_metadata_service(&self) -> Result<ChosenSource> {
        const RELATIVE_URI: &str = "aws_container_credentials_relative_uri";
        const FULL_URI: &str = "aws_container_credentials_full_uri";
        const TOKEN_FILE: &str = "aws_container_authorization_token_file";

        match [RELATIVE_URI, FULL_URI, TOKEN_FILE].map(|name| self.read_variable(name)) {
            [Some(path), ..] => Ok((KeyOrigin::Container, Credentials::Service(vec![(RELATIVE_URI, path)], None))),
            [None, Some(url), Some(file)] => {
                let file = self.dirs.absolute_path(&file);
                let service = vec![(FULL_URI, url), (TOKEN_FILE, file.display().to_string())];
                Ok((KeyOrigin::Container, Credentials::Service(service, Some(file))))
            }
            [None, None, None] => {
                let mut service = Vec::new();
                if let Some(url) = self.read_variable("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
                    let invalid = |_| KeyOrigin::Instance.fail("AWS_EC2_METADATA_SERVICE_ENDPOINT is not a valid URL");
                    service.push(("aws_metadata_endpoint", check_endpoint(&url, true).map_err(invalid)?));
                }
                Ok((KeyOrigin::Instance, Credentials::Service(service, None)))
            }
            // The library would use the role of the instance instead.
            _ => Err(NoKeySource::Container.into()),
        }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "store_credentials_missing")]
enum NoKeySource {
    #[error("no object storage credentials were found in the environment or in the AWS profile {profile}")]
    #[help(
        "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or write them to ~/.aws/credentials. To use the IAM role of \
         an instance or an EKS pod identity, set credentials = \"metadata\" in the profile's [store] table"
    )]
    Keys { profile: String },
    #[error("web identity credentials require the variables AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN")]
    #[help("give the pod a service account with an IAM role")]
    WebIdentity,
    #[error(
        "container credentials require both AWS_CONTAINER_CREDENTIALS_FULL_URI and \
         AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"
    )]
    #[help("set both variables, or remove both to use the role of the instance")]
    Container,
}
