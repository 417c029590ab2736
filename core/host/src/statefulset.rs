//! etcd in a StatefulSet: what its objects say, and the pods with which the driver `statefulset` reaches its volumes.

mod access_failure;
pub(crate) mod bitnami;
mod claims;
mod client_pod;
mod layout;
pub(crate) mod lease;
pub(crate) mod manifests;
pub(crate) mod objects;
pub(crate) mod obstacles;
mod pod_log;
mod pod_spec;
pub(crate) mod pod_status;
mod quantity;
mod quota;
pub(crate) mod readiness;
mod rollback;
pub(crate) mod runner;
pub(crate) mod session;
mod supervisor;
#[cfg(test)]
mod tests;
mod variables;

pub use layout::prepare_with_hosts;
pub use objects::SetObjects;
pub use obstacles::check_has_replicas;
pub use pod_spec::EtcdPod;
pub use readiness::{RepairObstacle, RepairReadiness, check_readiness};
