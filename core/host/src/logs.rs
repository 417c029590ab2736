//! etcd's log: its lines, the known messages, and what it says about a member.

pub mod errors;
pub mod fields;
pub(crate) mod last_messages;
pub(crate) mod last_run;
pub mod line;
pub(crate) mod member;
mod phrases;
pub mod signatures;
pub mod summary;
