//! What all front ends share on the way into an operation. [`blocking`] is their entry point.

pub mod blocking;
pub mod closure_scope;
pub mod cluster_state;
pub mod editor;
pub mod fail_on;
pub mod foreign_words;
pub mod logging;
pub mod named_programs;
pub mod output_paths;
pub mod piped_input;
pub mod predicted_files;
pub mod script_changes;
pub mod script_dry_run;
pub mod standard_streams;
pub mod suggestions;
pub mod terminal;
pub mod text_commands;
pub mod topics;
