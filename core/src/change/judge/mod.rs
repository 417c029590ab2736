//! The one place that judges a cluster. `gather` collects facts, and the pure functions in `checks` make findings of them. Commands differ
//! only in how many facts they gather, and in how they show the findings.

pub(crate) mod checks;
mod code;
pub(crate) mod evidence;
pub(crate) mod facts;
pub(crate) mod finding;
pub(crate) mod gather;
mod metrics;
pub(crate) mod refusals;
pub(crate) mod remedy;
#[cfg(test)]
mod tests;
pub(crate) mod verdicts;
pub(crate) mod visit;

pub use code::FindingCode;
pub use finding::DoctorRow;
