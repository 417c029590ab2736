//! The settings of a member that contain the addresses of hosts, and where they are defined.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::units::escape_word;

use crate::MemberDriver;
use crate::releases::SettingOrigin;
use crate::settings::{PEER_URLS, variable_for_flag};

const NAMES: [&str; 7] = [
    "listen-peer-urls",
    "listen-client-urls",
    "listen-client-http-urls",
    "listen-metrics-urls",
    "advertise-client-urls",
    PEER_URLS,
    "initial-cluster",
];

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct AddressSetting {
    /// The name of its flag.
    pub name: String,
    /// A list of URLs, each after `MEMBER=` in `initial-cluster`.
    pub value: String,
    pub origin: SettingOrigin,
    /// Its file, or else what starts the member.
    pub place: String,
}

impl AddressSetting {
    pub fn is_peer_urls(&self) -> bool {
        self.name == PEER_URLS
    }

    /// Returns the name as it is written in its place.
    pub fn spell_name(&self) -> String {
        match self.origin {
            SettingOrigin::Flag => format!("--{}", self.name),
            SettingOrigin::Variable => variable_for_flag(&self.name),
            SettingOrigin::File => self.name.clone(),
        }
    }
}

impl MemberDriver {
    /// Reads those that the member gets at its next start; none if they are unreadable.
    pub async fn read_address_settings(&self, ctx: &CallerContext<'_>) -> Vec<AddressSetting> {
        let Ok(settings) = self.read_next_settings(ctx).await else { return Vec::new() };
        let files = self.read_setting_files(ctx).await.ok();

        let mut found = Vec::new();
        for setting in NAMES.into_iter().filter_map(|name| settings.find_setting(name)) {
            let file = files.as_ref().and_then(|files| files.locate(&setting.name).file);
            found.push(AddressSetting {
                name: setting.name.clone(),
                value: setting.value.clone(),
                origin: setting.origin,
                place: file.map_or_else(|| self.describe_driver(), |file| escape_word(&file)),
            });
        }
        found
    }
}
