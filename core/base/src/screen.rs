//! A result as people read it: first the answer, then what explains it, and at most one next step. An operation says
//! what belongs there; `output/display/screen.rs` in core gives it the same form in every front end.

/// The content of a screen. Its texts are messages, whose commands a front end translates.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResultScreen {
    /// One sentence that names the cluster or the file.
    pub answer: String,
    pub parts: Vec<ScreenPart>,
    /// What to do now.
    pub next: Option<String>,
    /// True if a script logs its lines too, because the operator has to pass them on.
    pub has_logged_lines: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScreenPart {
    /// A message. It is omitted if it was sent as a warning.
    Line(String),
    /// A message that stands for omitted details.
    Abridged(String),
    /// Messages with aligned labels.
    Items(Vec<ScreenItem>),
    /// Text that is neither translated nor wrapped, such as a diff or a command of another program.
    Verbatim(String),
    /// These columns of the result; without names, its usual ones.
    Columns(&'static [&'static str]),
    /// A table with short headings, set off by blank lines.
    Table(ScreenTable),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScreenTable {
    /// The field of the result that has the rows; none if the result is the table.
    pub field: Option<&'static str>,
    /// Columns with their headings. The last ones give way on a narrow terminal.
    pub columns: &'static [(&'static str, &'static str)],
    pub max_rows: usize,
}

/// A member, a finding or a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScreenItem {
    pub labels: Vec<String>,
    pub text: String,
}

impl ScreenItem {
    pub fn new(labels: &[&str], text: impl Into<String>) -> Self {
        ScreenItem { labels: labels.iter().map(|label| (*label).to_owned()).collect(), text: text.into() }
    }
}

impl ResultScreen {
    pub fn new(answer: impl Into<String>) -> Self {
        ResultScreen { answer: answer.into(), ..ResultScreen::default() }
    }

    /// Creates a screen whose answer is the first line of a summary.
    pub fn from_summary(summary: &str) -> Self {
        let mut lines = summary.lines().map(str::to_owned);
        ResultScreen::new(lines.next().unwrap_or_default()).with_lines(lines)
    }

    #[must_use]
    pub fn with_part(mut self, part: ScreenPart) -> Self {
        self.parts.push(part);
        self
    }

    #[must_use]
    pub fn with_lines(mut self, lines: impl IntoIterator<Item = String>) -> Self {
        self.parts.extend(lines.into_iter().map(ScreenPart::Line));
        self
    }

    #[must_use]
    pub fn with_items(self, items: impl IntoIterator<Item = ScreenItem>) -> Self {
        self.with_part(ScreenPart::Items(items.into_iter().collect()))
    }

    /// Adds problems, each with its remedy. One that they all share is the next step, unless there is one already; any
    /// other follows the last problem that it solves.
    #[must_use]
    pub fn with_problems(mut self, problems: Vec<(ScreenItem, String)>) -> Self {
        let mut groups: Vec<(Vec<ScreenItem>, String)> = Vec::new();
        for (item, remedy) in problems {
            match groups.iter_mut().find(|(_, known)| *known == remedy) {
                Some((items, _)) => items.push(item),
                None => groups.push((vec![item], remedy)),
            }
        }

        if self.next.is_none()
            && let [(_, remedy)] = groups.as_slice()
            && !remedy.is_empty()
        {
            self.next = Some(remedy.clone());
        }

        for (items, remedy) in &mut groups {
            let is_next_step = self.next.as_ref() == Some(remedy);
            if !remedy.is_empty()
                && !is_next_step
                && let Some(last) = items.last_mut()
            {
                last.text += &format!("\nRemedy: {remedy}");
            }
        }
        self.with_items(groups.into_iter().flat_map(|(items, _)| items))
    }

    #[must_use]
    pub fn with_next(self, next: Option<String>) -> Self {
        ResultScreen { next, ..self }
    }

    pub(crate) fn change_messages(&mut self, change: &dyn Fn(&str) -> String) {
        let mut messages: Vec<&mut String> = [&mut self.answer].into_iter().chain(&mut self.next).collect();
        for part in &mut self.parts {
            match part {
                ScreenPart::Line(text) | ScreenPart::Abridged(text) => messages.push(text),
                ScreenPart::Items(items) => messages.extend(items.iter_mut().map(|item| &mut item.text)),
                ScreenPart::Verbatim(_) | ScreenPart::Columns(_) | ScreenPart::Table(_) => {}
            }
        }

        for message in messages {
            *message = change(message);
        }
    }
}

/// Formats a number with a noun that has a regular plural.
pub fn format_count(count: impl TryInto<i64>, noun: &str) -> String {
    match count.try_into().unwrap_or(i64::MAX) {
        1 => format!("1 {noun}"),
        count => format!("{count} {noun}s"),
    }
}

/// Joins the first twenty words, as in "a, b and 7 more".
pub fn join_first_words(words: &[String]) -> String {
    match words.split_at_checked(20) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => join_with_and(words),
    }
}

/// Joins words as in "a, b and c".
pub fn join_with_and(words: &[String]) -> String {
    match words {
        [others @ .., last] if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => words.concat(),
    }
}
