//! Whether a ResourceQuota has room for several pods at once. The API server's dry run counts each one alone.
//! Everything here is pure.

use etcdsh_base::screen::format_count;
use etcdsh_base::units::escape_word;
use serde_json::Value as Json;

use super::objects::{get_list, get_text, get_value};
use super::obstacles::SetObstacle;
use super::quantity::{format_quantity, parse_quantity};

pub(super) fn check_quota(quota: &Json, pods: &[Json]) -> Result<(), SetObstacle> {
    let counted: Vec<_> = pods.iter().filter(|pod| is_in_scopes(quota, pod)).collect();

    let mut shortages = Vec::new();
    for (resource, hard) in get_value(quota, "/status/hard").as_object().into_iter().flatten() {
        let Some(hard) = parse_quantity(hard) else { continue };
        let used = get_value(quota, "/status/used").get(resource).and_then(parse_quantity).unwrap_or(0);

        let free = hard.saturating_sub(used).max(0);
        let needed = counted.iter().map(|pod| measure_use(pod, resource)).fold(0, i128::saturating_add);
        if needed > free {
            let resource = escape_word(resource);
            shortages.push(format!("{resource}: {} needed, {} free", format_quantity(needed), format_quantity(free)));
        }
    }

    if shortages.is_empty() {
        return Ok(());
    }
    Err(SetObstacle::QuotaFull {
        quota: escape_word(get_text(quota, "/metadata/name")),
        pods: format_count(counted.len(), "access pod"),
        shortage: shortages.join("; "),
    })
}

/// Returns the thousandths that a pod takes of a resource such as `limits.cpu`.
fn measure_use(pod: &Json, resource: &str) -> i128 {
    if ["pods", "count/pods"].contains(&resource) {
        return 1000;
    }

    let (kind, name) = resource.split_once('.').unwrap_or(("requests", resource));
    let read_amount = |container: &Json| parse_quantity(container.get("resources")?.get(kind)?.get(name)?);
    get_list(pod, "/spec/containers").iter().filter_map(read_amount).fold(0, i128::saturating_add)
}

fn is_in_scopes(quota: &Json, pod: &Json) -> bool {
    let class = get_text(pod, "/spec/priorityClassName");
    let has_resources = ["cpu", "memory", "limits.cpu", "limits.memory"].iter().any(|name| measure_use(pod, name) > 0);
    let is_in_scope = |scope: &str| match scope {
        // etcdsh's pods have a deadline.
        "Terminating" => true,
        "BestEffort" => !has_resources,
        "NotBestEffort" => has_resources,
        "PriorityClass" => !class.is_empty(),
        _ => false,
    };

    let is_selected = |expression: &Json| {
        let scope = get_text(expression, "/scopeName");
        let is_listed = get_list(expression, "/values").iter().any(|value| value == class);
        match (scope, get_text(expression, "/operator")) {
            ("PriorityClass", "In") => is_listed,
            ("PriorityClass", "NotIn") => !is_listed,
            ("PriorityClass", "DoesNotExist") => class.is_empty(),
            _ => is_in_scope(scope),
        }
    };

    get_list(quota, "/spec/scopeSelector/matchExpressions").iter().all(is_selected)
        && get_list(quota, "/spec/scopes").iter().filter_map(Json::as_str).all(is_in_scope)
}
