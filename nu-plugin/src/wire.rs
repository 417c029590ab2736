//! The connection to Nushell. `nu-plugin` serves only its own minor version and ends the process at a message that it
//! cannot decode, so the plugin reads and writes the messages itself, and tells each side that the other has the same
//! version.

mod batches;
mod failed_streams;
mod msgpack;
mod sealed;
mod translate;
mod version;

use std::collections::HashSet;
use std::error::Error;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::sync::Arc;

use nu_plugin::Plugin;
use nu_plugin_core::{ClientCommunicationIo, CommunicationMode, PluginRead, PluginWrite};
use nu_plugin_protocol::{
    EngineCall, EngineCallResponse, PipelineDataHeader, PluginCall, PluginCallResponse, PluginInput, PluginOutput,
    ProtocolInfo, StreamData, StreamId,
};
use nu_protocol::shell_error::io::IoError;
use nu_protocol::{ShellError, Span, Type, Value};
use parking_lot::Mutex;
use rmpv::Value as Tree;

use self::batches::BatchedOutput;
use self::failed_streams::FlaggedStreams;
pub use self::failed_streams::flag_next_result;
use self::msgpack::{EncodingName, encode_compactly, encode_message};
pub use self::sealed::open_value;
use self::sealed::{has_sealed_part, unseal_message};
use self::translate::{decode_input, encode_hello, find};
pub use self::version::NushellVersion;

/// The name of the encoding, after its length.
const ENCODING: &[u8] = b"\x07msgpack";
const BUFFER_SIZE: usize = 1 << 16;

type Input = Box<dyn Read + Send>;
type Output = Box<dyn Write + Send>;

/// Serves the Nushell that started this process. `make_plugin` gets its version.
///
/// # Errors
/// The connection failed.
pub fn serve_nushell<P: Plugin>(make_plugin: impl FnOnce(NushellVersion) -> P) -> Result<(), Box<dyn Error>> {
    let mode = match Vec::from_iter(std::env::args_os().skip(1)).as_slice() {
        [flag] if flag == "--stdio" => CommunicationMode::Stdio,
        [flag, socket] if flag == "--local-socket" => CommunicationMode::LocalSocket(socket.clone()),
        _ => {
            // It prints the help, or how to add the plugin.
            nu_plugin::serve_plugin(&make_plugin(NushellVersion::new("")), EncodingName);
            return Ok(());
        }
    };

    let (input, output, is_stdout): (Input, Output, _) = match mode.connect_as_client()? {
        ClientCommunicationIo::Stdio(input, output) => (Box::new(input), Box::new(output), true),
        ClientCommunicationIo::LocalSocket { read_in, write_out } => (Box::new(read_in), Box::new(write_out), false),
    };
    let mut input = BufReader::with_capacity(BUFFER_SIZE, input);
    let mut output = BufWriter::with_capacity(BUFFER_SIZE, output);
    output.write_all(ENCODING).map_err(to_shell_error)?;
    output.flush().map_err(to_shell_error)?;

    // Nushell closes the first connection if the plugin supports a local socket.
    let Ok(hello) = rmpv::decode::read_value(&mut input) else { return Ok(()) };
    let version = NushellVersion::new(find(&hello, "Hello.version").and_then(Tree::as_str).unwrap_or("unknown"));
    let plugin = make_plugin(version.clone());

    let is_tested = !version.is_untested();
    let output = Arc::new(Mutex::new(BatchedOutput::new(output)));
    let writer = MessageWriter { output, flagged: Arc::default(), version, is_tested, is_stdout };
    let hello = Some(PluginInput::Hello(ProtocolInfo::default()));
    let reader = MessageReader { input, hello, streams: HashSet::new(), writer: writer.clone() };

    let is_closed = |cause: &(dyn Error + 'static)| matches!(cause.downcast_ref(), Some(ShellError::Io(_)));
    match nu_plugin::serve_plugin_io(&plugin, "etcd", move || reader, move || writer) {
        Err(error) if !error.source().is_some_and(is_closed) => Err(error.into()),
        _ => Ok(()),
    }
}

fn to_shell_error(error: io::Error) -> ShellError {
    IoError::new_internal(error, "cannot write to Nushell").into()
}

struct MessageReader {
    input: BufReader<Input>,
    hello: Option<PluginInput>,
    /// The streams of the messages that `nu-plugin` has got. It ends the process at data of any other stream.
    streams: HashSet<StreamId>,
    writer: MessageWriter,
}

impl PluginRead<PluginInput> for MessageReader {
    fn read(&mut self) -> Result<Option<PluginInput>, ShellError> {
        if let Some(hello) = self.hello.take() {
            return Ok(Some(hello));
        }

        while let Ok(mut tree) = rmpv::decode::read_value(&mut self.input) {
            let version = &self.writer.version;
            let decoded = if find(&tree, "Call").is_some()
                && let Some(error) = version.refuse_old()
            {
                Err(error)
            } else {
                decode_input(&mut tree).map_err(|cause| version.refuse_message(&cause))
            };
            let message = match decoded {
                Ok(message) => Some(message),
                Err(error) => self.fail_message(&tree, error)?,
            };

            if let Some(message) = message
                && self.track_streams(&message)?
            {
                self.writer.flagged.lock().note_message(&message);
                return Ok(Some(message));
            }
        }

        Ok(None)
    }
}

#[expect(clippy::result_large_err, reason = "Nushell's traits have this error type")]
impl MessageReader {
    /// Fails the call that a message belongs to. Returns the message that takes its place, if any.
    fn fail_message(&self, tree: &Tree, error: ShellError) -> Result<Option<PluginInput>, ShellError> {
        let find_id = |path| usize::try_from(find(tree, path)?.as_u64()?).ok();

        if let Some(id) = find_id("Call.0") {
            self.writer.send_now(&PluginOutput::CallResponse(id, PluginCallResponse::Error(error)))?;
            return Ok(None);
        }
        if let Some(id) = find_id("EngineCallResponse.0") {
            return Ok(Some(PluginInput::EngineCallResponse(id, EngineCallResponse::Error(error))));
        }
        if let Some(id) = find_id("Data.0") {
            let data = if find(tree, "Data.1.Raw").is_some() {
                StreamData::Raw(Err(error.into()))
            } else {
                StreamData::List(Value::error(error, Span::unknown()))
            };
            return Ok(Some(PluginInput::Data(id, data)));
        }

        // It belongs to no call, and running changes must go on.
        let _ = writeln!(io::stderr(), "error: {error}");
        Ok(None)
    }

    /// Notes the progress of streams. Returns false for a message about the stream of a failed call.
    fn track_streams(&mut self, message: &PluginInput) -> Result<bool, ShellError> {
        match message {
            PluginInput::Call(_, PluginCall::Run(call)) => self.streams.extend(call.input.stream_id()),
            PluginInput::EngineCallResponse(_, EngineCallResponse::PipelineData(data)) => {
                self.streams.extend(data.stream_id());
            }
            PluginInput::Ack(id) => self.writer.output.lock().acknowledge_row(*id).map_err(to_shell_error)?,
            PluginInput::End(id) if self.streams.remove(id) => {}
            PluginInput::Data(id, _) if self.streams.contains(id) => {}
            PluginInput::Data(id, _) | PluginInput::End(id) => {
                self.writer.send_now(&PluginOutput::Drop(*id))?;
                return Ok(false);
            }
            _ => {}
        }

        Ok(true)
    }
}

#[derive(Clone)]
struct MessageWriter {
    output: Arc<Mutex<BatchedOutput<Output>>>,
    flagged: Arc<Mutex<FlaggedStreams>>,
    version: NushellVersion,
    /// Follows from the version, which is too slow to look up for each row.
    is_tested: bool,
    is_stdout: bool,
}

impl MessageWriter {
    #[expect(clippy::result_large_err, reason = "Nushell's traits have this error type")]
    fn send_now(&self, message: &PluginOutput) -> Result<(), ShellError> {
        self.write(message)?;
        self.flush()
    }

    /// Returns the message in the form that this Nushell needs, if that differs.
    fn adapt_message(&self, message: &PluginOutput) -> Option<PluginOutput> {
        let (id, mut response) = match message {
            PluginOutput::CallResponse(id, response) if !self.version.has_union_types() || !self.is_tested => {
                (*id, response.clone())
            }
            _ => return None,
        };

        match &mut response {
            PluginCallResponse::Signature(commands) if !self.version.has_union_types() => {
                let types = commands.iter_mut().flat_map(|command| &mut command.sig.input_output_types);
                for (_, output) in types {
                    if matches!(output, Type::OneOf(_)) {
                        *output = Type::Any;
                    }
                }
            }
            // The form of metadata has changed often, so it is sent only with the content type that the user's hook
            // needs.
            PluginCallResponse::PipelineData(PipelineDataHeader::Value(_, metadata)) => {
                let content_type = metadata.take().and_then(|metadata| metadata.content_type);
                *metadata =
                    content_type.map(|name| nu_protocol::PipelineMetadata::default().with_content_type(Some(name)));
            }
            PluginCallResponse::PipelineData(PipelineDataHeader::ListStream(stream)) => stream.metadata = None,
            _ => {}
        }

        Some(PluginOutput::CallResponse(id, response))
    }
}

impl PluginWrite<PluginOutput> for MessageWriter {
    fn write(&self, message: &PluginOutput) -> Result<(), ShellError> {
        if let PluginOutput::EngineCall { id, call: EngineCall::CallDecl { .. }, .. } = message {
            self.flagged.lock().note_call(*id);
        }

        let translated = match message {
            PluginOutput::Hello(info) => Some(encode_hello(info, self.version.as_str())),
            _ => has_sealed_part(message).then(|| unseal_message(message)),
        };
        if let Some(bytes) = translated {
            let bytes = bytes.map_err(|msg| ShellError::PluginFailedToEncode { msg })?;
            return self.output.lock().begin_message(message).write_all(&bytes).map_err(to_shell_error);
        }

        let adapted = self.adapt_message(message);
        let message = adapted.as_ref().unwrap_or(message);
        let encode = if self.is_tested { encode_compactly } else { encode_message };
        encode(message, self.output.lock().begin_message(message)).map_err(|error| match error {
            rmp_serde::encode::Error::InvalidValueWrite(_) => to_shell_error(io::Error::other(error)),
            _ => ShellError::PluginFailedToEncode { msg: error.to_string() },
        })
    }

    fn flush(&self) -> Result<(), ShellError> {
        self.output.lock().flush_if_due().map_err(to_shell_error)
    }

    fn is_stdout(&self) -> bool {
        self.is_stdout
    }
}
