//! Adapts the signature of a command to the release of Nushell, so that a call means the same on each.

use nu_protocol::{Signature, SyntaxShape, Type};

use super::NushellVersion;

pub(super) fn adapt_signature(signature: &mut Signature, version: &NushellVersion) {
    if !version.has_union_types() {
        for (_, output) in &mut signature.input_output_types {
            if matches!(output, Type::OneOf(_)) {
                *output = Type::Any;
            }
        }
    }

    // Core has to see a null to refuse it. If it were omitted, `--profile $env.UNSET?` would select the default cluster.
    if version.omits_null_flags() {
        for shape in signature.named.iter_mut().filter_map(|flag| flag.arg.as_mut()) {
            match shape {
                SyntaxShape::OneOf(shapes) => shapes.push(SyntaxShape::Nothing),
                _ => *shape = SyntaxShape::OneOf(vec![shape.clone(), SyntaxShape::Nothing]),
            }
        }
    }
}
