use chrono::{Offset, Utc};
use rstest::rstest;
use serde_json::json;

use super::*;

const START: &str = "0 info starting an etcd server";
const READY: &str = "1 info ready to serve client requests";
const PORT: &str = "2 fatal discovery failed|listen tcp 10.0.0.1:2380: bind: address already in use";
const REFUSED: &str = "3 warn prober detected unhealthy status|dial tcp 10.0.0.2:2380: connect: connection refused";
const NO_HOST: &str = "3 warn prober detected unhealthy status|dial tcp: lookup b on 10.0.0.9:53: no such host";
const PUBLISH: &str = "4 warn failed to publish local member to cluster through raft|etcdserver: request timed out";
const ACTIVE: &str = "5 info peer became active";
const STOP: &str = "6 info received signal; shutting down";
const OTHER_CA: &str = r#"{"level":"warn","msg":"rejected connection on peer endpoint","error":"x509: certificate signed by unknown authority"}"#;
const SLOW: &str = "7 warn slow fdatasync";

/// Turns `SECONDS LEVEL MESSAGE|ERROR` into a line of JSON about one peer. Any other text stays as it is.
fn build_line(short: &str) -> String {
    let mut words = short.splitn(3, ' ');
    let Some(Ok(seconds)) = words.next().map(str::parse::<u32>) else { return short.to_owned() };
    let level = words.next().unwrap();
    let rest = words.next().unwrap();

    let (message, error) = rest.split_once('|').unwrap_or((rest, ""));
    let time = 1_767_323_045 + seconds;
    json!({ "level": level, "ts": time, "msg": message, "error": error, "remote-peer-id": "a442" }).to_string()
}

fn scan(log: &[&str]) -> LogErrors {
    let mut scanner = ErrorScanner::new(Utc.fix());
    for (number, line) in (1..).zip(log) {
        scanner.add_line(number, &build_line(line));
    }
    scanner.finish()
}

#[track_caller]
fn assert_decisive(log: &[&str], expected: &str) {
    let errors = scan(log).current;
    let text = errors.first().map(|error| error.describe(None)).unwrap_or_default();
    assert!(text.starts_with(expected) && text.is_empty() == expected.is_empty(), "{errors:#?}");
}

#[rstest]
#[case::exit(&[START, PORT], "its port is in use")]
#[case::exit_before_an_unfinished_start(&[START, PORT, START], "its port is in use")]
#[case::exit_before_a_successful_start(&["0 fatal a", START, READY], "")]
#[case::newest_exit(&[START, PORT, START, "3 fatal something new"], "something new")]
#[case::exit_long_ago(&[START, PORT, START, "900 error something new"], "something new")]
#[case::panic_after_its_reason(&[PORT, "panic: runtime error: invalid memory address"], "its port is in use")]
#[case::cause_before_consequence(&[START, NO_HOST, REFUSED, PUBLISH], "the name of a peer does not resolve")]
#[case::cause_before_the_exit(&[START, REFUSED, "4 fatal discovery failed|cannot fetch cluster info from peer urls"], "nothing listens")]
#[case::last_unknown_error(&[START, "1 error first", "2 error second|why", "3 info last"], "second: why")]
#[case::peer_is_back(&[START, READY, REFUSED, ACTIVE, REFUSED], "")]
#[case::peer_is_lost_again(&[START, READY, ACTIVE, "6 warn peer became inactive", REFUSED], "nothing listens")]
#[case::peer_is_rejected(&[START, READY, OTHER_CA, OTHER_CA, OTHER_CA], "a certificate is signed by a CA")]
#[case::rejected_peer_is_back(&[START, READY, OTHER_CA, OTHER_CA, OTHER_CA, ACTIVE], "")]
#[case::wrong_mode(&[START, "2 fatal cannot access data directory|/d exist without desired file permission"], "this etcd refuses")]
#[case::peer_is_removed(&[START, READY, REFUSED, "4 info removed remote peer", REFUSED], "")]
#[case::peer_fails_in_a_new_way(&[START, NO_HOST, "60 warn prober detected unhealthy status|i/o timeout"], "a peer does not respond")]
#[case::start_of_3_4_with_zap(&[START, REFUSED, "4 info published local member to cluster through raft"], "")]
#[case::unfinished_start(&[START, "2 info a is starting a new election at term 2"], "it has no leader")]
#[case::shutdown(&[START, READY, STOP, "6 error failed to close", REFUSED], "")]
#[case::shutdown_of_all(&[START, READY, REFUSED, STOP], "")]
#[case::stopped_without_peers(&[START, REFUSED, STOP], "nothing listens")]
#[case::flag_after_a_stop(&[START, READY, STOP, "flag provided but not defined: -a", "Usage:"], "etcd rejects its settings")]
#[case::start_script(&[START, READY, "Error: no such luck", STOP, "Terminated"], "Error: no such luck")]
#[case::one_stall(&[START, READY, SLOW], "")]
#[case::two_stalls(&[START, READY, SLOW, SLOW], "its disk is slow")]
#[case::stalls_far_apart(&[START, READY, SLOW, "9000 warn slow fdatasync"], "")]
#[case::alarm(&[READY, "2 warn alarm raised|NOSPACE", SLOW, "900 info later"], "the database has reached its quota")]
#[case::disarmed_alarm(&[READY, "2 warn alarm raised|NOSPACE", "3 warn alarm disarmed|NOSPACE"], "")]
#[case::client_certificate(&[REFUSED, "4 warn rejected connection on client endpoint|tls: bad certificate"], "nothing listens")]
fn decisive_error_is_found(#[case] log: &[&str], #[case] expected: &str) {
    assert_decisive(log, expected);
}

#[rstest]
#[case::journal_without_levels(
    "Jan  2 03:04:05 a etcd[7]: request cluster ID mismatch (got 1 want 2)",
    "it and a peer belong"
)]
#[case::other_language(
    "1月 02 03:04:05 a etcd[7]: member 1 has already been bootstrapped",
    "the data directory was lost"
)]
#[case::without_time("C | etcdmain: open /a: permission denied", "etcd may not access")]
#[case::compose("etcd-1  | panic: freepages: failed to get all reachable pages", "its database file is corrupt")]
#[case::spaces(
    "2026-01-02T03:04:05.000Z  fatal  etcdmain/etcd.go:1  open /a: permission denied",
    "etcd may not access"
)]
#[case::cut(
    r#"x {"level":"warn","msg":"rejected connection","error":"x509: certificate has exp>"#,
    "a certificate has expired"
)]
#[case::wrapped(
    "{\"level\":\"fatal\",\"msg\":\"a\",\"error\":\"couldn't find lo\ncal name \\\"a\\\"\"}",
    "its --name is not in"
)]
#[case::renamed_fields(r#"{"message":"slow fdatasync","severity":"warning"}"#, "its disk is slow")]
#[case::trace(
    "fatal error: fault\ngoroutine 1 [running]:\ngo.etcd.io/bbolt.(*DB).page(...)",
    "its database file is corrupt"
)]
#[case::bug("panic: runtime error: nil pointer\nmain.page(...)", "panic: runtime error: nil pointer")]
#[case::bug_in_a_library(
    "panic: runtime error: nil pointer\ngo.etcd.io/bbolt.(*Tx).page(...)",
    "it panics in its database"
)]
#[case::key_of_a_client(
    r#"2026-01-02 03:04:05.0 W | etcdserver: request "put:<key:\"wal: crc mismatch\">" with result "" took too long (1s) to execute"#,
    "requests are slow"
)]
#[case::last_line_before_systemd(
    "Jan  2 03:04:05 a etcd[7]: open /a: permission denied\n\
     Jan  2 03:04:05 a systemd[1]: etcd.service: Main process exited, code=exited, status=1/FAILURE",
    "etcd may not access"
)]
#[case::systemd_alone(
    "Jan  2 03:04:05 a systemd[1]: etcd.service: Main process exited, code=exited, status=1/FAILURE",
    "it exited with an error"
)]
fn pasted_lines_are_understood(#[case] log: &str, #[case] expected: &str) {
    assert_decisive(&log.lines().collect::<Vec<_>>(), expected);
}

#[test]
fn error_has_its_count_and_age() {
    let lines = [START, NO_HOST, NO_HOST, PUBLISH].map(build_line);
    let error = find_decisive_error(&lines, Utc.fix()).unwrap();
    assert_eq!((error.count, error.line, error.peers.as_slice()), (2, 3, [MemberId(0xa442)].as_slice()));

    let later = UtcTimestamp(error.last.unwrap().0 + 5_000_000_000);
    assert!(error.describe(Some(later)).ends_with("no such host; at least 2 times, last 5 s ago)"));
}

#[test]
fn exit_that_is_over_is_remembered_and_a_restart_is_not() {
    let errors = scan(&[START, PORT, START, REFUSED, "4 info ready to serve client requests", STOP]);
    assert_eq!(errors.earlier.iter().map(|error| error.line).collect::<Vec<_>>(), [2]);
    assert!(errors.current.is_empty() && errors.stop.is_some());
}

#[test]
fn quote_is_masked_and_escaped() {
    let errors = scan(&["1 fatal `a`\u{7}|ETCD_ROOT_PASSWORD=secret"]).current;
    assert!(!errors[0].quote.contains(['`', '\u{7}']) && !errors[0].quote.contains("secret"), "{errors:?}");
}

#[test]
fn endless_variety_of_errors_is_bounded_and_hides_no_cause() {
    let spell = |number: u32| number.to_string().bytes().map(|digit| char::from(digit + 49)).collect::<String>();
    let noise: Vec<_> = (0..1000).map(|number| format!("3 error {}", spell(number))).collect();
    let log: Vec<_> = [REFUSED].into_iter().chain(noise.iter().map(String::as_str)).collect();

    assert_decisive(&log, "nothing listens");
    assert_eq!(scan(&log).current.len(), 200);
}
