//! Events of a running operation. They inform waiting users; the report repeats everything that matters afterwards.

use std::fmt;

use serde::Serialize;

use crate::reading::ClusterReading;
use crate::screen::ResultScreen;
use crate::units::{ByteSize, ElapsedTime, UtcTimestamp, escape_json, escape_text, format_rfc3339};

crate::choice! {
    /// The outcome of a step.
    pub enum StepOutcome {
        /// The step was performed, and the cluster confirmed it.
        Done = "done",
        /// The step was performed, but the cluster did not confirm it.
        Unseen = "unseen",
        /// The step had already been performed.
        Already = "already",
        /// The step was not reached.
        Skipped = "skipped",
        /// The step failed; the detail shows how far it got.
        Failed = "failed",
        /// The request was sent, but the response was lost, and the cluster does not show the outcome.
        Unknown = "unknown",
    }
}

/// An event of a running operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum OperationEvent {
    /// A step of a change begins.
    Step {
        /// Number of the step, from 1.
        number: usize,
        /// Number of steps in the plan.
        of: usize,
        /// Action of the step.
        step: String,
        /// The same in words.
        #[serde(skip)]
        title: String,
    },
    /// The intent of a step is recorded in the journal on disk; nothing has been sent yet.
    Intent {
        /// Number of the step.
        number: usize,
        /// Action of the step.
        step: String,
    },
    /// A step has been performed; its effect is checked next.
    Acted {
        /// Number of the step.
        number: usize,
        /// Action of the step.
        step: String,
    },
    /// A step has ended, and the journal has its outcome.
    Outcome {
        /// Number of the step.
        number: usize,
        /// Action of the step.
        step: String,
        outcome: StepOutcome,
        /// Details of the outcome.
        detail: String,
    },
    /// The operation waits for a condition.
    Waiting {
        /// Condition, to be read after "until".
        what: String,
        /// Status at the last check.
        status: String,
        /// Time waited so far.
        elapsed: ElapsedTime,
    },
    /// Bytes are read or transferred.
    Progress {
        /// Name of the file or transfer.
        what: String,
        /// Bytes so far.
        done: ByteSize,
        /// Total size, if known.
        total: Option<ByteSize>,
    },
    /// The result in one sentence, if the rows alone do not convey it.
    Summary {
        /// The sentence.
        message: String,
    },
    /// The summary of a call on multiple clusters, which counts them by state.
    #[serde(rename = "summary")]
    ClusterCount {
        /// The sentence.
        message: String,
    },
    /// Keys are written.
    Keys {
        /// Keys so far.
        done: i64,
        /// Expected number of keys, if known.
        total: Option<i64>,
    },
    /// A choice that was made for the user, such as the etcd that was discovered, or a reminder.
    Notice {
        /// The sentence.
        message: String,
    },
    /// A problem that does not stop the operation.
    Warning {
        /// Text of the warning.
        message: String,
    },
    /// Findings and metrics for a monitoring system. This event is never displayed.
    Reading(ClusterReading),
    /// The result for people, which a front end shows in place of the value. The last one counts. Summaries that follow
    /// it are for those who get the value.
    Screen(#[serde(skip)] ResultScreen),
}

impl OperationEvent {
    /// Returns the event as one line without control characters.
    pub fn to_line(&self) -> String {
        escape_text(&self.to_string()).replace(['\n', '\t'], " ")
    }

    /// Returns the event with changed sentences, so that a front end can write the commands in them in its own
    /// language.
    #[must_use]
    pub fn map_messages(&self, change: impl Fn(&str) -> String) -> OperationEvent {
        let mut event = self.clone();
        match &mut event {
            OperationEvent::Outcome { detail: message, .. }
            | OperationEvent::Waiting { status: message, .. }
            | OperationEvent::Summary { message }
            | OperationEvent::ClusterCount { message }
            | OperationEvent::Notice { message }
            | OperationEvent::Warning { message } => *message = change(message),
            OperationEvent::Step { .. } | OperationEvent::Intent { .. } | OperationEvent::Acted { .. } => {}
            OperationEvent::Progress { .. } | OperationEvent::Keys { .. } | OperationEvent::Reading(_) => {}
            OperationEvent::Screen(_) => {}
        }
        event
    }

    /// Like [`Self::map_messages`], also for a screen and for findings, which are translated when they are rendered.
    #[must_use]
    pub fn map_all_messages(&self, change: &dyn Fn(&str) -> String) -> OperationEvent {
        let mut event = self.map_messages(change);
        if let OperationEvent::Screen(screen) = &mut event {
            screen.change_messages(change);
        }
        if let OperationEvent::Reading(reading) = &mut event {
            for finding in &mut reading.findings {
                finding.message = change(&finding.message);
            }
        }
        event
    }

    /// Returns true if its line stays on the screen when later events follow.
    pub fn is_permanent(&self) -> bool {
        match self {
            OperationEvent::Summary { .. } | OperationEvent::Warning { .. } => true,
            OperationEvent::ClusterCount { .. } | OperationEvent::Notice { .. } => true,
            OperationEvent::Intent { .. } | OperationEvent::Acted { .. } | OperationEvent::Outcome { .. } => false,
            OperationEvent::Waiting { .. } | OperationEvent::Progress { .. } | OperationEvent::Keys { .. } => false,
            OperationEvent::Step { .. } | OperationEvent::Reading(_) | OperationEvent::Screen(_) => false,
        }
    }

    /// Returns the event as one line of JSON with its time, for programs. Durations are in nanoseconds, as in all JSON
    /// output.
    pub fn to_json(&self, at: UtcTimestamp) -> String {
        #[derive(Serialize)]
        struct TimedEvent<'e> {
            time: String,
            #[serde(flatten)]
            event: &'e OperationEvent,
        }
        let timed = TimedEvent { time: format_rfc3339(at.0), event: self };
        // Serialization cannot fail: an event has only strings and numbers.
        escape_json(&serde_json::to_string(&timed).unwrap_or_default())
    }
}

impl fmt::Display for OperationEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OperationEvent::Step { number, of, title, .. } => write!(f, "step {number} of {of}: {title}"),
            OperationEvent::Intent { number, step } => write!(f, "step {number}: {step} is starting"),
            OperationEvent::Acted { number, step } => write!(f, "step {number}: {step} was sent"),
            OperationEvent::Outcome { number, step, outcome, detail } => {
                let detail = if detail.is_empty() { String::new() } else { format!(" ({detail})") };
                write!(f, "step {number}: {step}: {outcome}{detail}")
            }
            OperationEvent::Waiting { what, status, elapsed } => {
                write!(f, "waiting until {what} ({} s): {status}", elapsed.to_duration().as_secs())
            }
            OperationEvent::Progress { what, done, total: Some(total) } => {
                write!(f, "{what}: {} of {} MB", done.0 / 1_000_000, total.0 / 1_000_000)
            }
            OperationEvent::Progress { what, done, total: None } => write!(f, "{what}: {} MB", done.0 / 1_000_000),
            OperationEvent::Summary { message } | OperationEvent::ClusterCount { message } => f.write_str(message),
            OperationEvent::Keys { done, total: Some(total) } => write!(f, "{done} of {total} keys"),
            OperationEvent::Keys { done, total: None } => write!(f, "{done} keys"),
            OperationEvent::Notice { message } => f.write_str(message),
            OperationEvent::Warning { message } => write!(f, "warning: {message}"),
            OperationEvent::Reading(reading) => write!(f, "{} findings", reading.findings.len()),
            OperationEvent::Screen(screen) => f.write_str(&screen.answer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_has_events_from_intent_to_outcome() {
        let step = || "defragment".to_owned();
        let over = |outcome, detail: &str| OperationEvent::Outcome {
            number: 3,
            step: step(),
            outcome,
            detail: detail.to_owned(),
        };
        let events = [
            OperationEvent::Intent { number: 3, step: step() },
            OperationEvent::Acted { number: 3, step: step() },
            over(StepOutcome::Done, "12 MB freed"),
            over(StepOutcome::Already, ""),
        ];
        let lines: Vec<String> =
            events.iter().map(|event| format!("{} {}", event.to_line(), event.to_json(UtcTimestamp(0)))).collect();
        insta::assert_snapshot!(lines.join("\n"), @r#"
        step 3: defragment is starting {"time":"1970-01-01T00:00:00Z","event":"intent","number":3,"step":"defragment"}
        step 3: defragment was sent {"time":"1970-01-01T00:00:00Z","event":"acted","number":3,"step":"defragment"}
        step 3: defragment: done (12 MB freed) {"time":"1970-01-01T00:00:00Z","event":"outcome","number":3,"step":"defragment","outcome":"done","detail":"12 MB freed"}
        step 3: defragment: already {"time":"1970-01-01T00:00:00Z","event":"outcome","number":3,"step":"defragment","outcome":"already","detail":""}
        "#);
    }

    /// Returns one event of each kind, some with control characters.
    fn events() -> Vec<OperationEvent> {
        let size = ByteSize(8_388_608);
        let total = Some(ByteSize(20_971_552));
        let elapsed = std::time::Duration::from_millis(12_400).into();
        let text = |text: &str| text.to_owned();
        vec![
            OperationEvent::Step {
                number: 2,
                of: 6,
                step: text("promote_member infra2\n\u{1b}[2J\u{202e}"),
                title: text("promote infra2\n\u{1b}[2J\u{202e}"),
            },
            OperationEvent::Waiting {
                what: text("infra2 served"),
                status: text("1 of 3 members up;\tinfra2: \u{9b}2J"),
                elapsed,
            },
            OperationEvent::Progress { what: text("snapshot"), done: size, total },
            OperationEvent::Progress { what: text("snapshot"), done: size, total: None },
            OperationEvent::Warning { message: text("the disk is \"slow\"\u{7f}") },
        ]
    }

    #[test]
    fn only_sentences_are_mapped() {
        let is_changed = |event: &OperationEvent| event.map_messages(|_| String::new()) != *event;
        assert_eq!(events().iter().map(is_changed).collect::<Vec<_>>(), [false, true, false, false, true]);
    }

    #[test]
    fn events_are_shown_as_lines() {
        let lines: String = events()
            .iter()
            .map(|event| format!("{}{}\n", if event.is_permanent() { "" } else { "… " }, event.to_line()))
            .collect();
        insta::assert_snapshot!(lines, @r#"
        … step 2 of 6: promote infra2 \u{1b}[2J\u{202e}
        … waiting until infra2 served (12 s): 1 of 3 members up; infra2: \u{9b}2J
        … snapshot: 8 of 20 MB
        … snapshot: 8 MB
        warning: the disk is "slow"\u{7f}
        "#);
    }

    #[test]
    fn events_are_written_as_json() {
        let at = UtcTimestamp(1_790_000_000_123_000_000);
        let lines: Vec<String> = events().iter().map(|event| event.to_json(at)).collect();
        for (line, event) in lines.iter().zip(events()) {
            let parsed: serde_json::Value = serde_json::from_str(line).unwrap();
            let fields = serde_json::to_value(event).unwrap();
            assert!(fields.as_object().unwrap().iter().all(|(name, value)| parsed[name] == *value), "{line}");
        }
        insta::assert_snapshot!(lines.join("\n"), @r#"
        {"time":"2026-09-21T14:13:20.123Z","event":"step","number":2,"of":6,"step":"promote_member infra2\n\u001b[2J\u202e"}
        {"time":"2026-09-21T14:13:20.123Z","event":"waiting","what":"infra2 served","status":"1 of 3 members up;\tinfra2: \u009b2J","elapsed":12400000000}
        {"time":"2026-09-21T14:13:20.123Z","event":"progress","what":"snapshot","done":8388608,"total":20971552}
        {"time":"2026-09-21T14:13:20.123Z","event":"progress","what":"snapshot","done":8388608,"total":null}
        {"time":"2026-09-21T14:13:20.123Z","event":"warning","message":"the disk is \"slow\"\u007f"}
        "#);
    }
}
