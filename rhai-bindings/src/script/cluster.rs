//! Script handle of a cluster, or of a file that is read like one. It is the type of `etcd`, and of the results of
//! `connect`, `with_settings` and `open_db`. It is cheap to clone; the driver holds the connections.

mod selection;

pub(crate) use selection::SelectedCluster;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use etcdsh_core::Result;
use etcdsh_core::data_source::{DataSource, selects_multiple_clusters};
use etcdsh_core::frontend::named_programs::find_program_setting;
use etcdsh_core::profile::{Profile, StoredProfile};
use etcdsh_core::spec::Capability;
use etcdsh_core::units::escape_text;
use etcdsh_core::value::Record;
use parking_lot::Mutex;

use crate::render::rhai_syntax::translate_text;
use crate::script::capabilities::NeededAccess;
use crate::script::session::ScriptSession;

/// Handle of a cluster or file.
#[derive(Clone)]
pub struct Cluster(Arc<ClusterHandleState>);

struct ClusterHandleState {
    session: Arc<ScriptSession>,
    /// The flags of the run or the settings from `connect` or `open_db`, with those from `with_settings`.
    settings: Record,
    /// True for `etcd` and the handles derived from it, to which environment variables apply.
    uses_environment: bool,
    /// The resolved cluster or file. It is resolved once, so that a script does not switch clusters while it runs.
    source: Mutex<Option<DataSource>>,
    /// The number of saved profiles when its members were last read.
    seen_saves: AtomicU64,
}

impl ClusterHandleState {
    fn new(session: &Arc<ScriptSession>, settings: Record, uses_environment: bool) -> Self {
        ClusterHandleState {
            session: Arc::clone(session),
            settings,
            uses_environment,
            source: Mutex::new(None),
            seen_saves: StoredProfile::save_count().into(),
        }
    }

    /// Reads the settings again, with further ones that have priority.
    fn resolve(&self, options: Record) -> Result<DataSource> {
        let settings = merge_settings(self.settings.clone(), options);
        if self.uses_environment {
            self.session.resolve_with_environment(settings)
        } else {
            self.session.resolve_source(settings)
        }
    }
}

impl Cluster {
    /// Creates the handle for the default cluster. The settings are read on first use, so scripts that need no cluster
    /// run without valid settings.
    pub fn from_settings(session: &Arc<ScriptSession>) -> Self {
        Cluster(Arc::new(ClusterHandleState::new(session, session.setup.flags.clone(), true)))
    }

    /// Creates the handle of the cluster or file that a script names. Settings that name none apply to the selected one.
    ///
    /// # Errors
    /// A setting is unknown or invalid. The error names its source.
    pub fn from_script(session: &Arc<ScriptSession>, settings: Record) -> Result<Self> {
        if let Some(name) = find_program_setting(&settings) {
            session.check_allowed(NeededAccess::Capability(Capability::Exec), &format!("the setting {name}"))?;
        }

        if !selection::names_source(&settings) {
            return session.selected_cluster().with_settings(settings);
        }

        let mut state = ClusterHandleState::new(session, settings, false);
        state.source = Mutex::new(Some(state.resolve(Record::new())?));
        Ok(Cluster(Arc::new(state)))
    }

    /// Returns a handle for the same cluster, with another login or other timeouts.
    ///
    /// # Errors
    /// A setting is invalid, or the configuration now leads to another cluster.
    pub fn with_settings(&self, changes: Record) -> Result<Self> {
        let before = self.resolve_source()?;
        // A script that logs in also has to run with `--db`.
        if matches!(before, DataSource::File(_) | DataSource::Recording(_)) {
            return Ok(self.clone());
        }

        let settings = replace_settings(self.to_settings(), changes);
        let state = ClusterHandleState::new(&self.0.session, settings, self.0.uses_environment);

        let derived = Cluster(Arc::new(state));
        selection::check_unchanged(&before, &derived.resolve_source()?)?;
        Ok(derived)
    }

    /// Returns the session of the handle.
    pub fn session(&self) -> &Arc<ScriptSession> {
        &self.0.session
    }

    /// Returns the cluster or file.
    ///
    /// # Errors
    /// A setting is unknown or invalid. The error names its source.
    pub fn resolve_source(&self) -> Result<DataSource> {
        let mut source = self.0.source.lock();
        if let Some(DataSource::Cluster(profile)) = &mut *source {
            self.refresh_members(profile)?;
        }

        match &*source {
            Some(source) => Ok(source.clone()),
            None => Ok(source.insert(self.0.resolve(Record::new())?).clone()),
        }
    }

    /// Takes over the members that a change of this script has written to the profile.
    fn refresh_members(&self, profile: &mut Profile) -> Result<()> {
        let saves = StoredProfile::save_count();
        if self.0.seen_saves.swap(saves, Ordering::Relaxed) == saves {
            return Ok(());
        }

        if let DataSource::Cluster(current) = self.0.resolve(Record::new())?
            && current.name == profile.name
        {
            *profile = current;
        }
        Ok(())
    }

    /// Returns the settings that select this cluster or file on the command line.
    pub fn to_settings(&self) -> Record {
        self.0.settings.clone()
    }

    /// Reports whether a call with these options works on multiple clusters.
    pub fn is_multi_cluster(&self, options: &Record) -> bool {
        if selects_source(options) {
            selects_multiple_clusters(options)
        } else {
            selects_multiple_clusters(&self.to_settings())
        }
    }

    /// Returns the cluster or file for a call with options of its own. They apply to this cluster, such as a timeout,
    /// unless they select another one.
    ///
    /// # Errors
    /// A setting is unknown or invalid. The error names its source.
    pub fn resolve_with_options(&self, options: Record) -> Result<DataSource> {
        let is_file = || matches!(self.resolve_source(), Ok(DataSource::File(_)));

        if options.is_empty() {
            self.resolve_source()
        } else if selects_source(&options) || (options.get("endpoints").is_some() && is_file()) {
            self.0.session.resolve_with_environment(options)
        } else {
            self.0.resolve(options)
        }
    }
}

impl Cluster {
    /// Returns the name for the prompt: the profile or file, or else the first endpoint.
    ///
    /// # Errors
    /// A setting is unknown or invalid. The error names its source.
    pub fn short_name(&self) -> Result<String> {
        Ok(match self.resolve_source()? {
            DataSource::File(file) => escape_text(&file.path.file_name().unwrap_or_default().to_string_lossy()),
            DataSource::Recording(path) => {
                format!("replay of {}", escape_text(&path.file_name().unwrap_or_default().to_string_lossy()))
            }
            DataSource::Clusters(selected) => describe_count(selected.len()),
            DataSource::Cluster(Profile { name: Some(name), .. }) => escape_text(&name),
            DataSource::Cluster(Profile { endpoints, .. }) => {
                endpoints.first().map_or_else(|| "etcd".to_owned(), |endpoint| endpoint.to_address())
            }
        })
    }
}

fn describe_count(clusters: usize) -> String {
    if clusters == 1 { "1 cluster".to_owned() } else { format!("{clusters} clusters") }
}

/// Reports whether options select a cluster or file by themselves.
pub(crate) fn selects_source(options: &Record) -> bool {
    selects_multiple_clusters(options)
        || ["profile", "db", "replay", "discovery_srv"].iter().any(|name| options.get(name).is_some())
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.resolve_source() {
            Ok(DataSource::File(file)) => write!(f, "file {}", file.path.display()),
            Ok(DataSource::Recording(path)) => write!(f, "replay of {}", path.display()),
            Ok(DataSource::Clusters(selected)) => f.write_str(&describe_count(selected.len())),
            Ok(DataSource::Cluster(Profile { name: Some(name), .. })) => write!(f, "cluster {name}"),
            Ok(DataSource::Cluster(profile)) => {
                let endpoints: Vec<_> = profile.endpoints.iter().map(ToString::to_string).collect();
                write!(f, "cluster at {}", endpoints.join(", "))
            }
            Err(error) => write!(f, "cluster with invalid settings: {}", translate_text(&error.to_string())),
        }
    }
}

/// Applies the changes of `with_settings`. No part of a replaced login remains, because it could take precedence.
fn replace_settings(mut settings: Record, changes: Record) -> Record {
    const LOGIN: [&str; 4] = ["user", "password", "password_file", "auth_jwt_token"];

    if LOGIN.iter().any(|name| changes.get(name).is_some()) {
        let [user, ..] = LOGIN.map(|name| settings.remove(name));
        // A new password alone belongs to the same user.
        if let Some(name) = user.as_ref().and_then(|user| user.as_text()?.split(':').next()) {
            settings.insert("user", name);
        }
    }
    merge_settings(settings, changes)
}

/// Merges flags before and after a command. Those after it have priority.
pub fn merge_settings(mut before: Record, after: Record) -> Record {
    for (name, value) in after {
        before.insert(name, value);
    }
    before
}
