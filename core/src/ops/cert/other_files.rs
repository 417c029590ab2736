//! Names the certificates on the members' hosts that a renewal leaves as they are. Installers put copies and client
//! certificates there, which still expire on the old date.

use std::collections::BTreeMap;

use etcdsh_base::units::format_minutes;
use etcdsh_client::rpc::CertificateFacts;
use itertools::Itertools;

use super::files::ClusterFiles;
use crate::ops::prelude::*;

/// More files than this whose names begin alike are shown as a pattern.
const MAX_SIMILAR_FILES: usize = 3;

/// Returns a line for each group of hosts that have the same files.
pub(super) async fn describe_other_files(ctx: &CallContext<'_>, cluster: &ClusterFiles) -> Vec<String> {
    let of_members = || cluster.replaced.iter().filter(|placed| placed.member.is_some());
    let mut hosts_by_files: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for host in of_members().map(|placed| &placed.host).unique_by(|host| host.machine_name()) {
        let on_host = of_members().filter(|placed| placed.host.machine_name() == host.machine_name());
        let paths: Vec<_> = on_host.map(|placed| placed.file.path.as_str()).collect();

        // A failed search must not prevent the renewal, whose result mentions other clients in any case.
        let mut found = host.find_certificates_near(ctx, &paths).await.unwrap_or_default();
        found.retain(|path, _| !cluster.files.iter().any(|placed| placed.is_at(host, path)));
        found.retain(|_, certificate| is_left_behind(cluster, certificate));

        if let Some(expiry) = found.values().map(|certificate| certificate.not_after).min() {
            let files = format!("{} (first expiry {})", abridge_paths(found.keys()), format_minutes(expiry.0));
            hosts_by_files.entry(files).or_default().push(host.machine_name());
        }
    }

    hosts_by_files.iter().map(|(files, hosts)| format!("Not renewed on {}: {files}.", hosts.join(", "))).collect()
}

/// Returns true for a certificate from one of the cluster's CAs, and for an older version of such a CA.
fn is_left_behind(cluster: &ClusterFiles, certificate: &CertificateFacts) -> bool {
    let versions = cluster.list_cas().filter(|ca| ca.is_version_of(certificate));
    match versions.map(|ca| ca.not_after).max() {
        Some(latest) => certificate.not_after < latest,
        None => cluster.find_issuer(certificate).is_some(),
    }
}

/// Joins paths. Kubespray has a file such as `node-NAME.pem` for each of hundreds of nodes.
fn abridge_paths<'p>(paths: impl Iterator<Item = &'p String>) -> String {
    let mut by_pattern: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for path in paths {
        let (directory, name) = path.rsplit_once('/').unwrap_or_default();
        let start = name.split_inclusive('-').next().unwrap_or_default();
        by_pattern.entry(format!("{directory}/{start}*")).or_default().push(path);
    }

    let mut parts = Vec::new();
    for (pattern, similar) in by_pattern {
        parts.push(if similar.len() > MAX_SIMILAR_FILES { pattern } else { similar.join(", ") });
    }
    escape_word(&parts.join(", "))
}
