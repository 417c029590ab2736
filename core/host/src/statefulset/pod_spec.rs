//! How a pod starts etcd: its settings, its volumes and its Secrets. Everything here is pure.

use std::path::Path;

use etcdsh_base::version::Version;
use etcdsh_client::kubectl::SecretKey;
use serde_json::Value as Json;

use super::objects::{get_list, get_named, get_text, get_value};
use crate::settings::{EtcdSettings, file_name, split_script};

/// The variable in which charts pass the password of root.
const ROOT_PASSWORD: &str = "ETCD_ROOT_PASSWORD";

#[derive(Debug, Clone)]
pub struct EtcdPod {
    pub(super) object: Json,
    /// The container that runs etcd.
    pub(super) container: Json,
    pub(crate) settings: EtcdSettings,
}

impl EtcdPod {
    pub(super) fn new(object: Json) -> Self {
        let containers = get_list(&object, "/spec/containers")
            .iter()
            .map(|container| (container.clone(), read_settings(&object, container)));
        // A sidecar may have some of etcd's settings too.
        let best = containers.min_by_key(|(container, settings)| {
            (settings.get("listen-client-urls").is_none(), get_text(container, "/name") != "etcd")
        });
        let (container, settings) = best.unwrap_or_default();
        EtcdPod { object, container, settings }
    }

    pub fn name(&self) -> &str {
        get_text(&self.object, "/metadata/name")
    }

    pub(crate) fn container_name(&self) -> &str {
        get_text(&self.container, "/name")
    }

    /// Returns a setting by the name of its flag, if the pod shows its value.
    pub fn find_setting(&self, flag: &str) -> Option<&str> {
        self.settings.literal_value(flag)
    }

    /// Returns true if a boolean setting is on.
    pub(super) fn is_on(&self, flag: &str) -> bool {
        self.settings.is_on(flag) && !self.settings.get(flag).is_some_and(|value| value.eq_ignore_ascii_case("no"))
    }

    /// Returns true if anything shows that it runs etcd.
    pub fn runs_etcd(&self) -> bool {
        self.settings.get("listen-client-urls").is_some() || self.etcd_image().contains("etcd")
    }

    /// Returns the name of its member. Where the pod does not show it, it is usually the pod's own.
    pub fn name_member(&self) -> &str {
        if let Some(name) = self.find_setting("name") {
            return name;
        }

        let may_be_set = self.settings.hides_variables
            || ["name", "config-file"].iter().any(|flag| self.settings.get(flag).is_some());
        if may_be_set || self.find_setting("data-dir").is_none() { self.name() } else { "default" }
    }

    /// Returns false if its settings show that a port forward cannot reach it.
    pub fn listens_on_loopback(&self) -> bool {
        let Some(urls) = self.settings.get("listen-client-urls") else { return true };
        let reachable = ["//0.0.0.0", "//127.0.0.1", "//localhost", "//[::", "//:"];
        !urls.contains("://") || reachable.iter().any(|host| urls.contains(host))
    }

    /// Returns the image of etcd, also while the pod is held.
    pub(crate) fn etcd_image(&self) -> &str {
        self.held_image().unwrap_or_else(|| get_text(&self.container, "/image"))
    }

    pub(crate) fn etcd_version(&self) -> Option<String> {
        let (_, tag) = file_name(self.etcd_image().split('@').next()?).split_once(':')?;
        let version = tag.trim_start_matches('v').split(['-', '_']).next()?;
        if Version::parse(version)?.major != 3 {
            return None;
        }
        Some(version.to_owned())
    }

    /// Lists the words of its command, including those of a script in it.
    pub(super) fn command_words(&self) -> Vec<&str> {
        list_arguments(&self.container).flat_map(split_script).collect()
    }

    /// Returns the path or the name of etcd's binary in its command.
    pub(super) fn etcd_program(&self) -> Option<&str> {
        self.command_words().into_iter().find(|word| ["etcd", "/etcd"].contains(word) || word.ends_with("bin/etcd"))
    }

    /// Returns the mount that has a path of the container, and its volume.
    pub(super) fn find_mount(&self, path: &str) -> Option<(&Json, &Json)> {
        let mounts = get_list(&self.container, "/volumeMounts").iter();
        let above = mounts.filter(|mount| Path::new(path).starts_with(get_text(mount, "/mountPath")));
        let mount = above.max_by_key(|mount| get_text(mount, "/mountPath").len())?;
        Some((mount, get_named(&self.object, "/spec/volumes", get_text(mount, "/name"))))
    }

    /// Returns the Secret from which the file of a setting comes.
    pub fn find_secret(&self, flag: &str) -> Option<SecretKey> {
        let path = self.find_setting(flag)?;
        let (mount, volume) = self.find_mount(path)?;

        let below_mount = Path::new(path).strip_prefix(get_text(mount, "/mountPath")).ok()?;
        let in_volume = Path::new(get_text(mount, "/subPath")).join(below_mount);
        let file = in_volume.to_str()?.trim_end_matches('/');

        let mut sources = get_list(volume, "/projected/sources").iter().chain([volume]);
        sources.find_map(|source| find_secret_key(source, file))
    }

    pub fn password_secret(&self) -> Option<SecretKey> {
        match get_named(&self.container, "/env", ROOT_PASSWORD).pointer("/valueFrom/secretKeyRef") {
            Some(secret) => {
                Some(SecretKey { name: get_text(secret, "/name").to_owned(), key: get_text(secret, "/key").to_owned() })
            }
            None => self.find_secret("root-password-file"),
        }
    }
}

/// Returns the key of a Secret that a volume, or one of its projected sources, shows as this file.
fn find_secret_key(source: &Json, file: &str) -> Option<SecretKey> {
    let name = source.pointer("/secret/secretName").or(source.pointer("/secret/name"))?.as_str()?;
    let key = match get_list(source, "/secret/items") {
        [] => file,
        items => get_text(items.iter().find(|item| get_text(item, "/path") == file)?, "/key"),
    };
    Some(SecretKey { name: name.to_owned(), key: key.to_owned() })
}

fn list_arguments(container: &Json) -> impl Iterator<Item = &str> {
    ["/command", "/args"].into_iter().flat_map(|part| get_list(container, part)).filter_map(Json::as_str)
}

/// A value that the pod does not show keeps a `$`, and so counts as unknown.
fn read_settings(pod: &Json, container: &Json) -> EtcdSettings {
    let name = get_text(pod, "/metadata/name");
    let mut variables = vec![("HOSTNAME".to_owned(), name.to_owned()), ("hostname".to_owned(), name.to_owned())];
    for variable in get_list(container, "/env").iter().filter(|variable| get_text(variable, "/name") != ROOT_PASSWORD) {
        let value = if get_value(variable, "/valueFrom").is_null() {
            expand_variables(get_text(variable, "/value"), &variables)
        } else {
            match get_text(variable, "/valueFrom/fieldRef/fieldPath") {
                "metadata.name" => name.to_owned(),
                "metadata.namespace" => get_text(pod, "/metadata/namespace").to_owned(),
                _ => format!("$({})", get_text(variable, "/name")),
            }
        };
        variables.push((get_text(variable, "/name").to_owned(), value));
    }

    let arguments: Vec<_> =
        list_arguments(container).map(|word| expand_variables(word, &variables).replace("\\\n", "")).collect();
    let words: Vec<_> = arguments.iter().flat_map(|word| split_script(word)).collect();
    let hides_variables = !get_list(container, "/envFrom").is_empty();
    EtcdSettings { hides_variables, ..EtcdSettings::new(&words, &variables).with_last_flags() }
}

/// Replaces `$(NAME)` as Kubernetes does, and `${NAME}` and `$NAME` as a shell does.
fn expand_variables(text: &str, variables: &[(String, String)]) -> String {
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
