//! Changes without an effect: dry runs, the predictions of a script, and changes on a recording.

pub(crate) mod dry_run;
pub mod pending_steps;
pub(crate) mod predicted_steps;
pub mod preview;
pub(crate) mod rejected_writes;
pub mod replay;
pub mod replay_faults;
