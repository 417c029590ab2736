//! The screen of `setting list`: what differs and what waits for a restart, then the other settings.

use etcdsh_host::{NumberUnit, SettingKind, find_exact_setting};
use itertools::Itertools;

use super::{SettingRow, SettingSource};
use crate::ops::prelude::*;

/// Up to this number of settings are shown with their defaults, and each with its files.
const FEW_SETTINGS: usize = 8;

pub(super) fn build_screen(rows: &[SettingRow], cluster: &str) -> ResultScreen {
    let settings = rows.chunk_by(|one, other| one.name == other.name).collect_vec();
    let different = settings.iter().filter_map(|rows| describe_difference(rows)).collect_vec();
    let pending = settings.iter().filter_map(|rows| describe_pending(rows)).collect_vec();
    let answer = summarize(rows, cluster, different.len(), pending.len());

    let problems = group_members(rows, |row| row.problem.clone());
    let errors = group_members(rows, |row| row.error.clone());
    let has_problems = !problems.is_empty();
    let next = if !different.is_empty() && pending.is_empty() {
        Some("give all members the same value with `setting set NAME=VALUE`".to_owned())
    } else if !pending.is_empty() && !has_problems {
        Some("run `rolling-restart` to apply the edits".to_owned())
    } else {
        None
    };

    let mut notes = [different, pending].concat();
    notes.extend(
        problems.into_iter().map(|(text, members)| ScreenItem::new(&["problem"], format!("{members}: {text}"))),
    );
    notes.extend(errors.into_iter().map(|(text, members)| ScreenItem::new(&["unknown"], format!("{members}: {text}"))));

    let is_few = settings.len() <= FEW_SETTINGS;
    let is_default =
        |rows: &[SettingRow]| rows.iter().filter_map(|row| row.origin).dedup().eq([SettingSource::Default]);
    let (shown, omitted): (Vec<&[SettingRow]>, Vec<_>) =
        settings.into_iter().partition(|rows| is_few || !is_default(rows));

    notes.extend(shown.into_iter().filter_map(|rows| describe_setting(rows, is_few)));

    let mut screen = ResultScreen::new(answer).with_items(notes).with_next(next);
    if is_few {
        return screen;
    }

    let files = group_members(rows, |row| row.file.as_deref().map(escape_word));
    screen = screen.with_lines(files.into_iter().map(|(file, members)| format!("Defined in {file} on {members}.")));
    if !omitted.is_empty() {
        let line = format!("The other {} have their defaults; `setting list PATTERN` shows them.", omitted.len());
        screen = screen.with_part(ScreenPart::Line(line));
    }
    screen
}

fn summarize(rows: &[SettingRow], cluster: &str, different: usize, pending: usize) -> String {
    let differences = match different {
        0 if rows.iter().any(|row| row.origin.is_none()) => "no visible setting differs".to_owned(),
        0 => "no setting differs".to_owned(),
        1 => "1 setting differs".to_owned(),
        count => format!("{count} settings differ"),
    };

    let is_next_known = rows.iter().any(|row| row.next.is_some() || row.pending.is_some());
    let restart = match pending {
        0 if !is_next_known => {
            "; those of the next start are unknown, because the profile has no `hosts` or no readable file has them"
                .to_owned()
        }
        0 if rows.iter().any(|row| row.error.is_some()) => ", and none is known to wait for a restart".to_owned(),
        0 => ", and none waits for a restart".to_owned(),
        1 => ", and 1 waits for a restart".to_owned(),
        count => format!(", and {count} wait for a restart"),
    };
    format!("On {cluster}, {differences} between the members{restart}.")
}

/// Returns each text of these rows once, with the members that have it.
fn group_members(rows: &[SettingRow], describe: impl Fn(&SettingRow) -> Option<String>) -> Vec<(String, String)> {
    let texts = rows.iter().filter_map(&describe).unique();
    let add_members = |text: String| {
        let with_text = rows.iter().filter(|row| describe(row).as_ref() == Some(&text));
        let members = with_text.map(|row| escape_word(&row.member)).unique().join(", ");
        (text, members)
    };
    texts.map(add_members).collect()
}

fn build_item(label: &str, name: &str, groups: &[(String, String)]) -> ScreenItem {
    let lines = groups.iter().map(|(text, members)| format!("{members}: {text}")).join("\n");
    ScreenItem::new(&[label], format!("{name}\n{lines}"))
}

fn format_value(name: &str, value: Option<&String>) -> String {
    let Some(value) = value else { return "unset".to_owned() };
    let kind = find_exact_setting(name).map(|known| known.kind);
    match (kind, value.parse()) {
        (Some(SettingKind::Number { unit: NumberUnit::Bytes, .. }), Ok(bytes @ 1024..)) => {
            format!("{value} ({})", ByteSize(bytes))
        }
        _ => escape_word(value),
    }
}

/// Returns the running value, or else that of the next start; none if both are unknown.
fn format_current(row: &SettingRow) -> Option<String> {
    if row.running.is_none() && row.pending.is_none() && row.next.is_some() {
        return Some(format!("{} at the next start", format_value(&row.name, row.next.as_ref())));
    }
    (row.running.is_some() || row.origin.is_some()).then(|| format_value(&row.name, row.running.as_ref()))
}

fn describe_difference(rows: &[SettingRow]) -> Option<ScreenItem> {
    let first = rows.first().filter(|row| row.differs)?;
    Some(build_item("differs", &first.name, &group_members(rows, format_current)))
}

fn describe_pending(rows: &[SettingRow]) -> Option<ScreenItem> {
    let first = rows.iter().find(|row| row.pending == Some(true))?;
    let groups = group_members(rows, |row| {
        if row.pending != Some(true) {
            return None;
        }

        let next = format_value(&row.name, row.next.as_ref());
        if row.name == "config-file" {
            return Some(format!("the edits of {next}"));
        }
        Some(format!("{next} instead of {}", format_value(&row.name, row.running.as_ref())))
    });
    Some(build_item("pending", &first.name, &groups))
}

fn describe_setting(rows: &[SettingRow], has_places: bool) -> Option<ScreenItem> {
    let describe = |row: &SettingRow| {
        let value = format_current(row)?;
        Some(match (&row.file, row.origin) {
            // The place is that of the next value.
            (Some(file), _) if has_places && row.pending == Some(true) => {
                format!("{value}, with the next value in {}", escape_word(file))
            }
            (Some(file), _) if has_places => format!("{value}, defined in {}", escape_word(file)),
            (None, Some(SettingSource::Default)) if has_places && row.pending != Some(true) => {
                format!("{value} by default")
            }
            _ => value,
        })
    };

    let name = &rows.first()?.name;
    let is_shown_above = rows.iter().any(|row| row.differs || row.pending == Some(true) || row.problem.is_some());
    let groups = group_members(rows, describe);
    match groups.as_slice() {
        _ if is_shown_above && (!has_places || find_exact_setting(name).is_none()) => None,
        [] => has_places.then(|| ScreenItem::new(&["unknown"], name)),
        [(value, _)] if rows.iter().all(|row| describe(row).is_some()) => {
            Some(ScreenItem::new(&["value"], format!("{name} = {value}")))
        }
        _ => Some(build_item("value", name, &groups)),
    }
}
