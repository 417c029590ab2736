//! Decides which certificates are due, and signs them again. The CA keys exist only in memory.

use etcdsh_base::units::format_minutes;
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_client::signing::{PrivateKey, RenewalTerms};
use etcdsh_host::tls_files::{TlsOwner, TlsRole};
use zeroize::Zeroizing;

use super::error::RenewalError;
use super::files::{ClusterFiles, PlacedFile};
use super::renew::Args;
use crate::ops::prelude::*;

pub(super) const DAY: i64 = 86_400_000_000_000;
/// A certificate starts this much earlier, for clients whose clock is behind.
pub(super) const BACKDATING: i64 = 300_000_000_000;
/// With `--members`, the files of the profile are renewed only this close to their expiry.
const PROFILE_WITHIN: ElapsedTime = ElapsedTime(30 * DAY);

pub(super) struct CertificateSigner<'s> {
    ctx: &'s CallContext<'s>,
    args: &'s Args,
    cluster: &'s mut ClusterFiles,
    /// The fingerprints of the certificates that an interrupted run has made.
    resumed: Vec<String>,
    keys: CaKeys,
    /// Each old certificate with the new one, so that copies stay equal.
    renewed: Vec<(CertificateFacts, CertificateFacts)>,
    /// Set if the expiry of a CA has limited a certificate.
    limit: Option<RenewalError>,
}

impl<'s> CertificateSigner<'s> {
    pub(super) fn new(
        ctx: &'s CallContext<'s>,
        args: &'s Args,
        cluster: &'s mut ClusterFiles,
        resumed: Vec<String>,
    ) -> Self {
        CertificateSigner { ctx, args, cluster, resumed, keys: CaKeys::default(), renewed: Vec::new(), limit: None }
    }

    /// Plans the replacements in the files of these members and of the profile.
    pub(super) async fn plan_renewals(mut self, members: &[String]) -> Result<()> {
        let is_selected = |placed: &PlacedFile| placed.member.as_ref().is_none_or(|name| members.contains(name));
        // Any member's list may revoke a certificate.
        let is_list = |placed: &PlacedFile| matches!(placed.file.role, TlsRole::ClientCrl | TlsRole::PeerCrl);
        let mut files: Vec<_> =
            self.cluster.list_files().filter(|placed| is_selected(placed) || is_list(placed)).cloned().collect();

        for PlacedFile { member, file, .. } in &files {
            if let Some(why) = file.unread.as_ref().or(file.fault.as_ref())
                && file.certificates.is_empty()
            {
                let place = member.as_deref().map_or_else(|| "the profile".to_owned(), escape_word);
                return Err(RenewalError::Unread { place, why: why.clone() }.into());
            }
        }

        self.keys = CaKeys::read_named(self.cluster, self.args.ca_key.as_deref())?;
        if self.args.ca {
            self.extend_cas(&files).await?;
        }

        files.retain(|placed| placed.file.role.is_leaf());
        for file in &files {
            self.renew_leaf(file).await?;
        }

        match self.limit {
            // A timer must not report success while the expiry comes closer.
            Some(limit) if self.cluster.steps.is_empty() => return Err(limit.into()),
            Some(limit) => self.ctx.warn(format!("{limit}; {}", limit.help().unwrap_or_default())),
            None => {}
        }
        Ok(())
    }

    fn is_due(&self, file: &PlacedFile, certificate: &CertificateFacts) -> bool {
        let now = self.cluster.facts.now;
        if !certificate.is_valid_at(now) {
            return true;
        }

        // The interrupted run may be long ago.
        let is_young = now.0 - certificate.not_before.0 < certificate.not_after.0 - now.0;
        if is_young && self.resumed.contains(&certificate.fingerprint()) {
            return false;
        }

        let is_left_out = file.member.is_none() && self.args.members.is_some();
        let within = match self.args.within {
            Some(within) => within,
            None if is_left_out => PROFILE_WITHIN,
            None => return true,
        };
        certificate.not_after.0 <= now.0.saturating_add(within.0)
    }

    async fn extend_cas(&mut self, files: &[PlacedFile]) -> Result<()> {
        let leaves = files
            .iter()
            .filter(|placed| placed.file.role.is_leaf())
            .filter_map(|placed| placed.file.certificates.first());
        let mut issuers: Vec<_> = leaves.filter_map(|leaf| self.cluster.find_issuer(leaf)).collect();
        issuers.sort_by_cached_key(CertificateFacts::fingerprint);
        issuers.dedup();

        for newest in &issuers {
            for file in files {
                let versions = file.file.certificates.iter().filter(|certificate| certificate.is_version_of(newest));
                let Some(old) = versions.max_by_key(|version| version.not_after) else { continue };
                if !self.is_due(file, old) {
                    continue;
                }
                self.check_extensible(newest)?;
                self.check_replaceable(file, old)?;

                // Another host may have the extended CA already.
                let new = if self.is_due(file, newest) {
                    let lifetime =
                        measure_lifetime(newest).max(3650 * DAY).max(self.args.valid_for.unwrap_or_default().0);
                    self.sign(file, newest, newest, self.build_terms(lifetime, &[])).await?
                } else {
                    newest.clone()
                };
                self.cluster.replace(file, old, &new, format!("the CA {}", describe_dates(old, &new)));
                self.cluster.has_gain = true;
            }
        }
        Ok(())
    }

    fn check_extensible(&self, ca: &CertificateFacts) -> Result<(), RenewalError> {
        let others = self.cluster.files.iter().filter(|placed| placed.file.role == TlsRole::Kubernetes);
        if ca.common_name().as_deref() == Some("kubernetes")
            || others.flat_map(|placed| &placed.file.certificates).any(|certificate| certificate.is_signed_by(ca))
        {
            return Err(RenewalError::SharedCa { ca: escape_word(&ca.subject) });
        }
        if ca.issuer != ca.subject {
            return Err(RenewalError::IntermediateCa { ca: escape_word(&ca.subject) });
        }
        Ok(())
    }

    fn check_replaceable(&self, file: &PlacedFile, old: &CertificateFacts) -> Result<(), RenewalError> {
        if let Some(owner) = TlsOwner::from_path(&file.file.path) {
            return Err(RenewalError::Managed { owner });
        }
        if file.file.is_mount {
            return Err(RenewalError::Mounted { file: file.describe() });
        }
        if self.cluster.list_files().filter_map(|placed| placed.file.revoked.as_ref()).any(|list| list.contains(old)) {
            return Err(RenewalError::Revoked { file: file.describe() });
        }
        Ok(())
    }

    async fn renew_leaf(&mut self, file: &PlacedFile) -> Result<()> {
        let Some(old) = file.file.certificates.first() else { return Ok(()) };

        // etcd checks the source address of a peer only against a certificate that has names.
        let takes_names = matches!(file.file.role, TlsRole::Server | TlsRole::Peer)
            || file.file.role == TlsRole::PeerClient && !old.names.is_empty();
        let mut names = self.args.add_san.clone();
        names.retain(|name| takes_names && !old.names.iter().any(|known| known.eq_ignore_ascii_case(name)));

        if names.is_empty() && !self.is_due(file, old) {
            // A certificate expires with its CA, whatever its own date is.
            let due = self.cluster.facts.now.0.saturating_add(self.args.within.unwrap_or_default().0);
            if let Some(ca) = self.cluster.find_limiting_ca(old)
                && ca.not_after.0 <= due
            {
                self.limit = Some(RenewalError::for_expiry_of(&ca));
            }
            return Ok(());
        }

        self.check_replaceable(file, old)?;
        let ca = self.cluster.find_issuer(old).ok_or_else(|| RenewalError::UnknownIssuer { file: file.describe() })?;
        let lifetime = self.args.valid_for.map_or(measure_lifetime(old).max(365 * DAY), |span| span.0);
        let mut terms = self.build_terms(lifetime, &names);

        let first_to_expire = self.cluster.find_limiting_ca(old).unwrap_or(ca.clone());
        let mut gains_nothing = false;
        if first_to_expire.not_after < terms.not_after {
            let now = self.cluster.facts.now;
            terms.not_after = first_to_expire.not_after;
            let limit = RenewalError::for_expiry_of(&first_to_expire);
            if terms.not_after <= now {
                return Err(limit.into());
            }

            gains_nothing = names.is_empty() && old.is_valid_at(now) && terms.not_after <= old.not_after;
            let is_skipped = gains_nothing && self.args.within.is_some();
            let needs_new_ca = is_skipped || gains_nothing && !self.args.ca;
            if needs_new_ca || self.args.valid_for.is_some() || terms.not_after.0 - now.0 < 365 * DAY {
                self.limit = Some(limit);
            }
            if is_skipped {
                return Ok(());
            }
        }

        let new = self.sign(file, old, &ca, terms).await?;
        let added = if names.is_empty() { String::new() } else { format!("; it gets the names {}", names.join(", ")) };
        self.cluster.replace(file, old, &new, format!("the certificate {}{added}", describe_dates(old, &new)));
        self.cluster.has_gain |= !gains_nothing;
        Ok(())
    }

    fn build_terms<'n>(&self, lifetime: i64, added_names: &'n [String]) -> RenewalTerms<'n> {
        let now = self.cluster.facts.now;
        let not_before = UtcTimestamp(self.cluster.list_clocks().min().unwrap_or(now).0 - BACKDATING);
        RenewalTerms { not_before, not_after: UtcTimestamp(now.0.saturating_add(lifetime)), added_names }
    }

    async fn sign(
        &mut self,
        file: &PlacedFile,
        old: &CertificateFacts,
        ca: &CertificateFacts,
        terms: RenewalTerms<'_>,
    ) -> Result<CertificateFacts> {
        if let Some((_, new)) = self.renewed.iter().find(|(known, _)| known == old) {
            return Ok(new.clone());
        }

        let unverified = |problem| RenewalError::Unverified { file: file.describe(), problem };
        let Some(new) = self.keys.find(self.ctx, self.cluster, ca).await?.renew(old, ca, terms) else {
            return Err(unverified("cannot be signed and verified").into());
        };
        if !self.cluster.list_clocks().all(|now| new.is_valid_at(now)) {
            return Err(unverified("would have expired by the clock of a host").into());
        }
        if !terms.added_names.is_empty() && new.violates_constraints(ca) {
            return Err(unverified("would have a name that the CA's name constraints forbid").into());
        }

        self.renewed.push((old.clone(), new.clone()));
        Ok(new)
    }
}

/// The keys of the CAs that were found so far.
#[derive(Default)]
pub(super) struct CaKeys(Vec<PrivateKey>);

impl CaKeys {
    pub(super) fn with_key(key: PrivateKey) -> Self {
        CaKeys(vec![key])
    }

    /// Begins with the keys in a local file, if the user has named one.
    pub(super) fn read_named(cluster: &ClusterFiles, path: Option<&Path>) -> Result<Self, RenewalError> {
        let Some(path) = path else { return Ok(CaKeys::default()) };
        let problem = match std::fs::read(path).map(|bytes| PrivateKey::parse_pem(&Zeroizing::new(bytes))) {
            Ok(Ok(keys)) if cluster.list_cas().any(|ca| keys.iter().any(|key| key.belongs_to(ca))) => {
                return Ok(CaKeys(keys));
            }
            Ok(Ok(_)) => "is not the key of any CA of this cluster".to_owned(),
            Ok(Err(problem)) => problem.to_string(),
            Err(error) => format!("cannot be read: {error}"),
        };
        Err(RenewalError::KeyUnusable { path: escape_word(&path.to_string_lossy()), problem })
    }

    /// Finds the key of a CA beside any certificate with that key. One host is enough, and this one is tried first.
    pub(super) async fn find(
        &mut self,
        ctx: &CallContext<'_>,
        cluster: &ClusterFiles,
        ca: &CertificateFacts,
    ) -> Result<PrivateKey> {
        if let Some(key) = self.0.iter().find(|key| key.belongs_to(ca)) {
            return Ok(key.clone());
        }

        let has_ca = |placed: &&PlacedFile| {
            placed.file.role.is_ca() && placed.file.certificates.iter().any(|certificate| certificate.has_key_of(ca))
        };
        let copies: Vec<_> = cluster.list_files().filter(has_ca).cloned().collect();

        let mut details = String::new();
        for PlacedFile { host, file, .. } in copies.iter().rev() {
            for path in host.list_key_files(ctx, file).await? {
                let problem = match &host.read_keys(ctx, &path).await {
                    Ok(Ok(keys)) if let Some(key) = keys.iter().find(|key| key.belongs_to(ca)) => {
                        self.0.push(key.clone());
                        return Ok(key.clone());
                    }
                    Ok(Ok(_)) => "is another key".to_owned(),
                    Ok(Err(problem)) => problem.to_string(),
                    Err(error) => format!("cannot be read: {}", error.to_single_line()),
                };
                details = format!(": {} on {} {problem}", escape_word(&path), host.machine_name());
            }
        }
        Err(RenewalError::KeyMissing { ca: escape_word(&ca.subject), details }.into())
    }
}

/// Returns whole days, so that the backdating does not add up.
pub(super) fn measure_lifetime(certificate: &CertificateFacts) -> i64 {
    certificate.not_after.0.saturating_sub(certificate.not_before.0) / DAY * DAY
}

pub(super) fn describe_dates(old: &CertificateFacts, new: &CertificateFacts) -> String {
    format!("will expire on {} instead of {}", format_minutes(new.not_after.0), format_minutes(old.not_after.0))
}
