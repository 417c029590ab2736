//! Tests of the splitter.

use super::*;
use crate::rpc::call::RangeStreamResponse;
use etcd_client::proto::{PbEvent, PbKeyValue, PbRangeResponse, PbResponseHeader, PbWatchResponse};
use prost::Message;

fn page() -> PbRangeResponse {
    let pair = |n: usize| PbKeyValue {
        key: format!("key/{n}").into_bytes(),
        value: vec![0xff; n * 7],
        version: 1,
        ..PbKeyValue::default()
    };
    PbRangeResponse { kvs: (0..20).map(pair).collect(), more: true, count: 77, ..PbRangeResponse::default() }
}

fn framed(message: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0];
    bytes.extend_from_slice(&u32::try_from(message.len()).unwrap().to_be_bytes());
    bytes.extend_from_slice(message);
    bytes
}

/// Splits the chunks and returns the whole output.
fn cut<'a>(chunks: impl Iterator<Item = &'a [u8]>, wanted: usize) -> Vec<u8> {
    cut_at(SplitLevel::Outside, chunks, wanted)
}

fn cut_at<'a>(cut: SplitLevel, chunks: impl Iterator<Item = &'a [u8]>, wanted: usize) -> Vec<u8> {
    let mut splitter = MessageSplitter { cut, ..MessageSplitter::default() };
    let mut out = Vec::new();
    for chunk in chunks {
        splitter.push_data(chunk);
        while let Some(part) = splitter.next_part(wanted) {
            out.extend_from_slice(&part);
        }
    }
    out.extend_from_slice(&splitter.take_rest().unwrap_or_default());
    assert!(splitter.take_rest().is_none(), "the rest comes once");
    out
}

/// Separates the output into messages and a truncated rest.
fn messages(mut bytes: &[u8]) -> (Vec<&[u8]>, &[u8]) {
    let mut messages = Vec::new();
    while let Some((prefix, after)) = bytes.split_first_chunk::<5>() {
        let length = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
        let Some((message, next)) = after.split_at_checked(length) else { break };
        messages.push(message);
        bytes = next;
    }
    (messages, bytes)
}

#[test]
fn parts_add_up_to_the_message_for_any_chunk_size() {
    let whole = page().encode_to_vec();
    let two = [framed(&whole), framed(&whole)].concat();
    for chunk in 1..two.len() {
        let out = cut(two.chunks(chunk), 100);
        let (parts, rest) = messages(&out);
        assert!(rest.is_empty() && parts.len() > 6, "{chunk}: {}", parts.len());
        assert_eq!(parts.concat(), [whole.clone(), whole.clone()].concat(), "{chunk}");
        let read = parts.iter().map(|part| PbRangeResponse::decode(*part).unwrap());
        assert_eq!(read.map(|part| part.kvs.len()).sum::<usize>(), 40);
    }
}

#[test]
fn every_part_of_a_wrapped_message_is_wrapped() {
    let page = page();
    let wrap = |range_response| RangeStreamResponse { range_response }.encode_to_vec();
    let stream = [wrap(Some(page.clone())), vec![], wrap(Some(PbRangeResponse::default())), wrap(Some(page.clone()))];
    let all = stream.iter().map(|message| framed(message)).collect::<Vec<_>>().concat();
    for chunk in 1..all.len() {
        let out = cut_at(SplitLevel::Inside, all.chunks(chunk), 100);
        let (parts, rest) = messages(&out);
        assert!(rest.is_empty() && parts.len() > 14, "{chunk}: {}", parts.len());
        assert!(parts.iter().all(|part| part.len() < 300), "{chunk}: a part was not cut");
        let read = parts.iter().map(|part| RangeStreamResponse::decode(*part).unwrap().range_response);
        let read: Vec<_> = read.flatten().flat_map(|part| part.kvs).collect();
        assert_eq!(read, [page.kvs.clone(), page.kvs.clone()].concat(), "{chunk}");
    }
    // A truncated message stays truncated.
    let whole = all.get(..stream[0].len() + PREFIX_SIZE).unwrap();
    for end in 1..whole.len() {
        let out = cut_at(SplitLevel::Inside, [&whole[..end]].into_iter(), 100);
        assert!(!messages(&out).1.is_empty(), "{end}");
    }
}

#[test]
fn parts_of_a_watch_response_are_fragments() {
    let event = |n: usize| PbEvent {
        kv: Some(PbKeyValue { key: vec![b'k'; n], mod_revision: 1, ..PbKeyValue::default() }),
        ..PbEvent::default()
    };
    let answer = |fragment| PbWatchResponse {
        header: Some(PbResponseHeader { revision: 9, ..PbResponseHeader::default() }),
        fragment,
        events: (1..30).map(event).collect(),
        ..PbWatchResponse::default()
    };
    let confirmation = PbWatchResponse { created: true, ..PbWatchResponse::default() };
    let all = [answer(true), answer(false), confirmation].map(|message| framed(&message.encode_to_vec())).concat();
    for chunk in 1..all.len() {
        let out = cut_at(SplitLevel::Changes, all.chunks(chunk), 100);
        let (parts, rest) = messages(&out);
        let parts: Vec<_> = parts.iter().map(|part| PbWatchResponse::decode(*part).unwrap()).collect();
        assert!(rest.is_empty() && parts.len() > 8, "{chunk}: {}", parts.len());
        assert_eq!(parts.iter().map(|part| part.events.len()).sum::<usize>(), 58);
        // Only the last part of the whole response, and the confirmation.
        let whole: Vec<_> = (0..parts.len()).filter(|at| !parts[*at].fragment).collect();
        assert_eq!(whole, [parts.len() - 2, parts.len() - 1], "{chunk}");
        assert_eq!(parts.iter().filter(|part| part.header.is_some()).count(), 2);
    }
}

#[test]
fn wrapper_with_other_fields_is_unchanged() {
    let wrapped = RangeStreamResponse { range_response: Some(page()) }.encode_to_vec();
    let more: [&[u8]; 4] = [&[0x12, 1, 9], &[0x0a, 0], &[0xff], &[0]];
    let with_more = more.map(|more| [&wrapped[..], more].concat());
    let broken = [vec![0x12, 1, 9], vec![0x0a, 9, 1], vec![0x0a, 0xff, 0xff], [&[0x0a, 4, 0x0b, 1, 2, 3][..]].concat()];
    for message in with_more.into_iter().chain(broken) {
        let bytes = framed(&message);
        for chunk in 1..=bytes.len() {
            assert_eq!(cut_at(SplitLevel::Inside, bytes.chunks(chunk), 100), bytes, "{message:?} in chunks of {chunk}");
        }
    }
}

#[test]
fn empty_message_is_unchanged() {
    assert_eq!(cut([&framed(&[])[..]].into_iter(), 100), framed(&[]));
    assert_eq!(cut([].into_iter(), 100), [0; 0]);
}

#[test]
fn truncated_message_stays_truncated() {
    let whole = framed(&page().encode_to_vec());
    for end in 0..whole.len() {
        let out = cut([&whole[..end]].into_iter(), 100);
        let (parts, rest) = messages(&out);
        // Either the prefix is incomplete, or it announces more than there is.
        assert!(end == 0 || !rest.is_empty(), "{end}");
        let so_far = parts.concat();
        assert_eq!(so_far[..], whole[whole.len().min(5)..][..so_far.len()], "{end}");
    }
}

#[test]
fn invalid_message_is_unchanged() {
    let broken: [&[u8]; 4] = [&[0x0b, 1, 2, 3], &[0xff; 12], &[0x12, 0xff, 0xff, 0xff, 0xff, 0x7f, 1], &[0x12, 9, 1]];
    for message in broken {
        let bytes = framed(message);
        for chunk in 1..=bytes.len() {
            assert_eq!(cut(bytes.chunks(chunk), 100), bytes, "{message:?} in chunks of {chunk}");
        }
    }
    let mut compressed = framed(&page().encode_to_vec());
    compressed[0] = 1;
    assert_eq!(cut(compressed.chunks(7), 100), compressed);
}
