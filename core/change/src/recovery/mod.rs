//! The `planner` that leads from the states of the members back to health. `health`, `doctor` and `cluster recover` share it, so their
//! answers cannot differ.

mod advice;
pub mod by_hand;
pub mod endpoints;
mod failed_start;
mod misplaced;
pub mod planner;
mod remedies;
#[cfg(test)]
mod tests;

pub use advice::{
    advise_on_member, suggest_for_corrupt_copy, suggest_for_unread_disk, suggest_pinning, warn_of_dropped_tail,
    warn_of_empty_disks, warn_of_former_members, warn_of_given_up, warn_of_other_clusters, warn_of_return,
    warn_of_unread_hosts, warn_of_unused_hosts,
};
pub use remedies::{add_diagnosis, observe_and_diagnose, refuse_last_copy};
