//! Check that all responses come from the same cluster.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::error::{PROFILE_SOURCE, RpcError, RpcFailure};
use crate::endpoint::Endpoint;
use crate::error::SendState;
use crate::id::ClusterId;

/// Time for which a response proves that its cluster still runs.
const EVIDENCE_LASTS: Duration = Duration::from_secs(10);

/// ID of the cluster in use: the one in the profile, otherwise that of the first response. `Cluster::select_cluster` can change
/// it later.
pub(super) struct ClusterIdentity {
    pinned: Option<ClusterId>,
    current: Mutex<Option<KnownCluster>>,
}

/// Cluster ID, with the endpoint that reported it and the time of the last response.
#[derive(Clone)]
pub(super) struct KnownCluster {
    pub(super) id: ClusterId,
    pub(super) endpoint: Endpoint,
    answered: Instant,
}

impl KnownCluster {
    fn new(id: ClusterId, endpoint: &Endpoint) -> Self {
        KnownCluster { id, endpoint: endpoint.clone(), answered: Instant::now() }
    }

    /// Returns true if the cluster responded recently.
    pub(super) fn is_recent(&self) -> bool {
        self.answered.elapsed() < EVIDENCE_LASTS
    }
}

impl ClusterIdentity {
    pub(super) fn new(pinned: Option<ClusterId>) -> Self {
        ClusterIdentity { pinned, current: Mutex::default() }
    }

    /// Returns the cluster ID in the profile.
    pub(super) fn expected_id(&self) -> Option<ClusterId> {
        self.pinned
    }

    /// Returns the cluster in use, once a server has responded.
    pub(super) fn current_cluster(&self) -> Option<KnownCluster> {
        self.lock_current().clone()
    }

    /// Switches to the cluster of this endpoint.
    pub(super) fn switch_to(&self, id: ClusterId, endpoint: &Endpoint) {
        *self.lock_current() = Some(KnownCluster::new(id, endpoint));
    }

    fn lock_current(&self) -> MutexGuard<'_, Option<KnownCluster>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks the cluster ID of a response.
    pub(super) fn check_cluster_id(&self, endpoint: &Endpoint, found: ClusterId) -> Result<(), RpcError> {
        let mismatch = |known: String, expected| Err(RpcError::cluster_mismatch(endpoint, found, known, expected));
        if let Some(pinned) = self.pinned.filter(|pinned| *pinned != found) {
            return mismatch(PROFILE_SOURCE.to_owned(), pinned);
        }
        let mut current = self.lock_current();
        match &mut *current {
            Some(known) if known.id == found => known.answered = Instant::now(),
            Some(known) => return mismatch(known.endpoint.to_string(), known.id),
            None => *current = Some(KnownCluster::new(found, endpoint)),
        }
        Ok(())
    }
}

impl RpcError {
    pub(super) fn cluster_mismatch(endpoint: &Endpoint, found: ClusterId, known: String, expected: ClusterId) -> Self {
        RpcError::new(endpoint, SendState::Maybe, RpcFailure::ClusterMismatch { found, known, expected })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorInfo;

    fn at(port: u16) -> Endpoint {
        Endpoint::parse(&format!("127.0.0.1:{port}"), false).unwrap()
    }

    #[test]
    fn endpoints_of_two_clusters_are_detected() {
        let identity = ClusterIdentity::new(None);
        identity.check_cluster_id(&at(1), ClusterId(0xa)).unwrap();
        identity.check_cluster_id(&at(2), ClusterId(0xa)).unwrap();
        let error = identity.check_cluster_id(&at(3), ClusterId(0xb)).unwrap_err();
        assert_eq!(error.code(), "cluster_mismatch");
        assert!(
            ["http://127.0.0.1:3", "http://127.0.0.1:1"].iter().all(|url| error.to_string().contains(url)),
            "{error}"
        );
        // The other cluster stays refused, even at the first endpoint, until it is selected.
        identity.check_cluster_id(&at(3), ClusterId(0xb)).unwrap_err();
        identity.check_cluster_id(&at(1), ClusterId(0xb)).unwrap_err();
        identity.switch_to(ClusterId(0xb), &at(3));
        identity.check_cluster_id(&at(1), ClusterId(0xb)).unwrap();
        identity.check_cluster_id(&at(2), ClusterId(0xa)).unwrap_err();
    }

    #[test]
    fn cluster_id_in_profile_applies_to_all_endpoints() {
        let error = ClusterIdentity::new(Some(ClusterId(0xa))).check_cluster_id(&at(1), ClusterId(0xb)).unwrap_err();
        assert_eq!(error.code(), "cluster_mismatch");
    }
}
