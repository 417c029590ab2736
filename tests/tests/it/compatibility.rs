//! What users of released versions rely on.

mod stored_backups;
pub(crate) mod stored_files;
mod stored_history;
mod stored_host_files;
mod stored_origins;
mod stored_recovery;
mod stored_renewal;
mod stored_runs;
mod stored_statefulset;
mod surface;
