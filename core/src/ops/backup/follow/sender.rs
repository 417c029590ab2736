//! Moves sealed segments from the local disk to the address, and keeps the head there up to date.

use std::io::Read;

use super::super::chain::ChainHead;
use super::spool::SpoolFolder;
use super::watcher::{FollowShared, RepeatedFailure};
use crate::context::CancelToken;
use crate::location::Location;
use crate::ops::prelude::*;
use crate::wait::sleep;

/// The interval in which the head is written.
const HEAD_INTERVAL: Duration = Duration::from_secs(3);
const SEND_PAUSE: Duration = Duration::from_millis(250);
/// The size up to which a file is held in memory.
pub(super) const SMALL_FILE: u64 = 5 << 20;

/// Sends all sealed segments in order, and deletes them here. The note follows the data, because it makes the segment count.
pub(super) async fn send_segments(spool: &SpoolFolder, folder: &Location) -> Result<()> {
    for name in spool.list_sealed()? {
        let files = [name.data_file(), name.note_file()];
        for file in &files {
            send_file(spool, folder, file).await?;
        }
        files.iter().try_for_each(|file| spool.remove_file(file))?;
    }
    Ok(())
}

async fn send_file(spool: &SpoolFolder, folder: &Location, name: &str) -> Result<()> {
    let file = std::fs::File::open(spool.path().join(name)).map_err(|source| spool.explain(source))?;
    let read_part = || {
        let mut part = Vec::new();
        (&file).take(SMALL_FILE).read_to_end(&mut part).map(|_| part).map_err(|source| spool.explain(source))
    };
    let mut part = read_part()?;
    if (part.len() as u64) < SMALL_FILE {
        return folder.replace(name, part).await;
    }
    // An earlier attempt may have sent it.
    let size = file.metadata().map_err(|source| spool.explain(source))?.len();
    if folder.find(name).await?.is_some_and(|stored| stored.size == size) {
        return Ok(());
    }
    let mut upload = folder.start_upload(name).await?;
    while !part.is_empty() {
        upload.write(&part).await?;
        part = read_part()?;
    }
    upload.finish().await.map(drop)
}

pub(super) struct SegmentSender {
    shared: Arc<FollowShared>,
    folder: Location,
    /// The last head of the follower that this one has replaced.
    replaced: Option<ChainHead>,
    head_sent: Option<Instant>,
}

impl SegmentSender {
    pub(super) fn new(shared: Arc<FollowShared>, folder: Location, replaced: Option<ChainHead>) -> Self {
        SegmentSender { shared, folder, replaced, head_sent: None }
    }

    /// Sends until it is stopped, or until another follower has taken over.
    pub(super) async fn send_until_stopped(mut self, stop: CancelToken) -> Self {
        let mut failure = RepeatedFailure::default();
        let work = async {
            loop {
                let is_due = self.head_sent.is_none_or(|sent| sent.elapsed() >= HEAD_INTERVAL);
                match self.send_round(is_due.then_some(false)).await {
                    Ok(false) => return,
                    Ok(true) if failure.clear() => self.shared.inform("the waiting changes were sent".to_owned()),
                    Ok(true) => {}
                    Err(error) => {
                        failure.report(&self.shared, "changes wait on this machine", &error);
                        sleep(SEND_PAUSE).await;
                    }
                }
                let unsent = self.shared.spool.list_sealed().unwrap_or_default();
                self.shared.lock_state().unsent = ByteSize::new(unsent.iter().map(|name| name.size).sum());
                sleep(SEND_PAUSE).await;
            }
        };
        stop.run_until_cancelled(work).await;
        self
    }

    /// Sends the rest, and marks the follower as stopped, so that another one can take over at once.
    pub(super) async fn send_last(mut self) -> Result<()> {
        self.send_round(Some(true)).await.map(drop)
    }

    /// Sends the sealed segments, and then the head if `stopped` has its value. Returns false if another follower has taken over.
    async fn send_round(&mut self, stopped: Option<bool>) -> Result<bool> {
        let spool = &self.shared.spool;
        // The head is read first, so that its segment is among those that are sent.
        let head = spool.find_head().zip(stopped).map(|(head, stopped)| ChainHead { stopped, ..head });
        send_segments(spool, &self.folder).await?;
        let Some(head) = head else { return Ok(true) };
        let name = ChainHead::format_file(head.id.cluster_id);
        let stored = ChainHead::read(&self.folder, &name).await?;
        if stored.as_ref().is_some_and(|stored| stored.follower != spool.follower) && stored != self.replaced {
            return Ok(false);
        }
        let text = serde_json::to_string(&head).map_err(Error::internal)? + "\n";
        self.folder.replace(&name, text.into_bytes()).await?;
        self.head_sent = Some(Instant::now());
        Ok(true)
    }
}
