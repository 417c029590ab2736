//! The procedures of k3s and RKE2, which follow their manuals and k3s's `pkg/etcd`.

use etcdsh_base::units::quote_argument;

use super::RancherProduct;

/// Comes before all other steps. Rancher's agent rewrites the settings, and has its own restore.
pub fn describe_rancher_check(product: RancherProduct) -> String {
    format!(
        "if a server has /etc/rancher/{}/config.yaml.d/50-rancher.yaml, Rancher manages the cluster: stop here, and restore it or \
         replace its nodes in Rancher",
        product.program()
    )
}

pub fn describe_stop(product: RancherProduct) -> &'static str {
    match product {
        RancherProduct::K3s => "run `systemctl stop k3s`",
        // etcd outlives the unit, but containerd does not, so crictl cannot stop it. The pattern spares the etcds of
        // workloads.
        RancherProduct::Rke2 => {
            "run `systemctl stop rke2-server` and `pkill -f '^etcd --config-file=/var/lib/rancher/rke2/'` (and wait until that etcd has exited)"
        }
    }
}

/// A drop-in overrides the main file.
fn describe_config_files(product: RancherProduct) -> String {
    format!("/etc/rancher/{}/config.yaml and the files in config.yaml.d", product.program())
}

/// Comes before a member is removed. A server that learns of its removal gives up its data at its next start.
pub fn describe_join_settings(product: RancherProduct) -> String {
    let port = match product {
        RancherProduct::K3s => 6443,
        RancherProduct::Rke2 => 9345,
    };
    format!(
        "make sure that {} has the server token, and --server https://HEALTHY_SERVER:{port} or the same as `server` (check {}): without \
         that, it starts a new, empty cluster",
        product.program(),
        describe_config_files(product)
    )
}

/// Says how a stopped server that is no member joins. Its local snapshots stay in db/snapshots.
pub(super) fn describe_rejoin(product: RancherProduct) -> String {
    format!(
        "run `mv {directory}/db/etcd {directory}/db/etcd.old-$(date +%s)` and `systemctl start {unit}`, which adds and promotes the member",
        directory = product.server_dir(),
        unit = product.unit()
    )
}

/// Lists the steps that make a new cluster on one server, from its own data or from a snapshot.
pub fn list_reset_steps(product: RancherProduct, server: &str, snapshot: Option<&str>) -> Vec<String> {
    let program = product.program();
    let directory = product.server_dir();

    // A reset refuses to run with `server`, which should not turn out only when all servers are down.
    let mut steps = vec![
        format!(
            "on {server}, remove `server` from {} until the reset has ended, and note the flags and variables of the unit: the reset \
             needs them too, except --server and {}_URL",
            describe_config_files(product),
            program.to_uppercase()
        ),
        format!("on each other server, with {server} as HEALTHY_SERVER, {}", describe_join_settings(product)),
        format!("on every server, {}", describe_stop(product)),
    ];

    let start = format!("on {server}, run `systemctl start {}`", product.unit());
    if let Some(file) = snapshot {
        steps.push(format!(
            "on {server}, run `{program} server --cluster-reset --etcd-s3=false --cluster-reset-restore-path {}`. On a new host, or if the \
             token has changed, add --token with the server token from the time of the snapshot, which was in {directory}/token",
            quote_argument(file)
        ));
        steps.push(format!(
            "{start}. If this or another server logs that files are \"newer than datastore\", move just those files out of \
             {directory}/tls and {directory}/cred, keep them, and repeat the command that has failed"
        ));
    } else {
        steps.push(format!(
            "on {server}, run `cp -a {directory}/db/etcd {directory}/db/etcd.before-reset-$(date +%s)` and \
             `{program} server --cluster-reset`"
        ));
        steps.push(start);
    }

    steps.push(format!("on each other server, one at a time, {}", describe_rejoin(product)));
    steps
}

/// Lists the steps that replace one member, in the order of `cluster recover`.
pub fn suggest_replacement(product: RancherProduct) -> String {
    format!(
        "{}. Otherwise, to replace a member: check with `health` that the other voters have a quorum without it; on its server, {}; \
         there, {}; here, run `member remove MEMBER`; on its server, {}",
        describe_rancher_check(product),
        describe_join_settings(product),
        describe_stop(product),
        describe_rejoin(product)
    )
}

/// Says how to restart and replace the members of k3s, which no driver can do.
pub fn suggest_without_driver() -> String {
    format!(
        "to restart the members, run `can restart MEMBER` and then `systemctl restart k3s`, for one server at a time; as for a \
         replacement, {}",
        suggest_replacement(RancherProduct::K3s)
    )
}
