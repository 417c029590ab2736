//! What a cluster is like, and what is wrong with it. Nothing here changes a cluster, or knows the actions of a plan.

pub mod diagnosis;
pub(crate) mod edits;
pub(crate) mod hash;
pub(crate) mod hosts;
pub mod inputs;
pub(crate) mod keys;
pub mod members;
pub mod refusal;
pub(crate) mod replay;
pub(crate) mod revision_samples;
pub mod state;
pub(crate) mod unreachable_cluster;
pub mod view;

pub use hosts::observe_hosts;
pub use members::{ObserveDepth, observe_cluster, observe_members, observe_servers};
pub use view::{ClusterView, HostAccess};
