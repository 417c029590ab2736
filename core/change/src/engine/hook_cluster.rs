//! Keeps the commands of a hook or of `change lock` away from a default cluster that is not the one of their run.
//!
//! Settings are compared, and not cluster IDs: some commands act on hosts while no member responds.

use etcdsh_base::error::{ErrorInfo, Result, SendState};
use etcdsh_base::units::escape_word;
use etcdsh_client::profile::Profile;
use serde::{Deserialize, Serialize};

/// The settings by which a run has found its cluster.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct HookCluster {
    profile: Option<String>,
    /// Endpoints, and the DNS records that list them.
    addresses: Vec<String>,
    display_name: String,
}

impl HookCluster {
    pub(super) fn new(profile: &Profile) -> Self {
        let mut addresses = match profile.statefulset() {
            // The endpoints of pods mean nothing outside their Kubernetes cluster.
            Some(set) => vec![set.name_scope()],
            None => profile.endpoints.iter().map(ToString::to_string).collect(),
        };

        // After the lookup, only the settings still have the domain.
        let find_value = |name: &str| Some(&profile.settings.iter().find(|setting| setting.name == name)?.value);
        if let Some(domain) = find_value("discovery_srv") {
            addresses.push(format!("{domain} {:?}", find_value("discovery_srv_name")));
        }

        HookCluster { profile: profile.name.clone(), addresses, display_name: escape_word(&profile.display_name()) }
    }

    pub(super) fn check_same(self, default: &Profile) -> Result<()> {
        let default = HookCluster::new(default);
        let is_same = match (&self.profile, &default.profile) {
            (Some(own), Some(other)) => own == other,
            _ => self.addresses.iter().any(|address| default.addresses.contains(address)),
        };
        if is_same {
            return Ok(());
        }

        Err(OtherDefaultCluster { outer: self.display_name, default: default.display_name }.into())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("this command runs inside a change of {outer}, but names no cluster, and its default is {default}")]
#[info(code = "profile_required", sent = SendState::Never)]
#[help("name the cluster of this command with `--profile` or `--endpoints`")]
struct OtherDefaultCluster {
    outer: String,
    default: String,
}
