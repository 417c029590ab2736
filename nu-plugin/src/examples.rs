//! Examples of pipelines, which only Nushell has. A test runs them all.

use nu_protocol::{Example, Span, Value};

/// Each paragraph has `COMMAND: DESCRIPTION`, the pipeline and, if it is fixed, the result in JSON.
const PIPELINES: &str = include_str!("examples.txt");

/// Returns the pipelines for an operation.
pub fn list_pipelines(operation: &str) -> impl Iterator<Item = Example<'_>> {
    PIPELINES.split("\n\n").filter_map(move |paragraph| {
        let mut lines = paragraph.lines();
        let description = lines.next()?.strip_prefix(operation)?.strip_prefix(": ")?;
        let example = lines.next()?;
        let result = lines.next().and_then(|json| serde_json::from_str(json).ok()).map(to_result);
        Some(Example { example, description, result })
    })
}

fn to_result(json: serde_json::Value) -> Value {
    let span = Span::unknown();
    match json {
        serde_json::Value::Bool(flag) => Value::bool(flag, span),
        serde_json::Value::String(text) => Value::string(text, span),
        serde_json::Value::Array(items) => Value::list(items.into_iter().map(to_result).collect(), span),
        other => other.as_i64().map_or(Value::nothing(span), |number| Value::int(number, span)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_pipeline_belongs_to_a_command() {
        let shown = etcdsh_core::catalogue::CATALOGUE.iter().flat_map(|entry| list_pipelines(entry.spec.name));
        assert_eq!(shown.count(), PIPELINES.split("\n\n").count());
    }
}
