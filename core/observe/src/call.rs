//! The parts of an operation, and the context and data source of one call.

pub mod confirmation;
pub mod context;
pub mod data_source;
pub mod operation;
pub mod script;
pub mod spec;
