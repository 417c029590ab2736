//! etcd in StatefulSets on real Kubernetes, maintained from a workstation while a client keeps writing.

mod access;
mod changes;
mod cronjob;
mod interruptions;
mod moving;
mod outages;
mod platforms;
mod readiness;
mod root_password;
mod scaling;

use etcdsh_tests::ProgramOutput;
use etcdsh_tests::statefulset::TestStatefulSet;

const CORRUPT_DATABASE: &str = "sts damage 'dd if=/dev/urandom of=member/snap/db bs=4096 count=4 conv=notrunc'";
const REPLACE: &str = "member replace etcd-1 --allow member_healthy";
const RESTORE: &str = "restore cluster saved.db --allow cluster_serves";
const RESTART: &str = "rolling-restart --settle 0s";

fn create_with_profile(kind: &str) -> TestStatefulSet {
    let set = TestStatefulSet::create(kind);
    set.init_profile();
    set
}

/// Returns all that a command has printed, without its line breaks.
fn join_output(output: &ProgramOutput) -> String {
    output.stdout.split_whitespace().chain(output.stderr.split_whitespace()).collect::<Vec<_>>().join(" ")
}

/// Checks that a command has printed each text, in upper or lower case.
#[track_caller]
fn check_mentions(output: &ProgramOutput, texts: &[&str]) {
    let printed = join_output(output).to_lowercase();
    for text in texts {
        assert!(printed.contains(&text.to_lowercase()), "{text:?} is missing in {printed}");
    }
}

#[track_caller]
fn check_failure(output: &ProgramOutput, texts: &[&str]) {
    assert!(!output.status.success(), "{output:?}");
    check_mentions(output, texts);
}

/// Returns the first quoted command that begins with these words.
fn find_printed_command(output: &ProgramOutput, start: &str) -> Option<String> {
    let printed = join_output(output);
    let mut quoted = printed.split('`').skip(1).step_by(2).map(|part| part.trim_start_matches("etcdsh "));
    quoted.find(|part| part.starts_with(start)).map(str::to_owned)
}

/// Saves `saved.db`, and checks that a restore brings back exactly that state, and archives the later one.
fn check_restore<T>(set: &TestStatefulSet, restore: impl FnOnce() -> T) -> T {
    let _ = std::fs::remove_file(set.home.path().join("saved.db"));
    check_backup_and_restore(set, || drop(set.run_etcdsh("snapshot save saved.db")), restore)
}

fn check_backup_and_restore<T>(set: &TestStatefulSet, save: impl FnOnce(), restore: impl FnOnce() -> T) -> T {
    let saved = set.wait_for_stored_write();
    save();
    // This write may have begun before the snapshot.
    set.wait_for_write();
    let undone = set.wait_for_stored_write();
    let result = restore();
    let restored = set.wait_for_write().cluster_id;
    assert_ne!(restored, saved.cluster_id);
    let mut discarded = set.list_writes();
    discarded.retain(|write| write.cluster_id != restored);
    discarded.retain(|write| write.cluster_id != saved.cluster_id || write.key > saved.key);
    set.check_healthy_without(&discarded);
    for member in set.list_members() {
        assert_eq!(set.wait_for_shell(&format!("sts etcdctl {member} get {}", undone.key)), "");
        set.check_archive(member, &undone);
    }
    result
}

/// Checks that a replacement gives a member a new ID, and archives its data.
fn check_replacement<T>(set: &TestStatefulSet, member: usize, replace: impl FnOnce() -> T) -> T {
    let stored = set.wait_for_stored_write();
    let old_id = set.read_member_id(member);
    let result = replace();
    set.check_healthy();
    assert_ne!(set.read_member_id(member), old_id);
    assert_eq!(set.wait_for_write().cluster_id, stored.cluster_id);
    set.check_archive(member, &stored);
    result
}
