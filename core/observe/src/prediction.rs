//! The dry run of a script. Each of its changes leaves its predicted effects here, and later calls apply them to what
//! they observe. So a step is planned on the result of the earlier ones, while its checks still reach the real hosts.

use std::collections::HashMap;

use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::units::escape_word;
use etcdsh_host::releases::SettingOrigin;
use etcdsh_host::{EtcdSettings, SettingEdit};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use crate::access::AccessView;
use crate::call::context::CallContext;
use crate::keys::KeySelection;
use crate::view::{ClusterView, HostAccess, MemberView};

/// Applies a step to a view. The crate that knows the steps is above this one.
pub type EffectFn = Box<dyn Fn(&mut ClusterView) + Send>;

type ClusterPredictions = Mutex<HashMap<ClusterId, ClusterPrediction>>;

pub struct ClusterPrediction {
    /// The last observation, without the effects.
    pub real: ClusterView,
    pub effects: Vec<EffectFn>,
    pub writes: Vec<PredictedWrite>,
    pub awaited: Vec<AwaitedStart>,
    /// The edits of each member's settings.
    pub settings: HashMap<String, Vec<SettingEdit>>,
}

#[derive(Clone)]
pub enum PredictedWrite {
    Put(Vec<u8>),
    Delete(KeySelection),
}

/// A member that the script has added or stopped. It may start that member with a program of its own.
pub struct AwaitedStart {
    pub name: String,
    pub peer_urls: Vec<String>,
    pub start: EffectFn,
}

impl ClusterPrediction {
    fn apply_to(&self, mut view: ClusterView) -> ClusterView {
        for effect in &self.effects {
            effect(&mut view);
        }
        view
    }
}

/// Returns the predictions of the script, if the call is part of its dry run.
fn find_clusters<'c>(ctx: &'c CallContext<'_>) -> Option<&'c ClusterPredictions> {
    ctx.prediction?.script.clusters.get_or_init(|| Box::<ClusterPredictions>::default()).downcast_ref()
}

/// Returns the prediction for the cluster of a call, once the script has observed that cluster.
pub fn find_prediction<'c>(ctx: &'c CallContext<'_>) -> Option<MappedMutexGuard<'c, ClusterPrediction>> {
    let clusters = find_clusters(ctx)?;
    let id = match ctx.replay() {
        Some(replay) => replay.lock().facts.view.cluster_id,
        None => ctx.cluster.as_ref()?.cluster_id()?,
    };

    MutexGuard::try_map(clusters.lock(), |clusters| clusters.get_mut(&id)).ok()
}

pub(crate) fn predict_members(ctx: &CallContext<'_>, real: ClusterView) -> ClusterView {
    let Some(clusters) = find_clusters(ctx) else { return real };

    let mut clusters = clusters.lock();
    let prediction = clusters.entry(real.cluster_id).or_insert_with(|| ClusterPrediction {
        real: real.clone(),
        effects: Vec::new(),
        writes: Vec::new(),
        awaited: Vec::new(),
        settings: HashMap::new(),
    });

    prediction.real.clone_from(&real);
    prediction.apply_to(real)
}

pub(crate) fn predict_hosts(ctx: &CallContext<'_>, hosting: HostAccess) -> HostAccess {
    let Some(prediction) = find_prediction(ctx) else { return hosting };

    prediction.apply_to(ClusterView { hosting, ..prediction.real.clone() }).hosting
}

/// Returns the users and roles after the earlier steps.
pub fn predict_access(ctx: &CallContext<'_>, access: AccessView) -> AccessView {
    let Some(prediction) = find_prediction(ctx) else { return access };

    let mut view = prediction.real.clone();
    view.inputs.access = Some(access.clone());
    prediction.apply_to(view).inputs.access.unwrap_or(access)
}

/// Returns the settings of a member after the earlier steps, except for those that a call edits itself.
pub fn predict_settings(
    ctx: &CallContext<'_>,
    member: &str,
    mut settings: EtcdSettings,
    own: &[SettingEdit],
) -> EtcdSettings {
    let Some(prediction) = find_prediction(ctx) else { return settings };

    let usual = if settings.config_path().is_some() { SettingOrigin::File } else { SettingOrigin::Flag };
    let earlier = prediction.settings.get(member).into_iter().flatten();
    for edit in earlier.filter(|edit| own.iter().all(|later| later.name != edit.name)) {
        let origin = settings.find_setting(&edit.name).map_or(usual, |setting| setting.origin);
        settings = settings.with_edit(&edit.name, edit.value.as_deref(), origin);
    }
    settings
}

/// Returns a view with the real members, if the predicted ones differ. Only real members have data that can be
/// compared.
pub fn find_real_view(ctx: &CallContext<'_>, view: &ClusterView) -> Option<ClusterView> {
    let prediction = find_prediction(ctx)?;
    let real = prediction.real.clone();
    if prediction.apply_to(real.clone()).members == real.members {
        return None;
    }

    Some(ClusterView { hosting: view.hosting.clone(), inputs: view.inputs.clone(), ..real })
}

/// Returns whether a member exists, runs, is down or has its peer URLs only in the prediction, so that its ports and its
/// log say nothing about it.
pub(crate) fn is_only_predicted(ctx: &CallContext<'_>, id: MemberId) -> bool {
    let Some(prediction) = find_prediction(ctx) else { return false };

    let describe = |view: &ClusterView| {
        view.get(id).map(|listed| (listed.known_status().is_some(), listed.member.peer_urls.clone()))
    };
    describe(&prediction.real) != describe(&prediction.apply_to(prediction.real.clone()))
}

/// Lists the names and peer URLs of the members that the script has added or stopped.
pub fn list_awaited(ctx: &CallContext<'_>) -> Vec<(String, Vec<String>)> {
    let Some(prediction) = find_prediction(ctx) else { return Vec::new() };

    prediction.awaited.iter().map(|awaited| (awaited.name.clone(), awaited.peer_urls.clone())).collect()
}

/// Ends a wait for members that the script has added or stopped: from now on, they count as started.
pub fn assume_started(ctx: &CallContext<'_>, view: &mut ClusterView, is_awaited: impl Fn(&MemberView) -> bool) {
    let Some(mut prediction) = find_prediction(ctx) else { return };

    for awaited in std::mem::take(&mut prediction.awaited) {
        let member = view.find_by_peer_urls(&awaited.peer_urls);
        if !member.is_some_and(|member| member.known_status().is_none() && is_awaited(member)) {
            prediction.awaited.push(awaited);
            continue;
        }

        let name = escape_word(&awaited.name);
        ctx.warn(format!("no step has started {name}; the dry run assumes that another program does"));
        (awaited.start)(view);
        prediction.effects.push(awaited.start);
    }
}
