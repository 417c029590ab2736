//! The command line and the interactive shell.

mod commands;
mod confirm;
mod daily;
mod everyday;
mod log;
mod progress;
pub(crate) mod repl;
mod repl_session;
mod repl_words;
mod sandbox;
mod screens;
pub(crate) mod words;
