//! The core of etcdsh: everything that knows etcd, and nothing that knows Nushell or Rhai.
//!
//! Modules in reading order:
//! - description of operations: [`card`], [`operation`], [`args`], [`report`], the list of all: [`catalogue`], and the commands in
//!   texts: [`text_commands`]
//! - values: [`value`], [`units`], [`id`]; etcd's nouns: [`member`], [`endpoint`], [`profile`]
//! - context of a call: [`context`], [`event`], [`progress`], [`error`], [`wait`], [`blocking`]
//! - requests to etcd: [`rpc`]; etcd's files: [`mod@format`]; data dirs from snapshots: [`mod@restore`];
//!   what Kubernetes stores: [`kube`]
//! - changes of a cluster: [`change`]; the members' hosts: [`host`]; the operations: [`ops`]; local test clusters: [`sandbox`]

#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "stdout carries the plugin protocol; only front ends print"
)]

pub mod blocking;
pub mod card;
pub mod catalogue;
pub mod change;
pub mod context;
pub mod data_source;
pub mod foreign_words;
pub mod host;
pub mod judgement;
mod line_file;
pub mod offline;
pub mod operation;
pub mod ops;
pub mod releases;
pub mod rule;
pub mod sandbox;
pub mod standard_streams;
#[cfg(test)]
mod tests;
pub mod text_commands;

pub use change::replay::Replay;
pub use etcdsh_base::*;
pub use etcdsh_client::{profile, rpc};
pub use etcdsh_storage::{format, kube, restore};
