//! The commands for backups. Their work is done by `etcdsh_backup`.

pub mod accept;
pub mod copy;
pub mod delete;
pub mod extract;
pub mod follow;
pub mod list;
pub mod run;
