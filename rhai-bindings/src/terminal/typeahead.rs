//! Keeps input that is typed during an evaluation for the next prompt.

use std::io;
use std::path::Path;
use std::time::Duration;

use etcdsh_core::caller_dirs::CallerDirs;
use etcdsh_core::frontend::editor::run_editor;
use parking_lot::Mutex;
use rustix::termios::{InputModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};

/// Terminal settings before they were changed.
static ORIGINAL_SETTINGS: Mutex<Option<Termios>> = Mutex::new(None);

/// Keeps the terminal from converting Enter into a line feed, until dropped. The line editor would discard all input
/// after the first line feed.
pub(crate) struct TypeaheadGuard(());

impl TypeaheadGuard {
    /// Changes the terminal settings. If that fails, typed-ahead input may be lost.
    pub(crate) fn change_terminal() -> Self {
        if let Ok(found) = tcgetattr(io::stdin()) {
            let mut modes = found.clone();
            modes.input_modes.remove(InputModes::ICRNL);
            // Programs that read lines, such as a password prompt, still work.
            modes.special_codes[SpecialCodeIndex::VEOL] = b'\r';
            if tcsetattr(io::stdin(), OptionalActions::Now, &modes).is_ok() {
                ORIGINAL_SETTINGS.lock().get_or_insert(found);
            }
        }
        TypeaheadGuard(())
    }
}

impl Drop for TypeaheadGuard {
    fn drop(&mut self) {
        restore_terminal();
    }
}

/// Gives another program the original terminal settings, until dropped.
pub(crate) struct OriginalTerminal {
    was_changed: bool,
}

impl OriginalTerminal {
    pub(crate) fn restore() -> Self {
        let was_changed = ORIGINAL_SETTINGS.lock().is_some();
        restore_terminal();
        OriginalTerminal { was_changed }
    }
}

impl Drop for OriginalTerminal {
    fn drop(&mut self) {
        if self.was_changed {
            std::mem::forget(TypeaheadGuard::change_terminal());
        }
    }
}

/// Runs the user's editor with the original terminal settings.
pub(crate) fn open_editor(dirs: &CallerDirs, path: &Path) -> etcdsh_core::Result<()> {
    let _terminal = OriginalTerminal::restore();
    run_editor(dirs, path, None)
}

/// Reports whether keys wait for the line editor.
pub(crate) fn has_waiting_input() -> bool {
    // The meaning of a line feed depends on the mode in which it is read.
    let _ = crossterm::terminal::enable_raw_mode();
    let is_waiting = crossterm::event::poll(Duration::ZERO).unwrap_or_default();
    let _ = crossterm::terminal::disable_raw_mode();
    is_waiting
}

/// Restores the original terminal settings.
pub(crate) fn restore_terminal() {
    // Errors are ignored, because the terminal may be closed.
    let _ = crossterm::terminal::disable_raw_mode();
    if let Some(found) = ORIGINAL_SETTINGS.lock().take() {
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &found);
    }
}

/// Discards input typed before Ctrl-C. The terminal discards unread input itself, but the line editor has already read
/// some.
pub(crate) fn discard_input() {
    while crossterm::event::poll(Duration::ZERO).is_ok_and(|ready| ready) && crossterm::event::read().is_ok() {}
}
