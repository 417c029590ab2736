//! Progress display for a terminal: permanent lines, and below them one line that is rewritten and finally erased. This
//! module creates the text only; a front end writes it.

use std::time::{Duration, Instant};

use unicode_width::UnicodeWidthChar;

use crate::event::OperationEvent;
use crate::units::{ByteSize, ElapsedTime};

/// Escape sequence that erases the current line.
pub const ERASE_LINE: &str = "\r\x1b[2K";
/// Columns to keep free: a terminal shows `^C` at the cursor, and text in the last column may wrap.
const FREE_COLUMNS: usize = 3;
/// Columns of a progress bar, and the columns that must remain beside it.
const BAR_COLUMNS: usize = 20;
const MIN_TEXT_COLUMNS: usize = 60;
/// Minimum measuring time before a rate is shown.
const MIN_RATE_TIME: Duration = Duration::from_millis(500);

/// Progress display of one terminal.
#[derive(Debug)]
pub struct ProgressDisplay {
    /// True if the terminal can erase a line.
    erasable: bool,
    /// True if a login program has the terminal.
    is_lent: bool,
    /// True if the current line must be erased before other output.
    has_temporary_line: bool,
    /// Rate of the current transfer.
    meter: Option<TransferMeter>,
    /// Durations of the steps of a change.
    steps: StepTimer,
    /// The running step, unless it is the only one.
    step_line: Option<String>,
}

/// Measures the steps of a change, to estimate the time for the remaining ones.
#[derive(Debug, Default)]
struct StepTimer {
    current: Option<ShownStep>,
    /// Finished steps: the action and its duration.
    finished: Vec<(String, Duration)>,
}

#[derive(Debug)]
struct ShownStep {
    action: String,
    since: Instant,
    /// Number of steps that are not finished, including this one.
    left: usize,
}

impl StepTimer {
    fn begin_step(&mut self, number: usize, of: usize, step: &str, now: Instant) {
        if number == 1 {
            *self = StepTimer::default();
        }

        let action = step.split(' ').next().unwrap_or_default().to_owned();
        let next = ShownStep { action, since: now, left: (of + 1).saturating_sub(number) };
        if let Some(done) = self.current.replace(next) {
            self.finished.push((done.action, now.saturating_duration_since(done.since)));
        }
    }

    /// Estimates the remaining time from finished steps with the same action. Steps of another kind take another time,
    /// so there is no estimate before the second restart.
    fn estimate_remaining(&self, now: Instant) -> Option<ElapsedTime> {
        let current = self.current.as_ref()?;
        let similar: Vec<_> = self.finished.iter().filter(|(action, _)| *action == current.action).collect();
        let total: Duration = similar.iter().map(|(_, took)| *took).sum();
        let average = total.checked_div(u32::try_from(similar.len()).ok()?)?;

        let for_steps_left = average.checked_mul(u32::try_from(current.left).ok()?)?;
        let spent_on_current = now.saturating_duration_since(current.since);
        round_to_seconds(for_steps_left.checked_sub(spent_on_current)?)
    }
}

/// Rounds an estimate. Less than a second is not worth showing.
fn round_to_seconds(left: Duration) -> Option<ElapsedTime> {
    match left.as_secs() {
        0 => None,
        seconds => Some(Duration::from_secs(seconds).into()),
    }
}

/// Start time of a transfer, and its bytes at that time.
#[derive(Debug)]
struct TransferMeter {
    what: String,
    from: i64,
    since: Instant,
}

impl TransferMeter {
    /// Returns the rate, and the remaining time of a transfer whose size is known.
    fn describe(&self, done: i64, total: Option<ByteSize>, now: Instant) -> Option<String> {
        let rate = self.bytes_per_second(done, now)?;
        let mut text = format!(", {rate}/s");
        if let Some(total) = total
            && let Some(seconds) = total.0.saturating_sub(done).checked_div(rate.0)
            && seconds > 0
        {
            let left = ElapsedTime(seconds.saturating_mul(1_000_000_000)).to_words();
            text += &format!(", {left} left");
        }
        Some(text)
    }

    /// Returns the bytes per second, once the measuring time is long enough.
    fn bytes_per_second(&self, done: i64, now: Instant) -> Option<ByteSize> {
        let span = now.saturating_duration_since(self.since);
        let moved = u128::try_from(done.saturating_sub(self.from)).ok()?;
        if moved == 0 || span < MIN_RATE_TIME {
            return None;
        }

        let rate = moved * 1000 / span.as_millis();
        Some(ByteSize(i64::try_from(rate).unwrap_or(i64::MAX)))
    }
}

impl ProgressDisplay {
    /// Creates an empty display. On a terminal that cannot erase a line, it shows only steps and permanent lines.
    pub fn new(erasable: bool) -> Self {
        ProgressDisplay {
            erasable,
            is_lent: false,
            has_temporary_line: false,
            meter: None,
            steps: StepTimer::default(),
            step_line: None,
        }
    }

    /// Returns the text to write for an event. The temporary line is cut to the terminal's width, because a wrapped
    /// line cannot be erased.
    pub fn render_event(&mut self, event: &OperationEvent, width: usize) -> String {
        self.is_lent = crate::login_program::is_terminal_lent();
        self.render_event_at(event, width, Instant::now())
    }

    fn render_event_at(&mut self, event: &OperationEvent, width: usize, now: Instant) -> String {
        match event {
            OperationEvent::Step { of: 1, .. } | OperationEvent::Screen(_) | OperationEvent::Outcome { .. } => {
                self.step_line = None;
                return String::new();
            }
            OperationEvent::Step { number, of, step, .. } => {
                self.steps.begin_step(*number, *of, step, now);
                self.step_line = Some(event.to_line());
            }
            OperationEvent::Intent { .. } | OperationEvent::Acted { .. } | OperationEvent::Reading(_) => {
                return String::new();
            }
            _ => {}
        }

        let is_step = matches!(event, OperationEvent::Step { .. });
        if event.is_permanent() || (is_step && !self.erasable) {
            return format!("{}{}\n", self.erase_line(), event.to_line());
        }
        // The line would overwrite the prompt of a login.
        if !self.erasable || self.is_lent {
            return String::new();
        }

        self.has_temporary_line = true;
        let room = width.saturating_sub(FREE_COLUMNS);
        let line = match event {
            OperationEvent::Progress { what, done, total } => {
                self.render_transfer(what, *done, *total, (width, room), now)
            }
            _ => {
                let left = self.steps.estimate_remaining(now).map(|left| format!("about {} left", left.to_words()));
                let mut parts: Vec<_> = [self.step_line.clone(), left].into_iter().flatten().collect();
                if !is_step {
                    parts.push(describe_activity(event, &parts, room));
                }
                parts.join("; ")
            }
        };
        format!("{ERASE_LINE}{}", cut_to_width(&line, room))
    }

    /// Returns the line of a transfer. If it is too long, its name is shortened and the numbers stay complete.
    fn render_transfer(
        &mut self,
        what: &str,
        done: ByteSize,
        total: Option<ByteSize>,
        (width, room): (usize, usize),
        now: Instant,
    ) -> String {
        let has_room_for_bar = width >= BAR_COLUMNS + MIN_TEXT_COLUMNS;
        let bar = match total {
            Some(total) if total.0 > 0 && has_room_for_bar => format!("{} ", draw_bar(done, total)),
            _ => String::new(),
        };
        let rate = self.measure_rate(what, done.0, total, now).unwrap_or_default();

        let line = |what: String| format!("{bar}{}{rate}", OperationEvent::Progress { what, done, total }.to_line());
        let beside = count_columns(&line(String::new()));
        line(shorten_name(what, room.saturating_sub(beside)))
    }

    /// Describes the rate of a transfer. A new or restarted transfer resets the measurement.
    fn measure_rate(&mut self, what: &str, done: i64, total: Option<ByteSize>, now: Instant) -> Option<String> {
        match &self.meter {
            Some(meter) if meter.what == what && meter.from <= done => meter.describe(done, total, now),
            _ => {
                self.meter = Some(TransferMeter { what: what.to_owned(), from: done, since: now });
                None
            }
        }
    }

    /// Records that other code has written a temporary line, which must be erased before the next one.
    pub fn mark_line_written(&mut self) {
        self.has_temporary_line = self.erasable;
    }

    /// Returns the text to write before other output and at the end: it erases the temporary line.
    pub fn erase_line(&mut self) -> &'static str {
        if std::mem::take(&mut self.has_temporary_line) { ERASE_LINE } else { "" }
    }
}

/// Describes an event after the other parts of its line. If a wait does not fit, its status matters more than its
/// condition.
fn describe_activity(event: &OperationEvent, parts: &[String], room: usize) -> String {
    let line = event.to_line();
    let OperationEvent::Waiting { status, elapsed, .. } = event else { return line };

    let used: usize = parts.iter().map(|part| count_columns(part) + "; ".len()).sum();
    if used + count_columns(&line) <= room {
        return line;
    }

    let status = crate::units::escape_word(status);
    if parts.is_empty() { format!("waiting ({} s): {status}", elapsed.to_duration().as_secs()) } else { status }
}

/// Draws a progress bar.
fn draw_bar(done: ByteSize, total: ByteSize) -> String {
    let done = u128::try_from(done.0).unwrap_or(0);
    let total = u128::try_from(total.0).unwrap_or(1).max(1);
    let filled = usize::try_from(done * BAR_COLUMNS as u128 / total).unwrap_or(BAR_COLUMNS).min(BAR_COLUMNS);
    format!("[{}{}]", "#".repeat(filled), "-".repeat(BAR_COLUMNS - filled))
}

fn count_columns(text: &str) -> usize {
    text.chars().map(|character| character.width().unwrap_or(0)).sum()
}

/// Shortens a name in the middle until it fits, because file names usually differ at their ends.
fn shorten_name(name: &str, room: usize) -> String {
    let mut name = crate::units::escape_word(name);
    if count_columns(&name) <= room {
        return name;
    }

    let mut characters: Vec<char> = name.chars().collect();
    while !characters.is_empty() && count_columns(&name) >= room {
        characters.remove(characters.len() / 2);
        name = characters.iter().collect();
    }
    characters.insert(characters.len() / 2, '…');
    characters.into_iter().collect()
}

/// Cuts a line to a number of columns; some characters have two.
fn cut_to_width(line: &str, width: usize) -> &str {
    let mut columns = 0;
    for (offset, character) in line.char_indices() {
        columns += character.width().unwrap_or(0);
        if columns > width {
            return line.get(..offset).unwrap_or(line);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::{ByteSize, ElapsedTime};

    fn waiting(status: &str) -> OperationEvent {
        let what = "infra2 has caught up".to_owned();
        let status = status.to_owned();
        OperationEvent::Waiting { what, status, elapsed: ElapsedTime(3_000_000_000) }
    }

    #[test]
    fn temporary_line_is_rewritten_below_permanent_lines() {
        let step = OperationEvent::Step { number: 1, of: 2, step: "add".to_owned(), title: "add \x1b[2J\n".to_owned() };
        let sent = OperationEvent::Progress { what: "snapshot".to_owned(), done: ByteSize(8_000_000), total: None };
        let warning = OperationEvent::Warning { message: "y".repeat(50) };
        let mut progress = ProgressDisplay::new(true);
        let mut written: Vec<String> = [&sent, &step, &waiting("500 behind"), &waiting("5 behind"), &warning, &sent]
            .map(|e| progress.render_event_at(e, 40, Instant::now()))
            .into();
        written.extend([progress.erase_line(), progress.erase_line()].map(str::to_owned));
        progress.mark_line_written();
        written.push(progress.erase_line().to_owned());
        let written: Vec<_> = written.iter().map(|text| format!("{text:?}")).collect();
        insta::assert_snapshot!(written.join("\n"), @r#"
        "\r\u{1b}[2Ksnapshot: 8 MB"
        "\r\u{1b}[2Kstep 1 of 2: add \\u{1b}[2J "
        "\r\u{1b}[2Kstep 1 of 2: add \\u{1b}[2J ; 500 behi"
        "\r\u{1b}[2Kstep 1 of 2: add \\u{1b}[2J ; 5 behind"
        "\r\u{1b}[2Kwarning: yyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyy\n"
        "\r\u{1b}[2Ksnapshot: 8 MB"
        "\r\u{1b}[2K"
        ""
        "\r\u{1b}[2K"
        "#);
    }

    #[test]
    fn transfer_has_a_bar_and_a_rate() {
        let mut progress = ProgressDisplay::new(true);
        let start = Instant::now();
        let mut render = |what: &str, done: i64, total: Option<i64>, ms: u64, width: usize| {
            let event = OperationEvent::Progress {
                what: what.to_owned(),
                done: ByteSize(done * 1_000_000),
                total: total.map(|t| ByteSize(t * 1_000_000)),
            };
            let line = progress.render_event_at(&event, width, start + Duration::from_millis(ms));
            format!("{}\n", line.trim_start_matches(ERASE_LINE))
        };
        let lines = [
            render("reading a.db", 0, Some(600), 0, 100),
            render("reading a.db", 100, Some(600), 100, 100),
            render("reading a.db", 300, Some(600), 1500, 100),
            render("reading a.db", 300, Some(600), 1500, 79),
            render("reading a.db", 900, Some(600), 3000, 100),
            // Another transfer, a restarted one, and one of unknown size.
            render("reading b.db", 1, Some(600), 3100, 100),
            render("reading b.db", 0, Some(600), 9000, 100),
            render("snapshot", 10, None, 9100, 100),
            render("snapshot", 20, None, 10_100, 100),
            render("nothing", 0, Some(0), 10_100, 100),
            // Long names are shortened.
            render("reading b0e7dc63133ff082-20261218T043516Z.db", 0, Some(1900), 0, 80),
            render("reading b0e7dc63133ff082-20261218T043516Z.db", 900, Some(1900), 1000, 80),
            render("reading b0e7dc63133ff082-20261218T043516Z.db", 950, Some(1900), 2000, 60),
            render("reading 日本語日本語日本語日本語.db", 950, Some(1900), 2000, 40),
        ];
        insta::assert_snapshot!(lines.concat(), @"
        [--------------------] reading a.db: 0 of 600 MB
        [###-----------------] reading a.db: 100 of 600 MB
        [##########----------] reading a.db: 300 of 600 MB, 200.0 MB/s, 1 s left
        reading a.db: 300 of 600 MB, 200.0 MB/s, 1 s left
        [####################] reading a.db: 900 of 600 MB, 300.0 MB/s
        [--------------------] reading b.db: 1 of 600 MB
        [--------------------] reading b.db: 0 of 600 MB
        snapshot: 10 MB
        snapshot: 20 MB, 10.0 MB/s
        nothing: 0 of 0 MB
        [--------------------] reading b0e7dc63133…f20261218T043516Z.db: 0 of 1900 MB
        [#########-----------] reading… 516Z.db: 900 of 1900 MB, 900.0 MB/s, 1 s left
        reading b…43516Z.db: 950 of 1900 MB, 475.0 MB/s, 2 s left
        reading… 語日本語.db: 950 of 1900 MB
        ");
    }

    #[test]
    fn repeated_steps_have_an_estimate() {
        let mut progress = ProgressDisplay::new(true);
        let start = Instant::now();
        let mut render = |event: &OperationEvent, seconds: u64| {
            progress
                .render_event_at(event, 100, start + Duration::from_secs(seconds))
                .trim_start_matches(ERASE_LINE)
                .to_owned()
        };
        let step =
            |number, step: &str| OperationEvent::Step { number, of: 4, step: step.to_owned(), title: String::new() };
        render(&step(1, "restart_member infra2"), 0);
        assert!(!render(&waiting("x"), 5).contains("left"));
        render(&step(2, "restart_member infra3"), 10);
        assert!(render(&waiting("x"), 14).contains("; about 26 s left; waiting until "));
        // Nothing is known of another kind of step.
        render(&step(3, "move_leader infra3"), 20);
        assert!(!render(&waiting("x"), 21).contains("left"));
        render(&step(4, "restart_member infra1"), 22);
        assert!(render(&waiting("x"), 24).contains("; about 8 s left; "));
        assert!(!render(&waiting("x"), 40).contains("left"));
    }

    #[test]
    fn terminal_without_erase_shows_permanent_lines_only() {
        let mut progress = ProgressDisplay::new(false);
        let step = OperationEvent::Step { number: 1, of: 2, step: String::new(), title: "add infra4".to_owned() };
        assert_eq!(
            [&waiting("x"), &step, &waiting("x")].map(|e| progress.render_event_at(e, 80, Instant::now())),
            ["", "step 1 of 2: add infra4\n", ""]
        );
        progress.mark_line_written();
        assert_eq!(progress.erase_line(), "");
    }

    #[test]
    fn line_is_cut_to_the_width() {
        assert_eq!(
            [
                cut_to_width("abcd", 3),
                cut_to_width("abc", 3),
                cut_to_width("日本語", 5),
                cut_to_width("日本語", 6),
                cut_to_width("e\u{301}e", 1)
            ],
            ["abc", "abc", "日本", "日本語", "e\u{301}"]
        );
        assert_eq!(cut_to_width("abc", 0), "");
    }
}
