//! Notices at once that the stream of a block has failed.
//!
//! Nushell reads a stream ahead when it sends it to a plugin. After an error in the second item of `each`, it thus
//! runs the third, which it would not do outside the block. The error arrives before any call of that third item, so
//! a flag that is set here, in the order of the messages, stops all such calls.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nu_plugin_protocol::{EngineCallId, EngineCallResponse, PluginInput, StreamData, StreamId};
use nu_protocol::Value;

thread_local! {
    static NEXT_FLAG: RefCell<Option<Arc<AtomicBool>>> = const { RefCell::new(None) };
}

/// Has a flag set when the stream fails that this thread's next call of a Nushell command returns.
pub fn flag_next_result(has_failed: &Arc<AtomicBool>) {
    NEXT_FLAG.set(Some(Arc::clone(has_failed)));
}

#[derive(Default)]
pub(super) struct FlaggedStreams {
    calls: HashMap<EngineCallId, Arc<AtomicBool>>,
    streams: HashMap<StreamId, Arc<AtomicBool>>,
}

impl FlaggedStreams {
    /// Notes a call of a Nushell command that this thread sends.
    pub(super) fn note_call(&mut self, id: EngineCallId) {
        self.calls.extend(NEXT_FLAG.take().map(|flag| (id, flag)));
    }

    pub(super) fn note_message(&mut self, message: &PluginInput) {
        match message {
            PluginInput::EngineCallResponse(id, response) => {
                if let Some(flag) = self.calls.remove(id)
                    && let EngineCallResponse::PipelineData(data) = response
                {
                    self.streams.extend(data.stream_id().map(|stream| (stream, flag)));
                }
            }
            PluginInput::Data(id, StreamData::List(Value::Error { .. }) | StreamData::Raw(Err(_))) => {
                if let Some(flag) = self.streams.get(id) {
                    flag.store(true, Ordering::Relaxed);
                }
            }
            PluginInput::End(id) => drop(self.streams.remove(id)),
            _ => {}
        }
    }
}
