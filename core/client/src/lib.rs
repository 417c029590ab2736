//! The way to a cluster: [`profile`] says which one and how to reach it, and [`rpc`] sends the requests. No other crate knows gRPC.
//! [`location`] is the way to its backups, in a folder or an object store.
//!
//! This crate is internal to etcdsh: its Rust API may change in any version.

#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "stdout carries the plugin protocol; only front ends print"
)]

pub mod location;
pub mod profile;
pub mod rpc;

use etcdsh_base::*;
use etcdsh_storage::format;
