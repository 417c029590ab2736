//! `backup follow` deletes only its own files, and names them.

use std::path::Path;

use super::fixtures::*;

#[test]
fn follow_deletes_what_its_dry_run_lists_when_the_profile_gets_the_rules() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let mut foreign: Vec<_> = ["1", "2", "3"].map(|value| (member.put("/k", value), host.save_backup("")).1).into();
    let process = host.start_follow("--base-every 2s");
    for value in ["4", "5"] {
        host.wait_until_stored(&member.put("/k", value));
    }
    process.wait_for(BASE_SAVED, process.count(BASE_SAVED) + 2);
    assert!(!process.stop().contains("deleted the expired"));
    foreign.push(list_segments(&host.location)[0].with_file_name("notes.txt").display().to_string());
    std::fs::write(foreign.last().unwrap(), "not a segment").unwrap();

    let before = list_files(&host.location);
    let report = host.run_json("backup follow --keep-changes 1s --keep-last 1 --dry-run");
    let planned: Vec<_> = report["expired"].as_array().unwrap().iter().map(|path| path.as_str().unwrap()).collect();
    assert_eq!(list_files(&host.location), before);
    assert!([".db", ".gz"].iter().all(|end| planned.iter().any(|path| path.ends_with(end))), "{report}");

    let process = host.spawn_follow("");
    process.wait_for("following", 1);
    host.write_profile("[profiles.prod.maintain]\nkeep_changes = \"1s\"\nkeep_last = 1");
    planned.iter().for_each(|path| process.wait_for(path, 1));
    let state = member.put("/k", "last");
    let log = process.stop();
    assert!(planned.iter().all(|path| !Path::new(path).exists()), "{log}");
    assert!(foreign.iter().all(|path| Path::new(path).exists()), "{log}");
    for path in before.iter().filter(|path| !path.exists()).map(|path| path.to_str().unwrap()) {
        assert!(log.contains(path) || path.ends_with(".json") || path.ends_with(".base"), "{path}: {log}");
    }
    assert_eq!(host.read_keys(""), state.keys);
    host.run_json("backup list --check");

    // The rules in the manifest cause no deletion on a host that does not have them.
    let other = BackupHost::for_dir(&member);
    let before = list_files(&host.location);
    let process = other.start_follow("--base-every 1s");
    process.wait_for(BASE_SAVED, 4);
    assert!(!process.stop().contains("deleted") && before.iter().all(|path| path.exists()));
}

#[test]
fn older_base_snapshot_is_used_and_kept_if_the_next_one_is_corrupt() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let process = host.start_follow("--base-every 3s");
    let first = member.put("/k", "1");
    process.wait_for(BASE_SAVED, 2);
    process.stop();
    let process = host.spawn_follow("");
    let last = member.put("/k", "2");
    host.wait_until_stored(&last);
    process.stop();
    let mut snapshots = host.list_snapshots();
    let oldest = snapshots.pop().unwrap();
    let intact = std::fs::read(&snapshots[0]).unwrap();
    for offset in (0..intact.len()).step_by(4096).flat_map(|page| [0, 10, 16, 24].map(|field| page + field)) {
        let mut bytes = intact.clone();
        bytes[offset] ^= 0xff;
        std::fs::write(&snapshots[0], bytes).unwrap();
        assert_eq!(host.read_keys(""), last.keys, "byte {offset}");
    }
    std::fs::write(&snapshots[0], intact).unwrap();
    for path in snapshots {
        let mut bytes = std::fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(path, bytes).unwrap();
    }
    assert_eq!(host.read_keys(""), last.keys);
    host.check_revision(&first);

    let_seconds_pass(3);
    let process = host.spawn_follow("--keep-changes 1s --keep-last 1");
    process.wait_for("is corrupt", 1);
    process.stop();
    assert!(std::fs::exists(oldest).unwrap() || host.run("backup list --check").status.success());
    assert_eq!(host.read_keys(""), last.keys);
}
