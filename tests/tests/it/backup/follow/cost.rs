//! `backup follow` with many writes and many files. `cargo xtask bench` measures its data loss and its overhead.

use etcdsh_tests::load::LoadWriter;
use etcdsh_tests::{TestCluster, without_tls};

use super::*;
use crate::backup::bucket_faults::check_memory_until_exit;

/// Adds the files of a week, and of an hour that is not merged yet. A listing reads only their names.
fn add_files_of_a_week(directory: &Path) {
    let format = |second: i64| {
        etcdsh_core::units::format_rfc3339((1_700_000_000 + second) * 1_000_000_000)
            .replace(['-', ':'], "")
            .replace('Z', "000Z")
    };
    let mut second = 0;
    for number in 0..168 + 720 {
        let from = format(second);
        let next = number + 1;
        second += if number < 168 { 3600 } else { 5 };
        let stem = format!("changes/abc-1-{from}-{}-{number}-{next}-{number:016x}-{next:016x}-1", format(second));
        let base = [format!("{number}.db"), format!("changes/abc-1-{from}-{number}-1-{number}.db.base")];
        let base = base.into_iter().filter(|_| number % 24 == 0 && number <= 168);
        base.chain([format!("{stem}.pb.gz"), stem + ".json"])
            .for_each(|name| std::fs::write(directory.join(name), "x").unwrap());
    }
}

#[test]
#[ignore = "slow"]
fn busy_continuous_backup_needs_bounded_memory_and_survives_a_kill_under_load() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let server = S3Server::start();
    let setup =
        FollowSetup { cluster: &cluster, address: "s3://bucket/etcd".to_owned(), variables: server.variables() };
    let writer = LoadWriter::start(&cluster, 1_000);
    check_memory_until_exit(&mut setup.start(&["--duration", "30s"]).child, 0);

    let follower = setup.start(&[]);
    let stored = read_revision(&cluster);
    setup.wait_until_stored(&follower);
    drop(follower);
    writer.stop();
    let extract = |setup: &FollowSetup<'_>, name: &str| {
        let output = setup.run(&["backup", "extract", &setup.address, name]);
        assert!(output.status.success(), "{output:?}");
        let store = open_store(&cluster.home().join(name), Default::default()).unwrap();
        let own = compute_hashkv(&store, None, None).unwrap();
        assert_eq!(own.hash, read_hash(&cluster, own.revision).hash, "{name}");
        own.revision
    };
    let revisions = [stored, extract(&setup.on_machine("other"), "bucket.db"), extract(&setup, "host.db")];
    assert!(revisions.is_sorted(), "{revisions:?}");

    add_files_of_a_week(&server.path_of(&setup.address));
    let line = setup.describe();
    assert!(line.contains("from 2023-11-14 22:13:20 to 2023-11-21 23:13:20 UTC, no gap"), "{line}");
}
