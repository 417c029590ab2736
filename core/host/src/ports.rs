//! A member's ports, as its own host sees them.

pub mod client_traffic;
pub mod clients;
pub(crate) mod metrics;
pub(crate) mod probe;
