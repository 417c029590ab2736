//! Operations on files instead of a cluster.

use std::path::Path;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::Result;
use etcdsh_base::event::OperationEvent;
use etcdsh_base::report::OperationOutput;
use etcdsh_base::test_errors::{extract_data, summarize_errors};
use etcdsh_base::value::Value;
use etcdsh_client::profile::SettingLayers;
use etcdsh_observe::call::context::{CallContext, CancelToken};
use etcdsh_observe::call::data_source::{DataSource, DbFile};
use etcdsh_observe::call::spec::OperationTarget;
use etcdsh_observe::file_source::{RowHandler, stream_rows};
use etcdsh_storage::fixtures::{member_data_dir, write_temp_database};
use etcdsh_storage::format::bolt::{BoltFile, fixture};

use crate::catalogue::CATALOGUE;
use crate::frontend::blocking::OperationRunner;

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
    let work = move |_: &BoltFile, take: RowHandler<'_, etcdsh_observe::hash::HashRow>| {
        assert_eq!(progress.recv().unwrap(), "reading test.db");
        take(Vec::new());
        Ok(())
    };
    assert!(OperationRunner::new().unwrap().block_on(stream_rows(&ctx, "db", &file.path, work)).is_ok());
}

#[test]
fn unapplied_wal_entries_cause_one_warning() {
    let killed = member_data_dir(2);
    let stopped = member_data_dir(3);
    let run_and_collect_warnings = |name: &str, db: Option<&Path>, args: &[(&'static str, &Path)]| {
        let warnings = parking_lot::Mutex::new(Vec::new());
        let events = |event: &OperationEvent| {
            if let OperationEvent::Warning { message } = event {
                warnings.lock().push(message.clone());
            }
        };
        let dirs = CallerDirs::from_env("/".into(), |_| None);
        let mut ctx = CallContext::without_cluster(&dirs, &events, &CancelToken::new());
        ctx.file = db.map(|path| DbFile { path: path.to_owned(), skip_hash_check: false });
        let args = args.iter().map(|(name, path)| (*name, path.to_str().unwrap().into())).collect();
        OperationRunner::new().unwrap().block_on(crate::catalogue::find_entry(name).unwrap().run(&ctx, args)).unwrap();
        drop(ctx);
        warnings.into_inner()
    };
    let killed = killed.path();
    let stopped = stopped.path();
    let warnings = run_and_collect_warnings("alarm list", Some(killed), &[]);
    assert_eq!(warnings.len(), 1);
    // The directory, the number of missing requests, and the command that applies them.
    assert_eq!(extract_data(&warnings[0]), format!("{} 1 `data-dir repair DATA_DIR`", killed.display()));
    assert_eq!(run_and_collect_warnings("alarm list", Some(stopped), &[]).len(), 0);
    for name in ["snapshot diff", "snapshot diff keys"] {
        assert_eq!(run_and_collect_warnings(name, None, &[("a", killed), ("b", killed)]).len(), 2);
        assert_eq!(run_and_collect_warnings(name, None, &[("a", stopped), ("b", killed)]).len(), 1);
    }
    assert_eq!(run_and_collect_warnings("snapshot status", None, &[("file", killed)]).len(), 1);
    assert_eq!(run_and_collect_warnings("snapshot verify", None, &[("file", killed)]).len(), 0);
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
    let foreign = fixture::database_file(&[("meta", meta)]);
    let good = fixture::database_file(&[("key", vec![]), ("meta", vec![])]);
    let [foreign, good] = [foreign, good].map(|bytes| write_temp_database(&fixture::with_hash(bytes)));
    let path = |path: &Path| Value::from(path.to_str().unwrap());
    let code = |answer: Result<Value>| answer.map_or_else(|error| error.code(), |_| "read");
    for skips in [false, true] {
        let on_file = CATALOGUE.iter().filter(|entry| entry.spec.target == OperationTarget::ClusterOrFile);
        for entry in on_file {
            // A word that is a key, a kind and a name.
            let required =
                entry.all_params().filter(|param| param.required || (param.positional && param.name == "key"));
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

fn resolved(flags: &[(&'static str, &str)]) -> Result<DataSource> {
    let value = |text: &str| if text == "true" { Value::Bool(true) } else { Value::from(text) };
    let flags = flags.iter().map(|(name, text)| (*name, value(text))).collect();
    let dirs = CallerDirs::from_env("/home/me".into(), |_| None);
    DataSource::from_layers(SettingLayers { flags, env: &|_| None, shell: None }, &dirs)
}

#[test]
fn file_replaces_the_cluster() {
    let file = |skip_hash_check| DataSource::File(DbFile { path: "/home/me/b.db".into(), skip_hash_check });
    assert_eq!(resolved(&[("db", "b.db")]).unwrap(), file(false));
    assert_eq!(resolved(&[("db", "b.db"), ("skip_hash_check", "true")]).unwrap(), file(true));
    assert!(matches!(resolved(&[("endpoints", "a:1")]).unwrap(), DataSource::Cluster(_)));
    let find = |name: &str| crate::catalogue::find_entry(name).unwrap().spec;
    let file = file(false);
    assert!(file.check_supported(&find("member list")).is_ok());
    let errors = [
        resolved(&[("db", "b.db"), ("endpoints", "a:1")]).map(drop).unwrap_err(),
        resolved(&[("db", "")]).map(drop).unwrap_err(),
        resolved(&[("skip_hash_check", "true"), ("endpoints", "a:1")]).map(drop).unwrap_err(),
        file.check_supported(&find("member remove")).unwrap_err(),
    ];
    insta::assert_snapshot!(summarize_errors(errors), @"
        invalid_argument (db):
          help: `--db`
        invalid_argument (db):
          help:
        invalid_argument (skip_hash_check): `--db`
          help: SHA-256 `--db`
        not_on_a_file (db): /home/me/b.db `member remove`
          help: `--endpoints` `--profile` `snapshot restore plan`
        ");
}

#[test]
fn usable_snapshot_in_directory_is_suggested() {
    let directory = tempfile::tempdir().unwrap();
    let snap = directory.path().join("member/snap");
    let backup = directory.path().join("snapshot.db");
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
