//! Members of a cluster, their selection by name, ID or URL, and the start configuration of an added one.

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::args::{BadArgument, Kind, Typed};
use crate::endpoint::Endpoint;
use crate::error::{ErrorInfo, find_similar_name};
use crate::id::{ClusterId, MemberId};
use crate::value::{Record, Value};

/// A member, as in the member list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: MemberId,
    /// Name; empty until the member has started for the first time.
    pub name: String,
    /// Peer URLs, for other members.
    pub peer_urls: Vec<String>,
    /// Client URLs; empty until the member has started for the first time.
    pub client_urls: Vec<String>,
    /// True if it is a learner, which does not vote.
    pub is_learner: bool,
}

impl Member {
    /// Returns true if the member has ever started: it publishes its name at its first start.
    pub fn has_started(&self) -> bool {
        !self.name.is_empty()
    }

    /// Compares members by name, for lists; members without a name come last.
    pub fn compare_by_name(&self, other: &Member) -> std::cmp::Ordering {
        (!self.has_started(), &self.name, self.id).cmp(&(!other.has_started(), &other.name, other.id))
    }

    /// Returns the name, or the ID if the member has no name yet.
    pub fn display_name(&self) -> String {
        if self.has_started() { crate::units::escape_word(&self.name) } else { self.id.to_string() }
    }

    /// Returns the name for a command in a message. A member chooses its own name, so one that would need quotes is
    /// replaced by the ID.
    pub fn command_name(&self) -> String {
        let is_shell_safe =
            self.name.chars().all(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '.' | '_' | '-'));
        let is_usable = self.has_started() && is_shell_safe && !self.name.starts_with('-');
        if is_usable { self.name.clone() } else { self.id.to_string() }
    }

    /// Returns the name with the ID, or only the ID if the member has no name yet.
    pub fn display_name_with_id(&self) -> String {
        if self.has_started() { format!("{} ({})", self.display_name(), self.id) } else { self.id.to_string() }
    }

    fn has_name_or_url(&self, text: &str) -> bool {
        if text.is_empty() {
            return false;
        }

        let url = text.trim_end_matches('/');
        let mut urls = self.peer_urls.iter().chain(&self.client_urls);
        self.name == text || urls.any(|known| known.trim_end_matches('/') == url)
    }
}

/// Finds a member whose peer URLs work on its own host only, such as etcd's defaults. Returns `None` if that is true of
/// all members, because they then run on one host and can reach each other.
pub fn find_local_only<'m>(members: impl IntoIterator<Item = &'m Member>) -> Option<&'m Member> {
    let is_loopback = |url: &String| Endpoint::parse(url, false).is_ok_and(|url| url.is_loopback());
    let is_local = |member: &&Member| !member.peer_urls.is_empty() && member.peer_urls.iter().all(is_loopback);
    let (local, others): (Vec<_>, Vec<_>) = members.into_iter().partition(is_local);
    if others.is_empty() {
        return None;
    }
    local.first().copied()
}

/// Checks and returns the name of a new member.
pub fn check_member_name(name: String) -> Result<String, BadArgument> {
    let is_allowed = |letter: char| {
        !letter.is_control() && !matches!(letter, ',' | '=' | '/' | '\\' | '"' | '\'') && !letter.is_whitespace()
    };
    if name.is_empty() || name.starts_with(['-', '.']) || !name.chars().all(is_allowed) {
        // The name becomes part of ETCD_INITIAL_CLUSTER, where some characters are separators, and of paths on the
        // host.
        let help = "use a name such as infra4, without spaces, commas, equals signs, quotes or slashes";
        return Err(BadArgument::invalid("name", format!("cannot be {name:?}"), help));
    }
    Ok(name)
}

/// Member list of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterMembership {
    pub cluster_id: ClusterId,
    /// Members, ordered by ID.
    pub members: Vec<Member>,
    /// True if a quorum confirmed the list; otherwise it comes from one member and may be outdated.
    pub linearizable: bool,
}

impl ClusterMembership {
    /// Returns the member that the user selected.
    ///
    /// # Errors
    /// No member or more than one matches; the error lists the candidates.
    pub fn select_member(&self, wanted: &MemberRef) -> Result<&Member, NoSuchMember> {
        let text = wanted.0.trim();
        let by_id = text.parse::<MemberId>().ok();
        // An ID is unique, so it takes precedence over a name that looks like one.
        if let Some(member) = self.members.iter().find(|member| by_id == Some(member.id)) {
            return Ok(member);
        }

        let named: Vec<_> = self.members.iter().filter(|member| member.has_name_or_url(text)).collect();

        match named.as_slice() {
            [member] => Ok(member),
            [] => Err(NoSuchMember::Unknown {
                wanted: text.to_owned(),
                suggestion: find_similar_name(
                    text,
                    &self.members.iter().map(|member| member.name.as_str()).collect::<Vec<_>>(),
                ),
                candidates: list_candidates(self.members.iter()),
            }),
            several => Err(NoSuchMember::Ambiguous {
                wanted: text.to_owned(),
                candidates: list_candidates(several.iter().copied()),
            }),
        }
    }
}

fn list_candidates<'a>(members: impl Iterator<Item = &'a Member>) -> String {
    let describe = |member: &Member| {
        if member.has_started() { member.display_name_with_id() } else { format!("{} (unstarted)", member.id) }
    };
    members.map(describe).join(", ")
}

/// Selection of a member: its name, its ID in hex, or one of its peer or client URLs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "$member")]
pub struct MemberRef(pub String);

impl MemberRef {
    /// The column by which the row of a member differs from named arguments.
    pub const ID_COLUMN: &str = "member_id";

    /// Returns the member of a row. The ID comes first, because a replacement has the name of the old member.
    pub fn from_row(row: &Record) -> Option<Self> {
        let mut cells = [Self::ID_COLUMN, "member", "name"].into_iter().filter_map(|column| row.get(column));
        Some(MemberRef(cells.find(|cell| **cell != Value::Null)?.as_text()?.to_owned()))
    }
}

impl Typed for MemberRef {
    const KIND: Kind = Kind::Member;
}

/// An error for a selection that does not match exactly one member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, ErrorInfo)]
#[info(argument = "member")]
pub enum NoSuchMember {
    #[error("no member is named {wanted:?}; the members are {candidates}")]
    #[info(code = "member_not_found")]
    #[help(if let Some(near) = suggestion && !near.is_empty(), "did you mean {near}?")]
    #[help("specify a member by name, hex ID or URL")]
    Unknown { wanted: String, suggestion: Option<String>, candidates: String },
    #[error("several members are named {wanted:?}: {candidates}")]
    #[info(code = "member_ambiguous")]
    #[help("use the ID of the member")]
    Ambiguous { wanted: String, candidates: String },
}

/// The start configuration of an added member. etcd reads it only while the data directory is empty, and compares it
/// with the member list.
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

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn three() -> ClusterMembership {
        let member = |id: u64, name: &str| Member {
            id: MemberId(id),
            name: name.to_owned(),
            peer_urls: vec![format!("http://10.0.0.{id}:2380")],
            client_urls: if name.is_empty() { vec![] } else { vec![format!("http://10.0.0.{id}:2379")] },
            is_learner: false,
        };
        ClusterMembership {
            cluster_id: ClusterId(1),
            members: vec![member(0xa, "infra1"), member(0xb, "twin"), member(0xc, "twin"), member(0xd, "")],
            linearizable: true,
        }
    }

    #[rstest]
    #[case("infra1", 0xa)]
    #[case("a", 0xa)]
    #[case("0xb", 0xb)]
    #[case("d", 0xd)]
    #[case("http://10.0.0.12:2379", 0xc)]
    #[case("http://10.0.0.13:2380/", 0xd)]
    fn a_member_is_found_by_name_id_or_url(#[case] wanted: &str, #[case] id: u64) {
        assert_eq!(three().select_member(&MemberRef(wanted.to_owned())).unwrap().id, MemberId(id));
    }

    #[rstest]
    #[case("infra2", "member_not_found", "infra1 (a), twin (b), twin (c), d (unstarted)")]
    #[case("twin", "member_ambiguous", "twin (b), twin (c)")]
    #[case("", "member_not_found", "infra1 (a), twin (b), twin (c), d (unstarted)")]
    fn failed_selection_lists_the_candidates(#[case] wanted: &str, #[case] code: &str, #[case] expected: &str) {
        let error = three().select_member(&MemberRef(wanted.to_owned())).unwrap_err();
        assert_eq!(error.code(), code);
        let (NoSuchMember::Unknown { candidates, .. } | NoSuchMember::Ambiguous { candidates, .. }) = error;
        assert_eq!(candidates, expected);
    }
}
