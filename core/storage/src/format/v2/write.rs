//! Creates the v2 store of a new cluster, byte by byte like a restore of etcd 3.5. The members are added one after another in
//! the order of their IDs, so that the index of each is its number.
//!
//! | path | index | value |
//! | ---- | --- | --- |
//! | `/`, `/0`, `/1` | 0 | |
//! | `/0/members` | 1 | |
//! | `/0/members/ID`, `/0/members/ID/raftAttributes` | number of the member, from 1 on | the latter: `{"peerURLs":[…]}` |
//!
//! Source: etcd's `server/etcdserver/api/v2store/store.go`, `event_history.go`, `event_queue.go` and `stats.go`.

use super::Member;
use crate::format::go_json;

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

/// Encodes the v2 store with these members, which must be in the order of their IDs.
pub fn encode_new_store(members: &[Member]) -> String {
    let count = members.len();
    let mut folders: Vec<(String, String)> = Vec::new();
    let mut events = Vec::new();
    for (number, member) in (1..).zip(members) {
        let path = format!("/0/members/{}", member.id);
        let urls = go_json::format_string(&format!("{{\"peerURLs\":{}}}", go_json::format_strings(&member.peer_urls)));
        let attributes = encode_node(&format!("{path}/raftAttributes"), number, &urls, "null");
        events.push(encode_event(&path, number, &urls));
        folders.push((
            member.id.to_string(),
            encode_node(&path, number, "\"\"", &encode_children(&[("raftAttributes", attributes)])),
        ));
    }
    folders.sort();
    events.resize(EVENT_CAPACITY.max(count), "null".to_owned());
    let folders: Vec<(&str, String)> = folders.iter().map(|(id, node)| (id.as_str(), node.clone())).collect();
    let members = encode_node("/0/members", 1, "\"\"", &encode_children(&folders));
    let zero = encode_node("/0", 0, "\"\"", &encode_children(&[("members", members)]));
    let root = encode_node("/", 0, "\"\"", &encode_children(&[("0", zero), ("1", encode_node("/1", 0, "\"\"", "{}"))]));
    let counters = COUNTERS.map(|name| format!("\"{name}\":{}", if name == CREATE_COUNTER { count } else { 0 }));
    format!(
        "{{\"Root\":{root},\"WatcherHub\":{{\"EventHistory\":{{\"Queue\":{{\"Events\":[{}],\"Size\":{count},\"Front\":0,\
         \"Back\":{count},\"Capacity\":{EVENT_CAPACITY}}},\"StartIndex\":1,\"LastIndex\":{count}}}}},\"CurrentIndex\":{count},\
         \"Stats\":{{{}}},\"CurrentVersion\":2}}",
        events.join(","),
        counters.join(",")
    )
}

fn encode_node(path: &str, index: u64, value: &str, children: &str) -> String {
    format!(
        "{{\"Path\":{},\"CreatedIndex\":{index},\"ModifiedIndex\":{index},\"ExpireTime\":\"0001-01-01T00:00:00Z\",\
         \"Value\":{value},\"Children\":{children}}}",
        go_json::format_string(path)
    )
}

fn encode_children(children: &[(&str, String)]) -> String {
    let children = children.iter().map(|(name, node)| format!("{}:{node}", go_json::format_string(name)));
    format!("{{{}}}", children.collect::<Vec<_>>().join(","))
}

fn encode_event(member: &str, index: u64, value: &str) -> String {
    format!(
        "{{\"action\":\"create\",\"node\":{{\"key\":\"{member}/raftAttributes\",\"value\":{value},\
         \"modifiedIndex\":{index},\"createdIndex\":{index}}}}}"
    )
}

#[cfg(test)]
mod tests {
    use super::super::V2Store;
    use super::*;
    use crate::id::MemberId;

    fn member(id: u64, urls: &[&str]) -> Member {
        let peer_urls = urls.iter().map(|url| (*url).to_owned()).collect();
        Member { id: MemberId(id), name: String::new(), peer_urls, client_urls: Vec::new(), is_learner: false }
    }

    #[test]
    fn store_is_read_back_and_equals_that_of_etcd() {
        let members = [member(0x9, &["http://b:2380", "https://b:2381"]), member(0x1f, &["http://a:2380"])];
        let json = encode_new_store(&members);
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
}
