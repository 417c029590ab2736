//! The resources of an access pod, and what keeps it from starting.

use rstest::rstest;
use serde_json::{Value as Json, json};

use super::read_pod;
use crate::statefulset::access_failure::suggest_for_status;
use crate::statefulset::manifests::SideContainer;
use crate::statefulset::quantity::parse_quantity;
use crate::statefulset::quota::check_quota;

#[test]
fn quantities_are_read_in_thousandths() {
    let valid =
        [("2", 2000), ("250m", 250), (".5", 500), ("1.5Ki", 1_536_000), ("2k", 2_000_000), ("1e2", 100_000), ("1n", 1)];
    for (text, expected) in valid {
        assert_eq!(parse_quantity(&json!(text)), Some(expected), "{text}");
    }
    for text in ["", "Mi", "1x", "1.2.3", "9e99"] {
        assert_eq!(parse_quantity(&json!(text)), None, "{text}");
    }
}

#[rstest]
#[case(json!({}), ["0", "0", "1", "256Mi"])]
#[case(json!({ "limits": { "cpu": "375m", "memory": "1G" } }), ["10m", "32Mi", "375m", "256Mi"])]
#[case(json!({ "requests": { "cpu": "5m" }, "limits": { "cpu": "2", "memory": "30M" } }), ["5m", "30M", "1", "30M"])]
fn access_pod_asks_for_no_more_than_its_member(#[case] own: Json, #[case] expected: [&str; 4]) {
    let pod = read_pod("plain", |pod| pod["spec"]["containers"][0]["resources"] = own);
    let resources = SideContainer::for_access("image", &pod).resources;
    let pointers = ["/requests/cpu", "/requests/memory", "/limits/cpu", "/limits/memory"];
    assert_eq!(pointers.map(|pointer| resources.pointer(pointer).unwrap().as_str().unwrap()), expected);
}

fn select_class(operator: &str) -> Json {
    let expression = json!({ "scopeName": "PriorityClass", "operator": operator, "values": ["high"] });
    json!({ "scopeSelector": { "matchExpressions": [expression] } })
}

#[rstest]
#[case("pods", "4", json!({}), 1)]
#[case("count/pods", "2", json!({}), 0)]
#[case("cpu", "3020m", json!({}), 2)]
#[case("limits.cpu", "5999m", json!({}), 2)]
#[case("requests.storage", "1", json!({}), 3)]
#[case("pods", "3", json!({ "scopes": ["Terminating", "NotBestEffort"] }), 0)]
#[case("pods", "3", json!({ "scopes": ["NotTerminating"] }), 3)]
#[case("pods", "3", json!({ "scopes": ["BestEffort"] }), 3)]
#[case("pods", "3", select_class("In"), 3)]
#[case("pods", "3", select_class("NotIn"), 0)]
fn quota_counts_the_pods_together(#[case] resource: &str, #[case] hard: &str, #[case] spec: Json, #[case] room: usize) {
    let quota = json!({ "spec": spec, "status": { "hard": { resource: hard }, "used": { resource: "3" } } });
    let resources = json!({ "requests": { "cpu": "10m" }, "limits": { "cpu": "1" } });
    let pod = json!({ "spec": { "containers": [{ "resources": resources }] } });
    for count in 1..=3 {
        assert_eq!(check_quota(&quota, &vec![pod.clone(); count]).is_ok(), count <= room, "{count}");
    }
}

#[rstest]
#[case(json!({ "phase": "Failed", "reason": "OutOfpods" }), "make room")]
#[case(json!({ "phase": "Pending" }), "storage driver")]
#[case(read_pod("failed-pull", |_| {}).object["status"].clone(), "registry")]
#[case(read_pod("crash-loop", |_| {}).object["status"].clone(), "GNU tools")]
fn remedy_follows_from_the_status(#[case] status: Json, #[case] expected: &str) {
    let remedy = suggest_for_status(&read_pod("plain", |pod| pod["status"] = status));
    assert!(remedy.contains(expected), "{remedy}");
}
