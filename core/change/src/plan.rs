//! What comes before the first step: what plans read, and the guards and findings that refuse them.

pub mod access;
pub mod cluster_facts;
pub mod guard;
pub mod hosts;
pub mod keys;
pub mod member_hosts;
pub mod own_procedure;
pub mod refusals;
pub mod resume;
pub mod root_password;
pub(crate) mod stops;
pub(crate) mod tls_changes;
