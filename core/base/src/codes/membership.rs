//! The codes for membership and leadership.

use super::Override::Offered;
use super::commands::{DOWNTIME, JOINS, REMOVALS, REPLACEMENTS, RESTARTS, STARTS};
use super::declare_codes;

declare_codes! {
    "Membership and leadership";

    BAD_LEADER_TRANSFEREE = "bad_leader_transferee" {
        meaning: "The server has rejected the target of a leadership transfer.",
        remedy: "Choose a voter; `member list` shows which members are learners.",
    }
    BAD_TRANSFEREE = "bad_transferee" {
        meaning: "The target member is not fit to become the leader.",
        remedy: "Choose a healthy voter that has caught up and has no alarm, or omit the member to have one chosen.",
        allow: Offered(&[REMOVALS, DOWNTIME, &["leader move", "member stop"]]),
    }
    INVALID_PEER_URL = "invalid_peer_url" {
        meaning: "The server has rejected the form of a peer URL.",
        remedy: "Use a URL with a scheme and a port, such as https://10.0.0.4:2380.",
    }
    LAST_VOTER = "last_voter" {
        meaning: "The member is the only voter, or the last running one that has the cluster's data.",
        remedy: "Keep it running, and add or start other members first. With the override, no client is served any \
            more.",
        allow: Offered(&[REMOVALS, &["member stop"]]),
    }
    LEARNER_LAGGING = "learner_lagging" {
        meaning: "The learner has not caught up with the leader, or does not respond.",
        remedy: "Start the learner if it is stopped, and wait until `status` shows that it has caught up.",
        allow: Offered(&[REPLACEMENTS, &["member promote", "member add"]]),
    }
    LEARNER_NOT_READY = "learner_not_ready" {
        meaning: "The server does not promote the learner, because it is not in sync with the leader.",
        remedy: "Wait until `status` shows that it has caught up, and promote it again.",
    }
    MEMBER_AMBIGUOUS = "member_ambiguous" {
        meaning: "Several members have this name.",
        remedy: "Pass the ID that `member list` shows.",
    }
    MEMBER_EXISTS = "member_exists" {
        meaning: "A member with this ID already exists.",
        remedy: "Check with `member list` whether the member was already added.",
    }
    MEMBER_HEALTHY = "member_healthy" {
        meaning: "The member to replace is healthy, or removing a healthy voter would leave fewer than three voters.",
        remedy: "Find the faulty member with `health` and `hash`. Override this only to replace a healthy member or to \
            shrink the cluster on purpose.",
        allow: Offered(&[&["member replace", "member remove"]]),
    }
    MEMBER_NOT_FOUND = "member_not_found" {
        meaning: "The cluster or the sandbox has no such member.",
        remedy: "Pass a name, an ID or a URL that `member list` shows.",
    }
    NAME_IN_USE = "name_in_use" {
        meaning: "Two members would have the same name.",
        remedy: "Choose another name, or remove the old member first.",
        allow: Offered(&[JOINS]),
    }
    NO_LEADER = "no_leader" {
        meaning: "The member has no leader, or the leader changed during the request.",
        remedy: "Check with `quorum` whether enough members respond. Check whether a write was applied before you \
            repeat it.",
    }
    NOT_A_LEARNER = "not_a_learner" {
        meaning: "The member to promote is already a voter.",
        remedy: "Nothing needs to be done, unless you meant another member; `member list` shows the learners.",
    }
    NOT_A_MEMBER = "not_a_member" {
        meaning: "The member to replace is not in the cluster, and no voter seems to be missing.",
        remedy: "Check the name with `member list`. Use `change resume` for an interrupted replacement, and `member \
            add` for a new member.",
        allow: Offered(&[&["member replace"]]),
    }
    NOT_A_VOTER = "not_a_voter" {
        meaning: "A voter would replace a learner, although no voter seems to be missing.",
        remedy: "Replace the learner with `member remove` and `member add`, or make it a voter with `member \
            promote`.",
        allow: Offered(&[&["member replace"]]),
    }
    NOT_ENOUGH_STARTED_MEMBERS = "not_enough_started_members" {
        meaning: "The server rejects the change, because too few members have started for a quorum afterwards.",
        remedy: "Start the members that `member list` shows as unstarted, or remove them.",
    }
    NOT_FOR_LEARNERS = "not_for_learners" {
        meaning: "The request went to a learner, which does not serve it.",
        remedy: "Pass the client URL of a voter, or read with `--serializable`.",
    }
    NOT_LEADER = "not_leader" {
        meaning: "A request for the leader went to a member that no longer leads.",
        remedy: "Run the command again.",
    }
    PEER_LINK_DOWN = "peer_link_down" {
        meaning: "Members have no peer connection to each other, so the quorum can depend on the member between \
            them.",
        remedy: "Make sure that the members can reach each other's peer URLs; `doctor` and their logs show the \
            cause.",
        allow: Offered(&[REMOVALS, DOWNTIME, &["member stop"]]),
    }
    PEER_SCHEME_DIFFERS = "peer_scheme_differs" {
        meaning: "The scheme of a peer URL differs from that of its port, or from those of all other members.",
        remedy: "Use the scheme that the port accepts: correct the URL with `member update`, or the member's \
            --listen-peer-urls.",
        allow: Offered(&[JOINS, RESTARTS, STARTS, &["member update"]]),
    }
    PEER_URL_EXISTS = "peer_url_exists" {
        meaning: "The server has rejected a peer URL that another member has.",
        remedy: "Find that member with `member list`, and remove it or use another URL.",
    }
    PEER_URL_IN_USE = "peer_url_in_use" {
        meaning: "Two members would have the same peer URL.",
        remedy: "Use another URL, or remove the old member first.",
        allow: Offered(&[JOINS, &["member update"]]),
    }
    PEER_URL_LOCAL = "peer_url_local" {
        meaning: "A peer URL is reachable only from the member's own host, but other members run on other hosts.",
        remedy: "Pass `--peer-urls` that the others can reach; `member update` corrects those of an existing member.",
        allow: Offered(&[JOINS, &["member update"]]),
    }
    PEER_URL_UNREACHABLE = "peer_url_unreachable" {
        meaning: "A member is running, but nothing is listening at its advertised peer URL.",
        remedy: "Advertise the URL that it listens on with `member update`, or correct its --listen-peer-urls.",
        allow: Offered(&[JOINS]),
    }
    TOO_MANY_LEARNERS = "too_many_learners" {
        meaning: "The cluster already has the largest number of learners that etcd permits.",
        remedy: "First promote a learner with `member promote`, or remove it with `member remove`.",
    }
    UNHEALTHY_CLUSTER = "unhealthy_cluster" {
        meaning: "The server rejects the membership change, because voters are down or have only just connected.",
        remedy: "Check the members with `health`. After a restart or another change, wait a few seconds.",
    }
}
