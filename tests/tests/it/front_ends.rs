//! What must be the same in all front ends.

mod arguments;
mod error_advice;
mod error_codes;
mod overrides;
pub(crate) mod parity;
mod shared_entries;
