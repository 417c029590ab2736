use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_storage::fixtures::write_program;
use rstest::rstest;

use super::*;

/// The head of an empty WAL with the metadata "somedata": the fixture of etcd's own tests.
const FIXTURE: &str = "0400000000000084080410000000000012000000000000860801108\
                           5d4fda0071a08736f6d65646174610000000000000e000000000000820805108\
                           0db81c1011a0408001000";

fn hex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text.bytes().filter(u8::is_ascii_hexdigit).collect();
    digits.chunks(2).map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap()).collect()
}

/// The head of a WAL of the member 0x1234 in the cluster u64::MAX.
fn ours() -> Vec<u8> {
    let metadata = hex("08b424 10ffffffffffffffffff01");
    let mut record = hex("0801 1000 1a");
    record.push(u8::try_from(metadata.len()).unwrap());
    record.extend(&metadata);
    let mut head = hex("0400000000000084 08041000 00000000");
    let filled = (8 - record.len() % 8) % 8;
    let flag = if filled > 0 { 0x80 | u64::try_from(filled).unwrap() } else { 0 };
    head.extend((u64::try_from(record.len()).unwrap() | flag << 56).to_le_bytes());
    head.extend(&record);
    head.extend(vec![0; filled + 16]);
    head
}

#[test]
fn wal_head_has_member_and_cluster_id() {
    assert_eq!(parse_owner(&ours()), DataOwner::Member { member: MemberId(0x1234), cluster: ClusterId(u64::MAX) });
}

#[test]
fn foreign_metadata_is_unknown() {
    assert!(matches!(parse_owner(&hex(FIXTURE)), DataOwner::Unknown(_)));
}

#[test]
fn truncated_wal_never_gives_a_wrong_id() {
    let whole = ours();
    let known = DataOwner::Member { member: MemberId(0x1234), cluster: ClusterId(u64::MAX) };
    for length in 0..whole.len() {
        let read = parse_owner(&whole[..length]);
        assert!(read == known || matches!(read, DataOwner::Unknown(_)), "{length}: {read:?}");
    }
    assert!(matches!(parse_owner(&[0; WAL_HEAD_BYTES]), DataOwner::Unknown(_)));
    assert!(matches!(parse_owner(&[0xff; WAL_HEAD_BYTES]), DataOwner::Unknown(_)));
}

#[rstest]
#[case(&[], None)]
#[case(&["0.tmp", "x.wal", "0000000000000000-0000000000000000.wal.broken"], None)]
#[case(&["1.tmp", "0000000000000002-000000000000bb15.wal", "0000000000000001-0000000000005e1a.wal"],
        Some("0000000000000001-0000000000005e1a.wal"))]
fn first_wal_file_has_the_lowest_number(#[case] names: &[&str], #[case] first: Option<&str>) {
    assert_eq!(find_first_wal(names.iter().copied()), first);
}

#[test]
fn owner_is_read_from_data_dir_and_separate_wal_dir() {
    let home = tempfile::tempdir().unwrap();
    let (data, wal) = (home.path().join("data"), home.path().join("data/member/wal"));
    assert_eq!(read_local_owner(&data, None), DataOwner::None);
    std::fs::create_dir_all(&wal).unwrap();
    // The reason for an unknown owner depends on the files.
    let without_wal = owner_without_wal(true);
    let without_id = parse_owner(b"");
    assert!(
        matches!([&without_wal, &without_id], [DataOwner::Unknown(one), DataOwner::Unknown(other)] if one != other)
    );
    assert_eq!(read_local_owner(&data, None), without_wal);
    let first = "0000000000000000-0000000000000000.wal";
    std::fs::write(wal.join(first), ours()).unwrap();
    let known = DataOwner::Member { member: MemberId(0x1234), cluster: ClusterId(u64::MAX) };
    assert_eq!(read_local_owner(&data, None), known);
    let apart = home.path().join("wal");
    std::fs::rename(&wal, &apart).unwrap();
    assert_eq!(read_local_owner(&data, Some(&apart)), known);
    std::fs::write(apart.join(first), "").unwrap();
    assert_eq!(read_local_owner(&data, Some(&apart)), without_id);
}

#[test]
fn archived_link_is_a_warning_about_the_wal_dir() {
    let warning = symlink_warning("/data/member/wal", "root@10.0.0.1");
    assert_eq!(etcdsh_base::test_errors::extract_data(&warning), "/data/member/wal root@10.0.0.1");
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn late_move_leaves_a_new_directory_alone() {
    use std::os::unix::fs::MetadataExt;
    let home = tempfile::tempdir().unwrap();
    let at = |name: &str| home.path().join(name).to_string_lossy().into_owned();
    let member = at("member");
    let aside = at("aside");
    let late = at("late");
    let machine = HostMachine::for_test(&CallerDirs::from_env(home.path().to_owned(), |_| None), None);
    std::fs::create_dir(&member).unwrap();
    let inode = std::fs::metadata(&member).unwrap().ino().to_string();
    let part = at("part");
    std::fs::create_dir_all(at("part/new")).unwrap();
    machine.run_action(&move_command(&member, &inode, &aside, Some(&part))).await.unwrap();
    assert!(std::fs::exists(&aside).unwrap() && std::fs::exists(at("member/new")).unwrap());
    std::fs::create_dir(&part).unwrap();
    machine.run_action(&move_command(&member, &inode, &late, Some(&part))).await.unwrap();
    assert!(std::fs::exists(at("member/new")).unwrap() && std::fs::exists(&part).unwrap());
    assert!(!std::fs::exists(&late).unwrap());
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn leftovers_behind_a_symbolic_link_are_deleted() {
    let home = tempfile::tempdir().unwrap();
    let disk = home.path().join("disk");
    let link = home.path().join("link");
    for name in [".member.etcdsh-0123456789abcdef/snap", "member"] {
        std::fs::create_dir_all(disk.join(name)).unwrap();
    }
    std::os::unix::fs::symlink(&disk, &link).unwrap();
    let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
    let ctx = CallerContext::new(&dirs, &|_| {}, &tokio_util::sync::CancellationToken::new());
    let dirs = MemberDirs {
        machine: HostMachine::for_test(&dirs, None),
        data: link.display().to_string(),
        wal: None,
        inside: None,
        archives: None,
    };
    dirs.stage_data(&ctx, None, &disk).await.unwrap().delete_staged().await;
    let left: Vec<_> = std::fs::read_dir(&disk).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left, ["member"]);
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn unreachable_host_is_not_an_existing_path() {
    let home = tempfile::tempdir().unwrap();
    let ssh = home.path().join("ssh");
    write_program(&ssh, "#!/bin/sh\nexit 255\n");
    let mut dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
    dirs.programs = vec![home.path().to_owned()];
    let machine = HostMachine::for_test(&dirs, Some("member.test"));
    let copied = StagedData { machine, parts: vec![("/part".to_owned(), "/data/member".to_owned())] };
    let error = copied.move_into_place().await.unwrap_err();
    assert!(matches!(error, HostError::Unreachable { .. }), "{error}");
}

#[test]
fn progress_is_throttled() {
    for (every, expected) in [(Duration::from_secs(3600), vec![1]), (Duration::ZERO, vec![1, 2, 3])] {
        let reports = std::cell::RefCell::new(Vec::new());
        let moved = throttle(every, |bytes| reports.borrow_mut().push(bytes));
        (1..=3).for_each(moved);
        assert_eq!(reports.into_inner(), expected);
    }
}
