//! Tests on real clusters and in real shells. They share one binary, because each binary links the whole workspace again.
#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a failed precondition ends the test"
)]

mod access;
mod algorithms;
mod arguments;
mod auth;
mod backup_rules;
mod backup_safety;
mod backups;
mod bucket_access;
mod bucket_backups;
mod bucket_faults;
mod can;
mod cli_commands;
mod cli_words;
mod connections;
mod crash;
mod crash_points;
mod cut_links;
mod data;
mod disk;
mod doctor;
mod doctor_faults;
mod downgrade;
mod drills;
mod error_advice;
mod error_codes;
mod faults;
mod follow;
mod foreign_backups;
mod formats;
mod hash;
mod history;
mod hosts;
mod interrupted;
mod keys;
#[cfg(target_os = "linux")]
mod killed_test_cleanup;
mod kube;
mod kube_contracts;
mod load;
mod locations;
mod log;
mod long_lived_clients;
mod lost_answers;
mod maintain;
mod members;
mod multi_cluster;
mod nu_answers;
mod nu_complete;
mod nu_errors;
mod nu_install;
mod nu_interrupt;
mod nu_probe;
mod nu_settings;
mod nu_tables;
mod offline;
mod operators;
mod parity;
mod past;
mod procedure_edge_cases;
mod procedure_faults;
mod procedures;
mod progress;
mod proxied_cluster;
mod read_only_inputs;
mod read_operations;
mod recover;
mod releases;
mod remedies;
mod remembered_members;
mod repl;
mod repl_session;
mod repl_words;
mod replay;
mod report_page;
mod restart_after_reboot;
mod restore_commands;
mod restore_data_dirs;
mod restore_endpoints;
mod restore_plan;
mod restore_safety;
mod rhai;
mod rights;
mod sandbox;
mod scripts;
mod server_rules;
mod slow_disk;
mod snapshot;
mod snapshot_restore;
mod space;
mod stored_files;
mod surface;
mod terminal;
mod tls;
mod under_load;
mod unexpected_members;
mod upgrade_check;
mod watch;
mod write_calls;
mod wrong_cluster;
