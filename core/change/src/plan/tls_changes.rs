//! Refuses a plan that adds a fault to TLS, by comparing the predictions before and after its steps.
//!
//! etcd reads a certificate and its key for each connection, but its CAs only at startup. So each state is predicted
//! with the CAs on the disks, and with those that the members have loaded. A rotation thus has this order:
//!
//! | step | refused until |
//! | --- | --- |
//! | a CA file gets the new CA beside the old one | |
//! | a certificate of the new CA replaces an old one | all members and the profile have loaded that CA |
//! | a CA file loses the old CA | no certificate of the old CA is in use |

use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_client::signing::find_trust_anchor;
use etcdsh_host::tls_files::{PlannedFiles, TlsFiles, TlsHost, TlsRole};
use etcdsh_host::{HostProcessState, SettingEdit};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::diagnosis::facts::ClusterFacts;
use etcdsh_observe::diagnosis::facts::certificates::{keep_used_files, read_planned_files, uses_all_files};
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::tls_prediction::{TlsFault, TlsUse, predict_tls};
use etcdsh_observe::view::{ClusterView, MemberView};
use itertools::Itertools;

use crate::actions::certificates::find_tls_host;
use crate::actions::change_settings::MemberEdit;
use crate::actions::{Action, ReplaceCertificate};
use crate::{ChangeAction, ChangePlan};

/// Returns the refusals of a plan. `known` has the members' files, if they were read.
pub(crate) async fn refuse_added_faults(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    plan: &ChangePlan,
    known: Option<&ClusterFacts>,
) -> Result<Vec<StepRefusal>> {
    if ctx.replay().is_some() || !plan.actions().any(changes_tls) {
        return Ok(Vec::new());
    }

    let before = read_present(ctx, view, known).await?;
    let mut after = before.clone();
    apply_writes(ctx, plan, &mut after).await?;

    // Members that are down start together. Each of the others must get along with those before and after its turn.
    let mut restarted = Vec::new();
    for action in plan.actions() {
        if let Some(edit) = find_tls_edit(action) {
            if !edit.restart.is_stopped(view) {
                let refusals = compare_states(&before, &after, &restarted);
                if !refusals.is_empty() {
                    return Ok(refusals);
                }
            }
            apply_edit(ctx, edit, &mut after).await;
            restarted.push(edit.restart.id);
        }
        match action {
            ChangeAction::ReplaceCertificate(step) => apply_replacement(step, &mut after),
            ChangeAction::UpdatePeerUrls(update) => update.simulate(&mut after.view),
            _ => {}
        }
    }

    let mut refusals = compare_states(&before, &after, &restarted);
    if restarted.is_empty() {
        refusals.extend(refuse_clients_as_peers(&before, &after));
    }
    Ok(refusals)
}

/// Gives the facts the files that the plan's edits name, so that a restart is checked with those.
pub(crate) async fn apply_edits(ctx: &CallContext<'_>, plan: &ChangePlan, facts: &mut ClusterFacts) {
    for edit in plan.actions().filter_map(find_tls_edit).filter(|_| ctx.replay().is_none()) {
        let Some((member, known)) =
            facts.view.members.iter().zip(&mut facts.members).find(|(_, it)| it.id == edit.restart.id)
        else {
            continue;
        };
        let read = read_planned_files(ctx, member, PlannedFiles::new(), &list_edits(edit)).await;
        known.tls = read.and_then(|read| keep_used_files(&facts.view, member, read));
    }
}

fn changes_tls(action: &ChangeAction) -> bool {
    match action {
        ChangeAction::PutFiles(_) | ChangeAction::ReplaceCertificate(_) => true,
        ChangeAction::UpdatePeerUrls(update) => update.peer_urls.iter().any(|url| url.starts_with("https")),
        _ => find_tls_edit(action).is_some(),
    }
}

fn find_tls_edit(action: &ChangeAction) -> Option<&MemberEdit> {
    let ChangeAction::Settings(step) = action else { return None };
    let is_of_tls = |name: &str| ["-file", "-urls", "-allowed-"].iter().any(|part| name.contains(part));
    step.edit().values.iter().any(|value| is_of_tls(&value.name)).then(|| step.edit())
}

fn list_edits(edit: &MemberEdit) -> Vec<SettingEdit> {
    edit.values.iter().map(|value| SettingEdit::new(&value.name, value.new.as_deref())).collect()
}

/// Reads all files that the members' settings name.
async fn read_present(ctx: &CallContext<'_>, view: &ClusterView, known: Option<&ClusterFacts>) -> Result<ClusterFacts> {
    let mut facts = ClusterFacts::from_call(ctx, view)?;
    let reads = view.members.iter().zip(&mut facts.members).map(async |(member, read)| {
        let earlier = known.and_then(|known| known.members.iter().find(|it| it.id == read.id));
        read.tls = match earlier {
            Some(earlier) if uses_all_files(view, member) => earlier.tls.clone(),
            _ if view.is_host_unresponsive(member) => None,
            _ => read_planned_files(ctx, member, PlannedFiles::new(), &[]).await,
        };
    });
    join_all(reads).await;

    for (member, read) in facts.each_member() {
        if let Some(Err(why)) = &read.tls {
            ctx.warn(format!("the TLS files of {} were not compared: {why}", member.member.display_name()));
        }
    }

    // A dry run predicts neither the endpoints of a profile nor the loading of CAs.
    if ctx.follows_dry_run {
        facts.view.members.iter_mut().for_each(|member| member.endpoint = None);
        list_files_mut(&mut facts).flat_map(|(_, tls)| &mut tls.files).for_each(|file| file.is_not_loaded = false);
    }
    Ok(facts)
}

fn list_files_mut(facts: &mut ClusterFacts) -> impl Iterator<Item = (MemberId, &mut TlsFiles)> {
    facts.members.iter_mut().filter_map(|known| Some((known.id, known.tls.as_mut()?.as_mut().ok()?)))
}

/// Lists the writes of a plan on one host.
fn list_writes(ctx: &CallContext<'_>, plan: &ChangePlan, host: &TlsHost) -> Result<PlannedFiles> {
    let mut writes = PlannedFiles::new();
    for action in plan.actions() {
        if let ChangeAction::PutFiles(step) = action
            && find_tls_host(ctx, step.member.as_deref())?.machine_name() == host.machine_name()
        {
            writes.extend(step.files.iter().map(|file| (file.path.clone(), file.content.clone())));
        }
    }
    Ok(writes)
}

fn is_written(tls: &TlsFiles, writes: &PlannedFiles) -> bool {
    tls.files.iter().flat_map(|file| file.key.iter().chain([&file.path])).any(|path| writes.contains_key(path))
}

/// Members and the profile may share a file, so each of them gets all writes of its host.
async fn apply_writes(ctx: &CallContext<'_>, plan: &ChangePlan, facts: &mut ClusterFacts) -> Result<()> {
    let mut reads = Vec::new();
    for (member, known) in facts.view.members.iter().zip(&mut facts.members) {
        let Some(tls) = known.tls_files() else { continue };
        let writes = list_writes(ctx, plan, &find_tls_host(ctx, Some(&member.member.name))?)?;
        if is_written(tls, &writes) {
            reads.push(async move { known.tls = read_planned_files(ctx, member, writes, &[]).await });
        }
    }
    join_all(reads).await;

    let local = find_tls_host(ctx, None)?;
    let writes = list_writes(ctx, plan, &local)?;
    if writes.is_empty() || ctx.follows_dry_run {
        return Ok(());
    }

    let own = local.with_planned(writes.clone()).read_profile_files(ctx, &ctx.require_cluster()?.profile().tls).await?;
    if is_written(&own, &writes) {
        for file in own.files {
            let list = if file.role.is_ca() { &mut facts.authorities } else { &mut facts.own_certificates };
            *list = if file.fault.is_none() { file.certificates } else { Vec::new() };
        }
    }
    Ok(())
}

/// A renewal keeps the key, and replaces each copy of its certificate.
fn apply_replacement(step: &ReplaceCertificate, facts: &mut ClusterFacts) {
    let Some(new) = &step.certificate else { return };
    let ClusterFacts { members, own_certificates, authorities, .. } = facts;

    let files = members.iter_mut().filter_map(|known| known.tls.as_mut()?.as_mut().ok()).flat_map(|tls| &mut tls.files);
    let lists = files.map(|file| &mut file.certificates).chain([own_certificates, authorities]);
    for old in lists.flatten().filter(|certificate| certificate.fingerprint() == step.old) {
        old.clone_from(new);
    }
}

async fn apply_edit(ctx: &CallContext<'_>, edit: &MemberEdit, facts: &mut ClusterFacts) {
    let mut members = facts.view.members.iter_mut().zip(&mut facts.members);
    let Some((listed, known)) = members.find(|(_, known)| known.id == edit.restart.id) else { return };

    known.tls = read_planned_files(ctx, listed, PlannedFiles::new(), &list_edits(edit)).await;
    if let Some(urls) = &edit.peer_urls {
        listed.member.peer_urls.clone_from(&urls.new);
    }
    if let Some(urls) = edit.find_value("advertise-client-urls").and_then(|value| value.new.as_ref()) {
        listed.member.client_urls = urls.split(',').map(str::to_owned).collect();
    }
}

fn compare_states(before: &ClusterFacts, after: &ClusterFacts, restarted: &[MemberId]) -> Vec<StepRefusal> {
    let view = &after.view;
    let on_disks = list_added(before, after);
    if !on_disks.is_empty() {
        let refuse = |fault: &TlsFault| {
            let message = format!("{}, because then {}", describe_use(view, fault.broken), fault.message);
            refusal(RefusalCode::CertInvalid, message, fault.cause.suggest_correction())
        };
        return on_disks.iter().unique_by(|fault| (fault.member, &fault.message)).map(refuse).collect();
    }

    let running = list_added(&keep_loaded_cas(before, before, &[]), &keep_loaded_cas(before, after, restarted));
    let refuse = |fault: &TlsFault| {
        let message = format!(
            "{}, because {} has not loaded the new CA yet",
            describe_use(view, fault.broken),
            name_member(view, fault.member)
        );
        refusal(RefusalCode::CertInvalid, message, "write the CA files first, and run `rolling-restart`")
    };
    running.iter().unique_by(|fault| fault.member).map(refuse).collect()
}

fn list_added(before: &ClusterFacts, after: &ClusterFacts) -> Vec<TlsFault> {
    let earlier = predict_tls(before);
    let mut faults = predict_tls(after);

    // A member whose files were unknown may have had the fault.
    let was_read = |id: MemberId| before.members.iter().any(|known| known.id == id && known.tls_files().is_some());
    faults.retain(|fault| was_read(fault.member) && !earlier.iter().any(|old| old.is_same(fault)));
    faults
}

/// Returns a state in which the members that go on running have the CAs that they have loaded. Of a file that was
/// changed since the start, those are known that vouch for a certificate in use.
fn keep_loaded_cas(before: &ClusterFacts, state: &ClusterFacts, restarted: &[MemberId]) -> ClusterFacts {
    let files = before.members.iter().filter_map(|known| known.tls_files()).flat_map(|tls| &tls.files);
    let leaves = files.filter(|file| file.role.is_leaf()).map(|file| &file.certificates);
    let chains = leaves.chain([&before.own_certificates]).collect_vec();
    let is_in_use = |ca: &_| chains.iter().any(|chain| find_trust_anchor(chain, std::slice::from_ref(ca)).is_some());

    let mut state = state.clone();
    for (id, tls) in list_files_mut(&mut state).filter(|(id, _)| !restarted.contains(id)) {
        let running =
            before.each_member().find(|(member, _)| member.member.id == id && !is_stopped(&before.view, member));
        let Some(old_files) = running.and_then(|(_, known)| known.tls_files()) else { continue };

        for file in tls.files.iter_mut().filter(|file| file.role.is_ca()) {
            let Some(old) = old_files.find(file.role) else { continue };
            file.certificates =
                old.certificates.iter().filter(|ca| !old.is_not_loaded || is_in_use(ca)).cloned().collect();
            if file.certificates.is_empty() {
                file.unread = Some("the loaded CAs are not known".to_owned());
            }
        }
    }
    state
}

fn is_stopped(view: &ClusterView, member: &MemberView) -> bool {
    view.process_state(&member.member.name) == Some(HostProcessState::Stopped)
}

/// Refuses a CA file with which the peer port would begin to accept the profile's client, and so any other client.
fn refuse_clients_as_peers(before: &ClusterFacts, after: &ClusterFacts) -> Option<StepRefusal> {
    let accepts_client = |tls: &TlsFiles| {
        let file = tls.find(TlsRole::PeerCa).filter(|file| !file.certificates.is_empty())?;
        Some(find_trust_anchor(&before.own_certificates, &file.certificates).is_some())
    };

    let member = after.each_member().zip(&before.members).find_map(|((member, new), old)| {
        let is_opened = accepts_client(old.tls_files()?) == Some(false) && accepts_client(new.tls_files()?)?;
        is_opened.then_some(member)
    })?;
    let message = format!(
        "clients could connect to {} as members, because the peers have their own CA",
        member.member.display_name()
    );
    Some(refusal(RefusalCode::CertInvalid, message, "keep separate CAs for peers and clients"))
}

fn name_member(view: &ClusterView, id: MemberId) -> String {
    view.get(id).map_or_else(|| id.to_string(), |listed| listed.member.display_name())
}

fn describe_use(view: &ClusterView, broken: TlsUse) -> String {
    match broken {
        TlsUse::Start(id) => format!("{} could not start again", name_member(view, id)),
        TlsUse::Peers { from, to } => {
            format!("{} could not connect to {}", name_member(view, from), name_member(view, to))
        }
        TlsUse::Gateway(id) => format!("the JSON gateway of {} could not connect", name_member(view, id)),
        TlsUse::Client(id) => format!("clients could not connect to {}", name_member(view, id)),
    }
}
