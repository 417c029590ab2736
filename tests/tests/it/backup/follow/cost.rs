//! Measures what a follower loses and costs. It needs a quiet machine and a release build.

use std::time::{Duration, Instant};

use etcdsh_core::units::UtcTimestamp;

use super::proof::find_watched;
use super::*;

/// Puts keys through the leader at a rate, while `meanwhile` runs. Returns the time and revision of each answer, and its duration.
fn write_at_rate(
    cluster: &TestCluster,
    (per_second, seconds): (u32, u32),
    meanwhile: impl FnOnce(),
) -> Vec<(i64, i64, Duration)> {
    let url = cluster.member(&cluster.wait_for_leader()).client_url().to_owned();
    let write = || {
        shared_runner().block_on(async {
            let (client, start) = (etcd_client::Client::connect([url], None).await.unwrap(), Instant::now());
            let mut puts = tokio::task::JoinSet::new();
            for number in 0..per_second * seconds {
                tokio::time::sleep_until((start + Duration::from_secs(1) * number / per_second).into()).await;
                let mut client = client.kv_client();
                puts.spawn(async move {
                    let sent = Instant::now();
                    let answer = client.put(format!("load/{}", number % 5_000), [b'v'; 256], None).await.unwrap();
                    (UtcTimestamp::now().0, answer.header().unwrap().revision(), sent.elapsed())
                });
            }
            puts.join_all().await
        })
    };
    std::thread::scope(|scope| {
        let writer = scope.spawn(write);
        meanwhile();
        writer.join().unwrap()
    })
}

fn read_cpu_ticks(cluster: &TestCluster, member: &str) -> u32 {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", cluster.member(member).to_row().unwrap().pid.unwrap()));
    stat.unwrap()
        .rsplit(") ")
        .next()
        .unwrap()
        .split(' ')
        .skip(11)
        .take(2)
        .map(|ticks| ticks.parse::<u32>().unwrap())
        .sum()
}

/// Returns the median and the 99th percentile.
fn summarize_waits(writes: &[(i64, i64, Duration)]) -> [Duration; 2] {
    let mut waits: Vec<Duration> = writes.iter().map(|write| write.2).collect();
    waits.sort();
    [waits[waits.len() / 2], waits[waits.len() * 99 / 100]]
}

/// Adds the files of a week and of an hour that is not joined yet, and lists them. A listing reads only their names.
fn time_listing_of_a_week(setup: &FollowSetup<'_>, directory: &Path) -> Duration {
    let format = |second: i64| {
        etcdsh_core::units::format_rfc3339((1_700_000_000 + second) * 1_000_000_000)
            .replace(['-', ':'], "")
            .replace('Z', "000Z")
    };
    let mut second = 0;
    for number in 0..168 + 720 {
        let (from, next) = (format(second), number + 1);
        second += if number < 168 { 3600 } else { 5 };
        let stem = format!("changes/abc-1-{from}-{}-{number}-{next}-{number:016x}-{next:016x}-1", format(second));
        let base = [format!("{number}.db"), format!("changes/abc-1-{from}-{number}-1-{number}.db.base")];
        let base = base.into_iter().filter(|_| number % 24 == 0 && number <= 168);
        base.chain([format!("{stem}.pb.gz"), stem + ".json"])
            .for_each(|name| std::fs::write(directory.join(name), "x").unwrap());
    }
    let (start, line) = (Instant::now(), setup.describe());
    assert!(line.contains("from 2023-11-14 22:13:20 to 2023-11-21 23:13:20 UTC, no gap"), "{line}");
    start.elapsed()
}

#[test]
#[ignore = "it measures, and needs a quiet machine"]
fn loss_and_cost_of_a_follower_by_the_clock() {
    let (cluster, server) = (start_without_tls(3), S3Server::start());
    let setup =
        FollowSetup { cluster: &cluster, address: "s3://bucket/etcd".to_owned(), variables: server.variables() };
    let mut follower = setup.start(&[]);
    follower.wait_for("saved the base", 1);
    let watched = find_watched(&follower);
    let other = cluster.list_followers().into_iter().find(|name| *name != watched).unwrap();
    let read_ticks = || [&watched, &other].map(|member| f64::from(read_cpu_ticks(&cluster, member)));
    let before = read_ticks();
    write_at_rate(&cluster, (300, 20), || ());
    let after = read_ticks();
    let more_cpu = ((after[0] - before[0]) / (after[1] - before[1]) - 1.0) * 100.0;
    eprintln!("at 300 writes a second: {more_cpu:.1} % more CPU on the watched member");

    let (mut killed, mut memory) = (0, 0);
    let writes = write_at_rate(&cluster, (1_000, 20), || {
        // A segment is sealed every 6 seconds, so this is close to the worst moment.
        shared_runner().block_on(etcdsh_core::wait::sleep(Duration::from_millis(17_900)));
        let status = std::fs::read_to_string(format!("/proc/{}/status", follower.child.id())).unwrap();
        memory = status.split("VmHWM:").nth(1).unwrap().split_whitespace().next().unwrap().parse().unwrap();
        killed = UtcTimestamp::now().0;
        follower.child.kill().unwrap();
    });
    let find_loss = |setup: &FollowSetup<'_>, name: &str| {
        let file = cluster.home().join(name);
        let output = setup.run(&["backup", "extract", &setup.address, file.to_str().unwrap()]);
        assert!(output.status.success(), "{output:?}");
        let last = compute_hashkv(&open_store(&file, Default::default()).unwrap(), None, None).unwrap().revision;
        let first_lost = writes.iter().filter(|write| write.1 > last).map(|write| write.0).min().unwrap();
        Duration::from_nanos((killed - first_lost).try_into().unwrap_or(0))
    };
    let (in_store, on_machine) = (find_loss(&setup.on_machine("other"), "store.db"), find_loss(&setup, "machine.db"));
    eprintln!("at 1,000 writes a second: {on_machine:?} lost with the machine, {in_store:?} with only the store");
    eprintln!("peak memory of the follower: {} MB", memory / 1_000_u64);
    let listing = time_listing_of_a_week(&setup, &server.path_of(&setup.address));
    eprintln!("`backup list` of a week in the store: {listing:?}");
    assert!(listing < Duration::from_secs(2));
    assert!(on_machine <= Duration::from_secs(1) && in_store <= Duration::from_secs(10));
    assert!(more_cpu <= 15.0 && memory < 64_000);
}

/// The waits drift with the disk, so rounds with and without a follower take turns.
#[test]
#[ignore = "it measures, and needs a quiet machine"]
fn writers_wait_no_longer_with_a_follower_by_the_clock() {
    let (cluster, server) = (start_without_tls(3), S3Server::start());
    let setup =
        FollowSetup { cluster: &cluster, address: "s3://bucket/etcd".to_owned(), variables: server.variables() };
    let measure = |is_followed: bool| {
        let follower = is_followed.then(|| setup.start(&[]));
        follower.iter().for_each(|follower| setup.wait_until_stored(follower));
        run_command(&mut Command::new("sync"), "").unwrap();
        // The hash is compared after each start.
        shared_runner().block_on(etcdsh_core::wait::sleep(Duration::from_secs(3)));
        let waits = summarize_waits(&write_at_rate(&cluster, (300, 10), || ()));
        eprintln!("writers wait (median, 99 %), followed {is_followed}: {waits:.2?}");
        follower.map(RunningFollower::stop);
        waits[0].as_secs_f64()
    };
    let mut ratios: Vec<f64> = (0..7).map(|_| measure(true) / measure(false)).collect();
    ratios.sort_by(f64::total_cmp);
    eprintln!("ratios of the medians: {ratios:.2?}");
    assert!(ratios[3] < 1.15);
}
