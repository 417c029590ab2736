//! What all front ends share in presenting a result.

pub mod display;
pub mod monitoring;
pub mod multi_cluster;
