//! The Rhai runtime. Read [`engine`] first, then [`session`] for the state that functions share, and [`functions`] for
//! those that are not operations. [`check`] finds mistakes without running a script.

pub mod aggregates;
pub mod assertions;
pub mod caught;
pub mod check;
pub mod cleanup;
pub mod cluster;
mod comparers;
pub mod docs;
pub(crate) mod encoding;
pub mod engine;
pub mod error;
pub mod field_help;
pub mod functions;
pub mod json;
pub mod memory;
pub mod operations;
pub mod options;
pub mod parsing;
pub mod patterns;
pub mod predefined;
pub mod program;
pub mod quantities;
pub mod report;
pub mod resolver;
pub mod screens;
pub mod script_io;
pub mod session;
pub mod simulation;
pub mod sized_functions;
pub mod source;
pub mod stop_reason;
pub mod stream;
pub mod tables;
pub mod tokens;
pub mod value;
pub mod webhook;
