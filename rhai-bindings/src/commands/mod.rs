//! Operations as plain commands, for the command line and the shell: `etcdsh member replace infra2 --dry-run`. Names,
//! parameters, help, completion and manual pages come from the operation cards.

pub mod call;
pub mod cli;
pub mod complete;
pub mod execute;
pub mod grammar;
pub mod monitor;
pub mod output;
pub mod params;
pub mod parse;
pub mod template;

/// Words of a call that cannot be wrong in another place: `etcdsh` itself.
pub const PROGRAM: &str = "etcdsh";
