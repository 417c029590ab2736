//! New certificates and passwords for a client that outlives those that it has started with.

use std::sync::atomic::Ordering;

use super::Cluster;
use super::error::{RpcError, RpcFailure};
use super::node::Node;
use super::tls::TlsSetup;
use crate::codes;
use crate::error::{ErrorInfo, Result};
use crate::profile::{Profile, SecretText};
use crate::text_file::read_secret;

impl Node {
    /// Notes a failure that other credentials could resolve.
    pub(super) fn note_rejection(&self, error: &RpcError) {
        let is_rejection = error.code() == codes::UNAUTHENTICATED || matches!(error.failure(), RpcFailure::Tls(_));
        if is_rejection && let Some(cluster) = self.cluster.upgrade() {
            cluster.was_rejected.store(true, Ordering::Relaxed);
        }
    }
}

impl Cluster {
    /// Returns true if a login or a TLS handshake has failed since the last call of this method.
    pub fn take_rejection(&self) -> bool {
        self.context.was_rejected.swap(false, Ordering::Relaxed)
    }

    /// Reads the Secrets and the password file again, for all further connections and logins.
    ///
    /// # Errors
    /// A Secret cannot be read, or is invalid. The previous credentials stay in use.
    pub async fn renew_credentials(&self) -> Result<()> {
        let mut profile = self.profile().clone();
        if let Some(set) = self.profile().statefulset() {
            set.reread_secrets(&mut profile).await?;
        }
        if let Some(password) = read_password_file(&profile)
            && let Some(user) = &mut profile.user
        {
            user.password = password;
        }

        if !profile.tls.in_memory.is_empty() {
            self.context.dialer.tls.adopt_certificates(TlsSetup::new(&profile.tls)?);
        }
        self.context.token.replace_user(profile.user);
        Ok(())
    }
}

/// In a pod, the file is the mount of a Secret.
fn read_password_file(profile: &Profile) -> Option<SecretText> {
    let setting = profile.settings.iter().find(|setting| setting.name == "password_file")?;
    let path = std::path::Path::new(&setting.value);

    // A pipe cannot be read again.
    if !path.is_file() {
        return None;
    }
    read_secret(path).ok().map(SecretText::new)
}
