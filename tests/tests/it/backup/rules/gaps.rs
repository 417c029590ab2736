//! A time is in the recovery window only if every event up to it is known.

use rustix::process::Signal;

use super::fixtures::*;

/// Returns the number of gaps, after a check that `backup list`, `doctor` and its metrics agree.
#[track_caller]
fn count_gaps(host: &BackupHost) -> usize {
    let listed = host.run("backup list").stderr;
    let window = listed.lines().find(|line| line.starts_with("recovery window")).unwrap_or_else(|| panic!("{listed}"));
    let count = match window.split_once(", with ").map(|(_, rest)| rest.split(' ').next().unwrap()) {
        None => 0,
        Some("a") => 1,
        Some(number) => number.parse().unwrap(),
    };
    let metrics = host.run("doctor --sample 500ms -o prometheus").stdout;
    let gauge = metrics.lines().find(|line| line.starts_with("etcdsh_restorable_gaps{")).unwrap();
    assert!(gauge.ends_with(&format!(" {count}")), "{window}: {gauge}");
    assert_eq!(host.find_finding("changes_gap").is_some(), count > 0, "{window}");
    count
}

/// Checks that a time is refused, and that the nearest times in the refusal can be read. Returns the refusal.
#[track_caller]
fn check_refused(host: &BackupHost, time: &str) -> String {
    let refusal = host.expect_error(&format!("keys --db {} --at {time}", host.location), "not_restorable").stderr;
    let nearest: Vec<_> = refusal.split('`').filter(|part| part.starts_with("--at 2")).collect();
    assert_eq!(nearest.len(), 2, "{refusal}");
    for option in nearest {
        host.read_keys(option);
    }
    refusal
}

#[test]
fn lag_is_a_gap_whose_revisions_stay_readable() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let process = host.start_follow("");
    let stale = member.put("/k", "stale");
    let before = host.wait_until_stored(&stale);
    process.send_signal(Signal::STOP);
    let missed = member.put("/k", "missed");
    let time = let_seconds_pass(3);
    let_seconds_pass(1);
    process.send_signal(Signal::CONT);
    host.wait_until_stored(&member.put("/k", "after"));
    process.stop();

    assert!(count_gaps(&host) > 0);
    check_refused(&host, &time);
    host.check_revision(&missed);
    assert_eq!(host.read_keys(&format!("--at {before}")), stale.keys);
}

#[test]
fn pause_is_a_gap_and_its_refusal_names_the_backup_within_it() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let process = host.start_follow("");
    host.wait_until_stored(&member.put("/k", "before"));
    process.stop();
    let missed = member.put("/k", "missed");
    member.put("/k", "saved");
    let backup = host.save_backup("");
    let time = let_seconds_pass(3);
    let process = host.spawn_follow("");
    host.wait_until_stored(&member.put("/k", "after"));
    process.stop();

    assert!(count_gaps(&host) > 0);
    assert!(check_refused(&host, &time).contains(&backup));
    host.check_revision(&missed);
}

#[test]
fn missing_segment_is_a_gap_and_is_followed_by_a_base_snapshot() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let reader = BackupHost::for_dir(&member);
    let process = host.start_follow("");
    let kept = member.put("/k", "kept");
    reader.wait_until_stored(&kept);
    let lost = member.put("/k", "lost");
    let time = reader.wait_until_stored(&lost);
    process.stop();
    std::fs::remove_file(list_segments(&host.location).pop().unwrap()).unwrap();

    // The newest state says what it leaves out.
    let output = reader.run(&format!("keys --db {} -o json", host.location));
    assert!(parse_keys(&output) == kept.keys && output.stderr.contains("warning"), "{output:?}");
    assert!(reader.find_finding("backup_corrupt").is_some());
    assert_eq!(reader.run("backup list --check").status.code(), Some(4));

    // The cluster stays idle.
    let process = host.start_follow("");
    reader.wait_until_stored(&lost);
    process.stop();
    assert!(count_gaps(&reader) > 0);
    check_refused(&reader, &time);
    reader.check_revision(&kept);
}
