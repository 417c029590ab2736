//! The v2 store, which etcd keeps in its `.snap` files as JSON. Up to 3.5, it determines the members. etcd 3.6 still reads it,
//! and does not start if users have written to it. etcd 3.7 does not read it.
//!
//! | path | content |
//! | ---- | --- |
//! | `/0/members/ID/raftAttributes` | `{"peerURLs":[…],"isLearner":true}` |
//! | `/0/members/ID/attributes` | `{"name":"…","clientURLs":[…]}`, after the member was started |
//! | `/0/removed_members/ID` | |
//! | `/0/version` | cluster version |
//! | `/1/…` | keys of the v2 API |
//! | `/2/…` | users and roles of the v2 API |
//!
//! A node is `{"Path":…,"CreatedIndex":…,"ModifiedIndex":…,"ExpireTime":…,"Value":…,"Children":{NAME: node}}`. `Children` is
//! `null` if the node has a value. Source: etcd's `server/etcdserver/api/v2store/store.go` and `api/membership/storev2.go`.

mod v2_data;
mod write;

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::Deserialize;

use super::snap::SnapFileError;
use crate::id::MemberId;
use crate::member::Member;

pub use v2_data::has_v2_data;
pub use v2_data::is_v2_store_used;
pub use write::encode_new_store;

/// The content of the v2 store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct V2Store {
    /// The members, in the order of their IDs.
    pub members: Vec<Member>,
    /// The removed members, in the order of their IDs.
    pub removed: Vec<MemberId>,
    /// The cluster version.
    pub cluster_version: Option<String>,
    /// The number of keys and directories of the v2 API. With any, etcd 3.6 does not start.
    pub user_nodes: u64,
    /// The number of users and roles of the v2 API. With any, etcd 3.6 does not start.
    pub auth_nodes: u64,
}

#[derive(Deserialize)]
struct V2StoreJson {
    #[serde(rename = "Root")]
    root: V2Node,
}

/// A node. The JSON decoder limits the depth.
#[derive(Default, Deserialize)]
#[serde(default)]
struct V2Node {
    #[serde(rename = "Value")]
    value: String,
    #[serde(rename = "Children")]
    children: Option<BTreeMap<String, V2Node>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RaftAttributes {
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner")]
    is_learner: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct MemberAttributes {
    name: String,
    #[serde(rename = "clientURLs")]
    client_urls: Option<Vec<String>>,
}

impl V2Store {
    /// Decodes the JSON in a `.snap` file.
    ///
    /// # Errors
    /// The JSON or a member in it is invalid.
    pub fn parse(json: &[u8]) -> Result<Self, SnapFileError> {
        let V2StoreJson { root } = serde_json::from_slice(json).map_err(SnapFileError::Store)?;
        let mut store = V2Store {
            cluster_version: root.find_node(&["0", "version"]).map(|node| node.value.clone()),
            user_nodes: root.find_node(&["1"]).map_or(0, V2Node::count_descendants),
            // The directories remain after all users and roles were deleted, and etcd 3.6 starts with them.
            auth_nodes: root.children_at(&["2"]).map(|(_, folder)| folder.count_descendants()).sum(),
            ..V2Store::default()
        };
        for (name, node) in root.children_at(&["0", "members"]) {
            store.members.push(decode_member(name, node)?);
        }
        for (name, _) in root.children_at(&["0", "removed_members"]) {
            store.removed.push(decode_id("removed_members", name)?);
        }
        store.members.sort_by_key(|member| member.id);
        store.removed.sort();
        Ok(store)
    }
}

impl V2Node {
    fn find_node(&self, path: &[&str]) -> Option<&V2Node> {
        path.iter().try_fold(self, |node, name| node.children.as_ref()?.get(*name))
    }

    fn children_at(&self, path: &[&str]) -> impl Iterator<Item = (&String, &V2Node)> {
        self.find_node(path).and_then(|node| node.children.as_ref()).into_iter().flatten()
    }

    /// Counts all nodes below this one.
    fn count_descendants(&self) -> u64 {
        let mut count = 0;
        let mut rest: Vec<&V2Node> = vec![self];
        while let Some(node) = rest.pop() {
            let children = node.children.iter().flatten();
            count += children.clone().count() as u64;
            rest.extend(children.map(|(_, child)| child));
        }
        count
    }
}

fn decode_member(name: &str, node: &V2Node) -> Result<Member, SnapFileError> {
    let wrong = |what: &str| SnapFileError::Node {
        path: format!("/0/members/{}/{what}", super::storage_error::escape_name(name.as_bytes())),
    };
    let raft = node.find_node(&["raftAttributes"]).ok_or_else(|| wrong("raftAttributes"))?;
    let raft: RaftAttributes = serde_json::from_str(&raft.value).map_err(|_| wrong("raftAttributes"))?;
    let started: MemberAttributes = match node.find_node(&["attributes"]) {
        Some(node) => serde_json::from_str(&node.value).map_err(|_| wrong("attributes"))?,
        None => MemberAttributes::default(),
    };
    Ok(Member {
        id: decode_id("members", name)?,
        name: started.name,
        peer_urls: raft.peer_urls.unwrap_or_default(),
        client_urls: started.client_urls.unwrap_or_default(),
        is_learner: raft.is_learner,
    })
}

fn decode_id(folder: &str, name: &str) -> Result<MemberId, SnapFileError> {
    MemberId::from_str(name).map_err(|_| SnapFileError::Node {
        path: format!("/0/{folder}/{}", super::storage_error::escape_name(name.as_bytes())),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(path: &str, value: &str, children: &str) -> String {
        let value = serde_json::to_string(value).unwrap();
        format!(
            r#""{}":{{"Path":"{path}","CreatedIndex":1,"ModifiedIndex":1,"ExpireTime":"0001-01-01T00:00:00Z","Value":{value},"Children":{children}}}"#,
            path.rsplit('/').next().unwrap()
        )
    }

    fn store(members: &str, removed: &str, users: &str) -> String {
        let zero = [
            node("/0/members", "", members),
            node("/0/removed_members", "", removed),
            node("/0/version", "3.5.0", "null"),
        ];
        let root = [node("/0", "", &format!("{{{}}}", zero.join(","))), node("/1", "", users)];
        format!(
            r#"{{"Root":{{"Path":"/","Value":"","Children":{{{}}}}},"WatcherHub":{{}},"CurrentIndex":5}}"#,
            root.join(",")
        )
    }

    #[test]
    fn members_are_decoded() {
        let learner = node("/0/members/2/raftAttributes", r#"{"peerURLs":["http://b:2380"],"isLearner":true}"#, "null");
        let raft = node("/0/members/1f/raftAttributes", r#"{"peerURLs":["http://a:2380"]}"#, "null");
        let names = node("/0/members/1f/attributes", r#"{"name":"s1","clientURLs":["http://a:2379"]}"#, "null");
        let members = [
            node("/0/members/1f", "", &format!("{{{raft},{names}}}")),
            node("/0/members/2", "", &format!("{{{learner}}}")),
        ];
        let removed = format!("{{{}}}", node("/0/removed_members/3", "removed", "null"));
        let users = format!("{{{}}}", node("/1/a", "", &format!("{{{}}}", node("/1/a/b", "c", "null"))));
        let store = V2Store::parse(store(&format!("{{{}}}", members.join(",")), &removed, &users).as_bytes()).unwrap();
        insta::assert_debug_snapshot!(store, @r#"
        V2Store {
            members: [
                Member {
                    id: 2,
                    name: "",
                    peer_urls: [
                        "http://b:2380",
                    ],
                    client_urls: [],
                    is_learner: true,
                },
                Member {
                    id: 1f,
                    name: "s1",
                    peer_urls: [
                        "http://a:2380",
                    ],
                    client_urls: [
                        "http://a:2379",
                    ],
                    is_learner: false,
                },
            ],
            removed: [
                3,
            ],
            cluster_version: Some(
                "3.5.0",
            ),
            user_nodes: 2,
            auth_nodes: 0,
        }
        "#);
    }

    /// The directories remain after all users and roles were deleted, and etcd 3.6 starts with them.
    #[test]
    fn empty_directories_are_not_counted() {
        let count = |users: &str| {
            let auth = format!(
                r#"{{"enabled":{{"Value":"false"}},"roles":{{"Children":{{}}}},"users":{{"Children":{users}}}}}"#
            );
            let json = format!(r#"{{"Root":{{"Children":{{"2":{{"Children":{auth}}}}}}}}}"#);
            V2Store::parse(json.as_bytes()).unwrap().auth_nodes
        };
        assert_eq!([count("{}"), count(r#"{"root":{"Value":"{}"}}"#)], [0, 1]);
    }

    #[test]
    fn invalid_store_is_refused() {
        let lonely = store(&format!("{{{}}}", node("/0/members/2", "", "null")), "{}", "{}");
        let deep = format!("{}{}", r#"{"Root":{"Children":{"a":"#, r#"{"Children":{"a":"#.repeat(100_000));
        let files = ["", "[]", "{}", r#"{"Root":7}"#, &lonely, &deep];
        let flaws = files.map(|json| V2Store::parse(json.as_bytes()).unwrap_err());
        assert_eq!(flaws.each_ref().map(crate::error::ErrorInfo::code), ["old_store_damaged"; 6]);
        let nodes = flaws.map(|flaw| if let SnapFileError::Node { path } = flaw { path } else { String::new() });
        assert_eq!(nodes, ["", "", "", "", "/0/members/2/raftAttributes", ""]);
    }
}
