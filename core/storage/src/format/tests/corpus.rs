//! Runs every reader on every file of the fuzz corpus (`corpus/README.md`), as it is and with repaired checksums. Each
//! reader returns a result or an error with its location, without a panic and in a short time.

use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::fixtures::{FIRST, SECOND, corpus_files};
use crate::format::bolt::BoltError as Bolt;
use crate::format::diff::{DiffOptions, compare_stores};
use crate::format::hashkv::compute_hashkv;
use crate::format::leases::read_leases;
use crate::format::mvcc::RowError as Row;
use crate::format::prefix::KeyGrouping;
use crate::format::proto::{MessageWriter, read_fields};
use crate::format::snap::SnapFile;
use crate::format::storage_error::StorageFileError;
use crate::format::usage::measure_usage;
use crate::format::v2::V2Store;
use crate::format::view::{KeyQuery, read_key_history, read_keys};
use crate::format::wal;

/// The most CPU time of all readers for one file. They take milliseconds, but debug builds are slow.
const TIME_LIMIT: Duration = Duration::from_secs(60);

/// Returns the CPU time of this thread, which does not grow with the load of the host.
fn read_cpu_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().unwrap()
}

/// Runs `inspect` on each file, and checks the time that it takes.
fn for_each_file(inspect: impl Fn(&str, &[u8])) {
    for (name, bytes) in corpus_files() {
        let start = read_cpu_time();
        inspect(&name, &bytes);

        let took = read_cpu_time() - start;
        assert!(took < TIME_LIMIT, "{name} takes {took:?}");
    }
}

/// Checks that an error contains the file, and the location in it unless it concerns the whole file.
fn check_location<T>(name: &str, result: Result<T>) -> Option<T> {
    let problem = match result {
        Ok(found) => return Some(found),
        Err(problem) => problem,
    };
    let is_of_all = match problem.error_kind() {
        StorageErrorKind::Bolt(cause) => matches!(
            cause,
            Bolt::NoMeta { .. }
                | Bolt::Archive(_)
                | Bolt::BigEndian
                | Bolt::Truncated { .. }
                | Bolt::TooManyPages { .. }
                | Bolt::TooManyBuckets(_)
        ),
        StorageErrorKind::Row(cause) => {
            matches!(cause, Row::Compacted { .. } | Row::FutureRevision { .. } | Row::MissingRevisions { .. })
        }
        StorageErrorKind::Trailer(_)
        | StorageErrorKind::Snap(_)
        | StorageErrorKind::File(StorageFileError::KeyBucketMissing) => true,
        _ => false,
    };
    assert!(problem.file_location().file.is_some(), "{name}: {problem}");
    assert!(is_of_all || !problem.file_location().describe_position().is_empty(), "{name}: {problem}");
    None
}

/// Runs every reader of databases.
fn run_all_readers(name: &str, image: &BoltFile, other: &BoltFile) {
    let checked = check_file(image).unwrap();
    let is_wrong = |finding: &super::super::check::FileFinding| {
        finding.severity == Severity::Error && !matches!(finding.problem.error_kind(), StorageErrorKind::Trailer(_))
    };
    let is_valid = !checked.findings.iter().any(is_wrong);
    for finding in checked.findings {
        check_location::<()>(name, Err(finding.problem));
    }
    let at = KeyQuery { revision: Some(14), limit: Some(3), keys_only: true, ..KeyQuery::with_prefix(b"/") };
    let asked = DiffOptions { revision_a: Some(13), prefix: b"/a".to_vec(), ..DiffOptions::default() };
    let results = [
        read_snapshot_stats(image).map(drop),
        compute_hashkv(image, None, None).map(drop),
        compute_hashkv(image, Some(14), Some(9)).map(drop),
        measure_usage(image, KeyGrouping::default()).map(drop),
        read_leases(image, |_| true).map(drop),
        read_keys(image, KeyQuery::default(), |_| true).map(drop),
        read_keys(image, at, |_| true).map(drop),
        read_key_history(image, b"/a/k3", |_, _| true),
        compare_stores(image, other, &DiffOptions::default(), |_| true).map(drop),
        compare_stores(other, image, &DiffOptions::default(), |_| true).map(drop),
        compare_stores(image, image, &asked, |_| true).map(drop),
    ];
    for result in results {
        // A file without findings can be read. A requested revision can be missing nevertheless.
        let is_read =
            result.as_ref().err().is_none_or(|problem| matches!(problem.error_kind(), StorageErrorKind::Row(_)));
        assert!(is_read || !is_valid, "{name}: {result:?}");
        check_location(name, result);
    }
}

#[test]
fn corpus_does_not_break_database_readers() {
    let valid = write_temp_database(&sample_snapshot());
    let valid = BoltFile::open(&valid.path).unwrap();
    for_each_file(|name, bytes| {
        for bytes in [bytes.to_vec(), fixture::fix_checksums(bytes.to_vec())] {
            let file = write_temp_database(&bytes);
            let image = BoltFile::open_with_control(&file.path, Arc::new(ReadControl::new(true, false)));
            if let Some(image) = check_location(name, image) {
                run_all_readers(name, &image, &valid);
            }
        }
    });
}

#[test]
fn restore_of_a_valid_corpus_file_is_valid() {
    for_each_file(|name, bytes| {
        let file = write_temp_database(&fixture::fix_checksums(bytes.to_vec()));
        let Ok(image) = BoltFile::open_with_control(&file.path, Arc::new(ReadControl::new(true, false))) else {
            return;
        };
        let is_valid = check_file(&image).unwrap().is_valid();
        for rewrite in [false, true] {
            let dir = file.path.with_extension(if rewrite { "anew" } else { "copied" });
            let spec = crate::restore::RestoreSpec {
                rewrite,
                skip_hash_check: image.hash_offset().is_none(),
                bump_revision: Some(1000),
                mark_compacted: true,
                ..crate::fixtures::default_spec(&dir)
            };
            match crate::restore::restore_data_dir(&image, &spec) {
                Ok(restored) => {
                    let restored = check_file(&BoltFile::open(&restored.db).unwrap()).unwrap();
                    assert!(restored.is_valid() || !is_valid, "{name}: {:?}", restored.findings);
                }
                Err(_) => assert!(!dir.exists(), "{name}"),
            }
        }
    });
}

#[test]
fn corpus_does_not_break_wal_readers() {
    for_each_file(|name, bytes| {
        for (bytes, cut) in [(bytes.to_vec(), bytes.len() / 2), wal::tests::fix_checksums(bytes)] {
            let _ = wal::find_metadata(&bytes);
            let (first, second) = bytes.split_at(cut);
            for files in [&[(FIRST, &bytes[..])][..], &[(SECOND, &bytes)], &[(FIRST, first), (SECOND, second)]] {
                let directory = tempfile::tempdir().unwrap();
                files.iter().for_each(|(name, bytes)| std::fs::write(directory.path().join(name), bytes).unwrap());
                let summary = wal::summarize_wal(directory.path()).unwrap();
                check_location(name, summary.read_error.map_or(Ok(()), Err));
                let mut log = wal::WalReader::open(directory.path()).unwrap();
                while let Ok(Some(record)) = log.next_record() {
                    if let wal::RecordContent::Entry(entry) = record.item {
                        let _ = entry.decode_change();
                    }
                }
            }
        }
    });
}

#[test]
fn corpus_does_not_break_snap_readers() {
    let repaired = |bytes: &[u8]| {
        let data = read_fields(bytes).filter_map(|field| field.ok()?.as_bytes().ok()).last().unwrap_or_default();
        MessageWriter::default().with_number(1, u64::from(crc32c::crc32c(data))).with_bytes(2, data).into_bytes()
    };
    for_each_file(|name, bytes| {
        let _ = V2Store::parse(bytes);
        for bytes in [bytes.to_vec(), repaired(bytes)] {
            let file = write_temp_database(&bytes);
            if let Some(snap) = check_location(name, SnapFile::read(&file.path)) {
                assert_eq!(SnapFile::parse(&snap.to_bytes()).unwrap(), snap, "{name}");
                let _ = V2Store::parse(&snap.store);
            }
        }
    });
}
