//! Replacements for Rhai functions that create a value of a given size. Rhai's size limits are off (see
//! [`crate::script::memory`]), and signals cannot interrupt these functions.

use rhai::{Array, Blob, Dynamic, Engine, FuncRegistration, INT, ImmutableString};

use crate::script::error::EngineResult;

/// Limit for the items or bytes that one call creates.
const MAX_LENGTH: usize = 16 << 20;

/// Registers the functions.
pub fn register_sized_functions(engine: &mut Engine) {
    let pad = |types: [&str; 3]| {
        FuncRegistration::new("pad")
            .with_params_info(types.into_iter().chain(["()"]))
            .with_comments(["/// Extends a string, array or blob to a length by appending a value."])
    };

    pad(["text: string", "length: int", "with: char"])
        .register_into_engine(engine, |text: &mut ImmutableString, length: INT, with: char| {
            pad_text(text, length, with.encode_utf8(&mut [0; 4]))
        });
    pad(["text: string", "length: int", "with: string"])
        .register_into_engine(engine, |text: &mut ImmutableString, length: INT, with: &str| {
            pad_text(text, length, with)
        });

    pad(["list: array", "length: int", "with: any"]).register_into_engine(
        engine,
        |list: &mut Array, length: INT, with: Dynamic| -> EngineResult<()> {
            list.resize(parse_length(length)?.max(list.len()), with);
            Ok(())
        },
    );
    pad(["blob: blob", "length: int", "with: int"]).register_into_engine(
        engine,
        |blob: &mut Blob, length: INT, with: INT| -> EngineResult<()> {
            blob.resize(parse_length(length)?.max(blob.len()), low_byte(with));
            Ok(())
        },
    );

    let blob = |params: &[&str]| {
        FuncRegistration::new("blob")
            .with_params_info(params)
            .with_comments(["/// Returns a blob of this length. All bytes have the given value; the default is 0."])
    };
    blob(&["length: int", "blob"])
        .register_into_engine(engine, |length: INT| -> EngineResult<Blob> { Ok(vec![0; parse_length(length)?]) });
    blob(&["length: int", "byte: int", "blob"])
        .register_into_engine(engine, |length: INT, with: INT| -> EngineResult<Blob> {
            Ok(vec![low_byte(with); parse_length(length)?])
        });
}

fn pad_text(text: &mut ImmutableString, length: INT, with: &str) -> EngineResult<()> {
    let lacking = parse_length(length)?.saturating_sub(text.chars().count());
    let more: String = with.chars().cycle().take(lacking).collect();
    text.make_mut().push_str(&more);
    Ok(())
}

/// Checks a length. A negative one counts as 0.
fn parse_length(length: INT) -> EngineResult<usize> {
    let size = usize::try_from(length.max(0)).unwrap_or(usize::MAX);
    if size > MAX_LENGTH {
        Err(format!("length {length} is too large; the maximum is {MAX_LENGTH}").into())
    } else {
        Ok(size)
    }
}

fn low_byte(number: INT) -> u8 {
    let [low, ..] = number.to_le_bytes();
    low
}
