//! Tests of what the model in `follow/model` does not reach.

#![expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]

mod entries;
mod legacy;
mod object_lock;
mod recent;

use etcdsh_base::caller_dirs::CallerDirs;

use super::manifest::{BaseSnapshot, BaseState};
use super::*;

const CLUSTER: ClusterId = ClusterId(0xabc);
const HISTORY: HistoryId = HistoryId(CLUSTER);
const START: i64 = 500_000 * HOUR;

fn at(seconds: i64) -> UtcTimestamp {
    UtcTimestamp(START + seconds * SECOND)
}

struct TestLocation {
    dirs: CallerDirs,
    repository: BackupRepository,
    home: tempfile::TempDir,
}

impl TestLocation {
    fn new() -> Self {
        let home = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
        let location = BackupLocation::parse(home.path());
        let files = Location::open(home.path(), None, &dirs).unwrap();
        TestLocation { dirs, repository: BackupRepository { location, files, clock: Arc::new(|| at(0)) }, home }
    }

    /// Returns a path in the directory of the change logs.
    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(LOG_DIR).join(name)
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        std::fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        std::fs::write(self.path(name), bytes).unwrap();
    }

    fn remove(&self, name: &str) {
        std::fs::remove_file(self.path(name)).unwrap();
    }

    fn write_base(&self, second: i64, revision: i64) -> BaseSnapshot {
        let file = format!("abc-{second}.db");
        std::fs::write(self.home.path().join(&file), "db").unwrap();
        BaseSnapshot { file, time: at(second), revision: Revision(revision), size: 2, state: BaseState::default() }
    }

    async fn read_log(&self) -> ChangeLog {
        let [log] = <[_; 1]>::try_from(self.repository.list_logs().await.unwrap().logs).ok().unwrap();
        log
    }

    /// Lists the seconds that can be restored.
    async fn list_spans(&self) -> Vec<(i64, i64)> {
        let spans = self.read_log().await.summarize(at(0)).spans.into_iter();
        spans.map(|(from, to)| ((from.0 - START) / SECOND, (to.0 - START) / SECOND)).collect()
    }
}

/// Returns a text as editors on Windows save it.
fn list_encodings(text: &str) -> [Vec<u8>; 3] {
    let marked = format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
    let encode = |to_bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(to_bytes).collect();
    [marked.clone().into_bytes(), encode(u16::to_le_bytes), encode(u16::to_be_bytes)]
}
