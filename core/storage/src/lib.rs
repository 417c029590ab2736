//! etcd's files, without async code and without the network: [`mod@format`] reads and writes them, [`restore`] creates
//! a data directory from a snapshot, and [`kube`] reads what Kubernetes stores in them.
//!
//! This crate is internal to etcdsh: its Rust API may change in any version.

#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "stdout carries the plugin protocol; only front ends print"
)]

#[cfg(any(test, feature = "fixtures"))]
pub mod fixtures;
pub mod format;
pub mod kube;
pub mod restore;

use etcdsh_base::*;
