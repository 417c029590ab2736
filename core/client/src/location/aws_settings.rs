//! Finds the endpoint and the credentials of a bucket: in our settings, then in the `AWS_*` variables, then in
//! `~/.aws`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use itertools::Itertools;
use zeroize::Zeroizing;

use super::credential_choice::{CredentialChoice, Credentials, KeyOrigin};
use crate::caller_dirs::CallerDirs;
use crate::endpoint::Endpoint;
use crate::error::{ErrorInfo, Result};
use crate::profile::{AddressingStyle, ObjectStorageSettings, SecretText};
use crate::text_file::{decode_text, read_text};
use crate::units::escape_word;

/// Everything needed to access a bucket.
#[derive(Debug)]
pub(super) struct BucketAccess {
    /// The base URL of its objects.
    pub(super) url: String,
    pub(super) region: String,
    pub(super) origin: KeyOrigin,
    pub(super) credentials: Credentials,
    pub(super) cacert: Option<PathBuf>,
    pub(super) proxies: Matcher,
    /// Server-side encryption settings, under their AWS names.
    pub(super) encryption: Vec<(&'static str, SecretText)>,
    pub(super) has_customer_key: bool,
    pub(super) sends_checksum_header: bool,
    pub(super) timeout: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AccessKeys {
    pub(super) id: SecretText,
    pub(super) secret: SecretText,
    pub(super) token: Option<SecretText>,
}

impl AccessKeys {
    /// Reads the keys by the names that they have in a file. Returns `None` if there are no keys.
    pub(super) fn read(origin: &KeyOrigin, find: impl Fn(&str) -> Option<String>) -> Result<Option<Self>> {
        let parts = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"].map(find);
        Ok(Self::from_parts(parts)
            .map_err(|problem| AccessError::InvalidKeys { origin: origin.to_string(), problem })?)
    }

    /// Checks the ID, the secret and the token. A problem continues a sentence about their source.
    pub(super) fn from_parts([id, secret, token]: [Option<String>; 3]) -> Result<Option<Self>, &'static str> {
        if [&id, &token].into_iter().flatten().any(|text| !text.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err("has an access key ID or a session token that contains spaces or special characters");
        }

        match [id, secret, token].map(|text| text.map(SecretText::new)) {
            [Some(id), Some(secret), token] => Ok(Some(AccessKeys { id, secret, token })),
            [None, None, _] => Ok(None),
            _ => Err("sets only one of the access key ID and the secret access key"),
        }
    }
}

/// A profile in the files of AWS's tools.
#[derive(Debug, Clone)]
pub(super) struct AwsProfile {
    pub(super) name: String,
    /// The config file, and the credentials file, which takes precedence.
    files: [PathBuf; 2],
}

/// The settings of a profile. Nested ones are among them under their own names.
pub(super) type AwsValues = BTreeMap<String, Zeroizing<String>>;

impl AwsProfile {
    fn read_values(&self) -> Result<AwsValues, AccessError> {
        let mut values = AwsValues::new();
        for path in &self.files {
            let text = match read_text(path) {
                Ok(text) => Zeroizing::new(text),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                Err(source) => return Err(AccessError::Unreadable { path: path.clone(), source }),
            };
            values.extend(read_section(&text, &[&self.name, &format!("profile {}", self.name)], ""));
            if let Some(services) = values.get("services").map(|name| format!("services {}", **name)) {
                values.extend(read_section(&text, &[&services], "s3"));
            }
        }
        Ok(values)
    }

    /// Returns the keys that the files have now.
    pub(super) fn read_keys(&self) -> Result<Option<AccessKeys>> {
        let values = self.read_values()?;

        // Keys in a profile with a role only serve to assume that role, and have different permissions.
        if values.contains_key("role_arn") {
            return Ok(None);
        }

        AccessKeys::read(&KeyOrigin::Profile(self.name.clone()), |name| values.get(name).map(|text| text.to_string()))
    }
}

/// Reads a section of an INI file. Of the blocks that are nested in it, only `s3` counts. With a `block`, nothing else
/// does.
fn read_section(text: &str, names: &[&str], block: &str) -> AwsValues {
    let mut values = AwsValues::new();
    let mut is_inside = false;
    // The nested block that a line is in; empty if there is none.
    let mut parent = "";
    let mut parent_indent = 0;

    for line in text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        let indent = line.len() - line.trim_start().len();
        if let Some((header, _)) = line.trim().strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let header = header.split_whitespace().join(" ").replace('"', "");
            is_inside = names.contains(&&*header);
            parent = "";
            parent_indent = 0;
        } else if is_inside && let Some((name, value)) = line.split_once('=') {
            let name = name.trim();
            let value = value.trim();
            if parent.is_empty() || indent <= parent_indent {
                parent = if value.is_empty() { name } else { "" };
                parent_indent = indent;
            }
            if !value.is_empty() && [block, "s3"].contains(&parent) {
                values.insert(name.to_ascii_lowercase(), Zeroizing::new(value.to_owned()));
            }
        }
    }
    values
}

/// Returns the value of the first variable that is set.
fn read_variable(dirs: &CallerDirs, names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| dirs.variables.read(name))
}

pub(super) fn resolve_access(
    settings: &ObjectStorageSettings,
    bucket: &str,
    dirs: &CallerDirs,
) -> Result<BucketAccess> {
    let variable = |names: &[&str]| read_variable(dirs, names);
    let named = settings.aws_profile.clone().or_else(|| variable(&["AWS_PROFILE", "AWS_DEFAULT_PROFILE"]));
    let files = [("AWS_CONFIG_FILE", "~/.aws/config"), ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials")];
    let files = files.map(|(name, default)| dirs.absolute_path(variable(&[name]).as_deref().unwrap_or(default)));
    let profile = AwsProfile { name: named.clone().unwrap_or_else(|| "default".to_owned()), files };
    let values = profile.read_values()?;
    if named.is_some_and(|name| name != "default") && values.is_empty() {
        return Err(
            AccessError::ProfileMissing { name: escape_word(&profile.name), path: profile.files[1].clone() }.into()
        );
    }

    // An AWS profile named in our settings is meant for this bucket, whereas the variables may be meant for another.
    let choose = |own: &Option<String>, variables: &[&str], in_file: &str| {
        let variable = variable(variables);
        let in_file = values.get(in_file).map(|text| text.to_string());
        own.clone().or(if settings.aws_profile.is_some() { in_file.or(variable) } else { variable.or(in_file) })
    };

    let region = choose(&settings.region, &["AWS_REGION", "AWS_DEFAULT_REGION"], "region");
    let region = region.unwrap_or_else(|| "us-east-1".to_owned());
    if !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
        return Err(AccessError::InvalidRegion.into());
    }

    let allows_http = settings.allow_http || variable(&["AWS_ALLOW_HTTP"]).is_some_and(|text| text == "true");
    let endpoint =
        choose(&settings.endpoint, &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"], "endpoint_url");
    let is_virtual = match (settings.addressing_style, values.get("addressing_style").map(|style| style.as_str())) {
        (Some(style), _) => style == AddressingStyle::Virtual,
        (None, Some(style @ ("path" | "virtual"))) => style == "virtual",
        // The wildcard certificate of AWS covers only one more DNS label.
        _ => endpoint.is_none() && !bucket.contains(['.', '_']),
    };
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    let endpoint = check_endpoint(&endpoint.unwrap_or_else(|| format!("s3.{region}.{domain}")), allows_http)?;

    let token_service = format!("sts.{region}.{domain}");
    let choice = CredentialChoice { settings, dirs, profile: &profile, values: &values, token_service, allows_http };
    let (origin, credentials) = choice.choose()?;

    let cacert = choose(&None, &["AWS_CA_BUNDLE"], "ca_bundle").map(|path| dirs.absolute_path(&path));
    Ok(BucketAccess {
        url: if is_virtual {
            endpoint.replacen("://", &format!("://{bucket}."), 1)
        } else {
            format!("{endpoint}/{bucket}")
        },
        region,
        origin,
        credentials,
        cacert: settings.cacert.clone().or(cacert),
        proxies: find_proxies(settings, allows_http, dirs),
        encryption: list_encryption_settings(settings)?,
        has_customer_key: settings.sse_customer_key_file.is_some(),
        sends_checksum_header: !settings.skip_checksum_header,
        timeout: settings.timeout.to_duration(),
    })
}

/// Returns an endpoint with its scheme, and without a slash at its end.
pub(super) fn check_endpoint(text: &str, allows_http: bool) -> Result<String, AccessError> {
    let url = if text.contains("://") { text.to_owned() } else { format!("https://{text}") };
    if url.contains(['@', '?', '#']) {
        return Err(AccessError::InvalidEndpoint);
    }
    let uri: Uri = url.parse().map_err(|_| AccessError::InvalidEndpoint)?;
    let (Some(scheme @ ("http" | "https")), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
        return Err(AccessError::InvalidEndpoint);
    };

    let port = match authority.port_u16() {
        Some(port) => port,
        None if authority.as_str() == authority.host() => 443,
        None => return Err(AccessError::InvalidEndpoint),
    };
    let host = Endpoint::parse(&format!("{}:{}", authority.host(), port), false);
    let is_loopback = host.map_err(|_| AccessError::InvalidEndpoint)?.is_loopback();
    if scheme == "http" && !allows_http && !is_loopback {
        return Err(AccessError::Plaintext { url });
    }
    Ok(format!("{scheme}://{authority}{}", uri.path().trim_end_matches('/')))
}

fn find_proxies(settings: &ObjectStorageSettings, allows_http: bool, dirs: &CallerDirs) -> Matcher {
    let variable = |name: &str| read_variable(dirs, &[&name.to_ascii_lowercase(), name]).unwrap_or_default();
    // The metadata service responds for the host that sends the request, so it must not be reached through a proxy.
    let direct = "169.254.0.0/16,fd00:ec2::/32";
    match &settings.proxy {
        Some(proxy) => Matcher::builder().all(proxy).no(direct).build_lossy(),
        None => {
            // A loopback endpoint may always use http, so those requests must not leave this host.
            let plain = if allows_http { variable("HTTP_PROXY") } else { String::new() };
            let proxies = Matcher::builder().http(plain).https(variable("HTTPS_PROXY"));
            proxies.no(format!("{},{direct}", variable("NO_PROXY"))).build_lossy()
        }
    }
}

fn list_encryption_settings(settings: &ObjectStorageSettings) -> Result<Vec<(&'static str, SecretText)>, AccessError> {
    const KIND: &str = "aws_server_side_encryption";
    let kind = settings.sse.map(|kind| kind.word().to_owned());
    let list = match (kind, settings.sse_kms_key_id.clone(), &settings.sse_customer_key_file) {
        (None, None, Some(path)) => {
            vec![(KIND, "sse-c".to_owned()), ("aws_sse_customer_key_base64", read_customer_key(path)?)]
        }
        (None, None, None) => Vec::new(),
        (Some(kind), None, None) => vec![(KIND, kind)],
        (kind, Some(key), None) if kind.as_deref() != Some("AES256") => {
            vec![(KIND, kind.unwrap_or_else(|| "aws:kms".to_owned())), ("aws_sse_kms_key_id", key)]
        }
        _ => return Err(AccessError::EncryptionConflict),
    };
    Ok(list.into_iter().map(|(name, value)| (name, SecretText::new(value))).collect())
}

/// Reads a key of 32 bytes, or the same in base64, and returns it in base64.
fn read_customer_key(path: &Path) -> Result<String, AccessError> {
    let is_small = path.metadata().is_ok_and(|meta| meta.is_file() && meta.len() < 1024);
    let bytes = Zeroizing::new(if is_small { std::fs::read(path).unwrap_or_default() } else { Vec::new() });
    if bytes.len() == 32 {
        return Ok(BASE64_STANDARD.encode(&*bytes));
    }

    if let Ok(text) = decode_text(&bytes)
        && let Ok(key) = BASE64_STANDARD.decode(text.trim())
        && key.len() == 32
    {
        return Ok(BASE64_STANDARD.encode(key));
    }
    Err(AccessError::CustomerKey { path: path.to_owned() })
}

/// The object storage settings are incomplete or invalid. No message shows a value that may be secret.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "invalid_config")]
pub(super) enum AccessError {
    #[error("{origin} {problem}")]
    #[info(code = "store_credentials_missing")]
    #[help("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and AWS_SESSION_TOKEN for temporary keys")]
    InvalidKeys { origin: String, problem: &'static str },
    #[error("there is no AWS profile named {name}")]
    #[info(code = "store_credentials_missing")]
    #[help("add the profile to {}, or correct AWS_PROFILE or the setting aws_profile", path.display())]
    ProfileMissing { name: String, path: PathBuf },
    #[error("cannot read {}", path.display())]
    #[help("make the file readable, or specify another file in AWS_CONFIG_FILE or AWS_SHARED_CREDENTIALS_FILE")]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("the object storage endpoint is not a valid URL, or contains a password")]
    #[help("set endpoint or AWS_ENDPOINT_URL to a URL such as https://s3.example.com:9000")]
    InvalidEndpoint,
    #[error("the object storage region is not valid")]
    #[help("set region or AWS_REGION to a name such as eu-central-1")]
    InvalidRegion,
    #[error("the object storage endpoint {url} does not use TLS, so backups could be read or modified in transit")]
    #[help("use https, or accept the risk with allow_http = true in the [store] table or with AWS_ALLOW_HTTP=true")]
    Plaintext { url: String },
    #[error("the object storage settings sse, sse_kms_key_id and sse_customer_key_file conflict")]
    #[help("set sse alone, sse_kms_key_id with or without sse, or sse_customer_key_file alone")]
    EncryptionConflict,
    #[error("{} is not a readable file with a 32-byte key", path.display())]
    #[help("set sse_customer_key_file to a file that contains 32 bytes, raw or base64-encoded")]
    CustomerKey { path: PathBuf },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::profile::find_object_storage_settings;

    const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "VARIABLE"), ("AWS_SECRET_ACCESS_KEY", "SECRET")];
    const CONFIG: &str = "\u{feff}[default]\r\nregion = eu-west-1\r\n\r\n[profile  minio ] # ours\r\nsts =\r\n  endpoint_url = no\r\n\
                          services = own\r\ns3 =\r\n  addressing_style = virtual\r\n[services own]\r\ns3 =\r\n\
                          \tendpoint_url = https://minio:9000/\r\nsts =\r\n\tendpoint_url = no\r\n[profile role]\r\nrole_arn = x\n\
                          [profile sso]\nsso_session = s\n[profile process]\ncredential_process = aws SECRET\n\
                          [profile chained]\nrole_arn = x\ncredential_source = Ec2InstanceMetadata\n[profile bare]\noutput = json";
    const CREDENTIALS: &str = "[default]\n; old\n  aws_access_key_id=FILE\n  aws_secret_access_key=SECRET\n\
                               [minio]\naws_access_key_id = MINIO\naws_secret_access_key = SECRET\naws_session_token = SECRET==";

    fn resolve(store: &str, variables: &[(&'static str, &'static str)]) -> Result<BucketAccess> {
        let home = tempfile::tempdir().unwrap();
        let store = format!("store = {{ {store} }}");
        for (path, text) in [
            ("bin/aws", ""),
            (".aws/config", CONFIG),
            (".aws/credentials", CREDENTIALS),
            (".config/etcdsh/config.toml", &store),
        ] {
            std::fs::create_dir_all(home.path().join(path).parent().unwrap()).unwrap();
            std::fs::write(home.path().join(path), text).unwrap();
        }
        let variables = BTreeMap::from_iter(variables.iter().copied());
        let dirs = CallerDirs::from_env("/".into(), |name| (name == "HOME").then(|| home.path().display().to_string()));
        let dirs = CallerDirs { programs: vec![home.path().join("bin")], ..dirs };
        let dirs = dirs.with_variables(move |name| variables.get(name).map(|value| (*value).to_owned()));
        let access = resolve_access(&find_object_storage_settings("s3://etcd".as_ref(), None, &dirs)?, "etcd", &dirs);
        assert!(!format!("{access:?}").contains("SECRET\""), "{access:?}");
        access
    }

    #[test]
    fn http_proxy_applies_only_if_http_is_allowed() {
        let is_proxied = |store| {
            let proxies = resolve(store, &[KEYS[0], KEYS[1], ("HTTP_PROXY", "http://proxy:3128")]).unwrap().proxies;
            proxies.intercept(&"http://localhost:9000".parse().unwrap()).is_some()
        };
        assert_eq!(["", "allow_http = true"].map(is_proxied), [false, true]);
    }

    fn describe(store: &str, variables: &[(&'static str, &'static str)]) -> String {
        match resolve(store, variables) {
            Ok(BucketAccess { url, credentials: Credentials::Keys(keys, _), .. }) => {
                format!("{url} {}{}", keys.id.expose_secret(), keys.token.map_or("", |_| " token"))
            }
            Ok(access) => access.url,
            Err(error) => error.code().to_owned(),
        }
    }

    #[test]
    fn settings_come_before_variables_and_those_before_files() {
        assert_eq!(describe("", &[]), "https://etcd.s3.eu-west-1.amazonaws.com FILE");
        assert_eq!(describe("addressing_style = 'path'", &KEYS), "https://s3.eu-west-1.amazonaws.com/etcd VARIABLE");
        assert_eq!(describe("", &[("AWS_PROFILE", "minio")]), "https://etcd.minio:9000 MINIO token");
        assert_eq!(describe("aws_profile = 'minio'", &KEYS), "https://etcd.minio:9000 MINIO token");
        assert_eq!(describe("endpoint = 'ceph/s3/'", &[("AWS_ENDPOINT_URL", "other")]), "https://ceph/s3/etcd FILE");
    }

    #[rstest::rstest]
    #[case("", "default", true, "Profile")]
    #[case("", "bare", true, "WebIdentity")]
    #[case("", "bare", false, "store_credentials_missing")]
    #[case("", "role", true, "AwsCli")]
    #[case("", "sso", false, "AwsCli")]
    #[case("", "chained", false, "AwsCli")]
    #[case("", "process", false, "Process")]
    #[case("credentials = 'metadata'", "sso", true, "Instance")]
    #[case("credentials = 'metadata'", "chained", false, "AwsCli")]
    fn metadata_is_used_only_if_the_settings_say_so(
        #[case] store: &str,
        #[case] profile: &'static str,
        #[case] has_web_identity: bool,
        #[case] expected: &str,
    ) {
        let role = if has_web_identity { "r" } else { "" };
        let variables = [("AWS_PROFILE", profile), ("AWS_WEB_IDENTITY_TOKEN_FILE", "/t"), ("AWS_ROLE_ARN", role)];
        let access = resolve(store, &variables);
        if let Ok(BucketAccess { credentials: Credentials::Program(program), .. }) = &access {
            assert_eq!(program.may_use_metadata, !store.is_empty());
        }

        let found = access.map_or_else(|error| error.code().to_owned(), |access| format!("{:?}", access.origin));
        assert!(found.starts_with(expected), "{found}");
    }

    #[test]
    fn incomplete_source_does_not_fall_back_to_another() {
        let pod = [("AWS_PROFILE", "role"), ("AWS_WEB_IDENTITY_TOKEN_FILE", "/t"), ("AWS_ROLE_ARN", "r")];
        let container = [("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.1:9")];
        assert_eq!(describe("credentials = 'metadata'", &container), "store_credentials_missing");
        assert_eq!(describe("credentials = 'web-identity'", &pod[..2]), "store_credentials_missing");
        assert_eq!(describe("credentials = 'web-identity'", &pod), "https://etcd.s3.us-east-1.amazonaws.com");
        assert_eq!(describe("", &KEYS[..1]), "store_credentials_missing");
        assert_eq!(describe("", &[("AWS_PROFILE", "unknown")]), "store_credentials_missing");
    }

    #[test]
    fn http_to_a_remote_host_must_be_allowed() {
        assert_eq!(describe("endpoint = 'http://127.0.0.1:9'", &[]), "http://127.0.0.1:9/etcd FILE");
        assert_eq!(describe("endpoint = 'http://minio'", &[]), "invalid_config");
        assert_eq!(describe("endpoint = 'http://minio', allow_http = true", &[]), "http://minio/etcd FILE");
        for url in ["https://ann:SECRET@minio", "ftp://minio", "https://minio:99999", "https://mi nio"] {
            assert_eq!(describe("", &[("AWS_ENDPOINT_URL", url)]), "invalid_config", "{url}");
        }
    }
}
