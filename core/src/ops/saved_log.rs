//! The saved logs of `--log`: how they are opened, and the result of `doctor` for them.

use std::fs::File;
use std::io::{self, Read};

use etcdsh_base::reading::{ClusterReading, ReadingFinding};
use etcdsh_base::severity::Severity;
use etcdsh_host::logs::summary::read_saved_log;
use etcdsh_observe::diagnosis::saved_logs::{LogFinding, diagnose_saved_logs};
use etcdsh_observe::diagnosis::{DoctorRow, FindingCode};
use itertools::Itertools;

use super::prelude::*;

/// The number of findings that a screen has in full.
const SHOWN_FINDINGS: usize = 6;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot read the log {}", path.display())]
#[info(code = "file_unreadable", argument = "log", sent = SendState::Never)]
#[help("check the path and its permissions; of a damaged gzip file, pipe what zcat can read into `--log -`")]
struct SavedLogUnreadable {
    path: PathBuf,
    source: io::Error,
}

/// Reads a log on another thread, with progress and Ctrl-C. `read` returns none if the content is no log.
pub(super) async fn read_log_file<T: Send + 'static>(
    ctx: &CallContext<'_>,
    path: &Path,
    read: impl FnOnce(&mut dyn Read, &dyn Fn(u64) -> bool) -> io::Result<Option<T>> + Send + 'static,
) -> Result<T> {
    let file = path.to_owned();
    let cancel = ctx.cancel_token().clone();
    let reading = file_source::run_on_files(ctx, path, move |control| {
        let proceed = |bytes: u64| {
            control.set_bytes_read(bytes);
            !cancel.is_cancelled()
        };
        Ok(File::open(file).and_then(|mut input| read(&mut input, &proceed)))
    });
    let result = reading.await?;
    ctx.check_cancelled()?;

    let Some(log) = result.map_err(|source| SavedLogUnreadable { path: path.to_owned(), source })? else {
        let problem = format!("names {}, which has no line of an etcd log", escape_word(&path.to_string_lossy()));
        let help = "pass the lines as etcd wrote them; if the file is in another encoding, save it as UTF-8; pipe any \
                    compression but gzip through its program into `--log -`";
        return Err(BadArgument::invalid("log", problem, help).into());
    };
    Ok(log)
}

/// Runs `doctor --log`.
pub(super) async fn diagnose_logs(
    ctx: &CallContext<'_>,
    paths: &[PathBuf],
    ignore: &[FindingCode],
) -> Result<Vec<DoctorRow>> {
    if paths.is_empty() {
        return Err(BadArgument::invalid("log", "is an empty list", "pass at least one file").into());
    }

    // The logs of several members often have one name, in a directory each.
    let are_names_unique = paths.iter().map(|path| path.file_name()).all_unique();
    let mut logs = Vec::new();
    for path in paths {
        let name = path.file_name().filter(|_| are_names_unique).unwrap_or(path.as_os_str());
        let name = etcdsh_base::message::to_prose(&escape_word(&name.to_string_lossy()));

        let log = read_log_file(ctx, path, read_saved_log).await?;
        if log.is_empty {
            ctx.warn(format!("{name} is empty; etcd logs to standard error, so save that too"));
        }
        logs.push((name, log));
    }
    if logs.iter().all(|(_, log)| log.is_empty) {
        return Err(BadArgument::invalid("log", "has no lines to check", "save etcd's log with `2>&1`").into());
    }

    let mut found = diagnose_saved_logs(&logs);
    found.retain(|found| !ignore.contains(&found.finding.code));

    let name = match logs.as_slice() {
        [(name, _)] => name.clone(),
        _ => format_count(logs.len(), "log"),
    };
    ctx.show(explain_logs(&name, &found));

    let rows: Vec<_> = found.into_iter().map(|found| found.finding.into_row()).collect();
    let findings = rows.iter().filter(|row| row.severity != Severity::Info).map(convert_row).collect();
    ctx.send_event(&OperationEvent::Reading(ClusterReading { cluster: name, findings, ..ClusterReading::default() }));
    Ok(rows)
}

fn convert_row(row: &DoctorRow) -> ReadingFinding {
    ReadingFinding {
        severity: row.severity,
        code: row.code.to_string(),
        member: row.member.clone(),
        message: row.message.clone(),
    }
}

/// Returns a screen with the cause, the findings in the order of their rank, and the remedy of the cause.
fn explain_logs(name: &str, found: &[LogFinding]) -> ResultScreen {
    let cause = found.iter().find_map(|found| Some((found, found.summary.as_ref()?)));
    let screen = match cause {
        Some((found, summary)) => ResultScreen::new(format!("In {}, {}.", found.source, summary.trim_end_matches('.')))
            .with_next(Some(found.finding.remedy.clone())),
        None if found.is_empty() => return ResultScreen::new(format!("No problem was found in {name}.")),
        None => ResultScreen::new(format!("No lasting problem was found in {name}.")),
    };

    // The number of unread lines says how far the answer can be trusted, so it is never left out.
    let (unread, others): (Vec<_>, Vec<_>) =
        found.iter().map(|found| &found.finding).partition(|finding| finding.code == FindingCode::NOT_CHECKED);
    let items = others.iter().take(SHOWN_FINDINGS).chain(&unread).map(|finding| {
        let place = finding.member.as_ref().map(|member| format!(" on {member}")).unwrap_or_default();
        ScreenItem::new(&[finding.severity.word()], format!("{}{place}: {}", finding.code, finding.message))
    });
    let screen = screen.with_items(items);

    let omitted = others.iter().skip(SHOWN_FINDINGS).map(|finding| finding.code.word()).unique().join(", ");
    if omitted.is_empty() { screen } else { screen.with_part(ScreenPart::Abridged(format!("Also found: {omitted}"))) }
}
