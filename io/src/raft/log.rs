//! Stores the Raft log and vote on disk, through the writer of the first stripe.
//!
//! The unpurged log is short (see `type_config`), so it is also kept in memory and read from there.
//! The writer processes jobs in order, which gives the write ordering that Raft requires.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use sprawl_core::ids::ChangeIndex;
use sprawl_core::testing::raft_model::RaftEvent;
use sprawl_core::zoo::is_planted;
use tokio::sync::oneshot;

use super::events::{EventReporter, of_log};
use super::stored;
use super::stored::StoredState;
use super::type_config::{Entry, LogId, TypeConfig, Vote};
use crate::storage::{Cell, MetadataWrite};
use crate::writer::{Job, WriterHandle};

/// The Raft log store. Clones share the state.
#[derive(Clone)]
pub(super) struct LogStore {
    state: Arc<Mutex<CachedLog>>,
    writer: MetadataWriter,
    events: EventReporter,
}

struct CachedLog {
    vote: Option<Vote>,
    committed: Option<LogId>,
    /// Whether `committed` has been submitted to the disk writer. It needs no write of its own, and
    /// is stored with the next append.
    committed_is_stored: bool,
    purged: Option<LogId>,
    log: BTreeMap<u64, Entry>,
}

/// Submits metadata writes to the node's writer.
#[derive(Clone)]
pub(super) struct MetadataWriter(WriterHandle);

impl MetadataWriter {
    pub(super) fn new(writer: WriterHandle) -> Self {
        Self(writer)
    }

    /// Submits writes. `done` is called once they are durable, and never if the disk fails.
    pub(super) async fn write(
        &self,
        metadata: Vec<MetadataWrite>,
        done: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let job = Job::metadata(metadata, Box::new(done));
        if self.0.submit(0, job).await { Ok(()) } else { Err(writer_stopped()) }
    }

    /// Submits writes, and waits until they are durable.
    pub(super) async fn sync(&self, metadata: Vec<MetadataWrite>) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        let done = move || {
            // The caller may have stopped waiting.
            let _ = sender.send(());
        };
        self.write(metadata, done).await?;
        receiver.await.map_err(|_| writer_stopped())
    }
}

/// The error for a writer that has stopped, after a disk failure or during shutdown.
fn writer_stopped() -> io::Error {
    io::Error::other("the disk writer has stopped")
}

impl LogStore {
    pub(super) fn new(
        stored: &mut StoredState,
        writer: MetadataWriter,
        events: EventReporter,
    ) -> Self {
        let state = CachedLog {
            vote: stored.vote.take(),
            committed: stored.committed,
            committed_is_stored: true,
            purged: stored.purged,
            log: std::mem::take(&mut stored.log),
        };
        Self { state: Arc::new(Mutex::new(state)), writer, events }
    }

    fn lock(&self) -> MutexGuard<'_, CachedLog> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CachedLog {
    /// Returns the write for the commit index, if it has not been submitted yet.
    fn take_committed(&mut self) -> Option<MetadataWrite> {
        if std::mem::replace(&mut self.committed_is_stored, true) {
            return None;
        }
        self.committed.map(|committed| stored::write_cell(Cell::Committed, &committed))
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        Ok(self.lock().log.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.lock();
        let last = state.log.last_key_value().map(|(_, entry)| entry.log_id);
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: last.or(state.purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.events.on_save_vote(vote);
        let stored = vec![stored::write_cell(Cell::Vote, vote)];
        match is_planted("vote-answered-early") {
            true => self.writer.write(stored, || {}).await?,
            false => self.writer.sync(stored).await?,
        }
        self.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        {
            let mut state = self.lock();
            state.committed = committed;
            state.committed_is_stored = false;
        }
        if let Some(committed) = committed {
            self.events.emit(|| RaftEvent::Committed(of_log(committed)));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        self.events.on_appended(&entries);
        let mut metadata = Vec::new();
        {
            let mut state = self.lock();
            metadata.extend(state.take_committed());
            for entry in entries {
                metadata.push(stored::write_entry(&entry));
                state.log.insert(entry.log_id.index, entry);
            }
        }
        if is_planted("append-answered-early") {
            flushed.io_completed(Ok(()));
            return self.writer.write(metadata, || {}).await;
        }
        self.writer.write(metadata, move || flushed.io_completed(Ok(()))).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |last| last.index + 1);
        {
            let mut state = self.lock();
            if let Some(committed) = state.committed.filter(|committed| committed.index >= from) {
                let why = "the cluster's metadata log conflicts with entries committed on this \
                     node; start with an empty data directory";
                tracing::error!(from, committed = committed.index, why);
                return Err(io::Error::other(why));
            }
            state.log.split_off(&from);
        }
        self.events.emit(|| RaftEvent::Truncated { from: from + 1 });
        self.writer.write(vec![MetadataWrite::Truncate(ChangeIndex(from))], || {}).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let below = upto.index + 1;
        {
            let mut state = self.lock();
            state.log = state.log.split_off(&below);
            state.purged = state.purged.max(Some(upto));
        }
        self.events.emit(|| RaftEvent::Purged { upto: of_log(upto).index });
        let purged = stored::write_cell(Cell::Purged, &upto);
        self.writer.write(vec![purged, MetadataWrite::Purge(ChangeIndex(below))], || {}).await
    }
}
