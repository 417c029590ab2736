//! Operations on database space.

pub mod recover;
pub(crate) mod space_breakdown;
