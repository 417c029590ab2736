//! A fake etcd server that returns wrong answers on request, over real gRPC. By default it behaves like a one-member
//! cluster.

pub mod wire;

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::{BufMut, Bytes, BytesMut};
use h2::server::{Connection, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Request, Response};
use prost::Message;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::background::{BackgroundTask, listen_on_free_port};
use wire::{
    AuthenticateMessage, HeaderMessage, KeyValueMessage, MemberListMessage, MemberMessage, RangeMessage,
    SnapshotMessage, StatusMessage,
};

pub const CLUSTER_ID: u64 = 0xc;
/// The ID of the only member.
pub const MEMBER_ID: u64 = 0xa;
/// The auth token that the fake server returns for any password. It must never appear in any output.
pub const AUTH_TOKEN: &str = "canary-token-8f3a";

/// A step of an answer. An answer that ends without an error step succeeds.
#[derive(Debug, Clone)]
pub enum AnswerStep {
    /// Sends a message.
    Send(Bytes),
    /// Waits until the test notifies it.
    Hold(Arc<Notify>),
    /// Sends a message repeatedly, without end.
    Forever(Bytes),
    /// Sends nothing more, and keeps the stream open.
    Silence,
    /// Ends with a gRPC error: code and message.
    Fail(u16, String),
    /// Resets the HTTP/2 stream.
    Reset(Reason),
    /// Closes the connection without an answer. It must be the only step.
    GoAway(Reason),
    /// Returns a plain HTTP status, like a web server. It must be the only step.
    Http(u16),
}

/// Returns the step that sends a message.
pub fn send_step(message: &impl Message) -> AnswerStep {
    AnswerStep::Send(message.encode_to_vec().into())
}

#[derive(Default)]
struct AnswerScript {
    answers: HashMap<String, VecDeque<Vec<AnswerStep>>>,
    calls: Vec<String>,
}

/// The fake server. It stops when it is dropped.
pub struct FakeEtcd {
    /// The port on 127.0.0.1, without TLS.
    pub port: u16,
    script: Arc<Mutex<AnswerScript>>,
    _work: BackgroundTask,
}

impl FakeEtcd {
    /// Starts a server that gives correct answers.
    pub fn new() -> Self {
        let (listener, port) = listen_on_free_port(128);
        let script = Arc::new(Mutex::new(AnswerScript::default()));
        let shared = Arc::clone(&script);
        let work = BackgroundTask::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve_connection(stream, port, Arc::clone(&shared)));
            }
        });
        FakeEtcd { port, script, _work: work }
    }

    /// Sets the answer to all further calls of a method, for example `Status`.
    pub fn set_answer(&self, method: &str, steps: impl IntoIterator<Item = AnswerStep>) {
        self.set_answers(method, [steps.into_iter().collect()]);
    }

    /// Sets the answers to the next calls of a method. The last answer is repeated.
    pub fn set_answers(&self, method: &str, answers: impl IntoIterator<Item = Vec<AnswerStep>>) {
        self.lock_script().answers.insert(method.to_owned(), answers.into_iter().collect());
    }

    /// Returns the number of calls of a method.
    pub fn call_count(&self, method: &str) -> usize {
        self.lock_script().calls.iter().filter(|call| *call == method).count()
    }

    fn lock_script(&self) -> std::sync::MutexGuard<'_, AnswerScript> {
        self.script.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the correct response header.
    pub fn correct_header(&self) -> HeaderMessage {
        header_message()
    }

    /// Returns the correct member list.
    pub fn correct_members(&self) -> MemberListMessage {
        members_message(self.port)
    }

    pub fn correct_status(&self) -> StatusMessage {
        status_message()
    }
}

impl Default for FakeEtcd {
    fn default() -> Self {
        FakeEtcd::new()
    }
}

/// Returns the messages of a correct snapshot: 4 kB of data, and its SHA-256.
pub fn snapshot_messages() -> Vec<SnapshotMessage> {
    let data: Vec<u8> = (0..4096_u32).map(|number| (number % 251).to_le_bytes()[0]).collect();
    let sha = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &data);
    let piece = |blob: &[u8], remaining| SnapshotMessage {
        header: Some(header_message()),
        remaining,
        blob: blob.to_vec(),
        ..Default::default()
    };
    let mut pieces = Vec::new();
    let mut remaining = data.len() as u64;
    for blob in data.chunks(1024) {
        remaining -= blob.len() as u64;
        pieces.push(piece(blob, remaining));
    }
    pieces.push(piece(sha.as_ref(), 0));
    pieces
}

fn header_message() -> HeaderMessage {
    HeaderMessage { cluster_id: CLUSTER_ID, member_id: MEMBER_ID, revision: 7, raft_term: 2 }
}

fn members_message(port: u16) -> MemberListMessage {
    let member = MemberMessage {
        id: MEMBER_ID,
        name: "infra1".to_owned(),
        peer_urls: vec![format!("http://127.0.0.1:{port}")],
        client_urls: vec![format!("http://127.0.0.1:{port}")],
        is_learner: false,
    };
    MemberListMessage { header: Some(header_message()), members: vec![member] }
}

fn status_message() -> StatusMessage {
    StatusMessage {
        header: Some(header_message()),
        version: "3.6.0".to_owned(),
        db_size: 20_480,
        leader: MEMBER_ID,
        raft_index: 9,
        raft_term: 2,
        raft_applied_index: 9,
        db_size_in_use: 16_384,
        storage_version: "3.6.0".to_owned(),
        db_size_quota: 2 << 30,
        ..Default::default()
    }
}

fn correct_answer(method: &str, port: u16) -> Vec<AnswerStep> {
    match method {
        "Authenticate" => {
            vec![send_step(&AuthenticateMessage { header: Some(header_message()), token: AUTH_TOKEN.to_owned() })]
        }
        "MemberList" => vec![send_step(&members_message(port))],
        "Status" => vec![send_step(&status_message())],
        "Range" => {
            let key =
                KeyValueMessage { key: b"a".to_vec(), value: b"1".to_vec(), create_revision: 5, ..Default::default() };
            let key = KeyValueMessage { mod_revision: 6, version: 2, ..key };
            vec![send_step(&RangeMessage { header: Some(header_message()), kvs: vec![key], more: false, count: 1 })]
        }
        "Snapshot" => snapshot_messages().iter().map(send_step).collect(),
        // The same error as in grpc-go.
        other => vec![AnswerStep::Fail(12, format!("unknown method {other}"))],
    }
}

async fn serve_connection(stream: TcpStream, port: u16, script: Arc<Mutex<AnswerScript>>) {
    let Ok(mut connection) = h2::server::handshake(stream).await else { return };
    while let Some(Ok((request, respond))) = connection.accept().await {
        let method = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
        let steps = {
            let mut script = script.lock().unwrap_or_else(PoisonError::into_inner);
            script.calls.push(method.clone());
            script.answers.get_mut(&method).and_then(|turns| match turns.len() {
                0 | 1 => turns.front().cloned(),
                _ => turns.pop_front(),
            })
        };
        let steps = steps.unwrap_or_else(|| correct_answer(&method, port));
        if let [AnswerStep::GoAway(reason)] = steps.as_slice() {
            close_with_goaway(&mut connection, *reason).await;
            return;
        }
        tokio::spawn(answer_request(request, respond, steps));
    }
}

/// Sends a GOAWAY frame, and waits until the connection is closed, so that the client receives it.
async fn close_with_goaway(connection: &mut Connection<TcpStream, Bytes>, reason: Reason) {
    connection.abrupt_shutdown(reason);
    let _ = std::future::poll_fn(|cx| connection.poll_closed(cx)).await;
}

/// Answers one request. An HTTP/2 error means that the client has closed the connection.
async fn answer_request(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    steps: Vec<AnswerStep>,
) -> Result<(), h2::Error> {
    // The request stream of a watch stays open, so do not wait for its end.
    let is_watch = request.uri().path().ends_with("/Watch");
    let mut body = request.into_body();
    while let Some(data) = body.data().await {
        let data = data?;
        body.flow_control().release_capacity(data.len())?;
        if is_watch {
            break;
        }
    }
    if let [AnswerStep::Http(code)] = steps.as_slice() {
        let response = Response::builder().status(*code).body(()).expect("a status");
        return respond.send_response(response, true).map(drop);
    }
    let response = Response::builder().header("content-type", "application/grpc").body(()).expect("a response");
    let mut stream = respond.send_response(response, false)?;
    for step in steps {
        match step {
            AnswerStep::Send(message) => send_message(&mut stream, &message).await?,
            AnswerStep::Hold(until) => until.notified().await,
            AnswerStep::Forever(message) => loop {
                send_message(&mut stream, &message).await?;
                // Small messages never wait for capacity. Without this, the task that writes to the connection would
                // never run.
                tokio::task::yield_now().await;
            },
            // If the stream were dropped, the client would see its end.
            AnswerStep::Silence => std::future::pending().await,
            AnswerStep::Fail(code, message) => return stream.send_trailers(status_trailers(code, &message)),
            AnswerStep::Reset(reason) => {
                stream.send_reset(reason);
                return Ok(());
            }
            AnswerStep::GoAway(_) | AnswerStep::Http(_) => panic!("{step:?} must be the only step"),
        }
    }
    stream.send_trailers(status_trailers(0, ""))
}

/// Sends a message as fast as the client accepts it.
async fn send_message(stream: &mut SendStream<Bytes>, message: &Bytes) -> Result<(), h2::Error> {
    let mut frame = BytesMut::with_capacity(message.len() + 5);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.len()).expect("a message that gRPC can frame"));
    frame.put_slice(message);
    let mut frame = frame.freeze();
    while !frame.is_empty() {
        stream.reserve_capacity(frame.len());
        let room = match std::future::poll_fn(|cx| stream.poll_capacity(cx)).await {
            Some(room) => room?.min(frame.len()),
            None => return Err(Reason::CANCEL.into()),
        };
        stream.send_data(frame.split_to(room), false)?;
    }
    Ok(())
}

fn status_trailers(code: u16, message: &str) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", code.into());
    let plain = |byte: u8| matches!(byte, 0x20..=0x7e) && byte != b'%';
    let encode = |byte: u8| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
    let text: String = message.bytes().map(encode).collect();
    trailers.insert("grpc-message", HeaderValue::from_str(&text).expect("plain text"));
    trailers
}

pub fn server_url(server: &FakeEtcd) -> String {
    format!("http://127.0.0.1:{}", server.port)
}
