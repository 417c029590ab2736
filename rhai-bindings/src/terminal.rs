//! The terminal and the signals of the process: Ctrl-C, input typed ahead, and prompts for secrets.

pub mod interrupt;
pub mod secret_input;
pub mod signals;
pub mod typeahead;

/// Returns the columns and the lines of the terminal, or the usual ones if they are unknown.
pub fn measure_terminal() -> (u16, u16) {
    crossterm::terminal::size().ok().filter(|(width, height)| *width > 0 && *height > 0).unwrap_or((80, 24))
}
