//! A pseudo-terminal with a screen, for interactive programs.

use std::io::{Read, Write};
use std::process::Command;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use portable_pty::{Child, CommandBuilder, MasterPty, PtySize, native_pty_system};

/// The limit for a text to appear on the screen.
const BOUND: Duration = Duration::from_secs(20);

/// The request for the cursor position. A line editor waits for the answer of the terminal.
const CURSOR_REQUEST: &[u8] = b"\x1b[6n";

/// A program in a terminal.
pub(crate) struct TestTerminal {
    screen: Arc<(Mutex<ScreenState>, Condvar)>,
    input: Arc<Mutex<Box<dyn Write + Send>>>,
    child: Box<dyn Child + Send + Sync>,
    /// Holds the terminal open.
    _master: Box<dyn MasterPty + Send>,
}

struct ScreenState {
    parser: vt100::Parser,
    /// The complete output, including erased text.
    written: Vec<u8>,
    ended: bool,
}

impl TestTerminal {
    /// Starts a program in a terminal of this size.
    pub(crate) fn start(command: &Command, rows: u16, cols: u16) -> Self {
        let size = PtySize { rows, cols, pixel_width: 0, pixel_height: 0 };
        let pair = native_pty_system().openpty(size).unwrap();
        let mut builder = CommandBuilder::new(command.get_program());
        builder.args(command.get_args());
        builder.env("TERM", "xterm-256color");
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => builder.env(name, value),
                None => builder.env_remove(name),
            }
        }
        if let Some(directory) = command.get_current_dir() {
            builder.cwd(directory);
        }
        let child = pair.slave.spawn_command(builder).unwrap();
        drop(pair.slave);
        let screen = ScreenState { parser: vt100::Parser::new(rows, cols, 500), written: Vec::new(), ended: false };
        let screen = Arc::new((Mutex::new(screen), Condvar::new()));
        let input = Arc::new(Mutex::new(pair.master.take_writer().unwrap()));
        let output = pair.master.try_clone_reader().unwrap();
        let (shown, answers) = (Arc::clone(&screen), Arc::clone(&input));
        std::thread::spawn(move || update_screen(output, &shown, &answers));
        TestTerminal { screen, input, child, _master: pair.master }
    }

    /// Sends input to the program.
    pub(crate) fn type_in(&self, text: &str) {
        let mut input = self.input.lock().unwrap();
        input.write_all(text.as_bytes()).unwrap();
        input.flush().unwrap();
    }

    /// Waits until the screen shows a text, and returns the whole screen.
    pub(crate) fn wait_for_text(&self, text: &str) -> String {
        self.wait_until_screen(&format!("{text:?} is shown"), |screen| screen.contains(text))
    }

    /// Waits until a condition is true for the screen, and returns the screen.
    pub(crate) fn wait_until_screen(&self, what: &str, holds: impl Fn(&str) -> bool) -> String {
        let (screen, changed) = &*self.screen;
        let content = |screen: &ScreenState| screen.parser.screen().contents();
        let not_yet = |screen: &mut ScreenState| !screen.ended && !holds(&content(screen));
        let screen = changed.wait_timeout_while(lock_screen(screen), BOUND, not_yet).unwrap().0;
        let content = content(&screen);
        assert!(holds(&content), "waited until {what}; the screen is:\n{content}");
        content
    }

    /// Returns the complete output so far, including erased text.
    pub(crate) fn read_output(&self) -> String {
        String::from_utf8_lossy(&lock_screen(&self.screen.0).written).into_owned()
    }

    /// Returns the current screen.
    pub(crate) fn read_screen(&self) -> String {
        lock_screen(&self.screen.0).parser.screen().contents()
    }

    /// Waits until a condition is true for the complete output, and returns the output.
    pub(crate) fn wait_until_output(&self, what: &str, holds: impl Fn(&str) -> bool) -> String {
        let (screen, changed) = &*self.screen;
        let written = |screen: &ScreenState| String::from_utf8_lossy(&screen.written).into_owned();
        let not_yet = |screen: &mut ScreenState| !screen.ended && !holds(&written(screen));
        let screen = changed.wait_timeout_while(lock_screen(screen), BOUND, not_yet).unwrap().0;
        let written = written(&screen);
        assert!(holds(&written), "waited until {what}; what was written is:\n{written:?}");
        written
    }

    /// Waits until the program has ended, and returns its exit code.
    pub(crate) fn wait_for_exit(&mut self) -> u32 {
        let (screen, changed) = &*self.screen;
        let running = |screen: &mut ScreenState| !screen.ended;
        let screen = changed.wait_timeout_while(lock_screen(screen), BOUND, running).unwrap().0;
        assert!(screen.ended, "the program still runs; the screen is:\n{}", screen.parser.screen().contents());
        drop(screen);
        self.child.wait().unwrap().exit_code()
    }
}

impl Drop for TestTerminal {
    fn drop(&mut self) {
        // The program may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn lock_screen(screen: &Mutex<ScreenState>) -> MutexGuard<'_, ScreenState> {
    screen.lock().unwrap_or_else(PoisonError::into_inner)
}

fn update_screen(
    mut output: Box<dyn Read + Send>,
    shown: &(Mutex<ScreenState>, Condvar),
    answers: &Mutex<Box<dyn Write + Send>>,
) {
    let (screen, changed) = shown;
    let mut bytes = [0; 4096];
    // After the end of the program, a terminal reports an error on some systems, and the end of the file on others.
    while let Ok(count @ 1..) = output.read(&mut bytes) {
        let mut screen = lock_screen(screen);
        let bytes = &bytes[..count];
        screen.parser.process(bytes);
        screen.written.extend_from_slice(bytes);
        if bytes.windows(CURSOR_REQUEST.len()).any(|window| window == CURSOR_REQUEST) {
            let (row, column) = screen.parser.screen().cursor_position();
            let _ = write!(answers.lock().unwrap(), "\x1b[{};{}R", row + 1, column + 1);
        }
        changed.notify_all();
    }
    lock_screen(screen).ended = true;
    changed.notify_all();
}
