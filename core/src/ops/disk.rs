//! The operation `disk test`.

mod test_file;

use etcdsh_base::concurrent::spawn_blocking;
use etcdsh_base::wait::{await_response, sleep};

use self::test_file::{DiskTestFile, MAX_WRITES, WRITE_SIZE};
use super::prelude::*;
use super::usage::to_signed;

/// The 99th percentile below which etcd's documentation calls a disk fast enough.
const P99_LIMIT: Duration = Duration::from_millis(10);
/// etcd's default election timeout. One write that takes as long can cost a member its leadership.
const STALL: Duration = Duration::from_secs(1);
/// The shortest pause after a write beside a running member.
const MIN_PAUSE: Duration = Duration::from_millis(10);

args! {
    pub struct Args(
        /// Directory on the disk to test, such as etcd's data directory or its WAL directory.
        directory: PathBuf,
    ) {
        /// Time limit of the test, from 1s to 5min.
        duration: ElapsedTime = "10s",
    }
}

choice! {
    /// Whether a disk suits etcd.
    pub enum DiskVerdict {
        /// The 99th percentile is below 10 ms.
        FastEnough = "fast_enough",
        /// The 99th percentile is 10 ms or more, or a write took a second or more.
        TooSlow = "too_slow",
        /// The file system is in memory, so no disk was tested.
        InMemory = "in_memory",
    }
}

record! {
    /// The durations of synced writes to a disk.
    pub struct DiskTestReport {
        /// Directory that was tested.
        directory: PathBuf,
        /// Whether the disk suits etcd.
        #[role(Verdict)]
        verdict: DiskVerdict,
        /// Number of writes.
        writes: i64,
        /// Size of each write.
        size: ByteSize,
        /// Median duration of a write and its sync.
        p50: ElapsedTime,
        /// Duration that 99 % of the writes did not exceed.
        p99: ElapsedTime,
        /// Longest duration.
        longest: ElapsedTime,
        /// True if the test paused between writes, because a member may be running on the same file system.
        rate_limited: bool,
    }
}

pub(crate) struct DiskTest;

impl Operation for DiskTest {
    const SPEC: OperationSpec = OperationSpec {
        name: "disk test",
        summary: "Test whether a disk of this host is fast enough for etcd.",
        details: "The command writes 2,300 bytes at a time and syncs each write, as etcd does with its WAL. The disk \
                  is fast enough if 99 % of the writes take less than 10 ms, and none takes a second. No cluster is \
                  needed.\n\n\
                  The test ends after `--duration` or 22 MB, and leaves no file. If the disk is nearly full, the test \
                  does not start.\n\n\
                  If a member is running on the same file system, the test writes at most 100 times per second, and \
                  leaves the disk alone at least half of the time.",
        search: &[
            "fio",
            "fsync",
            "fdatasync",
            "benchmark",
            "latency",
            "perf",
            "storage",
            "slow",
            "speed",
            "iops",
            "ssd",
        ],
        capability: Capability::Files,
        target: OperationTarget::Nothing,
        value_names: &[("directory", "DIR")],
        examples: &[
            example!("Test the disk of a data directory", directory = "/var/lib/etcd"),
            example!("Test for up to a minute", directory = "/var/lib/etcd", duration = "1min"),
        ],
        ..READS
    };
    type Args = Args;
    type Report = DiskTestReport;

    async fn run(ctx: &CallContext<'_>, Args { directory, duration }: Args) -> Result<DiskTestReport> {
        let duration = duration.to_duration();
        if !(Duration::from_secs(1)..=Duration::from_secs(300)).contains(&duration) {
            return Err(BadArgument::invalid("duration", "is out of range", "use 1s to 5min").into());
        }

        let path = directory.clone();
        let file = spawn_blocking(move || DiskTestFile::create(&path)).await??;
        let file = Arc::new(file);

        let mut times = await_response(ctx, "the test ends", "writing", time_writes(&file, duration)).await?;
        times.sort_unstable();

        Ok(DiskTestReport {
            directory,
            verdict: if file.is_in_memory { DiskVerdict::InMemory } else { choose_verdict(&times) },
            writes: to_signed(times.len() as u64),
            size: ByteSize::new(WRITE_SIZE as u64),
            p50: find_percentile(&times, 50).into(),
            p99: find_percentile(&times, 99).into(),
            longest: find_percentile(&times, 100).into(),
            rate_limited: file.is_beside_member,
        })
    }

    fn build_screen(report: &DiskTestReport, _cluster: &str) -> Option<ResultScreen> {
        let mut lines = vec![format!(
            "{} of {}: p50 {}, p99 {}, longest {}.",
            format_count(report.writes, "synced write"),
            report.size,
            report.p50.to_words(),
            report.p99.to_words(),
            report.longest.to_words()
        )];
        if report.rate_limited {
            lines.push("The rate was limited, because a member may be running on this file system.".to_owned());
        }

        let next = suggest_next_step(report.verdict).map(str::to_owned);
        Some(ResultScreen::new(describe_verdict(report)).with_lines(lines).with_next(next))
    }
}

/// Writes until the time or the size is used up, and returns the duration of each write.
async fn time_writes(file: &Arc<DiskTestFile>, duration: Duration) -> Result<Vec<Duration>> {
    let start = Instant::now();
    let time_left = || duration.saturating_sub(start.elapsed());

    let mut times = Vec::new();
    loop {
        let shared = Arc::clone(file);
        let write = spawn_blocking(move || shared.time_write());

        // A write that hangs counts with the time that it has taken so far.
        let patience = time_left() + STALL;
        let took = match tokio::time::timeout(patience, write).await {
            Ok(finished) => finished??,
            Err(_) => patience,
        };
        times.push(took);

        if file.is_beside_member {
            sleep(took.max(MIN_PAUSE).min(time_left())).await;
        }
        if times.len() == MAX_WRITES || time_left().is_zero() {
            return Ok(times);
        }
    }
}

/// Returns the shortest time that this percentage of the sorted times does not exceed.
fn find_percentile(sorted: &[Duration], percent: usize) -> Duration {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or_default()
}

fn choose_verdict(sorted: &[Duration]) -> DiskVerdict {
    if find_percentile(sorted, 99) < P99_LIMIT && find_percentile(sorted, 100) < STALL {
        DiskVerdict::FastEnough
    } else {
        DiskVerdict::TooSlow
    }
}

fn describe_verdict(report: &DiskTestReport) -> String {
    let directory = escape_word(&report.directory.to_string_lossy());
    let limit = ElapsedTime::from(P99_LIMIT).to_words();

    match report.verdict {
        DiskVerdict::FastEnough => format!("{directory} is fast enough for etcd: its p99 is below {limit}."),
        DiskVerdict::TooSlow if report.p99.to_duration() < P99_LIMIT => {
            format!("{directory} is too slow for etcd: a write stalled long enough to cause an election.")
        }
        DiskVerdict::TooSlow => format!("{directory} is too slow for etcd: its p99 has to be below {limit}."),
        DiskVerdict::InMemory => {
            format!("{directory} is in memory, so no disk was tested; etcd would lose its data there at a reboot.")
        }
    }
}

fn suggest_next_step(verdict: DiskVerdict) -> Option<&'static str> {
    match verdict {
        DiskVerdict::FastEnough => None,
        DiskVerdict::TooSlow => Some("move other workloads off this disk, or give etcd an SSD of its own"),
        DiskVerdict::InMemory => Some("test a directory on the disk that etcd will use"),
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    /// Each case has a number of writes of 1 ms, and a number of slower ones with their duration in ms.
    #[rstest]
    #[case(990, 10, 900, DiskVerdict::FastEnough)]
    #[case(989, 11, 10, DiskVerdict::TooSlow)]
    #[case(0, 1000, 9, DiskVerdict::FastEnough)]
    #[case(999, 1, 1000, DiskVerdict::TooSlow)]
    #[case(0, 1, 50, DiskVerdict::TooSlow)]
    fn verdict_follows_the_percentile_and_stalls(
        #[case] fast: usize,
        #[case] slow: usize,
        #[case] millis: u64,
        #[case] expected: DiskVerdict,
    ) {
        let times = [vec![Duration::from_millis(1); fast], vec![Duration::from_millis(millis); slow]].concat();
        assert_eq!(choose_verdict(&times), expected);
    }
}
