//! The operations on etcd's settings.

pub(crate) mod list;
mod addresses;
mod request;
pub(crate) mod rollout;
pub(crate) mod set;
pub(crate) mod undo;
