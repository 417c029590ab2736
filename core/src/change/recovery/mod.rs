//! The [`planner`] that leads from the states of the members back to health. `health`, `doctor` and `cluster recover` share it, so their
//! answers cannot differ.

mod advice;
#[cfg(test)]
mod model;
pub(crate) mod planner;

pub(crate) use advice::{add_diagnosis, advise_on_member};
