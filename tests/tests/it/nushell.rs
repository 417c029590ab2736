//! The plugin in the real Nushell.

mod answers;
mod blocks;
pub(crate) mod complete;
mod display;
mod errors;
mod install;
mod interrupt;
mod pipelines;
mod probe;
mod settings;
mod tables;
mod versions;
