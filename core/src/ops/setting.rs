//! The operations on etcd's settings.

mod addresses;
pub(crate) mod list;
mod peer_urls;
mod request;
pub(crate) mod rollout;
pub(crate) mod set;
pub(crate) mod undo;
