//! What all front ends share in presenting a result.

pub mod display;
pub mod filled_columns;
pub mod log_lines;
pub mod monitoring;
pub mod multi_cluster;
