//! The v2 store, which etcd keeps in its `.snap` files as JSON. Up to 3.5, it determines the members. etcd 3.6 still
//! reads it, and does not start if users have written to it. etcd 3.7 does not read it.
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
//! A node is `{"Path":…,"CreatedIndex":…,"ModifiedIndex":…,"ExpireTime":…,"Value":…,"Children":{NAME:
//! node}}`. `Children` is `null` if the node has a value. Source: etcd's `server/etcdserver/api/v2store/store.go` and `api/membership/storev2.go`.

use std::collections::BTreeMap;
use std::path::Path;
use std::str::FromStr;

use itertools::Itertools;
use serde::Deserialize;

use super::snap::SnapFileError;
use super::storage_error::Result;
use super::{go_json, wal};
use crate::id::MemberId;
use crate::member::Member;

/// The content of the v2 store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct V2Store {
    /// The members, in the order of their IDs.
    pub members: Vec<Member>,
    /// The removed members, in the order of their IDs.
    pub removed: Vec<MemberId>,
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
            auth_nodes: root.children_at(&["2"]).map(|(_, directory)| directory.count_descendants()).sum(),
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
            for (_, child) in node.children.iter().flatten() {
                count += 1;
                rest.push(child);
            }
        }
        count
    }
}

fn decode_member(name: &str, node: &V2Node) -> Result<Member, SnapFileError> {
    let invalid = |what: &str| SnapFileError::Node {
        path: format!("/0/members/{}/{what}", super::storage_error::escape_name(name.as_bytes())),
    };

    let raft_node = node.find_node(&["raftAttributes"]).ok_or_else(|| invalid("raftAttributes"))?;
    let raft: RaftAttributes = serde_json::from_str(&raft_node.value).map_err(|_| invalid("raftAttributes"))?;
    let started: MemberAttributes = match node.find_node(&["attributes"]) {
        Some(node) => serde_json::from_str(&node.value).map_err(|_| invalid("attributes"))?,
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

fn decode_id(directory: &str, name: &str) -> Result<MemberId, SnapFileError> {
    MemberId::from_str(name).map_err(|_| SnapFileError::Node {
        path: format!("/0/{directory}/{}", super::storage_error::escape_name(name.as_bytes())),
    })
}

/// Returns whether the v2 store has keys or users, or the WAL has requests to the v2 API after an entry.
///
/// # Errors
/// The WAL cannot be read.
pub fn is_v2_store_used(store: Option<&V2Store>, after: u64, wal_dir: &Path) -> Result<bool> {
    if store.is_some_and(|store| store.user_nodes + store.auth_nodes > 0) {
        return Ok(true);
    }

    let requests = wal::collect_entries(wal_dir, after, |entry| wal::is_v2_user_request(entry).then_some(()))?;
    Ok(!requests.is_empty())
}

// Creates the v2 store of a new cluster, byte by byte like a restore of etcd 3.5. The members are added one after
// another in the order of their IDs, so that the index of each is its number.
//
// | path | index | value |
// | ---- | --- | --- |
// | `/`, `/0`, `/1` | 0 | |
// | `/0/members` | 1 | |
// | `/0/members/ID`, `/0/members/ID/raftAttributes` | number of the member, from 1 on | the latter: `{"peerURLs":[…]}` |
//
// Source: etcd's `server/etcdserver/api/v2store/store.go`, `event_history.go`, `event_queue.go` and `stats.go`.

/// The length of the event history.
const EVENT_CAPACITY: usize = 1000;
/// The names of the statistics counters, in their order.
const COUNTERS: [&str; 16] = [
    "getsSuccess",
    "getsFail",
    "setsSuccess",
    "setsFail",
    "deleteSuccess",
    "deleteFail",
    "updateSuccess",
    "updateFail",
    CREATE_COUNTER,
    "createFail",
    "compareAndSwapSuccess",
    "compareAndSwapFail",
    "compareAndDeleteSuccess",
    "compareAndDeleteFail",
    "expireCount",
    "watchers",
];
/// The only counter that is not zero.
const CREATE_COUNTER: &str = "createSuccess";

/// Encodes the v2 store with these members, which must be in the order of their IDs. Each member has a node
/// `/0/members/ID/raftAttributes`, and an event that has created it. `/1`, the directory of the users' keys, is empty.
pub(crate) fn encode_store(members: &[Member], removed: &[MemberId]) -> String {
    let count = members.len();
    let mut directories: Vec<(String, String)> = Vec::new();
    let mut events = Vec::new();
    for (number, member) in (1..).zip(members) {
        let path = format!("/0/members/{}", member.id);
        let urls = go_json::format_string(&format!("{{\"peerURLs\":{}}}", go_json::format_strings(&member.peer_urls)));
        let attributes = encode_node(&format!("{path}/raftAttributes"), number, &urls, "null");
        events.push(encode_event(&path, number, &urls));
        directories.push((member.id.to_string(), encode_directory(&path, number, &[("raftAttributes", attributes)])));
    }
    directories.sort();
    // The history is a queue of a fixed capacity, whose unused slots are null.
    events.resize(EVENT_CAPACITY.max(count), "null".to_owned());

    let root = encode_root(&directories, removed);
    let counters = COUNTERS.map(|name| format!("\"{name}\":{}", if name == CREATE_COUNTER { count } else { 0 }));
    format!(
        "{{\"Root\":{root},\"WatcherHub\":{{\"EventHistory\":{{\"Queue\":{{\"Events\":[{}],\"Size\":{count},\"Front\":0,\
         \"Back\":{count},\"Capacity\":{EVENT_CAPACITY}}},\"StartIndex\":1,\"LastIndex\":{count}}}}},\"CurrentIndex\":{count},\
         \"Stats\":{{{}}},\"CurrentVersion\":2}}",
        events.join(","),
        counters.join(",")
    )
}

/// Encodes the whole tree from the ID and the JSON of each member's directory.
fn encode_root(members: &[(String, String)], removed: &[MemberId]) -> String {
    let mut children = vec![("members", encode_directory("/0/members", 1, members))];
    if !removed.is_empty() {
        let nodes: Vec<_> = removed
            .iter()
            .map(|id| (id.to_string(), encode_node(&format!("/0/removed_members/{id}"), 1, "\"\"", "null")))
            .collect();
        children.push(("removed_members", encode_directory("/0/removed_members", 1, &nodes)));
    }

    let cluster = encode_directory("/0", 0, &children);
    let user_keys = encode_node("/1", 0, "\"\"", "{}");
    encode_directory("/", 0, &[("0", cluster), ("1", user_keys)])
}

fn encode_node(path: &str, index: u64, value: &str, children: &str) -> String {
    format!(
        "{{\"Path\":{},\"CreatedIndex\":{index},\"ModifiedIndex\":{index},\"ExpireTime\":\"0001-01-01T00:00:00Z\",\
         \"Value\":{value},\"Children\":{children}}}",
        go_json::format_string(path)
    )
}

/// Encodes a node from the names of its children and their JSON.
fn encode_directory(path: &str, index: u64, children: &[(impl AsRef<str>, String)]) -> String {
    let fields =
        children.iter().map(|(name, node)| format!("{}:{node}", go_json::format_string(name.as_ref()))).join(",");
    encode_node(path, index, "\"\"", &format!("{{{fields}}}"))
}

fn encode_event(member: &str, index: u64, value: &str) -> String {
    format!(
        "{{\"action\":\"create\",\"node\":{{\"key\":\"{member}/raftAttributes\",\"value\":{value},\
         \"modifiedIndex\":{index},\"createdIndex\":{index}}}}}"
    )
}

#[cfg(test)]
mod tests {
    use super::V2Store;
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
        let causes = files.map(|json| V2Store::parse(json.as_bytes()).unwrap_err());
        assert_eq!(causes.each_ref().map(crate::error::ErrorInfo::code), ["old_store_damaged"; 6]);
        let nodes = causes.map(|cause| if let SnapFileError::Node { path } = cause { path } else { String::new() });
        assert_eq!(nodes, ["", "", "", "", "/0/members/2/raftAttributes", ""]);
    }

    fn member(id: u64, urls: &[&str]) -> Member {
        let peer_urls = urls.iter().map(|url| (*url).to_owned()).collect();
        Member { id: MemberId(id), name: String::new(), peer_urls, client_urls: Vec::new(), is_learner: false }
    }

    #[test]
    fn store_is_read_back_and_equals_that_of_etcd() {
        let members = [member(0x9, &["http://b:2380", "https://b:2381"]), member(0x1f, &["http://a:2380"])];
        let json = encode_store(&members, &[]);
        let store = V2Store::parse(json.as_bytes()).unwrap();
        assert_eq!((store.members.as_slice(), store.user_nodes), (&members[..], 0));
        // The names are in alphabetical order, and the indexes in the order of the IDs.
        insta::assert_snapshot!(json.replace(&",null".repeat(998), ", 998 of null").replace("},", "},\n"), @r#"
        {"Root":{"Path":"/","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{"0":{"Path":"/0","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{"members":{"Path":"/0/members","CreatedIndex":1,"ModifiedIndex":1,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{"1f":{"Path":"/0/members/1f","CreatedIndex":2,"ModifiedIndex":2,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{"raftAttributes":{"Path":"/0/members/1f/raftAttributes","CreatedIndex":2,"ModifiedIndex":2,"ExpireTime":"0001-01-01T00:00:00Z","Value":"{\"peerURLs\":[\"http://a:2380\"]}","Children":null}}},
        "9":{"Path":"/0/members/9","CreatedIndex":1,"ModifiedIndex":1,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{"raftAttributes":{"Path":"/0/members/9/raftAttributes","CreatedIndex":1,"ModifiedIndex":1,"ExpireTime":"0001-01-01T00:00:00Z","Value":"{\"peerURLs\":[\"http://b:2380\",\"https://b:2381\"]}","Children":null}}}}}}},
        "1":{"Path":"/1","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{}}}},
        "WatcherHub":{"EventHistory":{"Queue":{"Events":[{"action":"create","node":{"key":"/0/members/9/raftAttributes","value":"{\"peerURLs\":[\"http://b:2380\",\"https://b:2381\"]}","modifiedIndex":1,"createdIndex":1}},
        {"action":"create","node":{"key":"/0/members/1f/raftAttributes","value":"{\"peerURLs\":[\"http://a:2380\"]}","modifiedIndex":2,"createdIndex":2}},
         998 of null],"Size":2,"Front":0,"Back":2,"Capacity":1000},
        "StartIndex":1,"LastIndex":2}},
        "CurrentIndex":2,"Stats":{"getsSuccess":0,"getsFail":0,"setsSuccess":0,"setsFail":0,"deleteSuccess":0,"deleteFail":0,"updateSuccess":0,"updateFail":0,"createSuccess":2,"createFail":0,"compareAndSwapSuccess":0,"compareAndSwapFail":0,"compareAndDeleteSuccess":0,"compareAndDeleteFail":0,"expireCount":0,"watchers":0},
        "CurrentVersion":2}
        "#);
    }

    #[test]
    fn v2_data_is_found_in_the_store() {
        let wal = tempfile::tempdir().unwrap();
        std::fs::write(wal.path().join(crate::fixtures::FIRST), crate::fixtures::two_wal_files().0).unwrap();
        assert!(!is_v2_store_used(None, 0, wal.path()).unwrap());
        for (children, is_used) in [("", false), (r#""a":{"Value":"x"}"#, true)] {
            let json = format!(r#"{{"Root":{{"Children":{{"1":{{"Children":{{{children}}}}}}}}}}}"#);
            let store = V2Store::parse(json.as_bytes()).unwrap();
            assert_eq!(is_v2_store_used(Some(&store), 1, wal.path()).unwrap(), is_used);
        }
    }
}
