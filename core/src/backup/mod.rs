//! Backups: snapshots and change logs in a directory or a bucket. The commands are in `ops/backup`.
//!
//! A [`BackupRepository`] lists, adds, reads and deletes at one [`BackupLocation`]. Each snapshot has a [`metadata`] file, which alone
//! makes it a backup. Clusters often share an ID, so [`identity`] assigns each backup to a history. A history may have a change
//! [`log`], which [`follow`] writes and a manifest describes. The [`catalog`] puts both together, and finds the newest state of a
//! location. [`selection`] finds the state for a time or revision, and [`point_in_time`] opens it for an operation.

pub(crate) mod attempts;
mod bucket;
pub(crate) mod catalog;
pub(crate) mod check;
pub(crate) mod copy;
pub(crate) mod directory;
pub(crate) mod follow;
pub(crate) mod gaps;
pub(crate) mod hints;
pub(crate) mod history_map;
pub(crate) mod identity;
pub(crate) mod log;
mod losses;
pub(crate) mod metadata;
mod moves;
pub(crate) mod point_in_time;
mod prelude;
pub(crate) mod recorded;
mod repository;
pub(crate) mod retention;
pub(crate) mod selection;
pub(crate) mod status;
pub(crate) mod target;
mod upload;

pub(crate) use repository::{BackupLocation, BackupRepository};
