//! The Rhai runtime, recordings and the runbook scripts.

mod capabilities;
mod early_end;
mod files;
mod replay;
mod rhai;
mod scripts;
