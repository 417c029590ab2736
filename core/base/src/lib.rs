//! Types shared by all crates of etcdsh: values and units, errors, arguments and columns, events, waits and files.
//!
//! This crate is internal to etcdsh: its Rust API may change in any version.

#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "stdout carries the plugin protocol; only front ends print"
)]

// `#[derive(ErrorInfo)]` refers to the codes by this name in every crate.
extern crate self as etcdsh_base;

pub mod allocator;
pub mod args;
pub mod caller;
pub mod caller_dirs;
pub mod codes;
pub mod compression;
pub mod concurrent;
pub mod endpoint;
pub mod error;
pub mod event;
pub mod file;
pub mod id;
pub mod key_rows;
pub mod line_diff;
pub mod login_program;
pub mod masking;
pub mod member;
pub mod memory;
pub mod message;
pub mod process_tree;
pub mod program;
pub mod progress;
pub mod random;
pub mod reading;
pub mod report;
pub mod result_level;
pub mod screen;
pub mod severity;
pub mod stream;
#[doc(hidden)]
pub mod test_errors;
pub mod text_file;
pub mod units;
pub mod value;
pub mod version;
pub mod wait;
pub mod watchdog;

pub use error::{Error, Result};
