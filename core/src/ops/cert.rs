//! The operation `cert list`.

use etcdsh_base::units::escape_text;
use etcdsh_observe::diagnosis::facts::certificates::{CertificateUse, gather_certificates};

use super::prelude::*;

record! {
    /// A certificate.
    pub struct CertificateRow {
        /// The member that presents it, or the endpoint if the members cannot be listed; null for a file of this client.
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
        #[role(Detail)]
        issuer: Option<String>,
        /// Host names and addresses that it is valid for.
        #[role(Detail)]
        names: Vec<String>,
        /// Start of its validity.
        #[role(Detail)]
        valid_from: Option<UtcTimestamp>,
        /// Why the certificate could not be read.
        error: Option<String>,
    }
}

pub(crate) struct CertList;

impl Operation for CertList {
    const SPEC: OperationSpec = OperationSpec {
        name: "cert list",
        summary: "List the certificates of the members and of this client, with their expiry.",
        details: "The certificates of the members are read from their client and peer ports, so they are the ones in use, and not \
                  those on their disks. The first one to expire is listed first. `doctor` warns of an expiry.",
        search: &["certificate", "tls", "expire", "expiry", "x509", "ca"],
        multi_cluster: on_multiple_clusters(ClusterPace::Concurrent, &[]),
        examples: &[example!("List the certificates")],
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<CertificateRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<CertificateRow>> {
        let now = ctx.replay().map_or_else(UtcTimestamp::now, |replay| replay.now());
        let mut rows = Vec::new();
        for (member, usage, read) in gather_certificates(ctx).await? {
            let found = read.as_ref().ok();
            rows.push(CertificateRow {
                member,
                usage,
                expires: found.map(|it| it.not_after),
                remaining: found.map(|it| ElapsedTime(it.not_after.0.saturating_sub(now.0))),
                subject: found.map(|it| escape_text(&it.subject)),
                issuer: found.map(|it| escape_text(&it.issuer)),
                names: found.iter().flat_map(|it| &it.names).map(|name| escape_text(name)).collect(),
                valid_from: found.map(|it| it.not_before),
                error: read.err(),
            });
        }
        rows.sort_by_key(|row| row.expires);
        Ok(rows)
    }
}
