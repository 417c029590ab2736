//! The steps with which Kubernetes platforms add and retire members. They manage the hosts themselves, and would undo
//! ours.

use etcdsh_base::units::quote_argument;
use etcdsh_client::profile::SetLayout;
use etcdsh_observe::platform::Platform;

use crate::ops::prelude::*;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{platform} manages the hosts of these members, so nothing was changed")]
#[info(code = "managed_by_platform", sent = SendState::Never)]
#[help("{steps}. Then repeat your `profile init` with `--force`")]
struct ManagedByPlatform {
    platform: &'static str,
    steps: String,
}

/// Fails with the platform's own steps for a member that joins, one that retires, or both.
pub(super) fn check_platform(ctx: &CallContext<'_>, joins: bool, retires: Option<&MemberRef>) -> Result<()> {
    let member = retires.map(|member| quote_argument(&member.0)).unwrap_or_default();
    let (platform, join, retire) = match Platform::of_call(ctx) {
        Platform::Plain | Platform::Docker => return Ok(()),
        Platform::StatefulSet => {
            let set = ctx.require_settings()?.statefulset();
            let steps = match set.and_then(|set| set.layout.as_ref()?.as_ref().ok()) {
                Some(layout) => suggest_scaling(layout, joins, retires),
                None => "scale it as docs/guides/statefulset.md shows".to_owned(),
            };
            return Err(ManagedByPlatform { platform: "a StatefulSet", steps }.into());
        }
        Platform::Kubeadm => {
            let join = "on a control plane node, run `kubeadm init phase upload-certs --upload-certs` and `kubeadm token create \
                        --print-join-command --certificate-key KEY`, and run the printed `kubeadm join` on the new node";
            let retire = format!(
                "if `can remove {member}` agrees, run `kubectl drain NODE --ignore-daemonsets`, then on that node `kubeadm reset`, \
                 which removes the member and deletes its data, and `kubectl delete node NODE`"
            );
            ("kubeadm", join.to_owned(), retire)
        }
        Platform::Rancher(product) => {
            let name = product.name();
            let join =
                format!("install {name} on the new host, with the server token and the --server of a healthy one");
            let retire = format!(
                "if `can remove {member}` agrees, run `kubectl drain NODE --ignore-daemonsets` and `kubectl delete node NODE`, and \
                 uninstall {name} there"
            );
            (name, join, retire)
        }
    };

    let steps = match retires {
        None => join,
        Some(_) if joins => format!("{join}; afterwards, {retire}"),
        Some(_) => retire,
    };
    Err(ManagedByPlatform { platform, steps }.into())
}

fn suggest_scaling(layout: &SetLayout, joins: bool, retires: Option<&MemberRef>) -> String {
    let replicas = layout.replicas;
    if replicas == 0 {
        return layout.suggest_scaling_back();
    }

    match retires {
        None => format!(
            "run {}, and `cluster recover --rejoin {}`",
            layout.format_scale(replicas + 1),
            layout.name_pod(replicas + 1)
        ),
        Some(member) if joins => format!(
            "a pod keeps its name on another node: run `kubectl cordon NODE` and `member remove {0}`, delete the pod with its claim, \
             and run `cluster recover --rejoin {0}`",
            quote_argument(&member.0)
        ),
        Some(_) => format!(
            "only the last pod can go: run `member remove {}`. If that succeeds, run {}, and delete the claim that `doctor` then names",
            layout.name_pod(replicas),
            layout.format_scale(replicas - 1)
        ),
    }
}
