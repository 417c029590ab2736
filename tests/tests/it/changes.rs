//! Changes of members and of their databases, with faults, crashes and load.

mod certificates;
pub(crate) mod crash_points;
mod cut_links;
mod downgrade;
mod gate;
mod hooks;
mod interrupted;
pub(crate) mod lost_answers;
mod members;
mod operators;
mod procedure_edge_cases;
pub(crate) mod procedure_faults;
mod procedures;
mod restart_after_reboot;
mod sequences;
mod server_rules;
mod settings;
mod shared_lock;
mod slow_disk;
pub(crate) mod space;
mod under_load;
mod unfinished_runs;
mod write_calls;
mod wrong_cluster;
