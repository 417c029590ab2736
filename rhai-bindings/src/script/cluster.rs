//! Script handle of a cluster, or of a file that is read like one. It is the type of `etcd`, and of the results of
//! `connect` and `open_db`. It is cheap to clone; the driver holds the connections.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use etcdsh_core::Result;
use etcdsh_core::data_source::{DataSource, selects_multiple_clusters};
use etcdsh_core::profile::{Profile, StoredProfile};
use etcdsh_core::units::escape_text;
use etcdsh_core::value::Record;
use parking_lot::Mutex;

use crate::render::rhai_syntax::translate_text;
use crate::script::session::ScriptSession;

/// Handle of a cluster or file.
#[derive(Clone)]
pub struct Cluster(Arc<ClusterHandleState>);

struct ClusterHandleState {
    session: Arc<ScriptSession>,
    /// The settings from `connect` or `open_db`. The default cluster has none.
    settings: Option<Record>,
    /// The resolved cluster or file. It is resolved once, so that a script does not switch clusters while it runs.
    source: Mutex<Option<DataSource>>,
    /// The number of saved profiles when its members were last read.
    seen_saves: AtomicU64,
}

impl Cluster {
    /// Creates the handle for the default cluster. The settings are read on first use, so scripts that need no cluster
    /// run without valid settings.
    pub fn from_settings(session: &Arc<ScriptSession>) -> Self {
        Cluster(Arc::new(ClusterHandleState {
            session: Arc::clone(session),
            settings: None,
            source: Mutex::new(None),
            seen_saves: StoredProfile::save_count().into(),
        }))
    }

    /// Creates the handle of the cluster or file that a script names.
    ///
    /// # Errors
    /// A setting is unknown or invalid. The error names its source.
    pub fn from_script(session: &Arc<ScriptSession>, settings: Record) -> Result<Self> {
        let source = Mutex::new(Some(session.resolve_source(settings.clone())?));
        Ok(Cluster(Arc::new(ClusterHandleState {
            session: Arc::clone(session),
            settings: Some(settings),
            source,
            seen_saves: StoredProfile::save_count().into(),
        })))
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
            None => Ok(source.insert(self.0.session.resolve_default_source()?).clone()),
        }
    }

    /// Takes over the members that a change of this script has written to the profile.
    fn refresh_members(&self, profile: &mut Profile) -> Result<()> {
        let saves = StoredProfile::save_count();
        if self.0.seen_saves.swap(saves, Ordering::Relaxed) == saves {
            return Ok(());
        }

        let current = match &self.0.settings {
            Some(settings) => self.0.session.resolve_source(settings.clone())?,
            None => self.0.session.resolve_default_source()?,
        };
        if let DataSource::Cluster(current) = current
            && current.name == profile.name
        {
            *profile = current;
        }
        Ok(())
    }

    /// Returns the settings that select this cluster or file on the command line.
    pub fn to_settings(&self) -> Record {
        self.0.settings.clone().unwrap_or_else(|| self.0.session.setup.flags.clone())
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
        let ClusterHandleState { session, settings, .. } = &*self.0;
        let is_file = || matches!(self.resolve_source(), Ok(DataSource::File(_)));

        if options.is_empty() {
            self.resolve_source()
        } else if selects_source(&options) || (options.get("endpoints").is_some() && is_file()) {
            session.resolve_with_environment(options)
        } else if let Some(settings) = settings {
            session.resolve_source(merge_settings(settings.clone(), options))
        } else {
            session.resolve_with_environment(merge_settings(session.setup.flags.clone(), options))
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

/// Merges flags before and after a command. Those after it have priority.
pub fn merge_settings(mut before: Record, after: Record) -> Record {
    for (name, value) in after {
        before.insert(name, value);
    }
    before
}
