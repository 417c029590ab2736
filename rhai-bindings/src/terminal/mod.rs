//! The terminal and the signals of the process: Ctrl-C, input typed ahead, and prompts for secrets.

pub mod interrupt;
pub mod secret_input;
pub mod signals;
pub mod typeahead;
