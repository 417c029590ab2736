//! The diagnosis of each member from all [`evidence`] together, and the [`planner`] that leads from there back to health.
//!
//! Only [`gather`] and [`compare`] do I/O. `health`, `doctor` and `cluster recover` share the rest, so their answers cannot differ.

mod advice;
mod compare;
pub(crate) mod data_copy;
pub(crate) mod evidence;
pub(crate) mod gather;
#[cfg(test)]
mod model;
pub(crate) mod planner;
pub(crate) mod states;

pub use advice::ClusterAdvice;
pub(crate) use advice::{RECOVER_ADVICE, advise_on_member};
pub(crate) use compare::{compare_files, compare_with_serving};
pub use states::MemberState;
