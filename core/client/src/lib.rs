//! Access to a cluster: [`profile`] resolves the connection settings, and [`rpc`] sends the requests. No other crate
//! uses gRPC. [`location`] gives access to the cluster's backups, in a directory or in object storage.
//!
//! This crate is internal to etcdsh: its Rust API may change in any version.

#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "stdout carries the plugin protocol; only front ends print"
)]

pub mod kubectl;
pub mod location;
pub mod profile;
pub mod rpc;
pub mod signing;
pub mod transport;

use etcdsh_base::*;
use etcdsh_storage::format;
