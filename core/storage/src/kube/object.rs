//! Whole objects, as `kubectl get -o json` prints them.

use super::decode::{DecodeError, MessageDecoder, find_bytes};
use super::json_value::{parse_json, sort_fields};
use super::manifest::list_records_mut;
use super::schema::load_schema;
use super::stored_value::{StoredValue, convert_alternate_encoding, is_corrupt};
use crate::error::ErrorInfo;
use crate::value::{Record, Value};

/// An object, and what is missing in it.
#[derive(Debug, Clone, PartialEq)]
pub struct KubernetesObject {
    /// Fields, sorted by name at each level.
    pub fields: Record,
    /// Parts of the stored object that are not in the fields.
    pub omission: Option<OmittedFields>,
}

impl KubernetesObject {
    /// Removes the record of who set which field, which kubectl hides too.
    pub fn remove_managed_fields(&mut self) {
        if let Some(metadata) = self.fields.get_record_mut("metadata") {
            metadata.remove("managedFields");
        }
    }
}

/// Parts of an object that etcdsh does not know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OmittedFields {
    /// Number of fields of newer Kubernetes releases.
    Newer(usize),
    /// Everything except the metadata, because the schema does not have this kind.
    UnknownKind { api_version: String, kind: String },
}

/// Reason why a value cannot be shown as an object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, ErrorInfo)]
#[non_exhaustive]
pub enum StoredObjectError {
    #[error("the object is encrypted with {provider}")]
    #[info(code = "object_encrypted")]
    #[help("only the cluster's API server can read the object; `kube list` shows its kind, namespace and name")]
    Encrypted { provider: String },
    #[error("the object is stored as CBOR, which is not supported")]
    #[info(code = "object_unsupported")]
    #[help("only the cluster's API server can read the object; `kube list` shows its kind, namespace and name")]
    Cbor,
    #[error("the value is not a Kubernetes object")]
    #[info(code = "object_unreadable")]
    #[help(
        "API servers cannot list objects of this kind while the value exists; `kube repair KEY` restores an older \
         version or deletes the key. `kube list` shows the key"
    )]
    NotAnObject,
    #[error("the object is corrupt: {0}")]
    #[info(code = "object_unreadable")]
    #[help(
        "API servers cannot list objects of this kind while the value exists; `kube repair KEY` restores an older \
         version or deletes the key. `kube list` shows the key"
    )]
    Corrupt(#[from] DecodeError),
    #[error("the object cannot be decoded: {0}")]
    #[info(code = "object_unreadable")]
    #[help(
        "check the object with kubectl. If the API server cannot read it either, \
         `delete KEY --snapshot-first --allow kubernetes_key` deletes it; `kube list` shows the key"
    )]
    NotDecoded(DecodeError),
}

/// Decodes a value to the object that clients of the API server see. Its version is the revision of its last change.
///
/// # Errors
/// The value is encrypted, in CBOR, corrupt, or not an object.
pub fn read_object(value: &[u8], mod_revision: i64) -> Result<KubernetesObject, StoredObjectError> {
    let converted = convert_alternate_encoding(value);
    let value = converted.as_ref().map_or(value, |(_, usual)| usual);
    decode_object(value, mod_revision).map_err(|error| match error {
        StoredObjectError::Corrupt(reason) if !is_corrupt(value) => StoredObjectError::NotDecoded(reason),
        error => error,
    })
}

fn decode_object(value: &[u8], mod_revision: i64) -> Result<KubernetesObject, StoredObjectError> {
    let (mut fields, omission) = match StoredValue::parse(value) {
        StoredValue::Protobuf { api_version, kind, message } => decode_protobuf(api_version, kind, message)?,
        StoredValue::Json(text) => match parse_json(text) {
            Ok(Value::Record(fields)) => (fields, None),
            _ => return Err(DecodeError::Json.into()),
        },
        StoredValue::Cbor => return Err(StoredObjectError::Cbor),
        StoredValue::Encrypted { provider } => {
            return Err(StoredObjectError::Encrypted { provider: provider.to_owned() });
        }
        StoredValue::Unreadable => return Err(StoredObjectError::NotAnObject),
    };

    if is_stored_definition(&fields) {
        convert_definition(&mut fields);
    }
    set_claim_phase(&mut fields);
    if let Some(metadata) = fields.get_record_mut("metadata") {
        metadata.insert("resourceVersion", mod_revision.to_string());
        sort_record(metadata);
    }
    Ok(KubernetesObject { fields, omission })
}

fn decode_protobuf(
    api_version: &str,
    kind: &str,
    message: &[u8],
) -> Result<(Record, Option<OmittedFields>), DecodeError> {
    let schema = load_schema();
    let mut decoder = MessageDecoder::new(message.len());
    let (mut fields, omission) = match schema.find_kind(api_version, kind) {
        Some(id) => {
            let fields = decoder.decode_message(id, message)?;
            let newer = decoder.count_unknown_fields();
            let omission = if newer > 0 { Some(OmittedFields::Newer(newer)) } else { None };
            (fields, omission)
        }
        None => {
            let stored_metadata = find_bytes(message, 1)?.unwrap_or_default();
            let id = schema.metadata_type().ok_or(DecodeError::FieldType)?;
            let metadata = Value::Record(decoder.decode_message(id, stored_metadata)?);
            let omission = OmittedFields::UnknownKind { api_version: api_version.to_owned(), kind: kind.to_owned() };
            (Record::from_iter([("metadata", metadata)]), Some(omission))
        }
    };

    fields.push("apiVersion", api_version.into());
    fields.push("kind", kind.into());
    sort_record(&mut fields);
    Ok((fields, omission))
}

/// Sets the phase of a new claim, which API servers do not store.
fn set_claim_phase(object: &mut Record) {
    let is_claim = object.get("kind").and_then(Value::as_text) == Some("PersistentVolumeClaim")
        && object.get("apiVersion").and_then(Value::as_text) == Some("v1");
    if is_claim
        && let Some(status) = object.get_record_mut("status")
        && status.get("phase").is_none()
    {
        status.insert("phase", "Pending");
        sort_record(status);
    }
}

// Custom resource definitions. API servers still store them as `v1beta1`, which none of them accepts since 1.22, and
// show them as `v1`.

/// API version of definitions in etcd.
const STORED_VERSION: &str = "apiextensions.k8s.io/v1beta1";
/// API version that clients see.
const SHOWN_VERSION: &str = "apiextensions.k8s.io/v1";
/// Fields that `v1beta1` has once and `v1` in each version: their old and new names.
const VERSION_FIELDS: [(&str, &str); 4] = [
    ("validation", "schema"),
    ("subresources", "subresources"),
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
];
/// Fields of a conversion that `v1` has in `webhook`: their old and new names.
const WEBHOOK_FIELDS: [(&str, &str); 2] =
    [("webhookClientConfig", "clientConfig"), ("conversionReviewVersions", "conversionReviewVersions")];

/// Returns whether an object is a definition as it is stored.
fn is_stored_definition(object: &Record) -> bool {
    object.get("apiVersion").and_then(Value::as_text) == Some(STORED_VERSION)
}

/// Converts a stored definition to the version that clients see.
fn convert_definition(object: &mut Record) {
    object.insert("apiVersion", SHOWN_VERSION);
    let Some(spec) = object.get_record_mut("spec") else { return };
    let only_version = spec.remove("version");
    if spec.get("preserveUnknownFields") == Some(&Value::Bool(false)) {
        spec.remove("preserveUnknownFields");
    }

    let shared = take_fields(spec, &VERSION_FIELDS);
    let has_versions = spec.get("versions").and_then(Value::as_list).is_some_and(|versions| !versions.is_empty());
    if !has_versions && let Some(name) = only_version {
        let version = [("name", name), ("served", Value::Bool(true)), ("storage", Value::Bool(true))];
        spec.insert("versions", Value::List(vec![Value::Record(version.into_iter().collect())]));
    }
    for version in list_records_mut(spec, "versions") {
        add_fields(version, shared.clone());
        rename_column_paths(version);
    }

    if let Some(conversion) = spec.get_record_mut("conversion") {
        let webhook = take_fields(conversion, &WEBHOOK_FIELDS);
        if !webhook.is_empty() {
            add_fields(conversion, vec![("webhook", Value::Record(webhook.into_iter().collect()))]);
        }
    }
    sort_record(spec);
}

/// Removes fields of a record, and returns them with their new names.
fn take_fields(record: &mut Record, names: &[(&'static str, &'static str)]) -> Vec<(&'static str, Value)> {
    let mut taken = Vec::new();
    for (old, new) in names {
        if let Some(value) = record.remove(old) {
            taken.push((*new, value));
        }
    }
    taken
}

fn add_fields(record: &mut Record, fields: Vec<(&'static str, Value)>) {
    for (name, value) in fields {
        record.insert(name, value);
    }
    sort_record(record);
}

fn sort_record(record: &mut Record) {
    *record = sort_fields(std::mem::take(record).into_iter().collect());
}

fn rename_column_paths(version: &mut Record) {
    for column in list_records_mut(version, "additionalPrinterColumns") {
        if let Some(path) = column.remove("JSONPath") {
            add_fields(column, vec![("jsonPath", path)]);
        }
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use crate::fixtures::protobuf_value;
    use crate::format::proto::MessageWriter;

    fn named_object(name: &str) -> MessageWriter {
        let metadata = MessageWriter::default().with_bytes(1, name.as_bytes()).into_bytes();
        MessageWriter::default().with_bytes(1, &metadata)
    }

    fn read_json(value: &[u8]) -> String {
        serde_json::to_string(&read_object(value, 7).unwrap().fields).unwrap()
    }

    #[test]
    fn object_has_its_kind_and_version() {
        let entry = MessageWriter::default().with_bytes(1, b"k").with_bytes(2, b"v").into_bytes();
        let object = named_object("a").with_bytes(2, &entry).into_bytes();
        assert_eq!(
            read_json(&protobuf_value("v1", "ConfigMap", &object)),
            r#"{"apiVersion":"v1","data":{"k":"v"},"kind":"ConfigMap","metadata":{"name":"a","resourceVersion":"7"}}"#
        );
        assert_eq!(
            read_json(br#"{"kind":"Db","apiVersion":"e.com/v1","metadata":{"uid":"u","name":"a"}}"#),
            r#"{"apiVersion":"e.com/v1","kind":"Db","metadata":{"name":"a","resourceVersion":"7","uid":"u"}}"#
        );
    }

    #[test]
    fn new_claim_is_pending() {
        let value = protobuf_value("v1", "PersistentVolumeClaim", &named_object("a").into_bytes());
        let object = read_object(&value, 7).unwrap().fields;
        let phase = object.get("status").and_then(|status| status.as_record()?.get("phase"));
        assert_eq!(phase, Some(&Value::from("Pending")));
    }

    #[test]
    fn omitted_fields_are_reported() {
        let newer = protobuf_value("v1", "ConfigMap", &named_object("a").with_number(60, 1).into_bytes());
        assert_eq!(read_object(&newer, 1).unwrap().omission, Some(OmittedFields::Newer(1)));
        let unknown =
            protobuf_value("route.openshift.io/v1", "Route", &named_object("a").with_number(60, 1).into_bytes());
        let object = read_object(&unknown, 7).unwrap();
        assert!(matches!(object.omission, Some(OmittedFields::UnknownKind { kind, .. }) if kind == "Route"));
        assert_eq!(
            serde_json::to_string(&object.fields).unwrap(),
            r#"{"apiVersion":"route.openshift.io/v1","kind":"Route","metadata":{"name":"a","resourceVersion":"7"}}"#
        );
    }

    #[test]
    fn only_definite_corruption_leads_to_a_repair() {
        let read = |object: &[u8]| read_object(&protobuf_value("v1", "Pod", object), 1).unwrap_err();
        let errors = [read(b"\x12\x7f"), read(&named_object("a").with_bytes(2, b"\x12\x7f").into_bytes())];
        assert!(matches!(errors, [StoredObjectError::Corrupt(_), StoredObjectError::NotDecoded(_)]), "{errors:?}");
    }

    #[rstest]
    #[case(b"k8s:enc:aescbc:v1:k:x", "object_encrypted")]
    #[case(b"\xd9\xd9\xf7", "object_unsupported")]
    #[case(b"12", "object_unreadable")]
    #[case(b"{", "object_unreadable")]
    fn other_values_are_errors(#[case] value: &[u8], #[case] code: &str) {
        let error = read_object(value, 1).unwrap_err();
        assert_eq!((error.code(), error.help().is_some()), (code, true));
    }

    fn convert(spec: &str) -> String {
        let text = format!(r#"{{"apiVersion":"apiextensions.k8s.io/v1beta1","kind":"X","spec":{spec}}}"#);
        let Value::Record(mut object) = parse_json(text.as_bytes()).unwrap() else { panic!("not a record") };
        assert!(is_stored_definition(&object));
        convert_definition(&mut object);
        assert!(!is_stored_definition(&object));
        serde_json::to_string(object.get("spec").unwrap()).unwrap()
    }

    #[test]
    fn shared_fields_move_into_each_version() {
        let spec = r#"{"group":"g","version":"v1","preserveUnknownFields":false,"versions":[{"name":"v1"},{"name":"v2"}],
            "validation":{"openAPIV3Schema":{}},"additionalPrinterColumns":[{"name":"Age","type":"date","JSONPath":".a"}]}"#;
        let column = r#""additionalPrinterColumns":[{"jsonPath":".a","name":"Age","type":"date"}]"#;
        let version = |name: &str| format!(r#"{{{column},"name":"{name}","schema":{{"openAPIV3Schema":{{}}}}}}"#);
        assert_eq!(convert(spec), format!(r#"{{"group":"g","versions":[{},{}]}}"#, version("v1"), version("v2")));
    }

    #[test]
    fn single_version_and_webhook_get_their_new_places() {
        assert_eq!(
            convert(
                r#"{"version":"v1","conversion":{"strategy":"Webhook","conversionReviewVersions":["v1"],"webhookClientConfig":{}}}"#
            ),
            r#"{"conversion":{"strategy":"Webhook","webhook":{"clientConfig":{},"conversionReviewVersions":["v1"]}},"versions":[{"name":"v1","served":true,"storage":true}]}"#
        );
    }
}
