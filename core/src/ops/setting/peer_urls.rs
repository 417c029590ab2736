//! Keeps the member list and the profile in step with the peer URLs in a member's settings.

use etcdsh_base::endpoint::{Endpoint, parse_peer_urls};
use etcdsh_change::PlanStep;
use etcdsh_change::actions::change_settings::{MemberEdit, PeerUrlChange};
use etcdsh_change::actions::{AdoptPeerUrls, RecordPeerUrls, UpdatePeerUrls};
use etcdsh_host::{EtcdSettings, SettingEdit, correct_listeners};
use etcdsh_observe::diagnosis::facts::links::BrokenLinks;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::state::gather::probe_peer;
use etcdsh_observe::view::same_urls;

use super::rollout::EditedMember;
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
pub(super) fn refuse_unreachable(
    view: &ClusterView,
    edit: &MemberEdit,
    settings: &EtcdSettings,
) -> Option<StepRefusal> {
    edit.find_value(LISTENERS).or(edit.find_value(ADVERTISED))?;
    let member = &view.get(edit.restart.id)?.member;
    let name = member.display_name();
    let urls = Endpoint::parse_list(edit.peer_urls.as_ref().map_or(&member.peer_urls, |urls| &urls.new), false).ok()?;

    let listeners = settings.find_setting(LISTENERS).map_or("http://localhost:2380", |setting| &setting.value);
    let url = urls.iter().find(|url| !may_listen_at(listeners, url))?;

    let message = format!("{name} would have the peer URL {url}, but listen at {}", escape_word(listeners));
    let remedy = format!("set {LISTENERS} and {ADVERTISED} together, with the same scheme and port");
    Some(refusal(RefusalCode::SettingInvalid, message, remedy))
}

/// The address may differ, as behind NAT.
fn may_listen_at(listeners: &str, url: &Endpoint) -> bool {
    let parsed = Endpoint::parse_list(&[listeners.to_owned()], false).unwrap_or_default();
    let has_port = parsed.iter().any(|listener| listener.port() == url.port() && listener.uses_tls() == url.uses_tls());
    has_port && correct_listeners(listeners, url, &[], false).is_none()
}

/// Lists the peers to which a member has a link, if its peer URLs change.
pub(super) async fn list_linked_peers(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    edit: &MemberEdit,
) -> Result<Vec<MemberId>> {
    let id = edit.restart.id;
    let changes_urls = edit.peer_urls.as_ref().is_some_and(|urls| !same_urls(&urls.old, &urls.new));
    if !changes_urls || !view.get(id).is_some_and(MemberView::is_serving) {
        return Ok(Vec::new());
    }

    let broken = BrokenLinks::read(ctx, view).await?;
    let peers = view.members.iter().filter(|listed| listed.is_serving()).map(|listed| listed.member.id);
    Ok(peers.filter(|peer| *peer != id && !broken.contains(id, *peer)).collect())
}

/// Returns true if this host reaches the peer port of a member. Some networks admit only the other members.
pub(super) async fn reaches_peer_port(ctx: &CallContext<'_>, edit: &MemberEdit) -> bool {
    let Some(PeerUrlChange { old, new }) = &edit.peer_urls else { return false };
    probe_peer(ctx, old).await == Some(Ok(())) || probe_peer(ctx, new).await == Some(Ok(()))
}

/// Plans the steps that follow the restart of a member, as far as they are not done.
pub(super) fn plan_url_steps(view: &ClusterView, member: &EditedMember) -> Vec<PlanStep> {
    let edit = &member.edit;
    let (Some(urls), Some(listed)) = (&edit.peer_urls, view.get(edit.restart.id)) else { return Vec::new() };

    let mut steps = Vec::new();
    if !same_urls(&listed.member.peer_urls, &urls.new) {
        let update = UpdatePeerUrls { id: edit.restart.id, peer_urls: urls.new.clone() };
        let reason = format!("the others connect to the URLs in the member list: {}", escape_word(&urls.new.join(",")));
        let adopt =
            AdoptPeerUrls { update, is_probed: member.reaches_peer_port, linked_peers: member.linked_peers.clone() };
        steps.push(PlanStep { action: adopt.into(), reason });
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
