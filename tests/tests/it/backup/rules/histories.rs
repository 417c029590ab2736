//! A cluster is identified by its history, and not by its ID.

use std::path::Path;

use etcdsh_tests::{find_free_port, get_column, wait_until_within};
use rstest::rstest;

use super::fixtures::*;

/// Returns the names that a refusal offers in place of the location, as a shell would get them.
fn list_choices(host: &BackupHost, line: &str) -> Vec<String> {
    let refusal = host.expect_error(line, "history_ambiguous").stderr;
    let choices = refusal.lines().find_map(|line| line.split_once("in place of the location: ")).unwrap().1;
    choices.split("; or ").map(|choice| choice.split_once(" (").unwrap().0.to_owned()).collect()
}

/// Checks that the location is refused, and that the offered names lead to these states.
#[track_caller]
fn check_choices(location: &str, states: [&ObservedState; 2]) {
    let reader = BackupHost::without_profile(location);
    let choices = list_choices(&reader, &format!("keys --db {location}"));
    for command in ["snapshot status", "snapshot restore plan"] {
        assert_eq!(list_choices(&reader, &format!("{command} {location}")), choices);
    }
    assert_eq!(list_choices(&reader, &format!("backup extract {location} new.db")), choices);
    let read = |(number, name): (usize, &String)| {
        reader.paste(&format!("etcdsh snapshot restore plan {name}"));
        let keys = parse_keys(&reader.paste(&format!("etcdsh keys --db {name} -o json")));
        reader.paste(&format!("etcdsh backup extract {name} {number}.db"));
        assert_eq!(parse_keys(&reader.run(&format!("keys --db {number}.db -o json"))), keys);
        keys
    };
    let found: Vec<_> = choices.iter().enumerate().map(read).collect();
    assert!(found.len() == 2 && states.iter().all(|state| found.contains(&state.keys)), "{choices:?}: {found:?}");
}

#[test]
fn twins_with_one_id_never_get_or_delete_each_others_data() {
    let (first, twin) = start_twins();
    let host = BackupHost::for_dir(&first);
    let twin_host = BackupHost::new(&twin, &host.location);
    twin_host.write_profile("[profiles.prod.maintain]\nfollow = true");
    first.put("/owner", "first");
    let backup = host.save_backup("--keep-last 1");
    let process = host.start_follow("");
    let of_first = first.put("/only-first", "secret");
    let time = host.wait_until_stored(&of_first);
    for number in 0..4 {
        twin.put("/owner", &format!("twin{number}"));
    }
    twin.compact();

    for limit in [format!("--at {time}"), format!("--revision {}", of_first.revision)] {
        let output = twin_host.run(&format!("keys {limit} -o json"));
        assert!(!output.stdout.contains("first"), "{output:?}");
        let output = twin_host.run(&format!("undelete /only-first {limit}"));
        assert!(!twin.read_state().keys.contains_key("/only-first"), "{output:?}");
    }
    assert!(twin_host.find_finding("follower_stopped").is_some() && twin_host.find_finding("backup_old").is_some());

    // The twin is no standby, and its rules apply only to its own backups.
    let before = host.list_snapshots();
    twin_host.save_backup("--keep-last 1");
    let twin_process = twin_host.start_follow("--keep-changes 1s --keep-last 1");
    let of_twin = twin.put("/only-twin", "v");
    twin_process.stop();
    twin_host.save_backup("--keep-last 1");
    process.stop();
    assert!(before.contains(&backup) && before.iter().all(|path| Path::new(path).exists()), "{before:?}");
    let rows = host.run_json("backup list");
    assert!(get_column(&rows, "cluster_id").iter().all(|id| **id == rows[0]["cluster_id"]), "{rows}");
    assert!(host.find_finding("revision_lost").is_none());
    check_choices(&host.location, [&of_first, &of_twin]);

    first.put("/owner", "later");
    first.compact();
    assert_eq!(parse_keys(&host.run(&format!("keys --at {time} -o json"))), of_first.keys);
}

#[test]
fn cluster_that_restarted_empty_has_a_second_history() {
    let mut member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    for key in ["/a", "/b", "/c"] {
        member.put(key, "old");
    }
    let process = host.start_follow("");
    let old = member.put("/only-in-the-log", "old");
    let time = host.wait_until_stored(&old);
    member.restart_after(|data| std::fs::remove_dir_all(data).unwrap());
    process.wait_for(BASE_SAVED, 2);
    let new = member.put("/a", "new");
    host.wait_until_stored(&new);
    process.stop();
    host.run("backup run --keep-last 1");

    check_choices(&host.location, [&old, &new]);
    assert_eq!(host.read_keys(&format!("--at {time}")), old.keys);
    host.expect_error(&format!("history /a --limit 3 --db {}", host.location), "history_ambiguous");
    let finding = host.find_finding("revision_lost").unwrap();
    let plan = host.paste(&format!("{} -o json", find_quoted_command(finding["remedy"].as_str().unwrap())));
    assert_eq!(plan.parse_json()["snapshot_revision"], old.revision);
}

/// The last recorded revision has the same bytes in both histories, and the writer cannot decrypt what it has stored.
#[test]
fn old_data_directory_is_noticed_without_the_private_key() {
    let mut member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let key = AgeKeyPair::generate(&member.home, "key.txt");
    let reader = BackupHost::without_profile(&host.location).with_identity(&key.file);
    let copy = member.shared_dir("copy");
    host.write_profile(&format!("encrypt_to = [{:?}]", key.recipient));
    member.put("/heartbeat", "1");
    member.restart_after(|data| copy_dir(data, &copy));
    let process = host.start_follow("");
    member.put("/k", "lost");
    let lost = member.put("/heartbeat", "1");
    let time = reader.wait_until_stored(&lost);
    process.stop();

    member.restart_after(|data| copy_dir(&copy, data));
    member.put("/k", "wanted");
    member.put("/heartbeat", "1");
    let wanted = member.put("/heartbeat", "1");
    let _process = host.start_follow("");
    reader.wait_until_stored(&wanted);
    reader.check_revision(&wanted);
    assert_eq!(reader.read_keys(&format!("--at {time}")), lost.keys);
}

#[test]
fn log_of_a_replaced_cluster_expires_except_for_its_last_state() {
    let mut old = SingleMember::start();
    let host = BackupHost::for_dir(&old);
    old.put("/k", "0");
    let process = host.start_follow("--base-every 3s");
    let early = host.wait_until_stored(&old.put("/k", "1"));
    process.wait_for(BASE_SAVED, process.count(BASE_SAVED) + 2);
    process.stop();
    let process = host.spawn_follow("");
    let last = old.put("/k", "last");
    host.wait_until_stored(&last);
    process.stop();
    old.stop();
    let name = host.run_json(&format!("snapshot status {}", host.location))["path"].as_str().unwrap().to_owned();
    let first_base = host.list_snapshots().pop().unwrap();

    // Another host restores the cluster, so only the location can show where the new one came from.
    let new = restore_elsewhere(&host.location, Some(&old.config.client_url));
    let new_host = BackupHost::new(&new, &host.location);
    let process = new_host.start_follow("--keep-changes 2s --keep-last 1");
    wait_until_within(LONG_WAIT, "the first base snapshot has expired", || {
        if Path::new(&first_base).exists() { Err(first_base.clone()) } else { Ok(()) }
    });
    let newest = new.put("/k", "new");
    assert!(process.stop().contains(&first_base));
    let reader = BackupHost::without_profile(&host.location);
    assert_eq!(reader.read_keys(""), newest.keys);
    assert_eq!(parse_keys(&reader.run(&format!("keys --db {name} -o json"))), last.keys);
    reader.expect_error(&format!("keys --db {} --at {early}", host.location), "not_restorable");
}

#[test]
fn restore_with_the_same_id_and_a_revision_bump_begins_a_history() {
    let mut member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    member.put("/k", "0");
    let last = host.save_backup("");
    let members = format!("--name {0} --initial-cluster {0}={1}", member.config.name, member.config.peer_url);
    let members = format!("{members} --initial-advertise-peer-urls {}", member.config.peer_url);
    let restore = |member: &mut SingleMember, source: &str| {
        member.restart_after(|data| {
            std::fs::remove_dir_all(data).unwrap();
            let options = "--initial-cluster-token same --bump-revision 1000000000 --mark-compacted";
            host.run_json(&format!("snapshot restore {source} --data-dir {} {members} {options}", data.display()));
        });
    };
    // The first restore gives the cluster the ID that the second one keeps.
    restore(&mut member, &last);
    let bumped = host.save_backup("");
    member.put("/later", "paid");
    let before = host.save_backup("");
    restore(&mut member, &bumped);
    assert_eq!(host.run("backup run --keep-last 1").status.code(), Some(3));
    assert!(Path::new(&before).exists());
    assert_eq!(BackupHost::without_profile(&host.location).read_keys(""), member.read_state().keys);
}

/// An emptied location gives the ID of the lost history to the next cluster that writes there.
#[rstest]
fn empty_cluster_on_a_new_host_does_not_continue_the_history_of_the_copy(
    #[values("backup run --also COPY --keep-last 1", "backup copy OWN COPY")] copy_line: &str,
    #[values(false, true)] is_encrypted: bool,
) {
    let mut member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let copy = member.shared_dir("copy");
    let key = AgeKeyPair::generate(&member.home, "key.txt");
    if is_encrypted {
        host.write_profile(&format!("encrypt_to = [{:?}]", key.recipient));
    }
    let own = &host.location;
    let reader = BackupHost::without_profile(&copy).with_identity(&key.file);
    let record = |member: &SingleMember, name: &str, value: &str| {
        member.put(name, "first");
        std::fs::create_dir_all(own).unwrap();
        let process = host.spawn_follow("");
        process.wait_for("following", 1);
        let state = member.put(name, value);
        BackupHost::without_profile(own).with_identity(&key.file).wait_until_stored(&state);
        process.stop();
        host.run(&copy_line.replace("COPY", &copy).replace("OWN", own));
        state
    };
    let lost = record(&member, "/precious", "1");
    std::fs::remove_dir_all(own).unwrap();
    member.restart_after(|data| std::fs::remove_dir_all(data).unwrap());
    (0..3).for_each(|_| drop(member.put("/other", "early")));
    record(&member, "/other", "1");
    let new = record(&member, "/other", "2");
    let read = |name: &String| parse_keys(&reader.paste(&format!("etcdsh keys --db {name} -o json")));
    let found: Vec<_> = list_choices(&reader, &format!("keys --db {copy}")).iter().map(read).collect();
    assert!(found.len() == 2 && found.contains(&lost.keys) && found.contains(&new.keys), "{found:?}");
}

#[test]
fn cluster_that_lost_only_its_backups_continues_the_history_of_the_copy() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let copy = member.shared_dir("copy");
    member.put("/k", "1");
    host.save_backup(&format!("--also {copy}"));
    std::fs::remove_dir_all(&host.location).unwrap();
    let new = member.put("/k", "2");
    let report = host.run_json(&format!("backup run --also {copy} --keep-last 1"));
    assert_eq!(report["removed"].as_array().unwrap().len(), 1, "{report}");
    assert_eq!(BackupHost::without_profile(&copy).read_keys(""), new.keys);
}

/// Restores a location into a new member with a new cluster ID, as an operator on another host does.
fn restore_elsewhere(location: &str, client_url: Option<&String>) -> SingleMember {
    SingleMember::start_with(|config| {
        client_url.into_iter().for_each(|url| config.client_url.clone_from(url));
        let members = format!("--initial-cluster {}={}", config.name, config.peer_url);
        let operator = BackupHost::without_profile(location);
        operator.run_json(&format!("snapshot restore plan {location} {members} --data-dirs restored"));
        copy_dir(operator.home.path().join("restored/m1.etcd"), &config.data_dir);
    })
}

#[test]
fn cluster_restored_from_the_copy_replaces_the_lost_one_there() {
    let mut old = SingleMember::start();
    let host = BackupHost::for_dir(&old);
    let copy = old.shared_dir("copy");
    old.put("/k", "1");
    host.save_backup(&format!("--also {copy}"));
    old.stop();
    let new = restore_elsewhere(&copy, Some(&old.config.client_url));
    for value in ["2", "3"] {
        let state = new.put("/k", value);
        BackupHost::for_dir(&new).save_backup(&format!("--also {copy} --keep-last 1"));
        assert_eq!(BackupHost::without_profile(&copy).read_keys(""), state.keys);
    }
}

#[test]
fn restore_at_other_urls_keeps_the_snapshots_and_the_recovery_window_of_the_original() {
    let mut old = SingleMember::start();
    let host = BackupHost::for_dir(&old);
    old.put("/k", "0");
    let process = host.start_follow("--base-every 2s --keep-changes 30d");
    let early = old.put("/k", "1");
    let time = host.wait_until_stored(&early);
    process.wait_for(BASE_SAVED, process.count(BASE_SAVED) + 2);
    process.stop();
    old.stop();
    let before = host.list_snapshots();
    let new = restore_elsewhere(&host.location, None);
    let new_host = BackupHost::new(&new, &host.location);
    new_host.start_follow("").stop();
    new_host.spawn_follow("").wait_for("the recovery window stays at 30", 1);
    let process = new_host.start_follow("--base-every 2s --keep-changes 1s --keep-last 1");
    process.wait_for("deleted the expired base snapshot", 1);
    process.stop();
    assert!(before.iter().all(|path| Path::new(path).exists()), "{before:?}");
    assert_eq!(BackupHost::without_profile(&host.location).read_keys(&format!("--at {time}")), early.keys);
}

#[rstest]
fn restored_cluster_that_restarts_empty_replaces_nothing(#[values(false, true)] has_backup: bool) {
    let mut member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    member.put("/k", "0");
    let state = member.put("/k", "1");
    host.save_backup("");
    // With another peer URL, the restored cluster has a new ID, and keeps it when it starts empty.
    member.config.peer_url = format!("http://127.0.0.1:{}", find_free_port());
    let members = format!("--name {0} --initial-cluster {0}={1}", member.config.name, member.config.peer_url);
    let members = format!(
        "{members} --initial-advertise-peer-urls {} --initial-cluster-token etcd-cluster",
        member.config.peer_url
    );
    member.restart_after(|data| {
        std::fs::remove_dir_all(data).unwrap();
        host.run_json(&format!("snapshot restore {} --data-dir {} {members}", host.location, data.display()));
    });
    if has_backup {
        host.save_backup("");
        assert_eq!(host.read_keys(""), state.keys);
    }
    member.restart_after(|data| std::fs::remove_dir_all(data).unwrap());
    member.put("/junk", "1");
    host.run("backup run");
    assert_eq!(list_choices(&host, &format!("keys --db {}", host.location)).len(), 2);
}

#[test]
fn abandoned_history_is_read_only_with_a_warning() {
    let mut member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let copy = member.shared_dir("copy");
    member.put("/k", "0");
    member.restart_after(|data| copy_dir(data, &copy));
    let process = host.start_follow("");
    let abandoned = member.put("/k", "abandoned");
    process.stop();
    member.restart_after(|data| copy_dir(&copy, data));
    member.put("/k", "1");
    member.put("/k", "2");
    host.run("backup run");
    let reader = BackupHost::without_profile(&host.location);
    for line in [format!("get /k --revision {}", abandoned.revision), "history /k".to_owned()] {
        let output = reader.run(&format!("{line} --db {}", host.location));
        assert!(output.stderr.contains("earlier history") || has_error(&output, "history_ambiguous"), "{output:?}");
    }
}

/// Returns two members with one cluster ID.
fn start_twins() -> (SingleMember, SingleMember) {
    let mut first = SingleMember::start();
    let mut twin = None;
    first.restart_after(|data| twin = Some(SingleMember::start_with(|config| copy_dir(data, &config.data_dir))));
    (first, twin.unwrap())
}

#[test]
fn local_history_of_one_id_is_split_only_on_proof() {
    let (prod, mut dev) = start_twins();
    let home = etcdsh_tests::TestHome::new();
    let profile =
        |name: &str, member: &SingleMember| format!("[profiles.{name}]\nendpoints = {:?}\n", member.config.client_url);
    home.write_config(&format!("profile = 'prod'\n{}{}", profile("prod", &prod), profile("dev", &dev)));

    let change =
        |line: &str| home.run_etcdsh(&format!("{line} -o json")).parse_json()["change_id"].as_str().unwrap().to_owned();
    let reports_loss = || home.run_etcdsh("doctor -o json").stdout.contains("revision_lost");
    let value = |member: &SingleMember| member.read_state().keys.get("/token").map(|(value, ..)| value.clone());

    for number in 0..9 {
        dev.put("/token", &number.to_string());
    }
    prod.put("/token", "prod");
    let on_dev = change("delete /token --profile dev");

    // While dev is down, prod may be the same cluster at other URLs, without its data.
    dev.stop();
    assert!(reports_loss());
    dev.restart_after(|_| {});
    assert!(!reports_loss());

    let on_prod = change("delete /token --snapshot-first");
    assert!(home.run_etcdsh(&format!("change undo {on_dev} --profile prod")).stderr.contains("cluster_mismatch"));
    change(&format!("change undo {on_dev}"));
    assert_eq!((value(&prod), value(&dev).as_deref()), (None, Some("8")));

    // Each keeps its own five snapshots.
    prod.compact();
    for number in 0..6 {
        change(&format!("put /other {number} --snapshot-first --profile dev"));
    }
    assert_eq!(std::fs::read_dir(home.caller_dirs().state.join("snapshots")).unwrap().count(), 6);

    dev.stop();
    change(&format!("change undo {on_prod}"));
    assert_eq!(value(&prod).as_deref(), Some("prod"));
    assert!(!reports_loss());
}

#[test]
fn time_in_a_gap_does_not_return_the_data_of_a_twin() {
    let (first, twin) = start_twins();
    let host = BackupHost::for_dir(&first);
    let twin_host = BackupHost::new(&twin, &host.location);
    first.put("/owner", "first");
    twin.put("/owner", "twin");
    let process = twin_host.start_follow("");
    host.start_follow("").stop();
    first.put("/owner", "unrecorded");
    let time = let_seconds_pass(4);
    twin.put("/owner", "later");
    process.stop();
    BackupHost::without_profile(&host.location)
        .expect_error(&format!("keys --db {} --at {time}", host.location), "history_ambiguous");
}

#[test]
fn plain_backup_of_a_twin_does_not_turn_encryption_off() {
    let (first, twin) = start_twins();
    let host = BackupHost::for_dir(&first);
    let key = AgeKeyPair::generate(&first.home, "key.txt");
    first.put("/owner", "first");
    twin.put("/owner", "twin");
    host.save_backup(&format!("--encrypt-to {}", key.recipient));
    BackupHost::new(&twin, &host.location).save_backup("--allow-plaintext");
    host.expect_error("backup run", "encryption_required");
    host.save_backup("--allow-plaintext");
    host.save_backup("");
}

/// The new cluster has the first keys of the lost one, or its last snapshot, and has a higher revision when it is first
/// copied.
#[rstest]
fn cluster_that_overtook_the_lost_one_does_not_continue_its_history_in_the_copy(
    #[values("backup run --also COPY --keep-last 1", "backup copy OWN COPY")] copy_line: &str,
    #[values(false, true)] is_restored: bool,
) {
    let mut member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let copy = member.shared_dir("copy");
    let old_data = member.shared_dir("old");
    let copy_line = copy_line.replace("COPY", &copy).replace("OWN", &host.location);
    member.put("/k", "first");
    member.restart_after(|data| copy_dir(data, &old_data));
    let process = host.start_follow("");
    member.put("/k", "lost");
    let lost = member.put("/k", "lost too");
    process.stop();
    match is_restored {
        true => host.run_json(&format!("backup copy {} {copy}", host.location)),
        false => host.run_json(&format!("backup run --also {copy}")),
    };
    std::fs::remove_dir_all(&host.location).unwrap();
    member.restart_after(|data| copy_dir(&old_data, data));
    if !is_restored {
        host.save_backup("");
    }
    let new = ["1", "2", "3"].map(|value| member.put("/k", value)).into_iter().next_back().unwrap();
    if !is_restored {
        member.compact();
    }
    host.save_backup("");
    host.run(&copy_line);
    check_choices(&copy, [&lost, &new]);
    host.write_profile(&format!("backups_also = [{copy:?}]"));
    assert_eq!(host.find_finding("backup_copy_missing"), None);
}

/// The cluster, the location and the spool go back together, and the copy keeps what came later.
#[rstest]
fn host_that_was_rolled_back_does_not_continue_the_history_of_the_copy(
    #[values("backup run --also COPY", "backup copy OWN COPY")] copy_line: &str,
) {
    let mut member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let copy = member.shared_dir("copy");
    let old_data = member.shared_dir("data");
    let old_location = member.shared_dir("own");
    let old_home = member.shared_dir("home");
    let copy_line = copy_line.replace("COPY", &copy).replace("OWN", &host.location);
    member.put("/k", "first");
    host.start_follow("").stop();
    member.restart_after(|data| copy_dir(data, &old_data));
    copy_dir(&host.location, &old_location);
    copy_dir(host.home.path(), &old_home);
    let record = |member: &SingleMember, keys: &[&str]| {
        let process = host.spawn_follow("");
        process.wait_for("following", 1);
        let state = keys.iter().map(|key| member.put(key, "v")).collect::<Vec<_>>().pop().unwrap();
        let time = host.wait_until_stored(&state);
        process.stop();
        (state, time)
    };
    let (lost, time) = record(&member, &["/lost1", "/lost2"]);
    host.run_json(&format!("backup copy {} {copy}", host.location));

    member.restart_after(|data| copy_dir(&old_data, data));
    copy_dir(&old_location, &host.location);
    copy_dir(&old_home, host.home.path());
    let (new, _) = record(&member, &["/new1", "/new2", "/new3"]);
    for _ in 0..2 {
        let output = host.run(&copy_line);
        assert!(output.status.code() == Some(3) || !copy_line.contains("--also"), "{output:?}");
        check_choices(&copy, [&lost, &new]);
    }
    let old = BackupHost::without_profile(&copy).run(&format!("keys --db {copy} --at {time} -o json"));
    assert!(has_error(&old, "history_ambiguous") || parse_keys(&old) == lost.keys, "{old:?}");
}

#[test]
fn cluster_that_restarted_empty_and_passed_its_old_revision_is_reported() {
    let mut member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    member.put("/old", "1");
    let old = host.save_backup("");
    member.restart_after(|data| std::fs::remove_dir_all(data).unwrap());
    ["1", "2"].into_iter().for_each(|value| drop(member.put("/new", value)));
    let output = host.run("backup run");
    assert!(output.status.code() == Some(3) && output.stderr.contains(&old), "{output:?}");
    assert_eq!(host.find_finding("revision_lost").unwrap()["evidence"]["backup"], old);
    let script = etcdsh_tests::pages::work_tree_root().join("scripts/restore-cluster.rhai");
    let output = host.run(&format!("run --allow restore {} {} --dry-run", script.display(), host.location));
    assert!(output.stderr.contains("several histories") && output.stderr.contains(&old), "{output:?}");
}

/// The first backup is one of an earlier version, and the cluster loses its data twice.
#[test]
fn every_lost_history_is_named() {
    let mut member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    member.put("/real", "1");
    let real = host.save_backup("");
    let path = Path::new(&real).with_extension("json");
    let mut metadata: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    metadata.as_object_mut().unwrap().remove("lineage").unwrap();
    std::fs::write(path, metadata.to_string()).unwrap();
    for (key, writes) in [("/first", 5), ("/second", 1)] {
        member.restart_after(|data| std::fs::remove_dir_all(data).unwrap());
        (0..writes).for_each(|_| drop(member.put(key, "v")));
        let names = host.find_finding("revision_lost").map(|finding| finding["message"].to_string());
        assert!(key == "/first" || names.as_ref().is_some_and(|it| it.contains("(revision 6,")), "{names:?}");
        let output = host.run("backup run");
        assert!(output.status.code() == Some(3) && output.stderr.contains(&real), "{output:?}");
        assert_eq!(host.find_finding("revision_lost").unwrap()["evidence"]["backup"], real);
    }
}

#[test]
fn twins_whose_locations_an_earlier_version_began_stay_apart_in_one_copy() {
    let (first, twin) = start_twins();
    let copy = first.shared_dir("copy");
    let states = [(&first, "/first", 1), (&twin, "/twin", 3)].map(|(member, key, writes)| {
        let host = BackupHost::for_dir(member);
        let state = (0..writes).map(|_| member.put(key, "v")).collect::<Vec<_>>().pop().unwrap();
        let path = Path::new(&host.save_backup("")).with_extension("json");
        let mut metadata: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        metadata.as_object_mut().unwrap().remove("lineage").unwrap();
        std::fs::write(path, metadata.to_string()).unwrap();
        host.save_backup(&format!("--also {copy}"));
        state
    });
    check_choices(&copy, [&states[0], &states[1]]);
}

#[test]
fn healthy_cluster_with_a_new_backup_host_has_lost_nothing() {
    let member = SingleMember::start();
    let copy = member.shared_dir("copy");
    for value in ["1", "2"] {
        let host = BackupHost::for_dir(&member);
        let process = host.start_follow("");
        host.wait_until_stored(&member.put("/k", value));
        process.stop();
        host.run_json(&format!("backup copy {} {copy}", host.location));
        std::fs::remove_dir_all(&host.location).unwrap();
    }
    let output = BackupHost::for_dir(&member).run(&format!("backup run {copy} --keep-last 1"));
    assert_eq!(output.status.code(), Some(0), "{output:?}");
}

#[test]
fn rolled_back_location_is_noticed_in_a_copy_without_the_private_key() {
    let mut member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let copy = member.shared_dir("copy");
    let old_data = member.shared_dir("data");
    let old_location = member.shared_dir("own");
    host.write_profile(&format!("encrypt_to = [{:?}]", AgeKeyPair::generate(&member.home, "key.txt").recipient));
    let save = |member: &SingleMember, values: &[&str]| {
        values.iter().for_each(|value| drop(member.put("/k", value)));
        host.save_backup("");
        host.run_json(&format!("backup copy {} {copy}", host.location));
    };
    save(&member, &["first"]);
    member.restart_after(|data| copy_dir(data, &old_data));
    copy_dir(&host.location, &old_location);
    save(&member, &["lost"]);
    member.restart_after(|data| copy_dir(&old_data, data));
    copy_dir(&old_location, &host.location);
    save(&member, &["new", "newer"]);
    let rows = host.run_json(&format!("backup list {copy}"));
    let find_history = |revision: i64| {
        let at = get_column(&rows, "revision").iter().position(|found| **found == revision).unwrap();
        get_column(&rows, "history_id")[at]
    };
    assert_ne!(find_history(3), find_history(4), "{rows}");
}

/// The member then bootstraps with its original settings, or finds its old data directory.
#[rstest]
#[case::emptied("--bump-revision 1000000000 --mark-compacted", false)]
#[case::emptied_after_a_rollback("", false)]
#[case::old_directory("--bump-revision 1000000000 --mark-compacted", true)]
fn lost_restore_is_named_before_and_after_the_next_backup(#[case] options: &str, #[case] has_old_directory: bool) {
    let mut member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let aside = member.home.path().join("aside");
    member.put("/k", "good");
    let good = host.save_backup("");
    (0..5).for_each(|_| drop(member.put("/k", "bad")));
    let bad = host.save_backup("");
    let name = member.config.name.clone();
    let url = member.config.peer_url.clone();
    member.restart_after(|data| {
        std::fs::rename(data, &aside).unwrap();
        let members = format!("--name {name} --initial-cluster {name}={url} --initial-advertise-peer-urls {url}");
        host.run_json(&format!(
            "snapshot restore {good} --data-dir {} {members} --initial-cluster-token new {options}",
            data.display()
        ));
    });
    member.put("/restored", "1");
    let restored = host.save_backup("");
    member.restart_after(|data| {
        std::fs::remove_dir_all(data).unwrap();
        if has_old_directory {
            std::fs::rename(&aside, data).unwrap();
        }
    });
    let check = |advice: &str| assert!(advice.contains(&restored) && !advice.contains(&bad), "{advice}");
    check(&host.find_finding("revision_lost").unwrap().to_string());
    let run = host.run("backup run");
    assert_eq!(run.status.code(), Some(3), "{run:?}");
    check(&run.stderr);
    check(&host.run("backup list").stderr);
    check(&host.find_finding("revision_lost").unwrap().to_string());
}

#[test]
fn twin_with_the_same_first_writes_keeps_its_last_backup() {
    let (first, twin) = start_twins();
    let host = BackupHost::for_dir(&first);
    first.put("/seed", "1");
    let last = host.save_backup("");
    twin.put("/seed", "1");
    let of_twin = twin.put("/twin", "1");
    BackupHost::new(&twin, &host.location).save_backup("--keep-last 1");
    assert!(host.run(&format!("snapshot restore plan {}", host.location)).stderr.contains(&last));
    let of_first = first.put("/first", "1");
    host.save_backup("");
    check_choices(&host.location, [&of_first, &of_twin]);
}

/// Records a write at the first URL of a member, and one at a new URL. Returns the host, which has the new one, and the
/// last state.
fn follow_across_a_move(member: &mut SingleMember) -> (BackupHost, ObservedState) {
    let record = |member: &SingleMember, key, ready| {
        let host = BackupHost::for_dir(member);
        let process = host.spawn_follow("");
        process.wait_for(ready, 1);
        let state = member.put(key, "1");
        host.wait_until_stored(&state);
        process.stop();
        (host, state)
    };
    member.put("/seed", "1");
    record(member, "/before", BASE_SAVED);
    member.config.client_url = format!("http://127.0.0.1:{}", find_free_port());
    member.restart_after(|_| {});
    record(member, "/after", "following m1")
}

#[test]
fn cluster_that_has_moved_keeps_its_history_through_a_compaction() {
    let mut member = SingleMember::start();
    let (host, _) = follow_across_a_move(&mut member);
    let [.., state] = ["/seed", "/before", "/after"].map(|key| member.put(key, "2"));
    member.compact();
    host.save_backup("");
    assert_eq!(parse_keys(&host.run(&format!("keys --db {} -o json", host.location))), state.keys);
}

#[test]
fn loss_between_a_move_and_the_next_snapshot_is_an_error() {
    let mut member = SingleMember::start();
    let (host, state) = follow_across_a_move(&mut member);
    member.restart_after(|data| std::fs::remove_dir_all(data).unwrap());
    let check = || {
        let finding = host.find_finding("revision_lost").unwrap();
        assert_eq!(finding["severity"], "error", "{finding}");
        let name = finding["evidence"]["backup"].as_str().unwrap();
        assert_eq!(parse_keys(&host.run(&format!("keys --db {name} -o json"))), state.keys);
    };
    check();
    assert_eq!(host.run("backup run").status.code(), Some(3));
    check();
}
