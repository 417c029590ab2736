//! Faults that a script test assumes on a recording. Each fails if no member of the recording has that name, ID or URL.

use etcdsh_base::error::Result;
use etcdsh_base::member::{Member, MemberRef};
use etcdsh_base::units::{ByteSize, escape_word};
use etcdsh_client::rpc::{Alarm, AlarmKind};
use etcdsh_observe::call::context::NotRecorded;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::replay::Replay;
use etcdsh_observe::view::{MemberFailure, MemberView};

use crate::actions::{Action, RestartMember, StartMember, StopMember};
use crate::simulate::replay::{apply_step, replace_view};

fn select_member(replay: &Replay, member: &str) -> Result<Member> {
    Ok(replay.lock().facts.view.select_member(&MemberRef(member.to_owned()))?.member.clone())
}

pub fn stop_member(replay: &Replay, member: &str) -> Result<()> {
    let Member { id, name, .. } = select_member(replay, member)?;

    let mut recording = replay.lock();
    let mut view = recording.to_view();
    StopMember { id, name }.predict(&mut view);
    replace_view(&mut recording, view);
    Ok(())
}

/// Starts a member that was added and has not started. Returns whether there is one with this name.
pub fn start_added(replay: &Replay, wanted: &str) -> bool {
    let mut recording = replay.lock();
    let started: Vec<_> = recording.added.extract_if(.., |(name, _)| wanted == name).collect();
    for (name, peer_urls) in started.iter().cloned() {
        apply_step(&mut recording, &StartMember { name, peer_urls }.into());
    }
    !started.is_empty()
}

pub fn start_member(replay: &Replay, member: &str) -> Result<()> {
    if start_added(replay, member) {
        return Ok(());
    }

    let Member { id, name, .. } = select_member(replay, member)?;
    let mut recording = replay.lock();
    if name.is_empty() || (recording.facts.view.statuses().next().is_none() && recording.former.is_empty()) {
        return Err(NotRecorded(format!(
            "{} is never running in the recording, so its start cannot be simulated",
            escape_word(member)
        ))
        .into());
    }

    if !recording.facts.view.get(id).is_some_and(MemberView::is_serving) {
        apply_step(&mut recording, &RestartMember { id, name, defragment: false }.into());
    }
    Ok(())
}

/// Stops the last voters, so that the cluster is one short of a quorum.
pub fn break_quorum(replay: &Replay) -> Result<()> {
    let view = replay.lock().facts.view.clone();
    let working = view.voters().filter(|voter| voter.known_status().is_some() || view.is_not_reached(voter));
    for voter in working.skip(view.quorum_size() - 1) {
        stop_member(replay, &voter.member.id.to_string())?;
    }
    Ok(())
}

pub fn raise_alarm(replay: &Replay, member: &str, kind: AlarmKind) -> Result<()> {
    let member_id = select_member(replay, member)?.id;

    let mut recording = replay.lock();
    let mut view = recording.to_view();
    if !view.has_alarm(member_id, kind) {
        view.alarms.push(Alarm { member_id, kind });
    }
    replace_view(&mut recording, view);
    Ok(())
}

/// Leaves no free space on the disks of a member. Only its host shows them.
pub fn fill_disk(replay: &Replay, member: &str) -> Result<()> {
    let Member { id, name, .. } = select_member(replay, member)?;

    let mut recording = replay.lock();
    let machine =
        recording.facts.members.iter_mut().find(|known| known.id == id).and_then(|known| known.machine.as_mut());
    let Some(Ok(machine)) = machine else {
        let problem = "disks are recorded only if the profile has `hosts`";
        return Err(NotRecorded(format!(
            "the recording has no disk information for {}: {problem}",
            escape_word(&name)
        ))
        .into());
    };
    for disk in &mut machine.disks {
        disk.available = 0;
    }

    let message = format!("not enough space for the new data of {}: {} free", escape_word(&name), ByteSize(0));
    let failure = MemberFailure::without_request(RefusalCode::DiskFull.word(), &message);
    let failure = MemberFailure { help: Some("free disk space on the member's host".to_owned()), ..failure };
    for step in ["start_member", "defragment", "restart_member defragment"] {
        recording.answers.insert(format!("{step} {name}"), Err(failure.clone()));
    }
    Ok(())
}
