//! Commands that report on the state of a cluster.

mod can;
mod database_space;
mod disk_test;
pub(crate) mod doctor;
pub(crate) mod doctor_faults;
mod hash;
mod host_load;
mod read_operations;
mod releases;
pub(crate) mod remedies;
mod report_page;
mod saved_logs;
mod setting_files;
mod setting_rules;
mod slow_causes;
mod tls_prediction;
mod top;
mod unexpected_members;
mod upgrade_check;
