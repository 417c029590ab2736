//! Servers with invalid responses, built from raw frames.

#![expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]

use rstest::rstest;

use super::*;
use crate::error::{Error, SendState};
use crate::profile::{SecretText, UserCredentials};
use crate::rpc::ReadConsistency;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// Encodes a frame of the first call's stream.
fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let [high, low] = u16::try_from(payload.len()).unwrap().to_be_bytes();
    [&[0, high, low, kind, flags, 0, 0, 0, 1], payload].concat()
}

/// Encodes headers in HPACK's literal form.
fn headers(start: &[u8], pairs: &[(&str, &str)]) -> Vec<u8> {
    let text = |text: &str| [&[u8::try_from(text.len()).unwrap()], text.as_bytes()].concat();
    let pair = |(name, value): &(&str, &str)| [vec![0], text(name), text(value)].concat();
    [start.to_vec(), pairs.iter().flat_map(pair).collect()].concat()
}

/// `:status: 200` in HPACK.
const OK: &[u8] = &[0x88];
const GRPC: (&str, &str) = ("content-type", "application/grpc");

/// Encodes a complete response: headers, one message, trailers.
fn answer(message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    [
        frame(HEADERS, END_HEADERS, &headers(OK, &[GRPC])),
        frame(DATA, 0, &[&[0], &length[..], message].concat()),
        frame(HEADERS, END_HEADERS | END_STREAM, &headers(&[], &[("grpc-status", "0")])),
    ]
    .concat()
}

/// Sends one response to the first call of each connection.
async fn serve_response(answer: Vec<u8>) -> u16 {
    start_server(move |mut stream| {
        let answer = answer.clone();
        async move {
            if connecting::until_headers(&mut stream).await.is_ok() {
                let _ = stream.write_all(&answer).await;
                let _ = stream.read_to_end(&mut Vec::new()).await;
            }
        }
    })
    .await
}

async fn response_error(answer: Vec<u8>) -> Error {
    request_status("http", serve_response(answer).await, TlsSettings::default()).await.unwrap_err()
}

/// Start of a valid response: a header with a cluster ID and a member ID.
const HEADER: &[u8] = b"\x0a\x04\x08\x01\x10\x02";
const MINUS_ONE: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";

#[tokio::test]
async fn valid_response_is_accepted() {
    let port = serve_response(answer(&[HEADER, b"\x12\x053.6.1"].concat())).await;
    let status = request_status("http", port, TlsSettings::default()).await.unwrap();
    assert_eq!((status.cluster_id.0, status.member_id.0, status.version.as_str()), (1, 2, "3.6.1"));
}

#[rstest]
#[case(b"".as_slice(), "header")]
#[case(b"\xff\xff\xff", "failed to decode Protobuf message")]
#[case(&[HEADER, b"\x18", MINUS_ONE].concat(), "db size is -1")]
#[case(&[HEADER, b"\x28", MINUS_ONE].concat(), "raft index is 18446744073709551615")]
#[case(&[HEADER, b"\x0a\x0b\x18", MINUS_ONE].concat(), "revision is -1")]
#[tokio::test]
async fn invalid_numbers_are_protocol_errors(#[case] message: &[u8], #[case] problem: &str) {
    let error = response_error(answer(message)).await;
    // A change with an invalid response may have been applied.
    assert_eq!((error.code(), error.send_state()), ("protocol", Some(SendState::Maybe)));
    assert!(error.to_string().contains(problem), "{error}");
}

#[tokio::test]
async fn oversized_message_is_refused_before_reading() {
    let begin = frame(HEADERS, END_HEADERS, &headers(OK, &[GRPC]));
    let error = response_error([begin, frame(DATA, 0, b"\0\x7f\xff\xff\xff")].concat()).await;
    assert_eq!(error.code(), "too_large");
}

#[tokio::test]
async fn http2_server_without_grpc_is_detected() {
    let page = headers(OK, &[("content-type", "text/html")]);
    let error = response_error(frame(HEADERS, END_HEADERS | END_STREAM, &page)).await;
    assert_eq!((error.code(), error.send_state()), ("connection_lost", Some(SendState::Maybe)));
    // Entry 13 of HPACK's table is `:status: 404`.
    let error = response_error(frame(HEADERS, END_HEADERS | END_STREAM, &[0x8d])).await;
    assert_eq!(error.code(), "not_etcd");
}

#[tokio::test]
async fn invalid_status_details_header_is_ignored() {
    let refusal = [GRPC, ("grpc-status", "5"), ("grpc-message", "etcdserver: member not found")];
    let bad = [&refusal[..], &[("grpc-status-details-bin", "!")]].concat();
    let in_headers = frame(HEADERS, END_HEADERS | END_STREAM, &headers(OK, &bad));
    assert_eq!(response_error(in_headers).await.code(), "member_not_found");
    let in_trailers = [
        frame(HEADERS, END_HEADERS, &headers(OK, &[GRPC])),
        frame(HEADERS, END_HEADERS | END_STREAM, &headers(&[], &bad[1..])),
    ];
    assert_eq!(response_error(in_trailers.concat()).await.code(), "member_not_found");
}

#[rstest]
#[case(b"".as_slice(), "0 members")]
#[case(b"\x12\x02\x08\x07\x12\x02\x08\x07", "ID 7")]
#[case(&b"\x12\x00".repeat(1001), "1001 members")]
#[tokio::test]
async fn invalid_member_lists_are_protocol_errors(#[case] members: &[u8], #[case] problem: &str) {
    let port = serve_response(answer(&[HEADER, members].concat())).await;
    let cluster = Cluster::new(profile(&format!("http://127.0.0.1:{port}"), TlsSettings::default())).unwrap();
    let error = cluster.list_members(ReadConsistency::Serializable, Instant::now() + TIMEOUT).await.unwrap_err();
    assert_eq!(error.code(), "protocol");
    assert!(error.to_string().contains(problem), "{error}");
}

#[tokio::test]
async fn unknown_alarm_kinds_are_kept() {
    // Reading them with etcd-client would be undefined behaviour.
    let port = serve_response(answer(&[HEADER, b"\x12\x04\x08\x07\x10\x63\x12\x04\x08\x08\x10\x01"].concat())).await;
    let cluster = Cluster::new(profile(&format!("http://127.0.0.1:{port}"), TlsSettings::default())).unwrap();
    let alarms =
        cluster.node(&cluster.seed_endpoints()[0]).unwrap().list_alarms(Instant::now() + TIMEOUT).await.unwrap();
    let found: Vec<_> = alarms.iter().map(|alarm| (alarm.member_id.0, alarm.kind)).collect();
    assert_eq!(found, [(7, super::super::AlarmKind::Unknown), (8, super::super::AlarmKind::NoSpace)]);
}

#[tokio::test]
async fn endpoint_of_another_cluster_is_refused() {
    let one = serve_response(answer(HEADER)).await;
    let other = serve_response(answer(b"\x0a\x02\x08\x09")).await;
    let mut profile = profile(&format!("http://127.0.0.1:{one}"), TlsSettings::default());
    profile.endpoints.push(Endpoint::parse(&format!("127.0.0.1:{other}"), false).unwrap());
    let cluster = Cluster::new(profile).unwrap();
    let ask = async |index: usize| {
        let node = cluster.node(&cluster.seed_endpoints()[index]).unwrap();
        node.member_status(Instant::now() + TIMEOUT).await
    };
    ask(0).await.unwrap();
    let error = ask(1).await.unwrap_err();
    assert_eq!(error.code(), "cluster_mismatch");
    assert!([one, other].iter().all(|port| error.to_string().contains(&format!("127.0.0.1:{port}"))), "{error}");
}

#[rstest]
#[case::both_respond(true)]
#[case::one_is_down(false)]
#[tokio::test]
async fn shared_login_failure_names_the_endpoint_of_each_call(#[case] both_respond: bool) {
    let refusal = [GRPC, ("grpc-status", "14"), ("grpc-message", "etcdserver: request timed out")];
    let refusal = frame(HEADERS, END_HEADERS | END_STREAM, &headers(OK, &refusal));
    let (closed_port, _socket) = reserve_closed_port();
    let first = serve_response(refusal.clone()).await;
    let ports = [first, if both_respond { serve_response(refusal).await } else { closed_port }];
    let mut profile = profile(&format!("http://127.0.0.1:{}", ports[0]), TlsSettings::default());
    profile.endpoints.push(Endpoint::parse(&format!("127.0.0.1:{}", ports[1]), false).unwrap());
    profile.user = Some(UserCredentials { name: "root".to_owned(), password: SecretText::new("pw".to_owned()) });
    let cluster = Cluster::new(profile).unwrap();
    let ask = async |index: usize| {
        let node = cluster.node(&cluster.seed_endpoints()[index]).unwrap();
        node.member_status(Instant::now() + TIMEOUT).await.unwrap_err()
    };
    let (one, other) = tokio::join!(ask(0), ask(1));
    assert_eq!([one.code(), other.code()], ["timeout"; 2]);
    assert_eq!([one.endpoint(), other.endpoint()], ports.map(|port| Some(format!("http://127.0.0.1:{port}"))));
}
