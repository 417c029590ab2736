//! Backups, their locations, point-in-time recovery, drills and scheduled maintenance.

mod bucket_access;
pub(crate) mod bucket_backups;
mod bucket_faults;
mod drills;
mod follow;
mod foreign_backups;
mod locations;
mod maintain;
pub(crate) mod point_in_time;
mod rules;
pub(crate) mod run_and_list;
mod safety;
