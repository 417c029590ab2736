//! The start configuration of an added member.

use crate::value::Record;

/// The start configuration of an added member. etcd reads it only while the data dir is empty, and compares it with the member list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartConfiguration {
    /// The member's name.
    pub name: String,
    /// All members with all their peer URLs, as `NAME=URL,NAME=URL`.
    pub initial_cluster: String,
    /// The peer URLs that the member was added with.
    pub peer_urls: Vec<String>,
}

impl StartConfiguration {
    /// Returns the configuration as environment variables of etcd.
    pub fn to_variables(&self) -> [(&'static str, String); 4] {
        [
            ("ETCD_NAME", self.name.clone()),
            ("ETCD_INITIAL_CLUSTER", self.initial_cluster.clone()),
            ("ETCD_INITIAL_ADVERTISE_PEER_URLS", self.peer_urls.join(",")),
            ("ETCD_INITIAL_CLUSTER_STATE", "existing".to_owned()),
        ]
    }

    /// Returns the configuration as a record for reports.
    pub fn to_record(&self) -> Record {
        self.to_variables().map(|(name, value)| (name, value.into())).into_iter().collect()
    }
}
