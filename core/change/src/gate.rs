//! The one way in which actions stop and start members, with the checks that they all share:
//!
//! | when | module | what |
//! | --- | --- | --- |
//! | before the plan is approved | `host_checks` | the host can start the member |
//! | | `mount_checks` | the disks of a member that does not serve are mounted |
//! | | `data_checks` | the started data form neither another cluster nor an outdated quorum |
//! | after the confirmation and the lock | `stale_plan` | the cluster is still the one that the plan was made for |
//! | before a stop | `ready_pods` | clients reach the other members |
//! | around the replacement of data | `replaced_data` | the member is still stopped, and has received no write |
//! | after a start | `wait` | the member serves, keeps running, and accepts the login |
//!
//! Only a `MemberGate` has a [`ProcessSwitch`], and only a running step can open one.

pub mod data_checks;
mod group_stop;
pub mod host_checks;
pub mod mount_checks;
mod ready_pods;
pub(crate) mod reboot;
pub mod replaced_data;
pub mod stale_plan;
pub(crate) mod wait;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use etcdsh_base::error::{Error, Result};
use etcdsh_base::member::StartConfiguration;
use etcdsh_base::units::escape_word;
use etcdsh_host::{DataOwner, MemberDriver, ProcessSwitch, SettingChange};
use etcdsh_observe::refusal::RefusalCode;

pub(crate) use self::group_stop::StopScope;
use self::ready_pods::PodHistory;
use self::stale_plan::DisksChanged;
use crate::engine::RunningStep;
use crate::plan::hosts::require_driver;

/// What the gate remembers during a run.
#[derive(Default)]
pub(crate) struct GateState {
    /// The members that the run has begun to stop, each with whether its host has confirmed that.
    stops: RefCell<BTreeMap<String, bool>>,
    /// Those that were running with their data when the whole cluster was stopped.
    served: RefCell<BTreeSet<String>>,
    /// Set if a run that was to replace the cluster has left all data as they were.
    has_turned_back: Cell<bool>,
    pods: RefCell<PodHistory>,
}

impl GateState {
    pub(crate) fn has_begun_stop(&self) -> bool {
        !self.stops.borrow().is_empty()
    }

    pub(crate) fn list_stops(&self) -> BTreeMap<String, bool> {
        self.stops.borrow().clone()
    }

    pub(crate) fn has_turned_back(&self) -> bool {
        self.has_turned_back.get()
    }
}

/// The access of a running step to the process of one member.
pub(crate) struct MemberGate<'s> {
    step: &'s RunningStep<'s>,
    pub(crate) host: MemberDriver,
    switch: ProcessSwitch,
}

impl RunningStep<'_> {
    pub(crate) fn open_gate(&self, name: &str) -> Result<MemberGate<'_>> {
        let host = require_driver(self.ctx, name)?;
        let switch = ProcessSwitch::new(&host);
        Ok(MemberGate { step: self, host, switch })
    }
}

impl MemberGate<'_> {
    pub(crate) async fn stop(&self) -> Result<()> {
        self.begin_stop()?.stop(self.step.ctx, self.step.timeout).await?;
        self.record_stop(true);
        Ok(())
    }

    /// Stops a member that the same step starts again. Ctrl-C interrupts neither.
    pub(crate) async fn stop_for_work(&self) -> Result<()> {
        self.begin_stop()?.stop(&self.step.ctx.without_cancellation(), self.step.timeout).await
    }

    pub(crate) async fn start_after_work(&self) -> Result<()> {
        self.switch.start(&self.step.ctx.without_cancellation(), None, self.step.timeout).await
    }

    pub(crate) async fn request_reboot(&self) -> Result<()> {
        self.begin_stop()?.request_reboot().await
    }

    pub(crate) async fn restart(&self, defragment_flag: Option<&str>) -> Result<()> {
        let step = self.step;
        let switch = self.begin_stop()?;
        let uncancelled = step.ctx.without_cancellation();
        let work = match defragment_flag {
            Some(flag) => switch.restart_defragmented(&uncancelled, flag, step.timeout),
            None => switch.restart(&uncancelled, step.timeout),
        };
        self.finish_restart(work).await
    }

    /// Edits the member's settings, and restarts it. The kubelet restarts a pod whose manifest is written, so the edit
    /// counts as the stop.
    pub(crate) async fn restart_with_settings(&self, change: &SettingChange) -> Result<()> {
        let switch = self.begin_stop()?;
        let uncancelled = self.step.ctx.without_cancellation();
        self.finish_restart(Box::pin(switch.restart_with_settings(&uncancelled, change, self.step.timeout))).await?;
        self.record_stop(true);
        Ok(())
    }

    /// Ctrl-C must not leave the member stopped, so a restart is always finished.
    async fn finish_restart(&self, mut work: impl Future<Output = Result<()>> + Unpin) -> Result<()> {
        let step = self.step;
        tokio::select! {
            biased;
            done = &mut work => return done,
            () = step.ctx.cancel_token().cancelled() => {}
        }

        let name = escape_word(self.host.member_name());
        step.ctx.warn(format!("interrupted; waiting for the restart of {name} to finish"));
        work.await
    }

    /// Starts a member that has just been added.
    pub(crate) async fn start_joining(&self, with: Option<&StartConfiguration>) -> Result<()> {
        self.switch.start(self.step.ctx, with, self.step.timeout).await
    }

    /// Starts a member on the data that the plan has checked or installed.
    pub(crate) async fn start_with_data(&self) -> Result<()> {
        let ctx = self.step.ctx;
        // Without these data, the member could bootstrap another cluster.
        if !self.is_expected_owner(&self.host.read_owner(ctx).await?) {
            return Err(DisksChanged.into());
        }

        ctx.record_start(self.host.member_name());
        self.switch.start(ctx, None, self.step.timeout).await
    }

    fn is_expected_owner(&self, found: &DataOwner) -> bool {
        let step = self.step;
        let is_of = |id| matches!(found, DataOwner::Member { cluster, .. } if *cluster == id);
        if let Some(restore) = step.restore {
            // The volume of a pod that an interrupted restore has started is not read again.
            return is_of(restore.cluster_id) || matches!(found, DataOwner::Unknown(_));
        }

        match step.view.host_data(self.host.member_name()) {
            Some(planned @ DataOwner::Member { .. }) => found == planned,
            Some(_) if step.allows(RefusalCode::DataMissing) => true,
            _ => is_of(step.plan().cluster_id),
        }
    }

    /// The checks before a stop go by what its action declares, so no other member may be stopped.
    fn begin_stop(&self) -> Result<&ProcessSwitch> {
        if !self.step.action.stopped_members().contains(&self.host.member_name()) {
            return Err(Error::internal("an action stops a member that it has not declared"));
        }

        self.record_stop(false);
        Ok(&self.switch)
    }

    fn record_stop(&self, is_confirmed: bool) {
        self.step.gate.stops.borrow_mut().insert(self.host.member_name().to_owned(), is_confirmed);
    }
}
