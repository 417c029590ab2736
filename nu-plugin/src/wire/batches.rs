//! Sends the rows of a stream in batches. `nu-plugin` flushes each row, which costs more than to encode it.
//!
//! As in Nagle's algorithm, a row is held only while Nushell has not acknowledged an earlier one. Nushell acknowledges
//! all rows before it waits for the next, so a slow stream is not delayed, and no timer is needed.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};

use nu_plugin_protocol::{PluginOutput, StreamId};

/// Half of the rows that `nu-plugin` leaves unacknowledged, so that both sides can work at the same time.
const MAX_HELD_ROWS: usize = 50;

pub(super) struct BatchedOutput<W: Write> {
    buffer: BufWriter<W>,
    streams: BTreeMap<StreamId, RowCounts>,
    has_other_message: bool,
}

#[derive(Default)]
struct RowCounts {
    /// The rows that were written since the last flush.
    held: usize,
    /// The rows that Nushell has not acknowledged, including the held ones.
    unacknowledged: usize,
}

impl RowCounts {
    fn is_due(&self) -> bool {
        let expects_acknowledgement = self.unacknowledged > self.held;
        self.held >= if expects_acknowledgement { MAX_HELD_ROWS } else { 1 }
    }
}

impl<W: Write> BatchedOutput<W> {
    pub(super) fn new(buffer: BufWriter<W>) -> Self {
        BatchedOutput { buffer, streams: BTreeMap::new(), has_other_message: false }
    }

    /// Counts a message, and returns the writer for its bytes.
    pub(super) fn begin_message(&mut self, message: &PluginOutput) -> &mut BufWriter<W> {
        if let PluginOutput::Data(id, _) = message {
            let rows = self.streams.entry(*id).or_default();
            rows.held += 1;
            rows.unacknowledged += 1;
        } else {
            self.has_other_message = true;
        }

        if let PluginOutput::End(id) = message {
            self.streams.remove(id);
        }
        &mut self.buffer
    }

    pub(super) fn acknowledge_row(&mut self, id: StreamId) -> io::Result<()> {
        if let Some(rows) = self.streams.get_mut(&id) {
            rows.unacknowledged = rows.unacknowledged.saturating_sub(1);
        }
        self.flush_if_due()
    }

    pub(super) fn flush_if_due(&mut self) -> io::Result<()> {
        if !self.has_other_message && !self.streams.values().any(RowCounts::is_due) {
            return Ok(());
        }

        self.has_other_message = false;
        for rows in self.streams.values_mut() {
            rows.held = 0;
        }
        self.buffer.flush()
    }
}

#[cfg(test)]
mod tests {
    use nu_plugin_protocol::StreamData;
    use nu_protocol::Value;

    use super::*;

    /// Writes one byte for a message, and returns the number of messages that have been sent.
    fn send(output: &mut BatchedOutput<Vec<u8>>, message: &PluginOutput) -> usize {
        output.begin_message(message).write_all(b".").unwrap();
        output.flush_if_due().unwrap();
        output.buffer.get_ref().len()
    }

    fn build_row(id: StreamId) -> PluginOutput {
        PluginOutput::Data(id, StreamData::List(Value::test_nothing()))
    }

    #[test]
    fn rows_are_held_until_the_earlier_ones_are_acknowledged() {
        let mut output = BatchedOutput::new(BufWriter::new(Vec::new()));
        assert_eq!([(); 3].map(|()| send(&mut output, &build_row(0))), [1, 1, 1]);

        output.acknowledge_row(0).unwrap();
        assert_eq!(output.buffer.get_ref().len(), 3);

        output.acknowledge_row(0).unwrap();
        output.acknowledge_row(0).unwrap();
        assert_eq!(send(&mut output, &build_row(0)), 4);
    }

    #[test]
    fn unread_stream_delays_no_other_message() {
        let mut output = BatchedOutput::new(BufWriter::new(Vec::new()));
        let messages = [build_row(0), build_row(0), build_row(1), build_row(1), PluginOutput::End(1)];
        assert_eq!(messages.map(|message| send(&mut output, &message)), [1, 1, 3, 3, 5]);
    }
}
