//! Settings for the scheduled maintenance of one cluster: its labels, the rules of `maintain`, additional backup
//! locations, encryption keys, and object storage. No flag or variable sets them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::Profile;
use super::layers::{LayerContext, SettingLayer, read_config_files};
use crate::args::{Args, BadArgument, complete_args};
use crate::caller_dirs::{CallerDirs, split_bucket_url};
use crate::error::Result;
use crate::format::encryption::is_key;
use crate::units::ElapsedTime;
use crate::value::{Record, Value};

/// Settings that describe one cluster.
pub(super) const CLUSTER_SETTINGS: [&str; 3] = ["labels", "maintain", "backups_also"];
/// Settings at the top of a file that apply to every profile, so that choosing one never switches a protection off.
pub(super) const INHERITED_SETTINGS: [&str; 5] = ["encrypt_to", "identity", "store", "compress", "confirm"];
/// The table at the top of a file with object storage settings by URL.
pub(super) const STORES: &str = "stores";

crate::choice! {
    /// The source of the object storage credentials.
    pub enum CredentialSource {
        /// The AWS_* variables, or the AWS profile in ~/.aws.
        Keys = "keys",
        /// The token of a pod's service account.
        WebIdentity = "web-identity",
        /// The instance metadata service of the cloud provider.
        Metadata = "metadata",
    }
}

crate::choice! {
    /// Where the bucket name appears in a request: in the path or in the host name.
    pub enum AddressingStyle {
        /// In the path.
        Path = "path",
        /// In the host name.
        Virtual = "virtual",
    }
}

crate::choice! {
    /// Server-side encryption.
    pub enum ServerEncryption {
        /// With keys managed by the object storage.
        Aes256 = "AES256",
        /// With a key in KMS.
        Kms = "aws:kms",
        /// Dual-layer, with a key in KMS.
        DualKms = "aws:kms:dsse",
    }
}

crate::args! {
    /// Object storage settings. They contain no secrets.
    pub struct ObjectStorageSettings() {
        /// Endpoint URL of the object storage; not needed for AWS.
        endpoint: Option<String>,
        /// Region of the bucket.
        region: Option<String>,
        /// Where the bucket name appears in a request: in the path or in the host name.
        addressing_style: Option<AddressingStyle>,
        /// Allow an endpoint without TLS on a remote host.
        allow_http: bool,
        /// CA certificate file.
        cacert: Option<PathBuf>,
        /// URL of an HTTP proxy.
        proxy: Option<String>,
        /// Source of the credentials.
        credentials: CredentialSource = "keys",
        /// Profile in ~/.aws.
        aws_profile: Option<String>,
        /// Server-side encryption.
        sse: Option<ServerEncryption>,
        /// ID of the KMS key for server-side encryption.
        sse_kms_key_id: Option<String>,
        /// File with a 32-byte key for server-side encryption (SSE-C).
        sse_customer_key_file: Option<PathBuf>,
        /// Omit the checksum header, for servers that reject it.
        skip_checksum_header: bool,
        /// Time without progress after which a request is retried.
        timeout: ElapsedTime = "30s",
    }
}

fn read_store(table: &Value, dirs: &CallerDirs) -> Result<ObjectStorageSettings, BadArgument> {
    let help = "use a table with settings such as endpoint and region";
    let table = table.as_record().ok_or_else(|| BadArgument::invalid("store", "is not a table", help))?;
    let whole = complete_args(&[ObjectStorageSettings::PARAMS], table.clone(), &|path| dirs.absolute_path(path))?;
    let settings = ObjectStorageSettings::read(whole)?;

    for (name, url) in [("endpoint", &settings.endpoint), ("proxy", &settings.proxy)] {
        if url.as_ref().is_some_and(|url| url.contains('@')) {
            let help = "remove the credentials from the URL; for a proxy that needs a password, set HTTPS_PROXY";
            return Err(BadArgument::invalid(name, "contains a user name or password", help));
        }
    }
    if settings.timeout.0 <= 0 {
        return Err(BadArgument::invalid("timeout", "must be greater than 0", "use a duration such as \"30s\""));
    }
    Ok(settings)
}

/// Takes the settings of this module out of a layer, checks them, and makes their paths absolute.
pub(super) fn take_settings(layer: &mut Record, which: SettingLayer<'_>, dirs: &CallerDirs) -> Result<Record> {
    let mut taken = Record::new();
    for name in CLUSTER_SETTINGS.into_iter().chain(INHERITED_SETTINGS) {
        let Some(value) = layer.remove(name).filter(|value| *value != Value::Null) else { continue };
        taken.insert(name, check_setting(name, value, which, dirs)?);
    }
    Ok(taken)
}

fn check_setting(name: &str, value: Value, which: SettingLayer<'_>, dirs: &CallerDirs) -> Result<Value> {
    let invalid = |problem, help| BadArgument::invalid(name, problem, help).in_layer(which);
    let absolute = |text: &str| Value::Text(dirs.absolute_path(text).to_string_lossy().into_owned());
    let texts = || {
        let items = value.as_list().unwrap_or(std::slice::from_ref(&value)).iter();
        let texts: Option<Vec<_>> = items.map(|item| item.as_text().filter(|text| !text.is_empty())).collect();
        texts.ok_or_else(|| invalid("should be a string or a list of strings", "put each value in quotes"))
    };

    let checked = match (name, &value) {
        ("labels", Value::Record(labels)) if labels.iter().all(|(_, label)| label.as_text().is_some()) => value,
        ("labels", _) => return Err(invalid("is not a table of strings", "use the form { env = \"prod\" }")),
        ("compress" | "confirm", Value::Bool(_)) | ("maintain", Value::Record(_)) => value,
        ("compress" | "confirm", _) => {
            return Err(invalid("should be true or false", "write the value without quotes"));
        }
        ("maintain", _) => return Err(invalid("is not a table", "use the form [profiles.NAME.maintain]")),
        ("store", _) => read_store(&value, dirs).map(|_| value).map_err(|error| error.in_part(name, which))?,
        ("encrypt_to", _) if texts()?.iter().any(|text| text.starts_with("AGE-")) => {
            return Err(invalid("contains a private key", "use the public key, which begins with age1"));
        }
        ("identity", Value::Text(path)) if !path.is_empty() && !is_key(path) => absolute(path),
        ("identity", _) => {
            return Err(invalid("is not a path", "use the path of the file that age-keygen created"));
        }
        _ => Value::List(
            texts()?.iter().map(|text| if is_key(text) { Value::from(*text) } else { absolute(text) }).collect(),
        ),
    };
    Ok(checked)
}

/// Moves the checked settings of this module from the merged layers into a new profile.
pub(super) fn start_profile(merged: &mut Record) -> Profile {
    let [labels, maintain, also] = CLUSTER_SETTINGS.map(|name| merged.remove(name).unwrap_or(Value::Null));
    let [encrypt_to, identity, store, compress, confirm] =
        INHERITED_SETTINGS.map(|name| merged.remove(name).unwrap_or(Value::Null));
    let texts = |list: &Value| -> Vec<String> {
        list.as_list().unwrap_or_default().iter().filter_map(Value::as_text).map(str::to_owned).collect()
    };
    let labels = labels.as_record().into_iter().flat_map(Record::iter);

    Profile {
        labels: BTreeMap::from_iter(
            labels.filter_map(|(name, text)| Some((name.to_owned(), text.as_text()?.to_owned()))),
        ),
        confirm: confirm == Value::Bool(true),
        maintain: maintain.as_record().cloned().unwrap_or_default(),
        backups_also: texts(&also).into_iter().map(PathBuf::from).collect(),
        encrypt_to: texts(&encrypt_to),
        compress: compress == Value::Bool(true),
        identity: identity.as_text().map(PathBuf::from),
        store: store.as_record().cloned(),
        ..Profile::default()
    }
}

fn list_profiles(file: &Record) -> impl Iterator<Item = (&str, &Record)> {
    let profiles = file.get("profiles").and_then(Value::as_record).into_iter().flat_map(Record::iter);
    profiles.filter_map(|(name, settings)| Some((name, settings.as_record()?)))
}

/// How well a table of object storage settings fits a URL, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum StoreRank {
    TopOfFile,
    ProfileWithBucket { covers_address: bool },
    OwnProfile,
    StoresEntry { length: usize },
}

/// A table of object storage settings that may apply to a URL.
struct StoreCandidate<'l> {
    rank: StoreRank,
    table: Value,
    layer: SettingLayer<'l>,
}

/// Returns the settings for a URL. A restore on a new host has no cluster, so the URL alone must be enough to find
/// them. In order of precedence: the longest entry of `stores` that covers the URL; the `store` of the call's profile,
/// unless its backups are in another bucket; the `store` of a profile with backups in this bucket; the `store` at the
/// top of a file.
///
/// # Errors
/// A file or the settings are invalid.
pub fn find_object_storage_settings(
    address: &Path,
    profile: Option<&Profile>,
    dirs: &CallerDirs,
) -> Result<ObjectStorageSettings> {
    let files = read_config_files(dirs)?;
    let find_bucket = |address: &Path| split_bucket_url(address).map(|(_, bucket, _)| bucket.to_owned());
    let bucket = find_bucket(address);

    let mut found = Vec::new();
    for (path, file) in &files {
        let layer = SettingLayer::File(path);
        for (covered, table) in file.get(STORES).and_then(Value::as_record).into_iter().flat_map(Record::iter) {
            if find_bucket(covered.as_ref()).is_none() {
                let invalid = BadArgument::invalid(
                    STORES,
                    "has an entry that is not a bucket URL",
                    "use [stores.\"s3://BUCKET\"]",
                );
                return Err(invalid.in_layer(layer));
            }
            if address.starts_with(covered) {
                found.push(StoreCandidate {
                    rank: StoreRank::StoresEntry { length: covered.len() },
                    table: table.clone(),
                    layer,
                });
            }
        }

        for (name, settings) in list_profiles(file) {
            if let Some(backups) = settings.get("backups").and_then(Value::as_text).map(Path::new)
                && find_bucket(backups) == bucket
                && let Some(table) = settings.get("store")
            {
                let rank = StoreRank::ProfileWithBucket { covers_address: address.starts_with(backups) };
                found.push(StoreCandidate { rank, table: table.clone(), layer: SettingLayer::Profile(name) });
            }
        }

        if let Some(table) = file.get("store") {
            found.push(StoreCandidate { rank: StoreRank::TopOfFile, table: table.clone(), layer });
        }
    }

    if let Some(profile) = profile
        && let Some(table) = profile.store.clone().map(Value::Record)
    {
        let has_other_bucket = profile.backups.as_deref().and_then(find_bucket).is_some_and(|own| Some(own) != bucket);
        // What the profile has only inherited keeps its low rank.
        let is_inherited = found.iter().any(|other| other.rank == StoreRank::TopOfFile && other.table == table);
        if !has_other_bucket && !is_inherited {
            found.push(StoreCandidate { rank: StoreRank::OwnProfile, table, layer: SettingLayer::Flags });
        }
    }

    // Of equal ones, the first counts.
    let (table, layer) = match found.into_iter().min_by_key(|candidate| std::cmp::Reverse(candidate.rank)) {
        Some(best) => (best.table, best.layer),
        None => (Value::Record(Record::new()), SettingLayer::Flags),
    };
    read_store(&table, dirs).map_err(|error| error.in_part("the object storage settings", layer))
}

/// Returns true if a URL is in the backup location of another profile, which has its own `store`.
///
/// # Errors
/// A configuration file is invalid.
pub fn belongs_to_other_profile(address: &Path, profile: &Profile, dirs: &CallerDirs) -> Result<bool> {
    if profile.backups.as_ref().is_some_and(|own| address.starts_with(own)) {
        return Ok(false);
    }

    let files = read_config_files(dirs)?;
    let mut profiles = files.iter().flat_map(|(_, file)| list_profiles(file));
    Ok(profiles.any(|(_, settings)| {
        let backups = settings.get("backups").and_then(Value::as_text);
        settings.get("store").is_some() && backups.is_some_and(|backups| address.starts_with(backups))
    }))
}

/// Returns the private key files that the settings name and that exist on this host.
///
/// # Errors
/// A configuration file is invalid.
pub fn find_identity_files(profile: Option<&Profile>, dirs: &CallerDirs) -> Result<Vec<PathBuf>> {
    let files = read_config_files(dirs)?;
    let tables = files.iter().flat_map(|(_, file)| list_profiles(file).map(|(_, settings)| settings).chain([file]));
    let named = tables.filter_map(|table| Some(dirs.absolute_path(table.get("identity")?.as_text()?)));

    let mut paths: Vec<_> = profile.and_then(|profile| profile.identity.clone()).into_iter().chain(named).collect();
    paths.sort();
    paths.dedup();
    Ok(paths.into_iter().filter(|path| std::fs::File::open(path).is_ok()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::profile::{SettingLayers, profile_names, resolve_profile};

    const SYSTEM: &str = r#"
        encrypt_to = "keys.txt"
        timeout = "9s"
        store = { region = "top" }
        [profiles.prod]
        backups = "s3://one/prod"
        backups_also = ["s3://two/prod", "copies"]
        labels = { key = "text" }
        store = { region = "prod" }
        [profiles.both]
        endpoints = "system:1"
    "#;
    const USER: &str = r#"
        [stores."s3://one/special"]
        region = "special"
        [profiles.both]
        endpoints = "user:1"
        store = { region = "both" }
    "#;

    fn write_files(home: &Path, user: &str) -> CallerDirs {
        let dirs = CallerDirs::from_env(home.to_owned(), |_| None);
        let dirs = CallerDirs { system_config: home.join("system.toml"), ..dirs };
        std::fs::create_dir_all(&dirs.config).unwrap();
        std::fs::write(dirs.config_file(), user).unwrap();
        std::fs::write(&dirs.system_config, SYSTEM).unwrap();
        dirs
    }

    fn resolve(name: Option<&str>, dirs: &CallerDirs) -> Result<Profile> {
        let flags = name.map(|name| ("profile", Value::from(name))).into_iter().collect();
        resolve_profile(SettingLayers { flags, env: &|_| None, shell: None }, dirs)
    }

    #[test]
    fn file_of_the_system_is_the_lowest_layer() {
        let home = tempfile::tempdir().unwrap();
        let dirs = write_files(home.path(), USER);
        assert_eq!(profile_names(None, &dirs).unwrap(), ["both", "prod"]);
        assert_eq!(resolve(None, &dirs).unwrap().limits.for_request().as_secs(), 9);
        assert!(resolve(Some("both"), &dirs).unwrap().endpoints[0].to_string().contains("user:1"));
        let prod = resolve(Some("prod"), &dirs).unwrap();
        assert_eq!(prod.backups.unwrap().to_str(), Some("s3://one/prod"));
        assert_eq!(prod.backups_also, [PathBuf::from("s3://two/prod"), home.path().join("copies")]);
        assert_eq!(prod.encrypt_to, [home.path().join("keys.txt").display().to_string()]);
        assert_eq!(prod.labels["key"], "text");
        assert_eq!(
            resolve(None, &write_files(home.path(), "timeout = \"1s\"")).unwrap().limits.for_request().as_secs(),
            1
        );
    }

    #[test]
    fn object_storage_settings_are_found_by_url() {
        let home = tempfile::tempdir().unwrap();
        let dirs = write_files(home.path(), USER);
        let region = |address: &str, profile: Option<&str>| {
            let profile = resolve(profile, &dirs).unwrap();
            find_object_storage_settings(address.as_ref(), Some(&profile), &dirs).unwrap().region.unwrap()
        };
        assert_eq!(region("s3://one/prod/a.db", None), "prod");
        assert_eq!(region("s3://one/special/a.db", Some("prod")), "special");
        assert_eq!(region("s3://one/specialist", Some("both")), "both");
        assert_eq!(region("s3://two/prod", Some("prod")), "top");
    }

    #[rstest::rstest]
    #[case("store = { secret_access_key = \"SECRET\" }")]
    #[case("store = { proxy = \"http://ann:SECRET@proxy\" }")]
    #[case("encrypt_to = \"AGE-SECRET-KEY-1\"")]
    #[case("identity = \"AGE-SECRET-KEY-1\"")]
    #[case("labels = [\"SECRET\"]")]
    fn secrets_in_settings_are_refused_without_being_shown(#[case] line: &str) {
        let home = tempfile::tempdir().unwrap();
        let error = resolve(None, &write_files(home.path(), line)).unwrap_err();
        assert_eq!(error.code(), "invalid_config");
        assert!(!format!("{error:?}").contains("SECRET"), "{error:?}");
    }
}
