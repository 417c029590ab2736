//! Keeps a script and its programs on the cluster that the run has selected.

use std::sync::{Arc, Weak};

use etcdsh_core::data_source::DataSource;
use etcdsh_core::error::{ErrorInfo, Result, SendState};
use etcdsh_core::frontend::closure_scope::list_closure_variables;
use etcdsh_core::profile::withhold_default_cluster;
use etcdsh_core::program::VariableMap;
use etcdsh_core::units::escape_word;
use etcdsh_core::value::Record;
use parking_lot::Mutex;

use super::{Cluster, ClusterHandleState};
use crate::script::session::ScriptSession;

const SOURCE_SETTINGS: [&str; 7] = ["profile", "profiles", "label", "endpoints", "discovery_srv", "db", "replay"];

/// The handle in `etcd`. The reference is weak, because a handle holds its session.
#[derive(Default)]
pub(crate) struct SelectedCluster(Mutex<Weak<ClusterHandleState>>);

impl SelectedCluster {
    pub(crate) fn set(&self, cluster: &Cluster) {
        *self.0.lock() = Arc::downgrade(&cluster.0);
    }

    fn handle(&self) -> Option<Cluster> {
        self.0.lock().upgrade().map(Cluster)
    }
}

impl ScriptSession {
    pub(super) fn selected_cluster(self: &Arc<Self>) -> Cluster {
        self.selected.handle().unwrap_or_else(|| Cluster::from_settings(self))
    }

    /// Lists the variables that keep a program on the cluster of the running closure, or else on the selected one.
    pub(crate) fn list_program_variables(&self) -> VariableMap {
        if let Some(variables) = list_closure_variables() {
            return variables;
        }
        let Some(handle) = self.selected.handle() else { return VariableMap::new() };

        match handle.resolve_source() {
            Ok(DataSource::Cluster(profile)) => profile.pass_on(&self.setup.dirs).0,
            // The program finds the same mistake in the configuration, if it reads that.
            Err(_) if handle.0.settings.is_empty() => VariableMap::new(),
            _ => withhold_default_cluster(handle.to_string(), &self.setup.dirs).0,
        }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the configuration has changed, so the settings of this handle no longer lead to {0}")]
#[info(code = "ambiguous_cluster", sent = SendState::Never)]
#[help("name the cluster with `--profile`")]
struct SelectionChanged(String);

/// Checks that reading the settings of a handle again has led to the same cluster.
pub(super) fn check_unchanged(before: &DataSource, after: &DataSource) -> Result<()> {
    match (before.profile(), after.profile()) {
        (Some(before), Some(after)) if !before.is_same_cluster(after) => {
            Err(SelectionChanged(escape_word(&before.display_name())).into())
        }
        _ => Ok(()),
    }
}

pub(super) fn names_source(settings: &Record) -> bool {
    SOURCE_SETTINGS.iter().any(|name| settings.get(name).is_some())
}
