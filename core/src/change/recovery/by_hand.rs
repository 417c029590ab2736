//! The plan for members without a host driver, as commands to run on each host.

use crate::observe::state::states::{ClusterDiagnosis, DiagnosedMember, MemberState};
use crate::units::quote_argument;

pub(crate) const CONFIGURE_HOSTS: &str = "configure `hosts` in the profile, and run `cluster recover`";

/// Lists the steps that bring back a quorum.
pub(crate) fn list_quorum_steps(diagnosis: &ClusterDiagnosis<'_>) -> Vec<String> {
    let (responding, silent): (Vec<_>, Vec<_>) = (diagnosis.members.iter().filter(|member| member.is_voter()))
        .partition(|member| member.view.as_ref().is_some_and(|view| view.known_status().is_some()));
    let save = responding.iter().map(|member| {
        let (name, file) = (quote_argument(&member.name), quote_argument(&format!("{}.db", member.name)));
        format!("here, run `snapshot save {file} --member {name}`, and leave {} running", member.name)
    });
    let check = silent.iter().map(|member| {
        format!("on {}, if etcd is not running, run `snapshot verify DATA_DIR` and `wal list DATA_DIR`", member.name)
    });
    let start = format!(
        "if at least {} voters are running or usable, run `systemctl start etcd` on each usable one, first on that with the last \
         term and index, and never on an empty data directory",
        diagnosis.evidence.view.quorum_size()
    );
    let rebuild = "otherwise run `systemctl stop etcd` on every host, and on that with the last term and index, follow \
                   `snapshot restore plan DATA_DIR --skip-hash-check`. That loses the last writes, which only its WAL has, and which \
                   only `cluster recover` with `hosts` keeps";
    save.chain(check).chain([start, rebuild.to_owned()]).collect()
}

/// Lists the steps that repair a member beside a quorum; none if it has a host driver, or needs another repair.
pub(crate) fn list_member_steps(member: &DiagnosedMember<'_>) -> Vec<String> {
    let is_unknown = member.state == MemberState::Unknown;
    let Some(view) = member.view.as_ref().filter(|_| !member.has_host && (is_unknown || member.state.needs_new_data()))
    else {
        return Vec::new();
    };
    let (host, urls) = (&member.name, quote_argument(&member.peer_urls.join(",")));
    let name = if view.member.has_started() { quote_argument(host) } else { "NAME".to_owned() };
    let mut steps = Vec::new();
    if is_unknown {
        steps.push(format!(
            "on {host}, read the log of etcd, and if etcd is not running, run `snapshot verify DATA_DIR`"
        ));
        steps.push(format!(
            "on {host}, unless the data is missing or corrupt, run `systemctl restart etcd`, and go on only if the log shows that it is outdated"
        ));
    }
    steps.extend([
        format!("on {host}, run `systemctl stop etcd` and `mv DATA_DIR/member DATA_DIR/member.old`"),
        format!("here, run `member remove {}`", quote_argument(host)),
        format!("here, run `member add {name} --peer-urls {urls}`"),
        format!("on {host}, start etcd with the settings that this prints"),
    ]);
    steps.extend(member.is_voter().then(|| format!("here, run `member promote {name}`")));
    steps
}
