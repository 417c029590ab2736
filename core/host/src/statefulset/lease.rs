//! The lock of a StatefulSet: a Lease beside it, which exists only during a change. Kubernetes rejects a write that is
//! based on an outdated version, so only one of two operators gets it.

use async_trait::async_trait;
use chrono::{DateTime, SecondsFormat, Utc};
use etcdsh_base::error::{Error, Result};
use etcdsh_client::kubectl::Kubectl;
use etcdsh_client::profile::StatefulSetHosts;
use serde_json::{Value as Json, json};

use super::objects::get_text;
use crate::lock::{HasEndedFn, LIFETIME, PlatformLock, name_by_hash};

const RESOURCE: &str = "leases.coordination.k8s.io";
/// The label by which a holder deletes only its own Lease.
const HOLDER_LABEL: &str = "etcdsh.io/holder";
const HOLDER: &str = "/spec/holderIdentity";

pub(crate) struct SetLease {
    kubectl: Kubectl,
    name: String,
    has_ended: HasEndedFn,
    /// The Lease as it was last read or written.
    known: Option<Json>,
    was_taken: bool,
}

impl SetLease {
    pub(crate) fn new(set: &StatefulSetHosts, has_ended: HasEndedFn) -> Self {
        let name = format!("etcdsh-{}", set.name);
        SetLease { kubectl: set.kubectl.clone(), name, has_ended, known: None, was_taken: false }
    }

    fn find_holder(&self) -> Option<&str> {
        find_unexpired_holder(self.known.as_ref()?, Utc::now()).filter(|holder| !(self.has_ended)(holder))
    }
}

/// A renewal in the future expires too, so that a wrong clock cannot block repairs for hours.
fn find_unexpired_holder(lease: &Json, now: DateTime<Utc>) -> Option<&str> {
    let renewed: DateTime<Utc> = get_text(lease, "/spec/renewTime").parse().ok()?;
    let age = (now - renewed).abs().to_std().ok()?;
    (age < LIFETIME).then(|| get_text(lease, HOLDER))
}

#[async_trait]
impl PlatformLock for SetLease {
    async fn read_holder(&mut self) -> Result<Option<String>> {
        self.known = self.kubectl.get(&[RESOURCE, &self.name]).await?.pop();
        Ok(self.find_holder().map(str::to_owned))
    }

    async fn take(&mut self, record: &str) -> Result<bool> {
        if self.find_holder().is_some_and(|holder| holder != record) {
            return Err(Error::internal("the Lease is held"));
        }

        let (verb, version, follows_other) = match &self.known {
            Some(known) => ("replace", get_text(known, "/metadata/resourceVersion"), get_text(known, HOLDER) != record),
            // Another holder has deleted it at its end.
            None => ("create", "", self.was_taken),
        };
        let labels = json!({ HOLDER_LABEL: name_by_hash(record) });
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": { "name": self.name, "resourceVersion": version, "labels": labels },
            "spec": {
                "holderIdentity": record,
                "leaseDurationSeconds": LIFETIME.as_secs(),
                "renewTime": Utc::now().to_rfc3339_opts(SecondsFormat::Micros, true),
            },
        });

        let arguments = [verb, "--validate=false", "--output=json", "--filename=-"];
        let written = self.kubectl.run(&arguments, &lease.to_string()).await?;
        self.known = serde_json::from_str(&written).ok();
        self.was_taken = true;
        Ok(follows_other)
    }

    async fn release(&mut self, record: &str) {
        let selector = format!("--selector={HOLDER_LABEL}={}", name_by_hash(record));
        // A Lease that stays expires.
        let _ = self.kubectl.run(&["delete", "--ignore-not-found", "--wait=false", RESOURCE, &selector], "").await;
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("2027-01-04T11:59:20.000000Z", Some("run"))]
    #[case("2027-01-04T12:00:10.000000Z", Some("run"))]
    #[case("2027-01-04T11:59:10.000000Z", None)]
    #[case("2027-01-04T15:00:00.000000Z", None)]
    #[case("", None)]
    fn lease_expires_without_a_recent_renewal(#[case] renewed: &str, #[case] holder: Option<&str>) {
        let lease = json!({ "spec": { "holderIdentity": "run", "renewTime": renewed } });
        assert_eq!(find_unexpired_holder(&lease, "2027-01-04T12:00:00Z".parse().unwrap()), holder);
    }
}
