//! Passes the events of a simulated cluster to the real recorder, as `follow/watch.rs` does for a real one.

use futures_util::FutureExt;

use super::cluster::{ModelEvent, SharedSite};
use crate::follow::continuity::{begin_chain, compare_events, find_restore};
use crate::follow::recorder::ChangeRecorder;
use crate::identity::LiveHistory;
use crate::log::proof::RevisionProbe;
use crate::log::sealed::ChainId;
use crate::log::spool::SegmentSpool;
use crate::prelude::*;

pub(super) struct ModelWatch {
    site: SharedSite,
    spool: Arc<SegmentSpool>,
    /// The recorder, with the store that it is connected to.
    connection: Option<(ChangeRecorder, usize)>,
    pub(super) chain: Option<ChainId>,
    pub(super) confirmed: Option<UtcTimestamp>,
}

impl ModelWatch {
    pub(super) fn new(site: &SharedSite, spool: &Arc<SegmentSpool>) -> Self {
        ModelWatch { site: site.clone(), spool: Arc::clone(spool), connection: None, chain: None, confirmed: None }
    }

    fn probe(&self, now: UtcTimestamp) -> RevisionProbe {
        RevisionProbe { time: UtcTimestamp(now.0 - MILLISECOND), revision: self.site.lock().revision() }
    }

    /// Continues the chain of the spool, or begins a new one. Hashes are not compared, as on a host without a private
    /// key.
    async fn connect(&mut self, now: UtcTimestamp) -> Result<ChangeRecorder> {
        let live = self.site.connect();
        let probe = self.probe(now);
        if let Some(position) = self.spool.recover()? {
            if find_restore(&position, live.cluster_id(), probe.revision).is_none()
                && compare_events(&live, &position, false).await?.is_ok()
            {
                return ChangeRecorder::start(&self.spool, position);
            }
            self.spool.remove_position()?;
            self.confirmed = None;
        }
        ChangeRecorder::start(&self.spool, begin_chain(&self.spool, &live, probe).await?)
    }

    pub(super) fn disconnect(&mut self, now: UtcTimestamp) {
        self.connection.take().into_iter().for_each(|(mut recorder, _)| recorder.flush(now).unwrap());
    }

    /// Receives the events that are older than the lag, and probes the cluster.
    pub(super) fn record_events(&mut self, keys: &[String], lag: i64, now: UtcTimestamp) {
        let probe = self.probe(now);
        let life = self.site.lock().life();
        let is_broken = |(recorder, known): &(ChangeRecorder, usize)| {
            *known != life || self.site.lock().has_compacted(Revision(recorder.revision.0 + 1))
        };
        if self.connection.as_ref().is_none_or(is_broken) {
            self.disconnect(now);
            self.connection = Some((self.connect(now).now_or_never().unwrap().unwrap(), life));
        }
        let ((recorder, _), mut site) = (self.connection.as_mut().unwrap(), self.site.lock());
        recorder.set_recipients(keys).unwrap();
        while let [fragment @ .., last] = &*site.list_events(recorder.revision.0 + 1, UtcTimestamp(now.0 - lag)) {
            assert!(recorder.add_batch(fragment.iter().map(ModelEvent::to_change), false, now).unwrap().is_none());
            assert!(recorder.add_batch(std::iter::once(last.to_change()), true, now).unwrap().is_none());
            site.mark_received(recorder.revision.0, recorder.last_time());
        }
        recorder.add_probe(probe);
        if recorder.is_save_due(now) {
            recorder.save(now).unwrap();
            self.confirmed = recorder.confirmed;
        }
        self.chain = Some(recorder.sealed.id);
    }
}
