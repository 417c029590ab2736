//! Tells a call that was typed at the prompt from one in a script, a loop or a `try`.

use std::io::IsTerminal;

use nu_plugin::{EngineInterface, EvaluatedCall};
use nu_protocol::{PipelineData, Span};

/// Returns whether a call stands at the prompt, outside any block. The user then sees its result, and nothing can catch
/// its error.
pub(crate) fn is_typed_at_prompt(engine: &EngineInterface, head: Span) -> bool {
    std::io::stderr().is_terminal() && read_input_before(engine, head).is_some_and(|typed| !typed.contains(&b'{'))
}

/// Returns what the user has typed before a call; nothing if the call is in a file.
fn read_input_before(engine: &EngineInterface, head: Span) -> Option<Vec<u8>> {
    let command = engine.find_decl("view files").ok()??;
    let sources = engine.call_decl(command, EvaluatedCall::new(head), PipelineData::empty(), true, false).ok()?;

    for source in sources.into_value(head).ok()?.as_list().ok()? {
        let source = source.as_record().ok()?;
        let read_offset = |name: &str| usize::try_from(source.get(name)?.as_int().ok()?).ok();
        let range = read_offset("start")?..read_offset("end")?;

        if range.contains(&head.start) && source.get("filename")?.as_str().ok()?.contains("entry #") {
            return engine.get_span_contents(Span::new(range.start, head.end)).ok();
        }
    }
    None
}
