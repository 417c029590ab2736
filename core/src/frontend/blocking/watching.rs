//! `--watch`: runs a check until Ctrl-C, and redraws its screen in place.

use std::cell::RefCell;
use std::time::Duration;

use etcdsh_base::args::BadArgument;
use etcdsh_base::codes;
use etcdsh_base::error::{CallInterrupted, Result};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::report::OperationOutput;
use etcdsh_base::screen::ResultScreen;
use etcdsh_base::units::{UtcTimestamp, format_seconds};
use etcdsh_base::value::Value;
use etcdsh_base::wait::sleep;
use etcdsh_observe::call::data_source::DataSource;

use super::{OperationCall, OperationRunner};
use crate::output::display::{RedrawnText, ScreenEvents, TrendHistory};
use crate::output::multi_cluster::overview::build_overview;

/// The switch of the operations that can be watched.
pub const WATCH: &str = "watch";
const PAUSE: Duration = Duration::from_secs(1);

/// Returns the last result. Failures are shown and tried again, because the cluster may recover.
pub(super) fn watch_call(runner: &OperationRunner, mut call: OperationCall<'_>) -> Result<OperationOutput> {
    let Some(terminal) = call.terminal else {
        let help = "omit it; `health --wait 1m` waits until the cluster is healthy";
        return Err(BadArgument::invalid(WATCH, "needs a terminal and the default output format", help).into());
    };
    call.args.remove(WATCH);

    let mut drawn = RedrawnText::default();
    (terminal.write)(&drawn.replace("Waiting for the first result (Ctrl-C to stop)", (terminal.measure)()));

    let mut trends = TrendHistory::default();
    let mut last_result = Err(CallInterrupted.into());
    let mut last_screen = None;
    loop {
        // Events are held back, because other output would break the redrawing.
        let kept = ScreenEvents::default();
        let warnings = RefCell::new(Vec::new());
        let mut result = runner.run_call(OperationCall {
            source: call.source.clone(),
            events: &|event| match event {
                OperationEvent::Warning { .. } => warnings.borrow_mut().push(event.to_line()),
                _ => _ = kept.keep(event),
            },
            cancel: call.cancel.clone(),
            ..OperationCall::new(call.entry, call.args.clone(), call.dirs)
        });
        if call.cancel.is_cancelled() {
            break;
        }

        if let Ok(OperationOutput::Value(value)) = &mut result {
            trends.add_result(value, call.entry.shape.columns());
        }

        let style = terminal.fit_style();
        let screen = kept.take_screen();
        let text = match &result {
            Ok(OperationOutput::Value(table)) if matches!(call.source, Some(DataSource::Clusters(_))) => {
                let (overview, columns) = build_overview(call.entry, table);
                style.format_value(&overview, columns)
            }
            Ok(OperationOutput::Value(value)) => {
                let screen = screen.clone().unwrap_or_default().with_lines(warnings.take());
                style.format_screen(&screen, value, call.entry.shape.columns())
            }
            Err(error) if error.code() != codes::INVALID_ARGUMENT => {
                let failure = ResultScreen::new(format!("error: {}", error.to_single_line())).with_next(error.help());
                style.format_screen(&failure, &Value::Null, &[])
            }
            // Another attempt would not mend an invalid argument.
            _ => {
                last_result = result;
                break;
            }
        };

        let frame = format!("{text}\n{} (Ctrl-C to stop)", format_seconds(UtcTimestamp::now().0));
        (terminal.write)(&drawn.replace(&frame, (terminal.measure)()));
        last_result = result;
        last_screen = screen;

        if runner.block_on(call.cancel.run_until_cancelled(async { sleep(PAUSE).await })).is_none() {
            break;
        }
    }

    // The last frame is erased, because the front end shows the last result as that of any other call.
    (terminal.write)(&drawn.replace("", (terminal.measure)()));
    if let Some(screen) = last_screen {
        (call.events)(&OperationEvent::Screen(screen));
    }
    last_result
}
