//! Issues certificates with new keys, after the pattern of others.

use etcdsh_client::rpc::CertificateFacts;
use etcdsh_client::signing::{CertificateHolder, RenewalTerms};
use etcdsh_host::tls_files::TlsHost;

use super::error::RenewalError;
use super::files::ClusterFiles;
use super::signer::{BACKDATING, CaKeys, DAY, measure_lifetime};
use crate::ops::prelude::*;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "cert_not_renewable", sent = SendState::Never)]
enum IssueError {
    #[error("the certificate in {file} is self-signed, or was not signed by a CA that a member or the profile trusts")]
    #[help("give the new host its settings and certificates yourself, and omit `--like`")]
    UnknownIssuer { file: String },
    #[error("a certificate like {file} {problem}")]
    #[help("issue it with the tool of your CA, and copy it with `member put-file`")]
    Unverified { file: String, problem: &'static str },
}

pub(in crate::ops) struct CertificateIssuer {
    pub(super) cluster: ClusterFiles,
    pub(super) keys: CaKeys,
}

/// What a new certificate is made from.
pub(super) struct CertificateOrder<'o> {
    pub(super) model: &'o CertificateFacts,
    pub(super) ca: &'o CertificateFacts,
    pub(super) holder: CertificateHolder<'o>,
    pub(super) names: &'o [String],
    /// In nanoseconds.
    pub(super) lifetime: i64,
}

impl CertificateIssuer {
    pub(in crate::ops) async fn open(ctx: &CallContext<'_>, ca_key: Option<&Path>) -> Result<Self> {
        let cluster = Box::pin(ClusterFiles::read(ctx)).await?;
        let keys = CaKeys::read_named(&cluster, ca_key)?;
        Ok(CertificateIssuer { cluster, keys })
    }

    /// Finds the member or the profile that presents the certificate in a file.
    pub(in crate::ops) fn find_user(&self, host: &TlsHost, path: &str) -> Option<&str> {
        let mut leaves = self.cluster.list_files().filter(|placed| placed.file.role.is_leaf());
        let found = leaves.find(|placed| {
            placed.is_at(host, path) || placed.file.link == path && placed.host.machine_name() == host.machine_name()
        })?;
        Some(found.member.as_deref().unwrap_or("the profile"))
    }

    /// Issues a certificate like the one in a file, with the same CA and lifetime.
    pub(in crate::ops) async fn issue_like(
        &mut self,
        ctx: &CallContext<'_>,
        file: String,
        model: &CertificateFacts,
        holder: CertificateHolder<'_>,
        names: &[String],
    ) -> Result<CertificateFacts> {
        let Some(ca) = self.cluster.find_issuer(model) else { return Err(IssueError::UnknownIssuer { file }.into()) };
        let lifetime = measure_lifetime(model).max(365 * DAY);
        self.issue(ctx, file, CertificateOrder { model, ca: &ca, holder, names, lifetime }).await.map_err(advise_on_key)
    }

    /// Issues the certificate for a file. It does not outlive its CA.
    pub(super) async fn issue(
        &mut self,
        ctx: &CallContext<'_>,
        file: String,
        CertificateOrder { model, ca, holder, names, lifetime }: CertificateOrder<'_>,
    ) -> Result<CertificateFacts> {
        let now = self.cluster.facts.now;
        let first_to_expire = self.cluster.find_first_to_expire(ca.clone());
        if first_to_expire.not_after <= now {
            return Err(RenewalError::for_expiry_of(&first_to_expire).into());
        }
        let terms = RenewalTerms {
            not_before: UtcTimestamp(self.cluster.list_clocks().min().unwrap_or(now).0 - BACKDATING),
            not_after: UtcTimestamp(now.0.saturating_add(lifetime)).min(first_to_expire.not_after),
            added_names: names,
        };

        let key = self.keys.find(ctx, &self.cluster, ca).await?;
        let problem = match key.issue_like(model, ca, holder, terms) {
            Some(new) if !new.violates_constraints(ca) => return Ok(new),
            Some(_) => "would have a name that the CA's name constraints forbid",
            None => "cannot be signed and verified",
        };
        Err(IssueError::Unverified { file, problem }.into())
    }
}

fn advise_on_key(error: Error) -> Error {
    if error.code() != etcdsh_base::codes::CA_KEY_UNUSABLE {
        return error;
    }
    let advice = "pass a local file with the key as `--ca-key`; `openssl pkey` decrypts one. If a service such as Vault \
                  has the key, give the new host its settings and certificates yourself, and omit `--like`";
    error.without_own_help().with_help(advice)
}
