//! One interface for the backups in a directory and in a bucket. `directory` and `bucket` have what differs between the
//! two.

use etcdsh_base::caller_dirs::is_bucket_url;
use etcdsh_client::profile::Profile;

use super::prelude::*;
use crate::catalog::{BackupCatalog, UnsentEvents};
use crate::directory::{is_gone, read_directory};
use crate::log::{ChangeLogs, read_logs};
use crate::metadata::{self, SnapshotListing};
use crate::{bucket, leftovers, recorded};

/// Where backups are kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupLocation {
    Directory(PathBuf),
    /// A prefix in a bucket, as `s3://BUCKET/PREFIX`.
    Bucket(PathBuf),
}

impl BackupLocation {
    pub fn parse(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        if is_bucket_url(&path) { BackupLocation::Bucket(path) } else { BackupLocation::Directory(path) }
    }

    /// Returns the location that contains a backup file.
    pub fn of_file(file: &Path) -> Self {
        Self::parse(file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")))
    }

    /// Returns the given location, or else the one in the profile or the recording.
    ///
    /// # Errors
    /// No location is configured.
    pub fn choose(ctx: &CallContext<'_>, given: Option<PathBuf>) -> Result<Self> {
        if let Some(replay) = ctx.replay() {
            return recorded::choose_backup_dir(replay, given.as_deref()).map(Self::parse);
        }
        if let Some(path) = given {
            return Ok(Self::parse(path));
        }

        let Some(path) = ctx.require_settings()?.backups.clone() else {
            let help = "pass a backup location, such as /var/backups/etcd or s3://BUCKET/etcd, or add \
                        backups = \"/var/backups/etcd\" to the profile";
            return Err(BadArgument::invalid("folder", "is missing", help).into());
        };
        Ok(Self::parse(path))
    }

    pub fn path(&self) -> &Path {
        let (BackupLocation::Directory(path) | BackupLocation::Bucket(path)) = self;
        path
    }

    pub(crate) fn is_bucket(&self) -> bool {
        matches!(self, BackupLocation::Bucket(_))
    }

    /// Returns one path for all spellings of a directory, also if it does not exist yet.
    pub(crate) fn resolve(&self) -> PathBuf {
        let path = self.path();
        let resolve = |known: &Path| Some(known.canonicalize().ok()?.join(path.strip_prefix(known).ok()?));
        let resolved = if self.is_bucket() { None } else { path.ancestors().find_map(resolve) };
        resolved.as_deref().unwrap_or(path).components().collect()
    }

    /// Returns true if this is the location that a profile names as `backups`.
    pub fn is_of_profile(&self, profile: &Profile) -> bool {
        profile.backups.as_ref().is_some_and(|path| Self::parse(path).resolve() == self.resolve())
    }

    /// Formats the location as an argument of a command.
    pub fn to_argument(&self) -> String {
        quote_argument(&self.path().to_string_lossy())
    }
}

impl std::fmt::Display for BackupLocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.path().display().fmt(f)
    }
}

/// The backups at one location. `target` adds to them, and `retention` deletes.
#[derive(Clone)]
pub struct BackupRepository {
    pub location: BackupLocation,
    pub(crate) files: Location,
    /// The clock of this host. Tests replace it.
    pub(crate) clock: Arc<dyn Fn() -> UtcTimestamp + Send + Sync>,
}

impl BackupRepository {
    /// Finds the settings and credentials for a location. No request is sent.
    ///
    /// # Errors
    /// The location or its settings are invalid.
    pub fn open(ctx: &CallContext<'_>, location: &BackupLocation) -> Result<Self> {
        let files = ctx.open_location(location.path())?;
        let clock = Arc::new(UtcTimestamp::now);
        Ok(BackupRepository { location: location.clone(), files, clock })
    }

    pub(crate) fn now(&self) -> UtcTimestamp {
        (self.clock)()
    }

    /// Lists the snapshots with their metadata.
    ///
    /// # Errors
    /// The location cannot be read, or is a directory that does not exist.
    pub(crate) async fn list_snapshots(&self) -> Result<SnapshotListing> {
        match &self.location {
            BackupLocation::Directory(path) => read_directory(path),
            BackupLocation::Bucket(_) => bucket::read_bucket(self).await.map_err(|error| error.for_argument("folder")),
        }
    }

    /// Lists the change logs, as their manifests describe them.
    ///
    /// # Errors
    /// The location cannot be read.
    pub async fn list_logs(&self) -> Result<ChangeLogs> {
        read_logs(self).await
    }

    /// Lists snapshots and change logs.
    ///
    /// # Errors
    /// The location cannot be read, or is a directory that does not exist.
    pub async fn read_catalog(&self) -> Result<BackupCatalog> {
        // In this order, every base snapshot that a log has registered meanwhile is known to be in use.
        let snapshots = self.list_snapshots().await?;
        Ok(BackupCatalog { location: self.location.clone(), snapshots, logs: self.list_logs().await? })
    }

    /// Like [`BackupRepository::read_catalog`], with the events that writers on this host have not sent.
    pub async fn read_catalog_with_unsent(&self, ctx: &CallContext<'_>) -> Result<BackupCatalog> {
        let mut catalog = self.read_catalog().await?;
        catalog.add_unsent(ctx, UnsentEvents::All).await;
        Ok(catalog)
    }

    /// Like [`BackupRepository::read_catalog`], for a directory that may not exist yet.
    pub async fn read_catalog_if_any(&self) -> Result<BackupCatalog> {
        match &self.location {
            BackupLocation::Directory(path) if is_gone(path) => Ok(BackupCatalog::empty(&self.location)),
            _ => self.read_catalog().await,
        }
    }

    /// Returns true if a backup no longer exists. After an error, it counts as existing.
    pub(crate) async fn is_gone(&self, backup: &Path) -> bool {
        match &self.location {
            BackupLocation::Directory(_) => is_gone(backup),
            BackupLocation::Bucket(_) => matches!(self.files.find(&metadata::file_name(backup)).await, Ok(None)),
        }
    }

    /// Searches a few levels below this location for other locations with backups.
    pub async fn find_nested_locations(&self) -> Vec<BackupLocation> {
        const MAX_LISTINGS: usize = 40;
        let mut found = Vec::new();
        let mut queue = std::collections::VecDeque::from([self.files.clone()]);
        for _ in 0..MAX_LISTINGS {
            let Some(directory) = queue.pop_front() else { break };
            let Ok(listing) = directory.list().await else { continue };
            if listing.files.iter().any(|file| metadata::has_backup_name(file.name.as_ref())) {
                found.push(BackupLocation::parse(directory.address()));
            } else {
                queue.extend(listing.directories.iter().map(|name| directory.join(name)));
            }
        }

        found.retain(|location| location.path() != self.files.address());
        found
    }

    /// Counts the deleted objects that a bucket with versioning still has. Errors count as none, because only a hint
    /// needs this.
    pub async fn count_deleted_versions(&self) -> usize {
        self.files.count_deleted_versions().await.unwrap_or(0)
    }

    /// Aborts the uploads of killed runs of this host. A failure does no harm to any backup.
    pub async fn clear_uploads(&self, ctx: &CallContext<'_>) {
        if self.location.is_bucket() {
            leftovers::clear_uploads(ctx, &self.files).await;
        }
    }
}
