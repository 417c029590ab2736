//! Rhai bindings of etcdsh: an engine with the operations of the catalogue as functions, a script runner and an
//! interactive shell.
//!
//! Read [`engine`] first, then [`session`] for the state that functions share, and [`functions`] for those that are not
//! operations. [`app`] runs the command line, [`check`] finds mistakes without running a script, and [`repl`] is the
//! interactive shell.

pub mod app;
pub mod assertions;
pub mod check;
pub mod cli;
pub mod cluster;
pub mod commands;
pub mod display;
pub mod docs;
pub mod engine;
pub mod error;
pub mod field_help;
pub mod functions;
pub mod interrupt;
pub mod json;
pub mod language;
pub mod memory;
pub mod operations;
pub mod options;
pub mod output;
pub mod plain_syntax;
pub mod predefined;
pub mod program;
pub mod quantities;
pub mod rehearsal;
pub mod repl;
pub mod report;
pub mod resolver;
pub mod result_output;
pub mod secret_input;
pub mod session;
pub mod signals;
pub mod sized_functions;
pub mod source;
pub mod stop_reason;
pub mod stream;
pub mod surroundings;
pub mod syntax;
pub mod tables;
pub mod typeahead;
pub mod value;
pub mod webhook;

#[cfg(test)]
mod tests;
