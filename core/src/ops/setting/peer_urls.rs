//! Keeps the member list and the profile in step with the peer URLs in a member's settings.

use etcdsh_base::endpoint::{Endpoint, parse_peer_urls};
use etcdsh_change::PlanStep;
use etcdsh_change::actions::change_settings::{MemberEdit, PeerUrlChange};
use etcdsh_change::actions::{AdoptPeerUrls, RecordPeerUrls, UpdatePeerUrls};
use etcdsh_host::{EtcdSettings, SettingEdit, correct_listeners};
use etcdsh_observe::prediction::predict_settings;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::state::gather::probe_peer;
use etcdsh_observe::view::same_urls;

use super::rollout::find_host;
use crate::ops::prelude::*;

pub(super) const LISTENERS: &str = "listen-peer-urls";
pub(super) const ADVERTISED: &str = "initial-advertise-peer-urls";

/// Returns what the edits of a member mean for the member list.
pub(super) fn find_url_change(member: &Member, edits: &[SettingEdit]) -> Result<Option<PeerUrlChange>> {
    let Some(value) = edits.iter().find(|edit| edit.name == ADVERTISED).and_then(|edit| edit.value.clone()) else {
        return Ok(None);
    };
    let new = parse_peer_urls(&[value]).map_err(|bad| bad.for_argument("settings"))?;
    Ok(Some(PeerUrlChange { old: member.peer_urls.clone(), new }))
}

/// Refuses settings with which the others could not connect to a member. It would still serve, over the connections that
/// it opens itself, so no check of its restart would notice.
pub(super) async fn refuse_unreachable(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    edit: &MemberEdit,
    settings: &EtcdSettings,
) -> Option<StepRefusal> {
    edit.find_value(LISTENERS).or(edit.find_value(ADVERTISED))?;
    let member = &view.get(edit.restart.id)?.member;
    let name = member.display_name();
    let urls = Endpoint::parse_list(edit.peer_urls.as_ref().map_or(&member.peer_urls, |urls| &urls.new), false).ok()?;

    let listeners = settings.find_setting(LISTENERS).map_or("http://localhost:2380", |setting| &setting.value);
    if let Some(url) = urls.iter().find(|url| !may_listen_at(listeners, url)) {
        let message = format!("{name} would have the peer URL {url}, but listen at {}", escape_word(listeners));
        let remedy = format!("set {LISTENERS} and {ADVERTISED} together, with the same scheme and port");
        return Some(refusal(RefusalCode::SettingInvalid, message, remedy));
    }

    if !urls.iter().any(Endpoint::uses_tls) {
        return None;
    }
    for other in view.members.iter().filter(|other| other.member.id != member.id) {
        if lacks_peer_tls(ctx, &other.member.name).await {
            let message =
                format!("{} has no peer certificate, so it cannot connect to {name}", other.member.display_name());
            let remedy = "first give all members peer-cert-file, peer-key-file and peer-trusted-ca-file";
            return Some(refusal(RefusalCode::SettingInvalid, message, remedy));
        }
    }
    None
}

/// The address may differ, as behind NAT.
fn may_listen_at(listeners: &str, url: &Endpoint) -> bool {
    let parsed = Endpoint::parse_list(&[listeners.to_owned()], false).unwrap_or_default();
    let has_port = parsed.iter().any(|listener| listener.port() == url.port() && listener.uses_tls() == url.uses_tls());
    has_port && correct_listeners(listeners, url, &[], false).is_none()
}

async fn lacks_peer_tls(ctx: &CallContext<'_>, member: &str) -> bool {
    let Ok(host) = find_host(ctx, member) else { return false };
    let Ok(settings) = host.read_next_settings(ctx).await else { return false };

    let settings = predict_settings(ctx, member, settings, &[]);
    ["peer-cert-file", "peer-auto-tls"].iter().all(|name| settings.find_setting(name).is_none())
}

/// Returns true if this host reaches the peer port of a member. Some networks admit only the other members.
pub(super) async fn reaches_peer_port(ctx: &CallContext<'_>, edit: &MemberEdit) -> bool {
    let Some(PeerUrlChange { old, new }) = &edit.peer_urls else { return false };
    probe_peer(ctx, old).await == Some(Ok(())) || probe_peer(ctx, new).await == Some(Ok(()))
}

/// Plans the steps that follow the restart of a member, as far as they are not done.
pub(super) fn plan_url_steps(view: &ClusterView, edit: &MemberEdit, is_probed: bool) -> Vec<PlanStep> {
    let (Some(urls), Some(listed)) = (&edit.peer_urls, view.get(edit.restart.id)) else { return Vec::new() };

    let mut steps = Vec::new();
    if !same_urls(&listed.member.peer_urls, &urls.new) {
        let update = UpdatePeerUrls { id: edit.restart.id, peer_urls: urls.new.clone() };
        let reason = format!("the others connect to the URLs in the member list: {}", escape_word(&urls.new.join(",")));
        steps.push(PlanStep { action: AdoptPeerUrls { update, is_probed }.into(), reason });
    }
    steps.extend(RecordPeerUrls::plan_if_outdated(view, &edit.restart.name, &urls.new));
    steps
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::same("https://10.0.0.1:2380", true)]
    #[case::wildcard("https://0.0.0.0:2380", true)]
    #[case::behind_nat("https://192.168.0.1:2380", true)]
    #[case::old_scheme("http://10.0.0.1:2380", false)]
    #[case::old_port("https://10.0.0.1:2382", false)]
    #[case::only_loopback("https://127.0.0.1:2380", false)]
    fn listeners_must_fit_the_peer_url(#[case] listeners: &str, #[case] expected: bool) {
        let url = Endpoint::parse("https://10.0.0.1:2380", false).unwrap();
        assert_eq!(may_listen_at(listeners, &url), expected);
    }
}
