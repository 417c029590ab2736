//! What a change or a dry run writes to standard error if its result is not displayed, as in a script or a loop.

use etcdsh_base::screen::{ResultScreen, ScreenPart};
use etcdsh_base::value::Value;
use etcdsh_change::ChangePlan;
use etcdsh_change::report::step_words::describe_step;
use etcdsh_observe::call::spec::{OperationEffect, OperationSpec};
use itertools::Itertools;

/// Lists the messages for a result: its summary with the operation, its refusals, the plan of a dry run, and how to
/// undo it. A read has none.
pub fn list_log_lines(spec: &OperationSpec, result: &Value, screen: Option<&ResultScreen>) -> Vec<String> {
    if spec.effect == OperationEffect::Reads {
        return Vec::new();
    }
    // Multiple clusters have a row each, and no screen.
    if let (Value::List(rows), None) = (result, screen) {
        return rows.iter().flat_map(|row| list_log_lines(spec, row, None)).collect();
    }

    let Some(screen) = screen else { return Vec::from_iter(describe_without_screen(spec, result)) };
    if screen.answer.is_empty() {
        return Vec::new();
    }

    let mut lines = vec![name_operation(spec, &screen.answer)];
    lines.extend(list_refusals(result));
    lines.extend(describe_plan(result));

    let change_id = read_text(result, "change_id");
    for part in &screen.parts {
        if let ScreenPart::Line(line) = part
            && (screen.has_logged_lines || change_id.is_some_and(|id| line.contains(id)))
        {
            lines.push(line.clone());
        }
    }

    // The screen of a renewal ends with other advice.
    if spec.name == "cert renew"
        && read_field(result, "changed") == Some(&Value::Bool(true))
        && let Some(id) = change_id
    {
        lines.push(format!("Undo: `change undo {id}`"));
    }
    lines
}

/// The summary of such a result already has the first refusal and the plan.
fn describe_without_screen(spec: &OperationSpec, result: &Value) -> Option<String> {
    let summary = match read_text(result, "summary").or(read_text(result, "error")) {
        Some(summary) => summary,
        None if *read_field(result, "changed")? == Value::Bool(true) => "Finished.",
        None => "Nothing was changed.",
    };
    let summary = name_operation(spec, summary);

    match read_text(result, "cluster") {
        Some(cluster) => Some(format!("{cluster}: {summary}")),
        None => Some(summary),
    }
}

fn name_operation(spec: &OperationSpec, summary: &str) -> String {
    let is_named = summary.trim_start_matches("Dry run: ").starts_with(&format!("{} ", spec.name));
    if is_named { summary.to_owned() } else { format!("{}: {summary}", spec.name) }
}

fn list_refusals(result: &Value) -> Vec<String> {
    let refusals = read_rows(result, "refusals");

    let mut lines = Vec::new();
    for refusal in refusals {
        let [code, message] = ["code", "message"].map(|name| read_text(refusal, name).unwrap_or_default());
        lines.push(format!("warning: {code}: {message}"));
    }

    let remedies = refusals.iter().filter_map(|refusal| read_text(refusal, "remedy"));
    lines.extend(remedies.filter(|remedy| !remedy.is_empty()).unique().map(|remedy| format!("Remedy: {remedy}")));
    lines
}

/// As on the screen, a reason is given once, and not at all beside a refusal.
pub(crate) fn describe_plan(result: &Value) -> Vec<String> {
    let plan = read_rows(result, "plan");
    if plan.is_empty() || read_field(result, "executed") != Some(&Value::Bool(false)) {
        return Vec::new();
    }

    let mut given = vec!["", ChangePlan::REQUESTED];
    let mut lines = vec!["Plan:".to_owned()];
    for (number, step) in (1..).zip(plan) {
        let [action, target, reason] =
            ["step", "target", "reason"].map(|name| read_text(step, name).unwrap_or_default());
        let mut line = format!("  {number}. {}", describe_step(action, target));

        let reasons: Vec<_> = reason.split("; ").filter(|reason| !given.contains(reason)).collect();
        if read_rows(result, "refusals").is_empty() && !reasons.is_empty() {
            line = format!("{line}: {}", reasons.join("; "));
        }
        given.extend(reasons);
        lines.push(line);
    }
    lines
}

/// Returns the word that is displayed in place of a logged result.
pub fn name_outcome(result: &Value) -> &'static str {
    let is_false = |name| read_field(result, name) == Some(&Value::Bool(false));

    match (is_false("ok"), is_false("executed")) {
        (true, true) => "refused",
        (true, false) => "failed",
        (false, true) => "planned",
        (false, false) if is_false("changed") => "unchanged",
        (false, false) => "done",
    }
}

fn read_field<'v>(result: &'v Value, name: &str) -> Option<&'v Value> {
    result.as_record()?.get(name)
}

fn read_text<'v>(result: &'v Value, name: &str) -> Option<&'v str> {
    read_field(result, name)?.as_text()
}

fn read_rows<'v>(result: &'v Value, name: &str) -> &'v [Value] {
    read_field(result, name).and_then(Value::as_list).unwrap_or_default()
}
