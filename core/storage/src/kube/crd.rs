//! Custom resource definitions. API servers still store them as `v1beta1`, which none of them accepts since 1.22, and show them as `v1`.

use super::json_value::sort_fields;
use crate::value::{Record, Value};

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
pub(super) fn is_stored_definition(object: &Record) -> bool {
    object.get("apiVersion").and_then(Value::as_text) == Some(STORED_VERSION)
}

/// Converts a stored definition to the version that clients see.
pub(super) fn convert_definition(object: &mut Record) {
    object.insert("apiVersion", SHOWN_VERSION);
    let Some(spec) = object.get_record_mut("spec") else { return };
    let only_version = spec.remove("version");
    if spec.get("preserveUnknownFields") == Some(&Value::Bool(false)) {
        spec.remove("preserveUnknownFields");
    }
    let shared = take_fields(spec, &VERSION_FIELDS);
    let has_versions = spec.get("versions").and_then(Value::as_list).is_some_and(|versions| !versions.is_empty());
    if let Some(name) = only_version.filter(|_| !has_versions) {
        let version = [("name", name), ("served", Value::Bool(true)), ("storage", Value::Bool(true))];
        spec.insert("versions", Value::List(vec![Value::Record(version.into_iter().collect())]));
    }
    for version in spec.get_mut("versions").and_then(Value::as_list_mut).into_iter().flatten() {
        if let Value::Record(version) = version {
            add_fields(version, shared.clone());
            rename_column_paths(version);
        }
    }
    if let Some(conversion) = spec.get_record_mut("conversion") {
        let webhook = take_fields(conversion, &WEBHOOK_FIELDS);
        if !webhook.is_empty() {
            add_fields(conversion, vec![("webhook", Value::Record(webhook.into_iter().collect()))]);
        }
    }
    *spec = sort_fields(std::mem::take(spec).into_iter().collect());
}

/// Removes fields of a record, and returns them with their new names.
fn take_fields(record: &mut Record, names: &[(&'static str, &'static str)]) -> Vec<(&'static str, Value)> {
    names.iter().filter_map(|(old, new)| Some((*new, record.remove(old)?))).collect()
}

fn add_fields(record: &mut Record, fields: Vec<(&'static str, Value)>) {
    for (name, value) in fields {
        record.insert(name, value);
    }
    *record = sort_fields(std::mem::take(record).into_iter().collect());
}

fn rename_column_paths(version: &mut Record) {
    for column in version.get_mut("additionalPrinterColumns").and_then(Value::as_list_mut).into_iter().flatten() {
        if let Some(column) = column.as_record_mut()
            && let Some(path) = column.remove("JSONPath")
        {
            add_fields(column, vec![("jsonPath", path)]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kube::json_value::parse_json;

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
