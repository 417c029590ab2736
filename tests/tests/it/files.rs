//! Saving and reading snapshots and data directories.

mod algorithms;
mod disk;
pub(crate) mod formats;
pub(crate) mod offline;
mod read_only_inputs;
mod repair;
mod snapshot;
