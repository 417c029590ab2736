use std::io::Write;

use itertools::Itertools;
use rstest::rstest;
use serde_json::json;

use super::*;

/// Parts of the logs of real members. Each handed its leadership over and got it back, listed keys while it was short
/// of CPU time, and then served requests on a slow disk.
const TEXT_3_4: &str = include_str!("recorded/3.4.txt");
const ZAP_3_4: &str = include_str!("recorded/3.4-zap.txt");
const JSON_3_5: &str = include_str!("recorded/3.5.txt");
const JSON_3_6: &str = include_str!("recorded/3.6.txt");
const JSON_3_7: &str = include_str!("recorded/3.7.txt");

fn summarize(log: impl AsRef<[u8]>) -> LogSummary {
    summarize_log_file(&mut log.as_ref(), None, &|_| true).unwrap().unwrap()
}

#[track_caller]
fn find_group<'s>(summary: &'s LogSummary, label: &str) -> &'s SlowRequests {
    summary.requests.iter().find(|group| group.label() == label).unwrap_or_else(|| panic!("{label}: {summary:#?}"))
}

fn build_line(kind: &str, request: &str, size: u64) -> String {
    let line = json!({
        "level": "warn", "ts": "2026-01-02T03:04:05Z", "msg": "apply request took too long", "took": "200ms",
        "prefix": kind, "request": request, "response": format!("size:{size}"),
    });
    format!("{line}\n")
}

#[rstest]
#[case::text("2026-01-02 03:04:05.915298 I | rafthttp: peer a442 became inactive (message send to peer failed)")]
#[case::zap(r#"{"level":"warn","ts":"2026-01-02T03:04:05Z","msg":"peer became inactive (message send to peer failed)","peer-id":"a442"}"#)]
fn lost_peer_is_listed(#[case] line: &str) {
    let summary = summarize(format!("{line}\n"));
    assert_eq!(summary.disconnects.iter().map(|lost| lost.peer).collect_vec(), [MemberId(0xa442)]);
}

#[rstest]
#[case::text(TEXT_3_4, 1)]
#[case::zap(ZAP_3_4, 0)]
#[case::v3_5(JSON_3_5, 1)]
#[case::v3_6(JSON_3_6, 1)]
#[case::v3_7(JSON_3_7, 1)]
fn each_version_shows_large_reads_stalls_and_elections(#[case] log: &str, #[case] stalls: usize) {
    let summary = summarize(log);
    let heaviest = &summary.requests[0];
    let lists = log.lines().filter(|line| line.contains("took too long") && line.contains("/app/pods0")).count();
    assert_eq!((heaviest.label().as_str(), heaviest.count), ("range /app/pods/", lists as u64));
    assert!(heaviest.largest_response > 100_000);

    let compaction = find_group(&summary, "compaction");
    assert_eq!((compaction.count, compaction.user.as_deref()), (1, Some("root")));
    assert!(!format!("{summary:?}").contains("SECRET"));

    assert_eq!(summary.stalls.iter().map(|stall| stall.took.as_secs()).collect_vec(), vec![2; stalls]);
    assert!(summary.elections[0].is_at_start && !summary.elections[0].is_transfer);
    assert!(summary.elections.iter().any(|election| election.is_transfer && !election.is_at_start));
}

#[rstest]
#[case::v3_5(JSON_3_5)]
#[case::v3_6(JSON_3_6)]
#[case::v3_7(JSON_3_7)]
fn lines_of_one_request_count_once(#[case] log: &str) {
    let summary = summarize(log);
    for label in ["put /w/é \"q\"/", "txn /t/", "delete /d/", "lease_grant"] {
        let group = find_group(&summary, label);
        assert_eq!((group.count, group.client.as_deref()), (2, Some("127.0.0.1")), "{label}");
    }
    assert_eq!(find_group(&summary, "auth_user_add").count, 1);
    assert!(find_group(&summary, "txn /t/").raft_wait > Some(0.9));
}

#[test]
fn concurrent_requests_that_look_alike_all_count() {
    let tripled = JSON_3_7.lines().flat_map(|line| [line; 3]).join("\n");
    assert_eq!(summarize(tripled).slow_count, 3 * summarize(JSON_3_7).slow_count);
}

#[rstest]
#[case::text(TEXT_3_4)]
#[case::json(JSON_3_6)]
fn encodings_and_prefixes_change_nothing(#[case] log: &str) {
    let expected = summarize(log);
    let windows = format!("\u{feff}{}", log.replace('\n', "\r\n\r\n"));
    assert_eq!(summarize(&windows), expected);
    for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        assert_eq!(summarize(windows.encode_utf16().flat_map(to_bytes).collect_vec()), expected);
    }
    assert_eq!(summarize(log.lines().map(|line| format!("Jan  1 16:00:00 a etcd[7]: {line}")).join("\n")), expected);

    let time = "2027-01-01T16:00:00Z";
    let mut split = log.lines().map(|line| format!("{time} stderr P {}\n{time} stderr F {}", &line[..60], &line[60..]));
    assert_eq!(summarize(split.join("\n")).slow_count, expected.slow_count);
}

#[test]
fn bytes_that_a_crash_has_left_hide_no_other_line() {
    let damaged = [b"\0\0\0\0\n", JSON_3_6.as_bytes(), b"\xe4\0\0"].concat();
    assert_eq!(summarize(damaged).slow_count, summarize(JSON_3_6).slow_count);
}

#[test]
fn utf16_without_a_byte_order_mark_is_no_log() {
    let bytes = JSON_3_6.encode_utf16().flat_map(u16::to_le_bytes).collect_vec();
    assert_eq!(summarize_log_file(&mut bytes.as_slice(), None, &|_| true).unwrap(), None);
}

#[test]
fn earlier_lines_are_ignored() {
    let since = Some(summarize(JSON_3_7).stalls[0].time);
    let summary = summarize_log_file(&mut JSON_3_7.as_bytes(), since, &|_| true).unwrap().unwrap();
    assert_eq!((summary.from, summary.slow_count, summary.stall_count, summary.elections.len()), (since, 1, 1, 0));
}

#[rstest]
#[case(r#"key:"/registry/pods/a/b\000" range_end:"/registry/pods0" limit:500"#, "/registry/pods/")]
#[case(r#"key:"/a/b/c/d/e""#, "/a/b/c/")]
#[case(r#"key:"\x00" range_end:"\x00""#, "(all keys)")]
#[case(r#"key:"session:17""#, "session:")]
#[case(r#"key:"flat""#, "flat")]
#[case(r#"key:"/\033[2J`\n/a""#, r"/\u{1b}[2J\u{60}\n/")]
#[case(r#"value:" key:\"SECRET\"" key:"/a/b""#, "/a/")]
fn keys_are_grouped_by_prefix(#[case] request: &str, #[case] prefix: &str) {
    assert_eq!(summarize(build_line("read-only range ", request, 9)).requests[0].prefix.as_deref(), Some(prefix));
}

#[test]
fn many_prefixes_are_added_to_their_parent() {
    let mut log = build_line("read-only range ", r#"key:"/jobs/large/a""#, 1_000_000);
    log.extend((0..6000).map(|number| build_line("read-only range ", &format!(r#"key:"/jobs/{number}/a""#), 9)));

    let summary = summarize(log);
    assert_eq!(summary.slow_count, 6001);
    assert!(summary.requests.len() <= 200);
    assert_eq!([0, 1].map(|rank| summary.requests[rank].label()), ["range /jobs/large/", "range /jobs/"]);
}

#[rstest]
#[case::text(TEXT_3_4, 100)]
#[case::json(JSON_3_6, 170)]
#[case::json_without_its_message(JSON_3_6, 50)]
fn truncated_lines_are_counted(#[case] log: &str, #[case] width: usize) {
    assert_eq!(summarize(log).truncated_lines, 0);

    let slow_lines = log.lines().filter(|line| line.contains("took too long")).collect_vec();
    let truncated = slow_lines.iter().map(|line| line.chars().take(width).collect::<String>() + ">").join("\n");
    assert_eq!(summarize(truncated).truncated_lines, slow_lines.len() as u64);
}

#[test]
fn very_long_line_counts() {
    let puts = r#"request_put:<key:"/a/b" value_size:9 > "#.repeat(40_000);
    let summary = summarize(build_line("", &format!("header:<ID:1 > txn:<success:<{puts}>>"), 77).repeat(2));
    assert_eq!(find_group(&summary, "txn /a/").response_bytes, 154);
}

#[test]
fn other_content_is_not_taken_for_a_quiet_log() {
    assert_eq!(summarize_log_file(&mut b"\x28\xb5\x2f\xfd a\nb".as_slice(), None, &|_| true).unwrap(), None);
    assert_eq!(summarize("\n"), LogSummary::default());
}

#[test]
fn gzip_is_read_and_its_damage_is_an_error() {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(JSON_3_6.as_bytes()).unwrap();
    let packed = encoder.finish().unwrap();

    assert_eq!(summarize(&packed), summarize(JSON_3_6));
    assert_eq!(summarize(packed.repeat(2)), summarize(JSON_3_6.repeat(2)));
    summarize_log_file(&mut &packed[..packed.len() / 2], None, &|_| true).unwrap_err();
}

#[test]
fn unknown_lines_are_counted_and_a_bare_panic_is_read() {
    assert_eq!(summarize(format!("a remark\n\n{TEXT_3_4}{JSON_3_6}another one")).unread_lines, 2);

    let panic = summarize("panic: a\n\ngoroutine 1 [running]:\nmain.main()\n\t/main.go:1\nexit status 2");
    assert_eq!((panic.has_exit, panic.unread_lines), (true, 0));
}

#[test]
fn containers_of_one_file_are_judged_apart() {
    let log = "etcd-1 | 2026-01-02 03:04:05.0 C | etcdmain: a\n\
               etcd-2 | 2026-01-02 03:04:06.0 I | embed: ready to serve client requests\n\
               app-1  | panic: b\n";
    let errors = read_saved_log(&mut log.as_bytes(), &|_| true).unwrap().unwrap().errors;
    let counts = errors.iter().map(|(name, errors)| (name.as_deref().unwrap(), errors.current.len())).collect_vec();
    assert_eq!(counts, [("etcd-1", 1), ("etcd-2", 0)]);
}
