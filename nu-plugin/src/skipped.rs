//! The fields of a result that only the real run knows. Reading one is an error.
//!
//! In the dry run of a block, such a field holds an error with a hint. Anywhere else it is absent, because the result
//! is displayed there, and Nushell would show the internals of that error.

use etcdsh_core::codes;
use etcdsh_core::frontend::script_dry_run::ResultSkipped;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::report::OperationOutput;
use nu_protocol::{ShellError, Value as NuValue};

use crate::call::ArgumentSpans;
use crate::error::{qualify_code, to_labeled_error};

/// Returns each of these fields with its error, which Nushell raises when the field is read.
pub(crate) fn list_fields(
    entry: &CatalogueEntry,
    output: &OperationOutput,
    spans: &ArgumentSpans,
) -> Vec<(&'static str, NuValue)> {
    let OperationOutput::Value(report) = output else { return Vec::new() };

    let refuse = |name: &str| to_labeled_error(ResultSkipped(name.to_owned()).into(), spans);
    let names = entry.list_unknown_columns(report).iter();
    names.map(|name| (*name, NuValue::error(refuse(name).into(), spans.head_span()))).collect()
}

/// Removes these fields from all records in a value.
pub(crate) fn remove_fields(value: &mut NuValue) {
    match value {
        NuValue::Record { val, .. } => val.to_mut().retain_mut(|_, field| {
            remove_fields(field);
            !is_skipped(field)
        }),
        NuValue::List { vals, .. } => vals.to_mut().iter_mut().for_each(remove_fields),
        _ => {}
    }
}

fn is_skipped(field: &NuValue) -> bool {
    let NuValue::Error { error, .. } = field else { return false };
    matches!(&**error, ShellError::LabeledError(error) if error.code == Some(qualify_code(codes::MISSING_DRY_RUN)))
}
