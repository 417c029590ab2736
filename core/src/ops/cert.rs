//! The operations on certificates. `cert list` is in this file.

mod authority;
mod error;
pub(super) mod files;
pub(crate) mod issue;
pub(super) mod issuer;
mod other_files;
pub(crate) mod renew;
mod signer;
pub(super) mod undo;
pub(super) mod writes;

use etcdsh_base::units::escape_text;
use etcdsh_observe::diagnosis::checks::check_tls;
use etcdsh_observe::diagnosis::facts::certificates::{CertificateUse, FoundCertificate, gather_certificates};

use super::prelude::*;

record! {
    /// A certificate.
    pub struct CertificateRow {
        /// The member that has it, or the endpoint if the members cannot be listed; null for a CA and for this client.
        member: Option<String>,
        /// What it is used for.
        usage: CertificateUse,
        /// Expiry time.
        expires: Option<UtcTimestamp>,
        /// Time until the expiry; negative if it has expired.
        remaining: Option<ElapsedTime>,
        /// Subject.
        subject: Option<String>,
        /// Issuer.
        issuer: Option<String>,
        /// Host names and addresses that it is valid for.
        #[role(Detail)]
        names: Vec<String>,
        /// Start of its validity.
        #[role(Detail)]
        valid_from: Option<UtcTimestamp>,
        /// Why the certificate could not be read.
        error: Option<String>,
        /// Path of its file; null if only a port presents it.
        #[role(Detail)]
        file: Option<String>,
    }
}

pub(crate) struct CertList;

impl Operation for CertList {
    const SPEC: OperationSpec = OperationSpec {
        name: "cert list",
        summary: "List the certificates, and show when they expire.",
        details: "The certificates of the members are read from their client and peer ports. With `hosts` in the \
                  profile, their files are read too, even if no member responds, and other faults in those files are \
                  shown as warnings. The first certificate to expire is listed first. To renew the certificates, run \
                  `cert renew`.",
        runs_after_expiry: true,
        search: &["certificate", "tls", "expire", "expiry", "x509", "ca", "expiration", "ssl"],
        multi_cluster: on_multiple_clusters(ClusterPace::Concurrent, &[]),
        read_only_hosts: HostReading::Always,
        row_noun: "certificates",
        examples: &[example!("List the certificates")],
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<CertificateRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<CertificateRow>> {
        let now = ctx.replay().map_or_else(UtcTimestamp::now, |replay| replay.now());
        let (certificates, facts) = gather_certificates(ctx).await?;

        // The rows have the dates.
        for found in check_tls(&facts).iter().filter(|found| !found.code.word().ends_with("_expiring")) {
            let member = found.member.as_ref().map(|name| format!("{name}: ")).unwrap_or_default();
            ctx.warn(format!("{member}{}; {}", found.message, found.remedy));
        }

        let mut rows = Vec::new();
        for FoundCertificate { member, usage, certificate: read, file } in certificates {
            let found = read.as_ref().ok();
            rows.push(CertificateRow {
                member,
                usage,
                expires: found.map(|certificate| certificate.not_after),
                remaining: found.map(|certificate| ElapsedTime(certificate.not_after.0.saturating_sub(now.0))),
                subject: found.map(|certificate| escape_text(&certificate.subject)),
                issuer: found.map(|certificate| escape_text(&certificate.issuer)),
                names: found.iter().flat_map(|certificate| &certificate.names).map(|name| escape_text(name)).collect(),
                valid_from: found.map(|certificate| certificate.not_before),
                error: read.err(),
                file: file.as_deref().map(escape_text),
            });
        }

        rows.sort_by_key(|row| row.expires);
        Ok(rows)
    }
}
