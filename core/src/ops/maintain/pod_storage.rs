//! The object storage settings of a pod. A pod has neither the caller's variables nor `~/.aws`, so its ConfigMap must
//! contain everything except the access keys.

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::text_file::read_text;
use etcdsh_client::profile::{CredentialSource, ObjectStorageSettings, Profile, find_object_storage_settings};

use super::install::refuse_install;
use crate::ops::prelude::*;

/// A file of the AWS tools.
struct AwsFile {
    /// The variable that overrides its path.
    variable: &'static str,
    default_path: &'static str,
}

const CONFIG_FILE: AwsFile = AwsFile { variable: "AWS_CONFIG_FILE", default_path: "~/.aws/config" };
const CREDENTIALS_FILE: AwsFile =
    AwsFile { variable: "AWS_SHARED_CREDENTIALS_FILE", default_path: "~/.aws/credentials" };
/// The variables that a pod reads from its Secret.
const KEY_VARIABLES: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// Returns the settings of a bucket URL, including those that the caller has in variables. With `has_role`, a web
/// identity takes the place of access keys.
///
/// # Errors
/// The settings are invalid, or depend on a profile in `~/.aws`.
pub(super) fn resolve_storage(
    url: &Path,
    profile: &Profile,
    has_role: bool,
    dirs: &CallerDirs,
) -> Result<ObjectStorageSettings> {
    let variable = |names: &[&str]| names.iter().find_map(|name| dirs.variables.read(name));
    let mut configured = find_object_storage_settings(url, Some(profile), dirs)?;
    if has_role && configured.credentials == CredentialSource::Keys {
        configured.credentials = CredentialSource::WebIdentity;
    }

    // Only the dry run on a node needs keys as the pod gets them. On a workstation, kubectl may need the AWS profile.
    let needs_keys = configured.credentials == CredentialSource::Keys && profile.statefulset().is_none();
    let exported = variable(&["AWS_PROFILE", "AWS_DEFAULT_PROFILE"]).filter(|name| name != "default");
    let aws_profile = configured.aws_profile.clone().or(exported);
    if needs_keys && let Some(name) = &aws_profile {
        return Err(refuse_install(
            format!("{} uses the AWS profile {}, but a pod has no ~/.aws", url.display(), escape_word(name)),
            "remove aws_profile and AWS_PROFILE, set endpoint and region in the profile's [store] table, and export \
             the access keys that the Secret will contain",
        ));
    }

    let settings = ObjectStorageSettings {
        endpoint: configured
            .endpoint
            .or_else(|| variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"])),
        region: configured.region.or_else(|| variable(&["AWS_REGION", "AWS_DEFAULT_REGION"])),
        cacert: configured.cacert.or_else(|| variable(&["AWS_CA_BUNDLE"]).map(|path| dirs.absolute_path(&path))),
        allow_http: configured.allow_http || variable(&["AWS_ALLOW_HTTP"]).is_some_and(|text| text == "true"),
        ..configured
    };

    check_aws_profile(aws_profile.as_deref().unwrap_or("default"), &settings, dirs)?;
    dirs.variables.check_reads()?;
    Ok(settings)
}

/// Refuses settings that only an AWS profile has. Without them, a pod would contact another server.
fn check_aws_profile(aws_profile: &str, settings: &ObjectStorageSettings, dirs: &CallerDirs) -> Result<()> {
    let candidates = [
        ("endpoint_url", "endpoint", settings.endpoint.is_none()),
        ("services", "endpoint", settings.endpoint.is_none()),
        ("region", "region", settings.region.is_none()),
        ("ca_bundle", "cacert", settings.cacert.is_none()),
        ("addressing_style", "addressing_style", settings.addressing_style.is_none()),
    ];

    for path in [CONFIG_FILE, CREDENTIALS_FILE].map(|file| locate_aws_file(file, dirs)) {
        let names = list_setting_names(aws_profile, &read_text(&path).unwrap_or_default());
        for (aws_name, own_name, is_missing) in candidates {
            if is_missing && names.iter().any(|name| name == aws_name) {
                return Err(refuse_install(
                    format!("{aws_name} is set in {}, which a pod cannot read", path.display()),
                    format!("set {own_name} in the profile's [store] table"),
                ));
            }
        }
    }
    Ok(())
}

/// Lists the names of the settings of a profile in an AWS file.
fn list_setting_names(aws_profile: &str, text: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut is_inside = false;
    for line in text.lines().map(str::trim) {
        if let Some((header, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_inside = header.replace('"', "").split_whitespace().last() == Some(aws_profile);
        } else if is_inside && let Some((name, _)) = line.split_once('=') {
            names.push(name.trim().to_ascii_lowercase());
        }
    }
    names
}

fn locate_aws_file(file: AwsFile, dirs: &CallerDirs) -> PathBuf {
    dirs.absolute_path(dirs.variables.read(file.variable).as_deref().unwrap_or(file.default_path))
}

/// Returns the variables that stand in for the Secret in a dry run: the caller's access keys, or the file with them.
pub(super) fn list_key_variables(dirs: &CallerDirs) -> Vec<(&'static str, String)> {
    let mut variables: Vec<_> =
        KEY_VARIABLES.into_iter().filter_map(|name| Some((name, dirs.variables.read(name)?))).collect();
    if variables.is_empty() {
        variables.push((CREDENTIALS_FILE.variable, locate_aws_file(CREDENTIALS_FILE, dirs).display().to_string()));
    }
    variables
}

/// Converts settings to an entry of `stores`. The pattern lists all fields, so that a new one cannot be forgotten.
pub(super) fn convert_storage(settings: ObjectStorageSettings) -> toml::Table {
    let ObjectStorageSettings {
        endpoint,
        region,
        addressing_style,
        allow_http,
        cacert,
        proxy,
        credentials,
        aws_profile: _,
        sse,
        sse_kms_key_id,
        sse_customer_key_file,
        skip_checksum_header,
        timeout,
    } = settings;

    let texts = [
        ("endpoint", endpoint),
        ("region", region),
        ("addressing_style", addressing_style.map(|style| style.word().to_owned())),
        ("cacert", cacert.map(|path| path.display().to_string())),
        ("proxy", proxy),
        ("credentials", (credentials != CredentialSource::Keys).then(|| credentials.word().to_owned())),
        ("sse", sse.map(|kind| kind.word().to_owned())),
        ("sse_kms_key_id", sse_kms_key_id),
        ("sse_customer_key_file", sse_customer_key_file.map(|path| path.display().to_string())),
        ("timeout", Some(format!("{}ms", timeout.to_duration().as_millis().max(1)))),
    ];

    let mut table: toml::Table =
        texts.into_iter().filter_map(|(name, text)| Some((name.to_owned(), text?.into()))).collect();
    for (name, is_set) in [("allow_http", allow_http), ("skip_checksum_header", skip_checksum_header)] {
        if is_set {
            table.insert(name.to_owned(), true.into());
        }
    }
    table
}
