//! What must be the same in all front ends.

mod arguments;
mod error_advice;
mod error_codes;
pub(crate) mod parity;
