//! The command line and the interactive shell.

mod commands;
mod everyday;
mod log;
mod progress;
pub(crate) mod repl;
mod repl_session;
mod repl_words;
mod sandbox;
pub(crate) mod words;
