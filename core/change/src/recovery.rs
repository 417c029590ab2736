//! The `planner` that leads from the states of the members back to health. `health` and `doctor` take their remedies
//! from it too, but read less than `cluster recover`.

mod advice;
pub mod by_hand;
pub mod cluster_advice;
mod command;
pub mod endpoints;
mod exits;
pub mod host_advice;
mod last_copy;
mod misplaced;
mod next_step;
pub mod old_addresses;
mod old_data;
pub mod planner;
pub mod refusal;
mod remedies;
pub mod repair;
pub mod replicas;
mod request;
pub(crate) mod safe_start;
#[cfg(test)]
mod tests;
mod unmounted;
pub mod warnings;

pub use advice::{advise_on_member, suggest_for_corrupt_copy, suggest_for_unread_disk};
pub use exits::suggest_replacement;
pub use last_copy::{check_replacement, refuse_last_copy, refuse_uncompared};
pub use next_step::{needs_repair, suggest_host_steps};
pub use remedies::{add_diagnosis, observe_and_diagnose};
pub use safe_start::check_start;
