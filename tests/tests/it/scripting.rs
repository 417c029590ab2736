//! The Rhai runtime, recordings and the runbook scripts.

mod replay;
mod rhai;
mod scripts;
