//! The requests that a continuous backup sends to a bucket in a month. Each interval is measured from a moment before
//! it begins, so a slow machine can only lower the result.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use etcdsh_tests::s3::{S3Proxy, S3Request, S3Server};
use etcdsh_tests::wait_until_within;

use super::fixtures::*;

const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);
/// The interval of maintenance passes in a bucket.
const PASS_INTERVAL: Duration = Duration::from_secs(300);

fn is_upload_to(request: &S3Request, directory: &str) -> bool {
    request.method == "PUT" && request.target.contains(&format!("/{directory}/"))
}

fn scale_to_month(requests: usize, period: Duration) -> u128 {
    requests as u128 * MONTH.as_millis() / period.as_millis()
}

/// Waits for a number of marker requests after the first one, and returns all requests from the first to before the
/// last.
fn wait_for_rounds(
    proxy: &S3Proxy,
    rounds: usize,
    is_marker: impl Fn(&S3Request) -> bool,
    mut work: impl FnMut(),
) -> Vec<S3Request> {
    wait_until_within(LONG_WAIT, "the requests were sent", || {
        work();
        let requests = proxy.requests();
        let markers: Vec<_> = (0..requests.len()).filter(|at| is_marker(&requests[*at])).collect();
        markers.get(rounds).map(|last| requests[markers[0]..*last].to_vec()).ok_or_else(|| format!("{requests:?}"))
    })
}

/// Returns the monthly requests for segments under steady writes, and for heartbeats without writes.
fn count_recording_requests() -> (u128, u128) {
    let member = SingleMember::start();
    let server = S3Server::start();
    let proxy = S3Proxy::start(&server);
    let host = BackupHost::for_bucket(&member, &server).with_variables(proxy.variables());
    let start = Instant::now();
    let _process = host.start_follow("");
    let uploads = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&uploads);
    proxy.set_rule(move |request| {
        recorded.lock().unwrap().extend(is_upload_to(request, "segments").then(Instant::now));
        None
    });
    let is_segment = |request: &S3Request| is_upload_to(request, "segments");
    let steady = wait_for_rounds(&proxy, 3, is_segment, || drop(member.run_etcdctl("put /k v")));
    // These are the requests for three of the four segments that were filled since the start.
    let steady = scale_to_month(steady.len(), (uploads.lock().unwrap()[3] - start) * 3 / 4);

    let idle = wait_until_within(LONG_WAIT, "two heartbeats were sent", || {
        let requests = proxy.requests();
        // The entry of the last segment comes first.
        let later = requests.rsplit(is_segment).next().unwrap().iter().skip(1);
        let heartbeats = later.clone().filter(|request| is_upload_to(request, "manifest")).count();
        if heartbeats >= 2 { Ok(later.count()) } else { Err(format!("{requests:?}")) }
    });
    (steady, scale_to_month(idle, uploads.lock().unwrap().last().unwrap().elapsed()))
}

/// Returns the monthly requests for maintenance passes. A short `--merge-every` makes them frequent.
fn count_pass_requests() -> u128 {
    const PASSES: usize = 4;
    let member = SingleMember::start();
    let server = S3Server::start();
    let proxy = S3Proxy::start(&server);
    let host = BackupHost::for_bucket(&member, &server).with_variables(proxy.variables());
    let process = host.start_follow("--merge-every 2s");
    member.put("/k", "v");
    process.wait_for("deleted merged segments", 1);
    proxy.clear();
    let requests =
        wait_for_rounds(&proxy, PASSES, |it| it.target.contains("list-type") && it.target.contains("merged"), || {});
    let count = requests.iter().filter(|request| !is_upload_to(request, "manifest")).count();
    scale_to_month(count.div_ceil(PASSES), PASS_INTERVAL)
}

#[test]
#[ignore = "slow"]
fn month_in_a_bucket_stays_within_the_request_bounds() {
    let ((steady, idle), passes) = std::thread::scope(|scope| {
        let passes = scope.spawn(count_pass_requests);
        (count_recording_requests(), passes.join().unwrap())
    });
    println!("requests per month: segments {steady}, heartbeats {idle}, passes {passes}");
    assert!(steady + passes <= 1_000_000 && idle + passes <= 300_000);
}
