//! The `etcdsh` binary: the command line, a Rhai runtime and an interactive shell. This crate is internal: its Rust API
//! may change in any version.
//!
//! Each module imports only those before it: [`terminal`], [`render`], [`script`], [`commands`], [`repl`], [`app`].

pub mod app;
pub mod commands;
pub mod render;
pub mod repl;
pub mod script;
pub mod terminal;

#[cfg(test)]
mod tests;

use etcdsh_features as _;
