//! Errors and refusals as users see them. `tests/messages.txt` has all their texts, so most tests compare only the data
//! in them.

mod arguments;
mod changes;
mod crash_points;
mod files;
mod hosts;
mod inputs;
mod mistakes;
mod nulls;
mod procedures;
mod refusals;
mod remedies;
mod sandboxes;
pub(crate) mod views;
