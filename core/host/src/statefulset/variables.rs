//! The environment of a container, from its pod and from ConfigMaps. Everything here is pure.

use serde_json::Value as Json;

use super::objects::{get_list, get_text, get_value};

/// The variable in which charts pass the password of root.
pub(super) const ROOT_PASSWORD: &str = "ETCD_ROOT_PASSWORD";

/// Lists the variables, of which the last one of a name applies. A value that the objects do not show keeps a `$`, and
/// so counts as unknown.
pub(super) fn list_variables(pod: &Json, container: &Json, config_maps: &[Json]) -> Vec<(String, String)> {
    let host = get_text(pod, "/metadata/name");
    let mut variables = vec![("HOSTNAME".to_owned(), host.to_owned()), ("hostname".to_owned(), host.to_owned())];

    for source in get_list(container, "/envFrom") {
        let data = find_map_data(config_maps, get_text(source, "/configMapRef/name"));
        for (key, value) in data.and_then(Json::as_object).into_iter().flatten() {
            let name = format!("{}{key}", get_text(source, "/prefix"));
            variables.push((name, value.as_str().unwrap_or_default().to_owned()));
        }
    }
    variables.retain(|(name, _)| name != ROOT_PASSWORD);

    for variable in get_list(container, "/env").iter().filter(|variable| get_text(variable, "/name") != ROOT_PASSWORD) {
        let name = get_text(variable, "/name");
        let value = match get_value(variable, "/valueFrom") {
            Json::Null => expand_variables(get_text(variable, "/value"), &variables),
            source => resolve_source(source, pod, config_maps).map_or_else(|| format!("$({name})"), str::to_owned),
        };
        variables.push((name.to_owned(), value));
    }
    variables
}

/// Returns true if a container has further variables, whose names are unknown.
pub(super) fn hides_variables(container: &Json, config_maps: &[Json]) -> bool {
    let is_unread = |source: &Json| find_map_data(config_maps, get_text(source, "/configMapRef/name")).is_none();
    get_list(container, "/envFrom").iter().any(is_unread)
}

/// Lists the ConfigMaps from which a container takes variables.
pub(super) fn list_variable_maps(container: &Json) -> impl Iterator<Item = &str> {
    let whole = get_list(container, "/envFrom").iter().map(|source| get_text(source, "/configMapRef/name"));
    let single = get_list(container, "/env").iter().map(|entry| get_text(entry, "/valueFrom/configMapKeyRef/name"));
    whole.chain(single).filter(|name| !name.is_empty())
}

pub(super) fn find_map_data<'j>(config_maps: &'j [Json], name: &str) -> Option<&'j Json> {
    let found = config_maps.iter().find(|map| get_text(map, "/metadata/name") == name)?;
    Some(get_value(found, "/data"))
}

/// Addresses and nodes stay unknown, because the next pod may have others.
fn resolve_source<'j>(source: &Json, pod: &'j Json, config_maps: &'j [Json]) -> Option<&'j str> {
    if let Some(entry) = source.get("configMapKeyRef") {
        return find_map_data(config_maps, get_text(entry, "/name"))?.get(get_text(entry, "/key"))?.as_str();
    }

    let metadata = pod.get("metadata")?;
    match get_text(source, "/fieldRef/fieldPath").strip_prefix("metadata.")? {
        field @ ("name" | "namespace") => metadata.get(field)?.as_str(),
        entry => {
            let (table, key) = entry.strip_suffix("']")?.split_once("['")?;
            metadata.get(table)?.get(key)?.as_str()
        }
    }
}

/// Replaces `$(NAME)` as Kubernetes does, and `${NAME}` and `$NAME` as a shell does.
pub(super) fn expand_variables(text: &str, variables: &[(String, String)]) -> String {
    let mut parts = text.split('$');
    let mut expanded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) = match part.strip_prefix(['(', '{']) {
            Some(inner) => inner.split_once([')', '}']).unwrap_or_default(),
            None => part.split_at(
                part.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').unwrap_or(part.len()),
            ),
        };
        match variables.iter().rfind(|(known, _)| known == name) {
            Some((_, value)) => expanded.extend([value, rest]),
            None => expanded.extend(["$", part]),
        }
    }
    expanded
}
