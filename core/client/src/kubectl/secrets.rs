//! Certificates and passwords in Secrets. They are read for a connection, and are only ever in memory.

use base64::Engine;
use serde_json::Value as Json;

use super::Kubectl;
use crate::error::{ErrorInfo, Result, SendState};
use crate::profile::SecretText;

/// One entry of a Secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretKey {
    pub name: String,
    pub key: String,
}

impl std::fmt::Display for SecretKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.name, self.key)
    }
}

impl SecretKey {
    /// Finds its value among Secrets.
    ///
    /// # Errors
    /// It is not there.
    pub fn find_value(&self, secrets: &[Json]) -> Result<SecretText> {
        let text = self.find_text(secrets).ok_or_else(|| SecretMissing(self.clone()))?;
        Ok(SecretText::new(text))
    }

    fn find_text(&self, secrets: &[Json]) -> Option<String> {
        let secret =
            secrets.iter().find(|secret| secret.pointer("/metadata/name").is_some_and(|name| *name == *self.name))?;
        let encoded = secret.get("data")?.get(&self.key)?.as_str()?;
        let bytes = base64::engine::general_purpose::STANDARD.decode(encoded).ok()?;
        crate::text_file::decode_text(&bytes).ok()
    }
}

impl Kubectl {
    /// Reads the Secrets that have these entries, with one command.
    ///
    /// # Errors
    /// kubectl failed.
    pub async fn read_secrets(&self, keys: &[&SecretKey]) -> Result<Vec<Json>> {
        let mut names: Vec<&str> = keys.iter().map(|key| &*key.name).collect();
        names.dedup();
        if names.is_empty() { Ok(Vec::new()) } else { Ok(self.get(&[&["secrets"], &names[..]].concat()).await?) }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the Secret {} does not exist, or has no text under the key {}", .0.name, .0.key)]
#[info(code = "invalid_config", sent = SendState::Never)]
#[help("correct its name under `hosts` in the profile")]
struct SecretMissing(SecretKey);
