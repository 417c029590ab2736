//! The parameters for which null means "omitted". A new line here must not let an unset variable widen a change.

use std::collections::BTreeMap;

use etcdsh_base::args::Args;
use etcdsh_client::profile::ConnectionSettings;
use etcdsh_observe::call::spec::OperationEffect;
use itertools::Itertools;

use crate::catalogue::CATALOGUE;

/// The two options that every change has.
const COMMON: [&str; 2] = ["allow", "wait"];

#[test]
fn null_is_omitted_only_where_it_is_declared() {
    let mut declared: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for entry in CATALOGUE {
        let owner = if entry.spec.effect == OperationEffect::Reads { "(reads)" } else { entry.spec.name };
        let params = entry.all_params().filter(|param| entry.param_list.is_omitted_by_null(param));
        declared.entry(owner).or_default().extend(params.map(|param| param.name).filter(|name| !COMMON.contains(name)));

        let settings = ConnectionSettings::PARAMS.iter().filter(|param| entry.param_list.is_omitted_by_null(param));
        declared.entry("(connection)").or_default().extend(settings.map(|param| param.name));
    }

    declared.retain(|_, names| !names.is_empty());
    let mut lines =
        declared.iter().map(|(owner, names)| format!("{owner}: {}", names.iter().sorted().dedup().join(" ")));
    insta::assert_snapshot!(lines.join("\n"), @r"
    (connection): connect_timeout timeout
    (reads): at by depth duration idle ignore limit lines namespace pattern revision revision_a revision_b sample separator since version
    alarm disarm: quota
    backup follow: base_every duration max_lag merge_every
    cluster recover: etcd
    compact: at revision
    data-dir repair: at etcd revision
    defrag: quota
    member add: ssh
    restore cluster: at bump_revision cluster dry_run fall_back identity initial_cluster initial_cluster_token live reset_root_password revision rewrite scrub_alarms scrub_auth skip_hash_check target_version yes
    rolling-restart: settle
    sandbox restart: etcd
    sandbox start: etcd
    setting set: settle
    setting unset: settle
    snapshot drill: at etcd revision
    snapshot restore: at revision
    snapshot restore plan: at revision
    space recover: at quota revision
    undelete: at revision
    ");
}
