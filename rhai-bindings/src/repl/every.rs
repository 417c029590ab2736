//! `.every 2s health`: runs a line repeatedly, redraws its output in place, and highlights the changes.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use crossterm::event::{Event, KeyCode, KeyModifiers};
use etcdsh_core::output::display::{ColourRole, RedrawnText, cut_text};
use etcdsh_core::units::{ElapsedTime, UtcTimestamp, escape_line, format_rfc3339};
use etcdsh_core::value::{Value, parse_elapsed};
use itertools::Itertools;

use super::input::ShellInput;
use super::{InputResult, InputStop, InteractiveShell};
use crate::terminal::measure_terminal;

const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// Reverse video, which needs no colours and works on any background.
const MARK: (&str, &str) = ("\x1b[7m", "\x1b[27m");
const CELL_GAP: &str = "  ";

impl InteractiveShell<'_> {
    pub(super) fn repeat_line(&mut self, interval: &str, line: &str) -> InputResult {
        let interval = parse_interval(interval);
        let input = self.parser().parse(line);
        let (Some(interval), ShellInput::Command(..) | ShellInput::Rhai(..) | ShellInput::Program(_)) =
            (interval, input)
        else {
            return self.fail(".every requires an interval of at least 100ms and a command, as in `.every 2s health`");
        };
        if input.names_change() {
            return self.fail(
                ".every cannot repeat a line that makes changes\n  = help: to repeat a change, write a loop in Rhai",
            );
        }

        let signals = self.received.count();
        let mut before = None::<String>;
        let mut drawn = RedrawnText::default();
        loop {
            let start = Instant::now();
            self.renew_connections();
            self.output.start_capture();
            let done = self.run_input(input);
            let text = self.output.end_capture();

            if self.received.count() != signals || matches!(done, Err(InputStop::Exit(_))) {
                self.output.mark_echoed_keys();
                return done.and(Err(InputStop::Failed));
            }
            // Other failures are shown and tried again, because an unreachable cluster may recover.
            if done == Err(InputStop::Misused) {
                self.print_text(text.trim_end());
                return done;
            }

            let marked = match &before {
                Some(before) => mark_changes(before, &text),
                None => text.clone(),
            };
            self.draw_frame(&describe_round(interval, line), &marked, &mut drawn);
            before = Some(text);

            if !self.wait_for_round(start, interval, signals).unwrap_or(false) {
                return Err(InputStop::Failed);
            }
        }
    }

    fn draw_frame(&self, title: &str, text: &str, drawn: &mut RedrawnText) {
        let size = measure_terminal();
        let title = self.output.paint(ColourRole::Comment, &cut_text(title, size.0.into()));
        let _ = write!(io::stdout(), "{}", drawn.replace(&format!("{title}\n{text}"), size))
            .and_then(|()| io::stdout().flush());
    }

    /// Waits until the next round is due. Returns false if the user ends the repetition.
    fn wait_for_round(&self, start: Instant, interval: Duration, signals: usize) -> io::Result<bool> {
        crossterm::terminal::enable_raw_mode()?;
        let continues = self.watch_keys(start, interval, signals);
        crossterm::terminal::disable_raw_mode()?;
        continues
    }

    fn watch_keys(&self, start: Instant, interval: Duration, signals: usize) -> io::Result<bool> {
        loop {
            let left = interval.saturating_sub(start.elapsed());
            if !crossterm::event::poll(left.min(MIN_INTERVAL))? {
                if left.is_zero() || self.received.count() != signals {
                    return Ok(self.received.count() == signals);
                }
                continue;
            }

            match crossterm::event::read()? {
                Event::Resize(..) => return Ok(true),
                Event::Key(key) if matches!(key.code, KeyCode::Char('q') | KeyCode::Esc) => return Ok(false),
                Event::Key(key)
                    if key.modifiers == KeyModifiers::CONTROL && matches!(key.code, KeyCode::Char('c' | 'd')) =>
                {
                    return Ok(false);
                }
                _ => {}
            }
        }
    }
}

/// Parses a duration that is not too short. A plain number means seconds.
fn parse_interval(interval: &str) -> Option<Duration> {
    let with_unit = if interval.parse::<f64>().is_ok() { format!("{interval}s") } else { interval.to_owned() };
    let duration = ElapsedTime(parse_elapsed(&Value::from(with_unit))?).to_duration();
    if duration < MIN_INTERVAL { None } else { Some(duration) }
}

fn describe_round(interval: Duration, line: &str) -> String {
    let now = UtcTimestamp::now().0;
    let time = format_rfc3339(now - now % 1_000_000_000);
    let time = time.split_once('T').map_or(time.as_str(), |(_, time)| time.trim_end_matches('Z'));
    format!("{time} UTC, every {} (q to stop): {}", ElapsedTime::from(interval).to_words(), escape_line(line))
}

/// Marks the cells that are new. Rows may change their order, so a line is compared with the one that begins with the
/// same cell.
fn mark_changes(before: &str, now: &str) -> String {
    let old: Vec<Vec<&str>> = before.lines().map(list_cells).collect();
    let mut lines: Vec<String> = Vec::new();
    for (at, line) in now.lines().enumerate() {
        let cells = list_cells(line);
        let is_same_row = |row: &&Vec<&str>| row.first() == cells.first();
        let known = old
            .iter()
            .find(|row| **row == cells)
            .or(old.get(at).filter(is_same_row))
            .or_else(|| old.iter().find(is_same_row));

        let mut parts = line.split(CELL_GAP).map(|part| match part.trim() {
            cell if cell.is_empty() || known.is_some_and(|known| known.contains(&cell)) => part.to_owned(),
            cell => part.replacen(cell, &mark_cell(cell), 1),
        });
        lines.push(parts.join(CELL_GAP));
    }

    let gone = old.len().saturating_sub(lines.len());
    if gone > 0 {
        lines.push(format!("{}{gone} {} fewer{}", MARK.0, if gone == 1 { "line" } else { "lines" }, MARK.1));
    }
    lines.join("\n")
}

fn mark_cell(cell: &str) -> String {
    // The end of a colour ends the mark too.
    format!("{}{}{}", MARK.0, cell.replace("\x1b[0m", &format!("\x1b[0m{}", MARK.0)), MARK.1)
}

fn list_cells(line: &str) -> Vec<&str> {
    line.split(CELL_GAP).map(str::trim).filter(|cell| !cell.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_cells_are_marked_also_if_rows_move() {
        let mark = |before: &str, now: &str| mark_changes(before, now).replace(MARK.0, "[").replace(MARK.1, "]");
        let before = "name  verdict  lag\na1    healthy    0\na2    healthy    0";
        let now = "name  verdict   lag\na2    degraded    0\na1    healthy    12\na3    down";
        assert_eq!(
            mark(before, now),
            "name  verdict   lag\na2    [degraded]    0\na1    healthy    [12]\n[a3]    [down]"
        );
        assert_eq!(mark(before, before), before);
        assert_eq!(mark("a\nb", "a"), "a\n[1 line fewer]");
    }
}
