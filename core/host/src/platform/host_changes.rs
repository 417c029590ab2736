//! The steps with which Kubernetes platforms add and retire members. They manage the hosts themselves, and would undo
//! ours.

use etcdsh_base::error::{ErrorInfo, Result, SendState};
use etcdsh_base::member::MemberRef;
use etcdsh_base::units::quote_argument;
use etcdsh_client::profile::{Profile, SetLayout};

use super::Platform;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{platform} manages the hosts of these members, so nothing was changed")]
#[info(code = "managed_by_platform", sent = SendState::Never)]
#[help("{steps}. Then repeat your `profile init` with `--force`")]
struct ManagedByPlatform {
    platform: &'static str,
    steps: String,
}

/// What happens to the hosts of a cluster.
#[derive(Clone, Copy)]
pub enum HostChange<'m> {
    Join,
    Retire(&'m MemberRef),
    /// A new host joins, and that of this member retires.
    Move(&'m MemberRef),
}

impl HostChange<'_> {
    /// Fails with the platform's own steps if it manages the hosts.
    pub fn check_platform(self, profile: &Profile) -> Result<()> {
        let member = match self {
            Self::Join => String::new(),
            Self::Retire(member) | Self::Move(member) => quote_argument(&member.0),
        };

        let (platform, join, retire) = match Platform::from_profile(profile) {
            Platform::Plain | Platform::Docker => return Ok(()),
            Platform::StatefulSet => {
                let set = profile.statefulset();
                let steps = match set.and_then(|set| set.layout.as_ref()?.as_ref().ok()) {
                    Some(layout) => suggest_scaling(layout, self),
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
                    "if `member remove {member} --dry-run --allow process_runs` passes, run `kubectl drain NODE --ignore-daemonsets` and \
                     `kubectl delete node NODE`, and uninstall {name} there"
                );
                (name, join, retire)
            }
        };

        let steps = match self {
            Self::Join => join,
            Self::Move(_) => format!("{join}; afterwards, {retire}"),
            Self::Retire(_) => retire,
        };
        Err(ManagedByPlatform { platform, steps }.into())
    }
}

fn suggest_scaling(layout: &SetLayout, change: HostChange<'_>) -> String {
    let replicas = layout.replicas;
    if replicas == 0 {
        return layout.suggest_scaling_back();
    }

    match change {
        HostChange::Join => format!(
            "run {}, and `cluster recover --rejoin {}`",
            layout.format_scale(replicas + 1),
            layout.name_pod(replicas + 1)
        ),
        HostChange::Move(member) => format!(
            "a pod keeps its name on another node: run `kubectl cordon NODE` and `member remove {0}`, delete the pod with its claim, \
             and run `cluster recover --rejoin {0}`",
            quote_argument(&member.0)
        ),
        HostChange::Retire(_) => format!(
            "only the last pod can go: run `member remove {}`. If that succeeds, run {}, and delete the claim that `doctor` then names",
            layout.name_pod(replicas),
            layout.format_scale(replicas - 1)
        ),
    }
}
