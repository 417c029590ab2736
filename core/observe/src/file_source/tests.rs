//! Operations on files instead of a cluster.

use etcdsh_base::test_errors::{extract_data, summarize_errors};
use etcdsh_storage::fixtures::{database_applied_to, member_data_dir};

use super::*;

#[test]
fn skipped_corruption_is_a_warning_about_the_file() {
    assert_eq!(extract_data(&describe_skipped("/b.db".as_ref())), "/b.db `snapshot verify`");
}

#[test]
fn database_is_found_in_data_dir() {
    let directory = tempfile::tempdir().unwrap();
    let error = summarize_errors([find_database(directory.path()).unwrap_err()]);
    insta::assert_snapshot!(error.replace(&directory.path().display().to_string(), "/DIR"), @"
    no_database: /DIR
      help: member/snap/db
    ");
    let db = directory.path().join("member/snap/db");
    std::fs::create_dir_all(db.parent().unwrap()).unwrap();
    std::fs::write(&db, b"").unwrap();
    let found = [directory.path(), &directory.path().join("member"), &db].map(|path| find_database(path).unwrap());
    assert_eq!(found, [db.clone(), db.clone(), db]);
    assert_eq!(find_database(Path::new("/no/such.db")).unwrap(), Path::new("/no/such.db"));
}

#[test]
fn unreadable_data_dir_is_not_treated_as_empty() {
    let directory = tempfile::tempdir().unwrap();
    // Tests may run as root, who can read everything but cannot follow a link to itself.
    std::os::unix::fs::symlink("member", directory.path().join("member")).unwrap();
    assert_eq!(find_database(directory.path()).unwrap_err().code(), "file_unreadable");
}

#[test]
fn database_from_leader_is_used_like_in_etcd() {
    for (own, sent, is_read) in [(1, 3, true), (1, 5, false), (3, 3, false)] {
        let directory = member_data_dir(own);
        let db = directory.path().join("member/snap/db");
        let received = db.with_file_name(format!("{sent:016x}.snap.db"));
        std::fs::write(&received, database_applied_to(sent)).unwrap();
        let expected = if is_read { &received } else { &db };
        assert_eq!(
            [find_database(directory.path()).unwrap(), find_database(&db).unwrap()],
            [expected.clone(), expected.clone()]
        );
        assert!(find_wal(expected).is_some());
    }
}

#[test]
fn wal_of_a_members_own_database_is_found() {
    let directory = tempfile::tempdir().unwrap();
    let db = directory.path().join("member/snap/db");
    let copy = directory.path().join("member/snap/copy.db");
    std::fs::create_dir_all(db.parent().unwrap()).unwrap();
    std::fs::write(&db, b"").unwrap();
    std::fs::write(&copy, b"").unwrap();
    assert_eq!(find_wal(&db), None);
    let wal = directory.path().canonicalize().unwrap().join("member/wal");
    std::fs::create_dir(&wal).unwrap();
    assert_eq!((find_wal(&db), find_wal(&copy)), (Some(wal), None));
}
