//! Tells people where a setting is, and what to write there or into the installer that writes that file.

use etcdsh_base::units::escape_word;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::SettingEdit;
use super::text::{FileFormat, SettingsFile};
use crate::releases::SettingOrigin;
use crate::settings::variable_for_flag;
use crate::{convert_setting_value, mask_setting_value};

/// Where a setting is defined, or would be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingPlace {
    /// None if it is in no file that the driver sees.
    pub file: Option<String>,
    pub origin: SettingOrigin,
    /// Set if the setting cannot be edited.
    pub fixed_by: Option<FixedSettings>,
}

/// The source of settings that etcdsh does not edit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FixedSettings {
    StatefulSet,
    Container,
    Compose,
    Script,
    K3s,
    Rke2,
}

impl FixedSettings {
    pub(super) fn usual_origin(self) -> SettingOrigin {
        match self {
            Self::StatefulSet | Self::Container | Self::Compose => SettingOrigin::Variable,
            Self::Script | Self::K3s | Self::Rke2 => SettingOrigin::Flag,
        }
    }
}

impl SettingPlace {
    /// Returns the definition of a setting as it is written in this place. A secret is masked.
    pub fn format_line(&self, name: &str, typed: &str) -> String {
        if matches!(self.fixed_by, Some(FixedSettings::K3s | FixedSettings::Rke2)) {
            return format!("{name}={}", show_value(name, typed, SettingOrigin::Flag));
        }

        let separator = if self.origin == SettingOrigin::File { ": " } else { "=" };
        format!("{}{separator}{}", self.format_name(name), show_value(name, typed, self.origin))
    }

    /// Says how to set or remove a setting by hand.
    pub fn describe_edit(&self, name: &str, typed: Option<&str>) -> String {
        let place = self.describe_place();
        match typed {
            Some(typed) => format!("set `{}` in {place}", self.format_line(name, typed)),
            None => format!("remove {} from {place}", self.format_name(name)),
        }
    }

    pub(crate) fn describe_place(&self) -> String {
        match (self.fixed_by, &self.file) {
            (_, Some(file)) if self.fixed_by.is_none() || self.origin == SettingOrigin::File => escape_word(file),
            (fixed_by, _) => fixed_by.unwrap_or(FixedSettings::Script).describe_place().to_owned(),
        }
    }

    fn format_name(&self, name: &str) -> String {
        escape_word(&match self.origin {
            SettingOrigin::Flag if !matches!(self.fixed_by, Some(FixedSettings::K3s | FixedSettings::Rke2)) => {
                format!("--{name}")
            }
            SettingOrigin::Variable => variable_for_flag(name),
            _ => name.to_owned(),
        })
    }
}

fn show_value(name: &str, typed: &str, origin: SettingOrigin) -> String {
    let value = convert_setting_value(name, typed, origin).unwrap_or_else(|_| typed.to_owned());
    escape_word(&mask_setting_value(name, &value))
}

/// Texts in the environment file that Kubespray writes.
const KUBESPRAY_MARKS: [&str; 3] = ["# Environment file for etcd", "ETCD_PROXY=off", "/etc/ssl/etcd/ssl/"];
/// The settings that have a variable in Kubespray's inventory, which is `etcd_` and their name.
const KUBESPRAY_SETTINGS: [&str; 10] = [
    "election-timeout",
    "heartbeat-interval",
    "listen-metrics-urls",
    "log-level",
    "max-request-bytes",
    "max-snapshots",
    "max-wals",
    "metrics",
    "quota-backend-bytes",
    "snapshot-count",
];

/// Says what to change in the installer that has written a file.
pub(super) fn describe_installer_edits(file: &SettingsFile, edits: &[SettingEdit]) -> Option<String> {
    let describe_all = |find_key: fn(&str) -> String| {
        let describe = |SettingEdit { name, value }: &SettingEdit| match value {
            Some(typed) => format!("set {} to \"{}\"", find_key(name), show_value(name, typed, SettingOrigin::Flag)),
            None => format!("remove {}", find_key(name)),
        };
        edits.iter().map(describe).join(", ")
    };

    let is_kubespray = file.path == "/etc/etcd.env" && KUBESPRAY_MARKS.iter().any(|mark| file.text.contains(mark));
    match file.format {
        FileFormat::Manifest if file.text.contains("kubeadm.kubernetes.io/") => Some(format!(
            "kubeadm writes the manifest anew at each upgrade; in etcd.local.extraArgs of the ClusterConfiguration in \
             the ConfigMap kube-system/kubeadm-config, also {}",
            describe_all(escape_word)
        )),
        FileFormat::Variables(_) if is_kubespray => Some(format!(
            "Kubespray writes {} anew at each run; in its inventory, also {}",
            escape_word(&file.path),
            describe_all(find_kubespray_variable)
        )),
        _ => None,
    }
}

fn find_kubespray_variable(name: &str) -> String {
    match name {
        "auto-compaction-retention" => "etcd_compaction_retention".to_owned(),
        _ if KUBESPRAY_SETTINGS.contains(&name) => variable_for_flag(name).to_lowercase(),
        _ => format!("etcd_extra_vars.{}", escape_word(&variable_for_flag(name))),
    }
}
