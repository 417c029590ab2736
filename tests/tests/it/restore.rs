//! Restores of members and of whole clusters.

mod commands;
mod data_dirs;
mod endpoints;
mod leases;
mod patroni;
mod plan;
mod rancher;
mod safety;
mod snapshot_restore;
