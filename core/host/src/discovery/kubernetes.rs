//! The etcds of Kubernetes distributions: the static pods of kubeadm and RKE2, and the one that k3s embeds.
//!
//! A static pod is read from its manifest even while it runs, because another pod can imitate its process.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;

use super::files::{FileView, NodeAccess};
use super::processes::list_running;
use super::units::{find_etcd_arguments, read_unit};
use super::{EtcdStarter, FoundEtcd, NodeEtcds};
use crate::drivers::static_pod::{EtcdMounts, PARKED};
use crate::machine::split_path;
use crate::settings::manifest::Manifest;
use crate::settings::{EtcdSettings, file_name};

const KUBEADM_MANIFESTS: &str = "/etc/kubernetes/manifests";
const K3S_UNIT: &str = "k3s.service";
const KUBELET_CONFIG: &str = "/var/lib/kubelet/config.yaml";

pub(super) async fn add_etcds(ctx: &CallerContext<'_>, node: &NodeAccess, found: &mut NodeEtcds) -> Result<()> {
    let kubelet = read_kubelet_settings(ctx, node).await?;
    let file_check = kubelet.get("file-check-frequency").or(kubelet.get("fileCheckFrequency"));
    // kubeadm writes 0s for the default.
    let file_check = file_check.filter(|span| *span != "0s");

    let rke2 = format!("{}/agent/pod-manifests", find_rancher_dir(ctx, node, "rke2", "rke2-server.service").await?);
    let mut directories = vec![KUBEADM_MANIFESTS, &rke2];
    if let Some(own) = kubelet.find_dir("pod-manifest-path").or(kubelet.find_dir("staticPodPath")) {
        directories.retain(|known| *known != own);
        directories.insert(0, own);
    }
    for directory in directories {
        add_static_pods(ctx, node, directory, file_check, found).await?;
    }

    add_k3s(ctx, node, found).await
}

async fn add_k3s(ctx: &CallerContext<'_>, node: &NodeAccess, found: &mut NodeEtcds) -> Result<()> {
    let config = format!("{}/server/db/etcd/config", find_rancher_dir(ctx, node, "k3s", K3S_UNIT).await?);
    if node.list_root_files(ctx, &config).await?.is_empty() {
        return note_denial(ctx, node, &config, found).await;
    }

    let settings = EtcdSettings::new(&["--config-file", &config], &[]);
    let has_unit = read_unit(ctx, node, K3S_UNIT).await?.get("LoadState") == "loaded";
    let starter = EtcdStarter::K3s { unit: has_unit.then(|| K3S_UNIT.to_owned()) };
    found.etcds.push(FoundEtcd::read(ctx, node, starter, settings, FileView::default()).await?);
    Ok(())
}

/// Remembers the first path that this user cannot read.
async fn note_denial(ctx: &CallerContext<'_>, node: &NodeAccess, path: &str, found: &mut NodeEtcds) -> Result<()> {
    let denial = node.find_denial(ctx, path).await?;
    if found.denied.is_none() {
        found.denied = denial;
    }
    Ok(())
}

async fn add_static_pods(
    ctx: &CallerContext<'_>,
    node: &NodeAccess,
    directory: &str,
    file_check: Option<&str>,
    found: &mut NodeEtcds,
) -> Result<()> {
    note_denial(ctx, node, directory, found).await?;
    let mut files = node.list_root_files(ctx, directory).await?;
    files.extend(node.list_root_files(ctx, &format!("{}/{PARKED}", split_path(directory).0)).await?);

    for file in &files {
        let is_backup = file.contains(".before-") || file.contains(".older-");
        if is_backup {
            continue;
        }
        if file_name(file).contains("etcd") {
            note_denial(ctx, node, file, found).await?;
        }

        let Ok(text) = node.read_file(ctx, file).await? else { continue };
        let Some((settings, view)) = parse_pod(&text) else { continue };
        let manifest = format!("{directory}/{}", file_name(file));
        let starter = EtcdStarter::StaticPod { manifest, file_check: file_check.map(str::to_owned) };
        let etcd = FoundEtcd::read(ctx, node, starter, settings, view).await?;

        let is_copy = |known: &FoundEtcd| {
            let is_pod_with_same_data =
                matches!(known.starter, EtcdStarter::StaticPod { .. }) && known.has_same_data(&etcd);
            known.starter == etcd.starter || is_pod_with_same_data
        };
        if !found.etcds.iter().any(is_copy) {
            found.etcds.push(etcd);
        }
    }
    Ok(())
}

fn parse_pod(manifest: &str) -> Option<(EtcdSettings, FileView)> {
    let manifest = Manifest::parse(manifest).ok()?;
    let words = manifest.words();
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    let settings = EtcdSettings::new(find_etcd_arguments(&words)?, &manifest.variables()).with_last_flags();
    let mounts = EtcdMounts::of(&manifest).into_paths();
    Some((settings, FileView { mounts, ..FileView::default() }))
}

/// Reads the kubelet's flags, followed by its config file. They have the same syntax as those of etcd.
async fn read_kubelet_settings(ctx: &CallerContext<'_>, node: &NodeAccess) -> Result<EtcdSettings> {
    let mut settings = EtcdSettings::default();
    if let Some(process) = list_running(ctx, node, "kubelet").await?.iter().find(|process| process.is_callers) {
        settings = process.read_setup(ctx, node).await?.unwrap_or_default().0;
    }

    let file = read_yaml(ctx, node, settings.find_dir("config").unwrap_or(KUBELET_CONFIG)).await?;
    settings.all.extend(file.all);
    Ok(settings)
}

/// Returns the data directory of k3s or RKE2.
async fn find_rancher_dir(ctx: &CallerContext<'_>, node: &NodeAccess, product: &str, unit: &str) -> Result<String> {
    let mut settings = EtcdSettings::new(&read_unit(ctx, node, unit).await?.command_line(), &[]);

    let config = format!("/etc/rancher/{product}/config.yaml");
    let mut drop_ins = node.list_root_files(ctx, &format!("{config}.d")).await?;
    drop_ins.sort();
    for file in drop_ins.iter().rev().chain([&config]) {
        settings.all.extend(read_yaml(ctx, node, file).await?.all);
    }

    let own = settings.find_dir("d").or(settings.find_dir("data-dir"));
    Ok(own.map_or_else(|| format!("/var/lib/rancher/{product}"), str::to_owned))
}

async fn read_yaml(ctx: &CallerContext<'_>, node: &NodeAccess, path: &str) -> Result<EtcdSettings> {
    Ok(EtcdSettings::parse_config_file(&node.query(ctx, &["cat", "--", path]).await?).unwrap_or_default())
}
