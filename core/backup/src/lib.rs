//! Backups: snapshots and change logs in a directory or a bucket. The commands are in `ops/backup`.
//!
//! A [`BackupRepository`] lists, adds, reads and deletes at one [`BackupLocation`]. Each snapshot has a [`metadata`]
//! file, which alone makes it a backup. Clusters often share an ID, so [`identity`] assigns each backup to a history. A
//! history may have a change [`log`], which [`follow`] writes and a manifest describes. The [`catalog`] puts both
//! together, and finds the newest state of a location. [`selection`] finds the state for a time or revision, and
//! [`point_in_time`] opens it for an operation.
//!
//! This crate is internal to etcdsh: its Rust API may change in any version.

#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "stdout carries the plugin protocol; only front ends print"
)]

pub mod acceptance;
pub mod attempts;
mod bucket;
pub mod catalog;
pub mod check;
pub mod comparison;
pub mod copy;
pub mod deletion;
pub mod directory;
pub mod follow;
pub mod foreign;
pub mod gaps;
pub mod hints;
pub mod history_map;
pub mod identity;
pub mod last_states;
mod leftovers;
pub mod log;
mod losses;
pub mod metadata;
mod moves;
mod narrowing;
pub mod point_in_time;
pub mod predicted;
mod prelude;
pub mod recorded;
mod repository;
pub mod retention;
pub mod selection;
pub mod status;
pub mod target;
mod upload;
mod work_file;

pub use repository::{BackupLocation, BackupRepository};
