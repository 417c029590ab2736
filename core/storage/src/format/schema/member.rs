//! The bucket `members`. The key is the member ID in hex. The value is JSON:
//!
//! `{"id":14819969595620948624,"peerURLs":["http://…"],"isLearner":true,"name":"s1","clientURLs":["http://…"]}`
//!
//! `isLearner`, `name` and `clientURLs` are omitted if they are empty. The ID is a plain 64-bit number.

use serde::Deserialize;

use super::record_error::{RecordError, parse_json, parse_member_key};
use crate::format::go_json;
use crate::id::MemberId;
use crate::member::Member;

/// JSON of a member, as etcd writes it into the database, the WAL and the v2 store.
#[derive(Deserialize)]
struct MemberJson {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "clientURLs")]
    client_urls: Option<Vec<String>>,
    #[serde(default)]
    name: String,
    #[serde(rename = "isLearner", default)]
    is_learner: bool,
}

/// Decodes the JSON of a member.
pub(crate) fn decode_member(bytes: &[u8]) -> Result<Member, RecordError> {
    let MemberJson { id, peer_urls, client_urls, name, is_learner } = parse_json("the member", bytes)?;
    let (peer_urls, client_urls) = (peer_urls.unwrap_or_default(), client_urls.unwrap_or_default());
    Ok(Member { id: MemberId(id), name, peer_urls, client_urls, is_learner })
}

/// Encodes the member as JSON, byte for byte as etcd does.
pub(crate) fn encode_member(member: &Member) -> String {
    let list =
        |name: &str, urls: &[String]| format!("{}:{}", go_json::format_string(name), go_json::format_strings(urls));
    let fields = [
        Some(format!("\"id\":{}", member.id.0)),
        Some(list("peerURLs", &member.peer_urls)),
        member.is_learner.then(|| "\"isLearner\":true".to_owned()),
        (!member.name.is_empty()).then(|| format!("\"name\":{}", go_json::format_string(&member.name))),
        (!member.client_urls.is_empty()).then(|| list("clientURLs", &member.client_urls)),
    ];
    format!("{{{}}}", fields.into_iter().flatten().collect::<Vec<_>>().join(","))
}

/// Decodes a row of the bucket.
pub(super) fn parse_member(key: &[u8], value: &[u8]) -> Result<Member, RecordError> {
    let id = parse_member_key(key)?;
    let member = decode_member(value)?;
    if member.id == id {
        Ok(member)
    } else {
        Err(RecordError::Mismatch { key: id.to_string(), found: member.id.to_string() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_json_equals_that_of_etcd() {
        let urls = |urls: &[&str]| urls.iter().map(|url| (*url).to_owned()).collect::<Vec<_>>();
        let bare = Member {
            id: MemberId(14_819_969_595_620_948_624),
            name: String::new(),
            peer_urls: urls(&["http://a:1", "http://b:2"]),
            client_urls: Vec::new(),
            is_learner: false,
        };
        let full =
            Member { name: "a<b".to_owned(), client_urls: urls(&["http://c:3"]), is_learner: true, ..bare.clone() };
        insta::assert_snapshot!([encode_member(&bare), encode_member(&full)].join("\n"), @r#"
        {"id":14819969595620948624,"peerURLs":["http://a:1","http://b:2"]}
        {"id":14819969595620948624,"peerURLs":["http://a:1","http://b:2"],"isLearner":true,"name":"a\u003cb","clientURLs":["http://c:3"]}
        "#);
        assert_eq!([&bare, &full].map(|member| decode_member(encode_member(member).as_bytes()).unwrap()), [bare, full]);
    }
}
