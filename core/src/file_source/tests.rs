//! Operations on files instead of a cluster.

use super::*;
use crate::blocking::OperationRunner;
use crate::caller_dirs::CallerDirs;
use crate::catalogue::CATALOGUE;
use crate::context::CancelToken;
use crate::data_source::DbFile;
use crate::format::bolt::fixture;
use crate::report::OperationOutput;
use crate::spec::OperationTarget;
use crate::tests::{extract_data, summarize_errors};
use crate::value::Value;
use etcdsh_storage::fixtures::write_temp_database;
use etcdsh_storage::fixtures::{FIRST, SECOND, two_wal_files};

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
fn progress_is_reported_before_the_first_rows() {
    let buckets = [("key", vec![])];
    let file = write_temp_database(&fixture::with_hash(fixture::database_file(&buckets)));
    let dirs = CallerDirs::from_env("/".into(), |_| None);
    let (sender, progress) = std::sync::mpsc::channel();
    let events = move |event: &OperationEvent| {
        if let OperationEvent::Progress { what, .. } = event {
            sender.send(what.clone()).unwrap();
        }
    };
    let ctx = CallContext::without_cluster(&dirs, &events, &CancelToken::new());
    // The first rows follow the first progress event.
    let work = move |_: &BoltFile, take: RowHandler<'_, crate::observe::hash::HashRow>| {
        assert_eq!(progress.recv().unwrap(), "reading test.db");
        take(Vec::new());
        Ok(())
    };
    assert!(OperationRunner::new().unwrap().block_on(stream_rows(&ctx, "db", &file.path, work)).is_ok());
}

#[test]
fn unreadable_data_dir_is_not_treated_as_empty() {
    let directory = tempfile::tempdir().unwrap();
    // Tests may run as root, who can read everything but cannot follow a link to itself.
    std::os::unix::fs::symlink("member", directory.path().join("member")).unwrap();
    assert_eq!(find_database(directory.path()).unwrap_err().code(), "file_unreadable");
}

/// Creates the data directory of a member whose WAL has three entries, of which the database has applied some.
fn member_data_dir(applied: u8) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let (snap, wal) = (directory.path().join("member/snap"), directory.path().join("member/wal"));
    std::fs::create_dir_all(&snap).unwrap();
    std::fs::create_dir(&wal).unwrap();
    std::fs::write(snap.join("db"), database_applied_to(applied)).unwrap();
    let (first, second, _) = two_wal_files();
    std::fs::write(wal.join(FIRST), first).unwrap();
    std::fs::write(wal.join(SECOND), second).unwrap();
    directory
}

fn database_applied_to(index: u8) -> Vec<u8> {
    let meta = vec![(b"consistent_index".to_vec(), vec![0, 0, 0, 0, 0, 0, 0, index])];
    fixture::database_file(&[("key", vec![]), ("meta", meta)])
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
fn unapplied_wal_entries_cause_one_warning() {
    let (killed, stopped) = (member_data_dir(2), member_data_dir(3));
    let run_and_collect_warnings = |name: &str, db: Option<&Path>, args: &[(&'static str, &Path)]| {
        let warnings = std::sync::Mutex::new(Vec::new());
        let events = |event: &OperationEvent| {
            if let OperationEvent::Warning { message } = event {
                warnings.lock().unwrap().push(message.clone());
            }
        };
        let dirs = CallerDirs::from_env("/".into(), |_| None);
        let mut ctx = CallContext::without_cluster(&dirs, &events, &CancelToken::new());
        ctx.file = db.map(|path| DbFile { path: path.to_owned(), skip_hash_check: false });
        let args = args.iter().map(|(name, path)| (*name, path.to_str().unwrap().into())).collect();
        OperationRunner::new().unwrap().block_on(crate::catalogue::find_entry(name).unwrap().run(&ctx, args)).unwrap();
        drop(ctx);
        warnings.into_inner().unwrap()
    };
    let (killed, stopped) = (killed.path(), stopped.path());
    let warnings = run_and_collect_warnings("alarm list", Some(killed), &[]);
    assert_eq!(warnings.len(), 1);
    // The directory, the number of missing requests, and the version of etcd that reports more.
    assert_eq!(extract_data(&warnings[0]), format!("{} 1 3.4", killed.display()));
    assert_eq!(run_and_collect_warnings("alarm list", Some(stopped), &[]).len(), 0);
    for name in ["snapshot diff", "snapshot diff keys"] {
        assert_eq!(run_and_collect_warnings(name, None, &[("a", killed), ("b", killed)]).len(), 2);
        assert_eq!(run_and_collect_warnings(name, None, &[("a", stopped), ("b", killed)]).len(), 1);
    }
    assert_eq!(run_and_collect_warnings("snapshot status", None, &[("file", killed)]).len(), 1);
    assert_eq!(run_and_collect_warnings("snapshot verify", None, &[("file", killed)]).len(), 0);
}

#[test]
fn wal_of_a_members_own_database_is_found() {
    let directory = tempfile::tempdir().unwrap();
    let (db, copy) = (directory.path().join("member/snap/db"), directory.path().join("member/snap/copy.db"));
    std::fs::create_dir_all(db.parent().unwrap()).unwrap();
    std::fs::write(&db, b"").unwrap();
    std::fs::write(&copy, b"").unwrap();
    assert_eq!(find_wal(&db), None);
    let wal = directory.path().canonicalize().unwrap().join("member/wal");
    std::fs::create_dir(&wal).unwrap();
    assert_eq!((find_wal(&db), find_wal(&copy)), (Some(wal), None));
}

/// Runs an operation without a cluster.
fn run_operation(name: &str, db: Option<(&Path, bool)>, args: &[(&'static str, Value)]) -> Result<Value> {
    let home = tempfile::tempdir().unwrap();
    let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
    let mut ctx = CallContext::without_cluster(&dirs, &|_| {}, &CancelToken::new());
    ctx.file = db.map(|(path, skip_hash_check)| DbFile { path: path.to_owned(), skip_hash_check });
    let args = args.iter().cloned().collect();
    match OperationRunner::new().unwrap().block_on(crate::catalogue::find_entry(name).unwrap().run(&ctx, args))? {
        OperationOutput::Value(value) => Ok(value),
        OperationOutput::Stream(_) => Ok(Value::Null),
    }
}

#[test]
fn database_without_key_bucket_is_refused_by_each_command() {
    let meta = vec![(b"consistent_index".to_vec(), vec![0, 0, 0, 0, 0, 0, 0, 2])];
    let (foreign, good) =
        (fixture::database_file(&[("meta", meta)]), fixture::database_file(&[("key", vec![]), ("meta", vec![])]));
    let [foreign, good] = [foreign, good].map(|bytes| write_temp_database(&fixture::with_hash(bytes)));
    let path = |path: &Path| Value::from(path.to_str().unwrap());
    let code = |answer: Result<Value>| answer.map_or_else(|error| error.code(), |_| "read");
    for skips in [false, true] {
        let on_file = CATALOGUE.iter().filter(|entry| entry.spec.target == OperationTarget::ClusterOrFile);
        for entry in on_file {
            // A word that is a key, a kind and a name.
            let required = entry.positional_params().filter(|param| param.required || param.name == "key");
            let args: Vec<_> = required.map(|param| (param.name, Value::from("pod"))).collect();
            let answer = run_operation(entry.spec.name, Some((&foreign.path, skips)), &args);
            assert_eq!(code(answer), "store_missing", "{}", entry.spec.name);
        }
        let skip = ("skip_hash_check", Value::Bool(skips));
        for name in ["snapshot restore", "snapshot restore plan"] {
            assert_eq!(
                code(run_operation(name, None, &[("file", path(&foreign.path)), skip.clone()])),
                "store_missing",
                "{name}"
            );
        }
    }
    for name in ["snapshot status", "snapshot drill"] {
        assert_eq!(code(run_operation(name, None, &[("file", path(&foreign.path))])), "store_missing", "{name}");
    }
    for name in ["snapshot diff", "snapshot diff keys"] {
        for (a, b) in [(&foreign, &good), (&good, &foreign)] {
            let answer = run_operation(name, None, &[("a", path(&a.path)), ("b", path(&b.path))]);
            assert_eq!(code(answer), "store_missing", "{name}");
        }
    }
    let verified = run_operation("snapshot verify", None, &[("file", path(&foreign.path))]).unwrap();
    let Value::Record(verified) = verified else { panic!("{verified:?}") };
    assert_eq!(verified.get("verdict"), Some(&Value::from("damaged")), "{verified:?}");
}

#[test]
fn usable_snapshot_in_directory_is_suggested() {
    let directory = tempfile::tempdir().unwrap();
    let (snap, backup) = (directory.path().join("member/snap"), directory.path().join("snapshot.db"));
    std::fs::create_dir_all(&snap).unwrap();
    let good = fixture::database_file(&[("key", vec![]), ("meta", vec![])]);
    std::fs::write(&backup, fixture::with_hash(good.clone())).unwrap();
    std::fs::write(directory.path().join("copy.db"), good).unwrap();
    let names_it = || {
        let error = run_operation("keys", Some((directory.path(), true)), &[]).unwrap_err();
        assert!(error.help().unwrap().ends_with(backup.to_str().unwrap()), "{error:?}");
        error.code()
    };
    assert_eq!(names_it(), "no_database");
    std::fs::write(snap.join("db"), fixture::database_file(&[("meta", vec![])])).unwrap();
    assert_eq!(names_it(), "store_missing");
    std::fs::write(snap.join("db"), "").unwrap();
    assert_eq!(names_it(), "not_a_database");
}
