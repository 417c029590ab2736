//! The hash of extracted files at random revisions, under load and faults. `--full` takes 1,000 revisions on each
//! version.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use etcd_client::{Client, DeleteOptions, PutOptions, Txn, TxnOp};
use etcdsh_core::random::random_number;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{ETCD_VERSIONS, TestCluster, is_full_run, run_on_versions, select_versions};

use super::*;

/// Makes one random change. Errors are expected, because members fail.
async fn change_keys(client: &mut Client, leases: &mut Vec<i64>) -> Result<(), etcd_client::Error> {
    let key = || format!("key/{}", random_number() % 200);
    let value = || vec![random_number().to_be_bytes()[7]; usize::try_from(random_number() % 300).unwrap()];
    let nest = |operation| TxnOp::txn(Txn::new().and_then([operation]));
    match random_number() % 10 {
        0 => leases.push(client.lease_grant(i64::try_from(random_number() % 20).unwrap() + 2, None).await?.id()),
        1 if leases.len() > 5 => client.lease_revoke(leases.remove(0)).await.map(drop)?,
        2 | 3 => {
            let options = leases.last().map(|lease| PutOptions::new().with_lease(*lease));
            client.put(key(), value(), options).await?;
        }
        4 => drop(client.delete(key(), Some(DeleteOptions::new().with_prefix())).await?),
        5 => {
            let puts = (0..5).map(|number| TxnOp::put(format!("{}/{number}", key()), value(), None));
            let twice = [nest(TxnOp::put("n", "", None)), nest(TxnOp::delete("n", None))];
            client.txn(Txn::new().and_then(puts.chain(twice).collect::<Vec<_>>())).await?;
        }
        _ => drop(client.put(key(), value(), None).await?),
    }
    Ok(())
}

/// Changes keys through one member until it is stopped, and counts the attempts that succeed.
fn write_until_stopped(url: &str, count: &AtomicU64, is_stopped: &AtomicBool) {
    let pause = Duration::from_millis(if is_full_run() { 5 } else { 40 });
    shared_runner().block_on(async {
        let mut client = Client::connect([url], None).await.unwrap();
        let mut leases = Vec::new();
        while !is_stopped.load(Ordering::Relaxed) {
            let changed = tokio::time::timeout(Duration::from_secs(2), change_keys(&mut client, &mut leases)).await;
            count.fetch_add(u64::from(matches!(changed, Ok(Ok(())))), Ordering::Relaxed);
            etcdsh_core::wait::sleep(pause).await;
        }
    });
}

/// Stops the writers, also if the test fails.
struct StopOnDrop<'s>(&'s AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn find_watched(follower: &RunningFollower) -> String {
    follower.wait_for("following ", 1);
    let log = follower.read_log();
    log.rsplit("following ").next().unwrap().split(' ').next().unwrap().to_owned()
}

/// Causes the fault of a round.
fn disturb(setup: &FollowSetup<'_>, round: usize, follower: &mut RunningFollower, wait_for_writes: &dyn Fn(u64)) {
    let cluster = setup.cluster;
    let watched = find_watched(follower);
    let watches = follower.read_log().matches("following ").count();
    match round % 5 {
        0 | 1 => {
            let member = if round.is_multiple_of(5) { watched } else { cluster.wait_for_leader() };
            cluster.kill(&[&member]);
            wait_for_writes(20);
            restart(cluster, &member);
        }
        2 => {
            follower.child.kill().and_then(|()| follower.child.wait()).unwrap();
            wait_for_writes(50);
            *follower = setup.start(FLAGS);
        }
        3 => {
            cluster.pause(&watched);
            follower.wait_for("following ", watches + 1);
            cluster.resume(&watched);
        }
        _ if round == 9 => {
            // A leader keeps 5,000 entries for a member that lags behind. The follower is suspended too, so that it
            // does not leave the member.
            kill_process(Pid::from_child(&follower.child), Signal::STOP).unwrap();
            cluster.pause(&watched);
            wait_for_writes(7500);
            cluster.resume(&watched);
            kill_process(Pid::from_child(&follower.child), Signal::CONT).unwrap();
            wait_until("the member has a raft snapshot", || {
                let log = std::fs::read_to_string(cluster.member(&watched).log_path()).unwrap();
                if log.contains("applied snapshot") || log.contains("finished applying incoming snapshot") {
                    Ok(())
                } else {
                    Err("it has none".to_owned())
                }
            });
        }
        _ => {}
    }
}

const FLAGS: &[&str] = &["--merge-every", "20s"];

#[test]
fn extracted_files_have_the_hash_of_the_cluster() {
    run_on_versions(select_versions("3.5", ETCD_VERSIONS), |version| {
        let flags = vec!["--snapshot-count=500".to_owned()];
        let cluster =
            TestCluster::start(version.version, SandboxOptions { tls: false, flags, ..SandboxOptions::default() });
        let setup = FollowSetup::for_dir(&cluster);
        let (rounds, samples) = if is_full_run() { (10, 100) } else { (4, 6) };
        let mut follower = setup.start(FLAGS);
        follower.wait_for("saved the base", 1);
        let count = AtomicU64::new(0);
        let is_stopped = AtomicBool::new(false);
        let mut hashes = Vec::new();
        // The time limit applies to each write, because the rate depends on the host.
        let wait_for_writes = |more: u64| {
            let first = count.load(Ordering::Relaxed);
            for written in first..first + more {
                wait_until("another key is written", || {
                    (count.load(Ordering::Relaxed) > written).then_some(()).ok_or_else(|| format!("{written} so far"))
                });
            }
        };
        std::thread::scope(|scope| {
            let _stop = StopOnDrop(&is_stopped);
            for member in cluster.sandbox.members().unwrap() {
                let count = &count;
                let is_stopped = &is_stopped;
                scope.spawn(move || write_until_stopped(member.client_url(), count, is_stopped));
            }
            let mut compacted = 1;
            for round in 0..rounds {
                disturb(&setup, round, &mut follower, &wait_for_writes);
                wait_for_writes(samples * 4);
                let revision = read_revision(&cluster);
                let mut revisions = std::collections::BTreeSet::new();
                while (revisions.len() as u64) < samples {
                    revisions.insert(compacted + 1 + (random_number() >> 1).cast_signed() % (revision - compacted));
                }
                hashes.extend(revisions.into_iter().map(|revision| read_hash(&cluster, revision)));
                setup.wait_until_stored(&follower);
                cluster.run_etcdctl(&["compact", "--physical", &revision.to_string()]);
                compacted = revision;
                eprintln!("etcd {}: round {round} has ended at revision {revision}", version.version);
            }
        });
        let log = follower.stop();
        assert!(!log.contains("has a gap after revision"), "{log}");
        hashes.iter().for_each(|live| setup.check_hash(*live));
        eprintln!("etcd {}: {} hashes are equal, up to {:?}", cluster.tools.version, hashes.len(), hashes.last());
    });
}
