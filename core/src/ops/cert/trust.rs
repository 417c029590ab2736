//! Refuses to write files with which a TLS connection would fail that works now.
//!
//! etcd reads a certificate and its key for each connection, but its CAs only at startup. So a rotation has this order:
//!
//! | step | refused until |
//! | --- | --- |
//! | a CA file gets the new CA beside the old one | |
//! | a certificate of the new CA replaces an old one | all members and the profile have loaded that CA |
//! | a CA file loses the old CA | no certificate of the old CA is in use |

use etcdsh_client::rpc::CertificateFacts;
use etcdsh_client::signing::{PrivateKey, find_trust_anchor};
use etcdsh_host::tls_files::{FileContent, TlsRole};
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};

use super::files::{ClusterFiles, PlacedFile};
use super::writes::PlannedWrites;
use crate::ops::prelude::*;

/// A file before and after the writes.
struct FileStates<'f> {
    placed: &'f PlacedFile,
    after: Vec<CertificateFacts>,
}

impl FileStates<'_> {
    fn before(&self) -> &[CertificateFacts] {
        &self.placed.file.certificates
    }

    fn is_changed(&self) -> bool {
        self.before() != self.after
    }
}

pub(super) fn parse_certificates(content: Option<&FileContent>) -> Vec<CertificateFacts> {
    content.map(|content| CertificateFacts::parse_pem(&content.to_text())).unwrap_or_default()
}

pub(super) fn is_key_of(key: Option<&FileContent>, certificate: &CertificateFacts) -> bool {
    let keys = key.and_then(|key| PrivateKey::parse_pem(&key.0).ok()).unwrap_or_default();
    keys.iter().any(|key| key.belongs_to(certificate))
}

pub(super) async fn refuse_broken_tls(
    ctx: &CallContext<'_>,
    cluster: &ClusterFiles,
    writes: &PlannedWrites,
) -> Result<Option<StepRefusal>> {
    // A dry run does not predict the edits of a profile.
    let is_compared = |placed: &&PlacedFile| {
        (placed.member.is_some() || !ctx.follows_dry_run) && (placed.file.role.is_leaf() || placed.file.role.is_ca())
    };

    let mut files = Vec::new();
    for placed in cluster.list_files().filter(is_compared) {
        let written = writes.find(&placed.host, &placed.file.path);
        let after = match written {
            Some(write) => parse_certificates(write.content.as_ref()),
            None => placed.file.certificates.clone(),
        };
        if written.is_some() && after.is_empty() {
            let message = format!("{} is in use, and would have no certificate", placed.describe());
            return Ok(Some(refusal(RefusalCode::CertInvalid, message, "first change the setting that names it")));
        }

        if let (Some(key), Some(leaf)) = (&placed.file.key, after.first())
            && (written.is_some() || writes.find(&placed.host, key).is_some())
            && !is_key_of(writes.read(ctx, &placed.host, key).await?.as_ref(), leaf)
        {
            let message = format!("{} would not match its key {}", placed.describe(), escape_word(key));
            return Ok(Some(refusal(RefusalCode::CertInvalid, message, "write a certificate and its key in one call")));
        }
        files.push(FileStates { placed, after });
    }

    let leaves = files.iter().filter(|file| file.placed.file.role.is_leaf());
    let mut pairs =
        leaves.flat_map(|leaf| files.iter().filter(|ca| ca.placed.file.role.is_ca()).map(move |ca| (leaf, ca)));
    Ok(pairs.find_map(|(leaf, ca)| refuse_pair(leaf, ca)).or_else(|| refuse_unread(cluster, &files)))
}

fn refuse_pair(leaf: &FileStates<'_>, ca: &FileStates<'_>) -> Option<StepRefusal> {
    let refuse = |message, remedy: &str| Some(refusal(RefusalCode::CertInvalid, message, remedy));
    let (certificate, file) = (leaf.placed.describe(), ca.placed.describe());
    let was_trusted = find_trust_anchor(leaf.before(), ca.before()).is_some();
    let anchor = find_trust_anchor(&leaf.after, &ca.after);

    if leaf.placed.file.role.is_for_peers() != ca.placed.file.role.is_for_peers() {
        if leaf.placed.file.role == TlsRole::Client && ca.is_changed() && !was_trusted && anchor.is_some() {
            let message = format!("with {file}, clients could connect as members, because the peers have their own CA");
            return refuse(message, "keep separate CAs for peers and clients");
        }
        return None;
    }
    if !was_trusted {
        return None;
    }

    if anchor.is_none() {
        let remedy = if leaf.is_changed() {
            "first add the new CA to all CA files, also to the profile's; the runbook rotate-ca has the steps"
        } else {
            "first replace that certificate with `cert issue`"
        };
        return refuse(format!("no CA in {file} would have signed {certificate}"), remedy);
    }

    let may_be_unloaded = ca.placed.member.is_some() && (ca.placed.file.is_not_loaded || ca.is_changed());
    if may_be_unloaded && anchor != find_trust_anchor(leaf.before(), &ca.after) {
        let message = format!("etcd has not loaded {file} yet, so it would reject {certificate}");
        return refuse(message, "write the CA files first, and run `rolling-restart`");
    }
    None
}

/// The files of another member may depend on a CA that changes.
fn refuse_unread(cluster: &ClusterFiles, files: &[FileStates<'_>]) -> Option<StepRefusal> {
    let changes_ca = |file: &FileStates<'_>| {
        let (before, after) = (file.before(), &file.after);
        if file.placed.file.role.is_ca() {
            before.iter().any(|ca| !after.iter().any(|kept| kept.is_version_of(ca)))
        } else {
            before.first().zip(after.first()).is_some_and(|(old, new)| old.issuer != new.issuer)
        }
    };
    if !files.iter().any(changes_ca) {
        return None;
    }

    let is_unread = |tls: &etcdsh_host::tls_files::TlsFiles| tls.files.iter().any(|file| file.unread.is_some());
    let mut members = cluster.facts.each_member();
    let (unread, _) = members.find(|(_, known)| known.tls_files().is_none_or(is_unread))?;
    let message =
        format!("the TLS files of {} cannot be read, so it may reject the new ones", unread.member.display_name());
    Some(refusal(RefusalCode::CertInvalid, message, "make its host reachable; `cert list` shows the cause"))
}
