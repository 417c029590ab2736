//! What a cluster is like, and what is wrong with it. Nothing here changes a cluster, or knows the actions of a plan.
//!
//! This crate is internal to etcdsh: its Rust API may change in any version.

#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "stdout carries the plugin protocol; only front ends print"
)]

pub mod access;
pub mod call;
pub mod deleted_database;
pub mod diagnosis;
pub mod edits;
pub mod file_source;
#[cfg(any(test, feature = "fixtures"))]
pub mod fixtures;
pub mod hash;
pub mod hosts;
pub mod inputs;
pub mod keys;
pub mod local_history;
pub mod members;
pub mod past_revision;
mod platform;
pub mod prediction;
pub mod ready_pods;
pub mod refusal;
pub mod replaced_cluster;
pub mod replay;
pub mod revision_samples;
pub mod serving_pods;
pub mod slow_or_down;
pub mod snapshot;
pub mod state;
pub mod tls_prediction;
pub mod unreachable_cluster;
pub mod view;
pub mod write_sample;

pub use hosts::observe_hosts;
pub use members::{ObserveDepth, observe_cluster, observe_members, observe_servers};
pub use view::{ClusterView, HostAccess};
