//! Values of Kubernetes: how they are stored, and the metadata of their objects, without the rest.
//!
//! | begins with | is |
//! | ----------- | --- |
//! | `k8s:enc:` | an encrypted object |
//! | `k8s\0` | protobuf: an envelope with API version, kind and object |
//! | `{` | JSON: custom resources, and a few built-in kinds |
//! | `d9 d9 f7` | CBOR, which custom resources can have |
//!
//! API servers also read YAML, and protobuf, JSON or YAML in base64.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::{GeneralPurpose, PAD};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::decode::{DecodeError, decode_text, find_bytes, find_number};
use super::json_value::convert_yaml;
use crate::format::proto::{FieldContent, read_fields};
use crate::units::UtcTimestamp;
use crate::value::{Value, parse_time};

pub(crate) const PROTOBUF_PREFIX: &[u8] = b"k8s\0";
const ENCRYPTION_PREFIX: &[u8] = b"k8s:enc:";
const CBOR_PREFIX: &[u8] = b"\xd9\xd9\xf7";

/// A value by the way it is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoredValue<'v> {
    /// Protobuf, without its envelope.
    Protobuf {
        /// API version, such as `apps/v1`.
        api_version: &'v str,
        /// Kind, such as `Deployment`.
        kind: &'v str,
        /// The object as a message.
        message: &'v [u8],
    },
    Json(&'v [u8]),
    /// CBOR, which is not decoded.
    Cbor,
    /// An object that the API server has encrypted.
    Encrypted {
        /// Kind of encryption, such as `aesgcm` or `kms`.
        provider: &'v str,
    },
    /// Not an object, or a corrupt one.
    Unreadable,
}

impl<'v> StoredValue<'v> {
    /// Recognizes a value by its first bytes, and opens its envelope.
    pub fn parse(value: &'v [u8]) -> Self {
        if let Some(rest) = value.strip_prefix(ENCRYPTION_PREFIX) {
            // Only the provider and its version are certain, because the name of the key may have colons.
            let name = rest.split(|byte| *byte == b':').next().unwrap_or_default();
            let is_word = !name.is_empty() && name.iter().all(u8::is_ascii_alphanumeric);
            return match std::str::from_utf8(name) {
                Ok(provider) if is_word => StoredValue::Encrypted { provider },
                _ => StoredValue::Unreadable,
            };
        }

        if let Some(envelope) = value.strip_prefix(PROTOBUF_PREFIX) {
            return open_envelope(envelope).unwrap_or(StoredValue::Unreadable);
        }
        if value.starts_with(CBOR_PREFIX) {
            return StoredValue::Cbor;
        }

        let is_json = value.trim_ascii_start().starts_with(b"{");
        if is_json { StoredValue::Json(value) } else { StoredValue::Unreadable }
    }

    /// Returns the name of the storage format of the value.
    pub fn format_name(&self) -> Cow<'static, str> {
        match self {
            StoredValue::Protobuf { .. } => "protobuf".into(),
            StoredValue::Json(_) => "json".into(),
            StoredValue::Cbor => "cbor".into(),
            StoredValue::Encrypted { provider } => format!("encrypted:{provider}").into(),
            StoredValue::Unreadable => UNREADABLE.into(),
        }
    }
}

/// Returns whether no API server can read a value. A value that etcdsh cannot decode, such as one of a new kind, may
/// still be valid. But all kinds have metadata, and fields of the same form.
pub fn is_corrupt(value: &[u8]) -> bool {
    lacks_usual_form(value) && convert_alternate_encoding(value).is_none()
}

/// Converts an object in YAML or base64 to JSON or protobuf. Also returns the name of its storage format.
pub fn convert_alternate_encoding(value: &[u8]) -> Option<(&'static str, Vec<u8>)> {
    if !lacks_usual_form(value) {
        return None;
    }

    // Go skips line ends and unused bits.
    let digits: Vec<u8> = value.iter().copied().filter(|byte| !matches!(byte, b'\r' | b'\n')).collect();
    let decoder = GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));
    match decoder.decode(digits) {
        Ok(inner) if lacks_usual_form(&inner) => Some(("base64", convert_yaml(&inner)?)),
        Ok(inner) => Some(("base64", inner)),
        Err(_) => Some(("yaml", convert_yaml(value)?)),
    }
}

/// Returns the name of the storage format of any value.
pub fn describe_storage_format(value: &[u8]) -> String {
    if !lacks_usual_form(value) {
        return StoredValue::parse(value).format_name().into_owned();
    }

    match convert_alternate_encoding(value) {
        Some((name, _)) => name.to_owned(),
        None => UNREADABLE.to_owned(),
    }
}

/// Returns the name of the key or KMS plugin in `k8s:enc:PROVIDER:VERSION:NAME:`. A name with a colon is cut there.
pub fn find_encryption_key(value: &[u8]) -> Option<&str> {
    let mut parts = value.strip_prefix(ENCRYPTION_PREFIX)?.split(|byte| *byte == b':');
    let name = parts.nth(2)?;
    let _data = parts.next()?;
    std::str::from_utf8(name).ok()
}

fn lacks_usual_form(value: &[u8]) -> bool {
    let stored = StoredValue::parse(value);
    match stored {
        StoredValue::Unreadable => !value.starts_with(ENCRYPTION_PREFIX),
        StoredValue::Json(text) => serde_json::from_slice::<IgnoredAny>(text).is_err(),
        StoredValue::Protobuf { .. } => ObjectMetadata::read(&stored).is_none(),
        StoredValue::Cbor | StoredValue::Encrypted { .. } => false,
    }
}

/// Format name of a value that no API server can read.
const UNREADABLE: &str = "unreadable";

fn open_envelope(envelope: &[u8]) -> Option<StoredValue<'_>> {
    let type_meta = find_bytes(envelope, 1).ok()??;
    let text = |number| {
        let Ok(Some(bytes)) = find_bytes(type_meta, number) else { return None };
        std::str::from_utf8(bytes).ok().filter(|text| !text.is_empty())
    };

    Some(StoredValue::Protobuf {
        api_version: text(1)?,
        kind: text(2)?,
        message: find_bytes(envelope, 2).ok()?.unwrap_or_default(),
    })
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObjectMetadata {
    /// API version as stored, such as `apps/v1`.
    pub api_version: String,
    pub kind: String,
    /// Namespace; empty for cluster-scoped objects.
    pub namespace: String,
    pub name: String,
    /// Unique ID.
    pub uid: String,
    /// Creation time.
    pub created: Option<UtcTimestamp>,
    /// Time of the deletion that waits for finalizers. For a pod, the end of its grace period.
    pub deleting: Option<UtcTimestamp>,
    /// Names of what must be done before the deletion. For a namespace, also those of its `spec`.
    pub finalizers: Vec<String>,
    /// Labels, sorted by name.
    pub labels: BTreeMap<String, String>,
    pub owners: Vec<ObjectOwner>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct ObjectOwner {
    pub kind: String,
    pub name: String,
    /// Unique ID.
    pub uid: String,
    /// True if it manages the object.
    pub controller: Option<bool>,
}

impl ObjectMetadata {
    /// Reads the metadata of a value. Returns none if the value is encrypted, in CBOR, or corrupt.
    pub fn read(value: &StoredValue<'_>) -> Option<Self> {
        match value {
            StoredValue::Protobuf { api_version, kind, message } => {
                let mut metadata = read_message(message, *kind == "Namespace").ok()?;
                (*api_version).clone_into(&mut metadata.api_version);
                (*kind).clone_into(&mut metadata.kind);
                Some(metadata)
            }
            StoredValue::Json(text) => read_json(text),
            StoredValue::Cbor | StoredValue::Encrypted { .. } | StoredValue::Unreadable => None,
        }
    }

    /// Returns the owner that manages the object, or else the first one.
    pub fn find_owner(&self) -> Option<&ObjectOwner> {
        self.owners.iter().find(|owner| owner.controller == Some(true)).or_else(|| self.owners.first())
    }
}

/// Reads the metadata of a value in protobuf or JSON.
pub fn read_metadata(value: &[u8]) -> Option<ObjectMetadata> {
    ObjectMetadata::read(&StoredValue::parse(value))
}

/// Reads the metadata of a message. They are the first field of every kind. The other fields are checked, but not
/// decoded.
fn read_message(message: &[u8], is_namespace: bool) -> Result<ObjectMetadata, DecodeError> {
    let mut metadata = ObjectMetadata::default();
    for field in read_fields(message) {
        let field = field?;
        match field.number {
            1 => read_object_meta(field.as_bytes()?, &mut metadata)?,
            2 if is_namespace => {
                for part in read_fields(field.as_bytes()?) {
                    let part = part?;
                    if part.number == 1 {
                        metadata.finalizers.push(decode_text(part.as_bytes()?));
                    }
                }
            }
            _ => {}
        }
    }
    Ok(metadata)
}

fn read_object_meta(message: &[u8], metadata: &mut ObjectMetadata) -> Result<(), DecodeError> {
    for field in read_fields(message) {
        let field = field?;
        let FieldContent::Bytes(bytes) = field.content else { continue };
        match field.number {
            1 => metadata.name = decode_text(bytes),
            3 => metadata.namespace = decode_text(bytes),
            5 => metadata.uid = decode_text(bytes),
            8 => metadata.created = read_time(bytes)?,
            9 => metadata.deleting = read_time(bytes)?,
            11 => {
                metadata.labels.insert(read_text(bytes, 1)?, read_text(bytes, 2)?);
            }
            13 => {
                let controller = find_number(bytes, 6)?.map(|flag| flag != 0);
                metadata.owners.push(ObjectOwner {
                    kind: read_text(bytes, 1)?,
                    name: read_text(bytes, 3)?,
                    uid: read_text(bytes, 4)?,
                    controller,
                });
            }
            14 => metadata.finalizers.push(decode_text(bytes)),
            _ => {}
        }
    }
    Ok(())
}

fn read_text(message: &[u8], number: u32) -> Result<String, DecodeError> {
    Ok(find_bytes(message, number)?.map(decode_text).unwrap_or_default())
}

fn read_time(message: &[u8]) -> Result<Option<UtcTimestamp>, DecodeError> {
    Ok(find_number(message, 1)?.map(|seconds| UtcTimestamp(seconds.saturating_mul(1_000_000_000))))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JsonObject {
    api_version: String,
    kind: String,
    #[serde(default)]
    metadata: JsonMetadata,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct JsonMetadata {
    name: String,
    namespace: String,
    uid: String,
    creation_timestamp: Option<String>,
    deletion_timestamp: Option<String>,
    finalizers: Option<Vec<String>>,
    labels: Option<BTreeMap<String, String>>,
    owner_references: Option<Vec<ObjectOwner>>,
}

/// The part of a namespace that other kinds have in another form.
#[derive(Deserialize)]
struct JsonNamespace {
    spec: Option<JsonNamespaceSpec>,
}

#[derive(Deserialize)]
struct JsonNamespaceSpec {
    finalizers: Option<Vec<String>>,
}

fn read_json(text: &[u8]) -> Option<ObjectMetadata> {
    let JsonObject { api_version, kind, metadata } = serde_json::from_slice(text).ok()?;
    let mut finalizers = metadata.finalizers.unwrap_or_default();
    if kind == "Namespace" && api_version == "v1" {
        let namespace: JsonNamespace = serde_json::from_slice(text).ok()?;
        finalizers.extend(namespace.spec.and_then(|spec| spec.finalizers).unwrap_or_default());
    }

    let time = |text: String| parse_time(&Value::Text(text)).map(UtcTimestamp);
    Some(ObjectMetadata {
        api_version,
        kind,
        namespace: metadata.namespace,
        name: metadata.name,
        uid: metadata.uid,
        created: metadata.creation_timestamp.and_then(time),
        deleting: metadata.deletion_timestamp.and_then(time),
        finalizers,
        labels: metadata.labels.unwrap_or_default(),
        owners: metadata.owner_references.unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::protobuf_value;
    use crate::format::proto::MessageWriter;
    use rstest::rstest;

    fn message() -> MessageWriter {
        MessageWriter::default()
    }

    #[rstest]
    #[case(b"k8s:enc:aesgcm:v1:k:2:\x00\xff", "encrypted:aesgcm")]
    #[case(b"k8s:enc:kms:v2:name:\x00", "encrypted:kms")]
    #[case(b"k8s:enc:", "unreadable")]
    #[case(b"k8s:enc:\x1b[2J:", "unreadable")]
    #[case(b" {\"kind\":1}", "json")]
    #[case(b"\xd9\xd9\xf7\xa0", "cbor")]
    #[case(b"", "unreadable")]
    #[case(b"12", "unreadable")]
    #[case(b"k8s\0", "unreadable")]
    #[case(b"k8s\0\x0a\x02\x0a", "unreadable")]
    #[case(b"k8s\0\x0a\x00\x12\x00", "unreadable")]
    fn first_bytes_tell_the_format(#[case] value: &[u8], #[case] expected: &str) {
        let stored = StoredValue::parse(value);
        assert_eq!((stored.format_name().as_ref(), ObjectMetadata::read(&stored)), (expected, None));
    }

    #[test]
    fn only_definite_corruption_counts() {
        let spec = message().with_bytes(2, b"\xff").with_number(60, 1).into_bytes();
        let whole = protobuf_value("example.com/v9", "New", &spec);
        let cut = protobuf_value("v1", "ConfigMap", b"\x12\x7f");
        let deep = [vec![b'['; 500], vec![b']'; 500]].concat();
        let deep = [b"{\"a\":", &deep[..], b"}"].concat();
        for value in [&whole, &b"{}"[..], &deep, b"k8s:enc:", b"k8s:enc:kms:v2:x:\0", b"\xd9\xd9\xf7"] {
            assert!(!is_corrupt(value), "{value:?}");
        }
        for value in [&whole[..whole.len() - 5], &cut, b"", b"12", b"{\"kind\":", b"k8s\0", b"{} {"] {
            assert!(is_corrupt(value), "{value:?}");
        }
    }

    #[test]
    fn protobuf_and_json_have_the_same_metadata() {
        let time = |seconds| message().with_number(1, seconds).with_number(2, 0).into_bytes();
        let owner = |name: &[u8], controller| {
            message().with_bytes(1, b"ReplicaSet").with_bytes(3, name).with_bytes(4, b"u-2").with_number(6, controller)
        };
        let metadata = message()
            .with_bytes(1, b"prod")
            .with_bytes(5, b"u-1")
            .with_number(7, 3)
            .with_bytes(8, &time(1_700_000_000))
            .with_bytes(9, &time(1_700_000_060))
            .with_bytes(11, &message().with_bytes(1, b"app").with_bytes(2, b"web").into_bytes())
            .with_bytes(13, &owner(b"first", 0).into_bytes())
            .with_bytes(13, &owner(b"manager", 1).into_bytes())
            .with_bytes(14, b"example.com/wait");
        let spec = message().with_bytes(1, b"kubernetes").into_bytes();
        let object = message().with_bytes(1, &metadata.into_bytes()).with_bytes(2, &spec).into_bytes();
        let value = protobuf_value("v1", "Namespace", &object);
        let json = br#"{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"prod","uid":"u-1","generation":3,
            "creationTimestamp":"2023-11-14T22:13:20Z","deletionTimestamp":"2023-11-14T22:14:20Z","labels":{"app":"web"},
            "ownerReferences":[{"kind":"ReplicaSet","name":"first","uid":"u-2","controller":false},
            {"kind":"ReplicaSet","name":"manager","uid":"u-2","controller":true}],"finalizers":["example.com/wait"]},
            "spec":{"finalizers":["kubernetes"]}}"#;
        let [one, other] = [&value[..], json].map(|value| ObjectMetadata::read(&StoredValue::parse(value)).unwrap());
        assert_eq!(one, other);
        assert_eq!(one.finalizers, ["example.com/wait", "kubernetes"]);
        assert_eq!(one.find_owner().unwrap().name, "manager");
        assert_eq!(one.created, Some(UtcTimestamp(1_700_000_000_000_000_000)));
    }

    #[test]
    fn corruption_after_the_metadata_is_detected() {
        let object = message().with_bytes(1, &message().with_bytes(1, b"a").into_bytes()).into_bytes();
        let whole = protobuf_value("v1", "ConfigMap", &object);
        assert_eq!(ObjectMetadata::read(&StoredValue::parse(&whole)).unwrap().name, "a");
        let cut = protobuf_value("v1", "ConfigMap", &[&object[..], b"\x12\x7f"].concat());
        assert_eq!(ObjectMetadata::read(&StoredValue::parse(&cut)), None);
        assert_eq!(ObjectMetadata::read(&StoredValue::parse(b"{\"apiVersion\":\"v1\",\"kind\":\"X\"")), None);
    }
}
