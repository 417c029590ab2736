//! Keys, leases, users and Kubernetes objects.

pub(crate) mod access;
pub(crate) mod edits;
mod history;
mod key_primitives;
pub(crate) mod keys;
pub(crate) mod kube;
mod kube_contracts;
mod kube_export;
pub(crate) mod rights;
mod transactions;
mod watch;
