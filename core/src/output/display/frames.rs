//! A text that is drawn again and again at one place of a terminal.

/// A line that wraps would make the line count wrong.
const NO_WRAP: (&str, &str) = ("\x1b[?7l", "\x1b[?7h");

#[derive(Debug, Default)]
pub struct RedrawnText {
    /// The number of lines on the terminal, and its size when they were drawn.
    lines: usize,
    size: (u16, u16),
}

impl RedrawnText {
    /// Returns the output that draws a text over the last one, on a terminal with these columns and lines.
    pub fn replace(&mut self, text: &str, size: (u16, u16)) -> String {
        let mut lines: Vec<_> = text.lines().map(str::to_owned).collect();
        let room = usize::from(size.1).saturating_sub(2).max(2);
        if lines.len() > room {
            lines.retain(|line| !line.is_empty());
        }
        if lines.len() > room {
            let hidden = lines.drain(room - 1..).count();
            lines.push(format!("\x1b[0m… and {hidden} more lines"));
        }

        let start = match self.lines {
            0 => String::new(),
            count if self.size == size => format!("\x1b[{count}A"),
            // The terminal has wrapped the old lines in its own way.
            _ => "\x1b[H".to_owned(),
        };
        *self = RedrawnText { lines: lines.len(), size };

        let frame: String = lines.iter().map(|line| format!("\x1b[2K{line}\n")).collect();
        format!("\r{start}{}{frame}{}\x1b[J", NO_WRAP.0, NO_WRAP.1)
    }
}
