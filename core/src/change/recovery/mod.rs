//! The `planner` that leads from the states of the members back to health. `health`, `doctor` and `cluster recover` share it, so their
//! answers cannot differ.

mod advice;
pub(crate) mod by_hand;
pub(crate) mod endpoints;
mod misplaced;
#[cfg(test)]
mod model;
pub(crate) mod planner;
mod remedies;

pub(crate) use advice::{
    advise_on_member, suggest_for_corrupt_copy, suggest_for_unread_disk, suggest_pinning, warn_of_dropped_tail,
    warn_of_empty_disks, warn_of_former_members, warn_of_given_up, warn_of_other_clusters, warn_of_return,
    warn_of_unread_hosts, warn_of_unused_hosts,
};
pub(crate) use remedies::{add_diagnosis, observe_and_diagnose, refuse_last_copy};
