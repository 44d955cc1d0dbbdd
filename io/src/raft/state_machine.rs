//! The Raft state machine: applies committed changes to core's metadata view, and builds and
//! installs snapshots.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use sprawl_core::cluster::metadata::{Change, View};
use sprawl_core::ids::ChangeIndex;
use sprawl_core::zoo::is_planted;
use tokio::sync::mpsc;

use super::events::EventReporter;
use super::log::MetadataWriter;
use super::runtime::run_blocking;
use super::stored;
use super::stored::{AppliedState, StoredSnapshot};
use super::type_config::{LogId, Members, Snapshot, SnapshotMeta, TypeConfig};
use crate::sync::watch::WatchSender;

/// A committed update of the metadata, passed to the control loop.
#[derive(Debug)]
pub(crate) enum Decision {
    /// A change, and the metadata after it.
    Change { index: ChangeIndex, change: Box<Change>, view: Arc<View> },
    /// A snapshot from the leader, installed because this node was too far behind.
    Installed(Arc<View>),
}

/// The Raft state machine. Clones share the state.
#[derive(Clone)]
pub(super) struct MetadataStateMachine {
    applied: Arc<Mutex<AppliedState>>,
    snapshot: Arc<Mutex<Option<StoredSnapshot>>>,
    /// Serializes snapshot writes. Held from the decision to store a snapshot until the snapshot is
    /// durable.
    snapshot_lock: Arc<tokio::sync::Mutex<()>>,
    /// Sends committed updates to the control loop. Its backlog is bounded by what the disk can
    /// commit while that loop is busy.
    decisions: mpsc::UnboundedSender<Decision>,
    writer: MetadataWriter,
    events: EventReporter,
    /// Whether Raft has shut down.
    is_closed: WatchSender<bool>,
}

impl MetadataStateMachine {
    pub(super) fn new(
        applied: AppliedState,
        snapshot: Option<StoredSnapshot>,
        decisions: mpsc::UnboundedSender<Decision>,
        writer: MetadataWriter,
        events: EventReporter,
    ) -> Self {
        let applied = Arc::new(Mutex::new(applied));
        let snapshot = Arc::new(Mutex::new(snapshot));
        Self {
            applied,
            snapshot,
            snapshot_lock: Arc::default(),
            decisions,
            writer,
            events,
            is_closed: WatchSender::new(false),
        }
    }

    /// Abandons a snapshot that is being built. Its task holds the disk writer open, and would
    /// delay the node's exit.
    pub(super) fn close(&self) {
        self.is_closed.set(true);
    }

    fn applied(&self) -> MutexGuard<'_, AppliedState> {
        self.applied.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn snapshot(&self) -> MutexGuard<'_, Option<StoredSnapshot>> {
        self.snapshot.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send_decision(&self, decision: Decision) {
        // The control loop stops only when the node does.
        let _ = self.decisions.send(decision);
    }

    /// Stores a snapshot, and makes it the current one once it is durable.
    ///
    /// Openraft builds snapshots in a separate task, and may install one meanwhile. The log may be
    /// purged up to the newer of the two immediately, so an older snapshot must never replace it.
    async fn store_snapshot(&self, snapshot: StoredSnapshot, is_installed: bool) -> io::Result<()> {
        let _one_at_a_time = self.snapshot_lock.lock().await;
        let is_behind =
            self.snapshot().as_ref().is_some_and(|current| current.is_newer_than(&snapshot));
        if is_behind && !is_planted("snapshot-replaced-by-older") {
            return Ok(());
        }
        if is_planted("snapshot-head-first") {
            let body = self.snapshot().as_ref().map(|current| current.view.clone());
            let view = body.unwrap_or_else(|| View::default().snapshot().into());
            let head = StoredSnapshot { meta: snapshot.meta.clone(), view };
            self.writer.sync(vec![stored::write_snapshot(&head)]).await?;
        }
        self.writer.sync(vec![stored::write_snapshot(&snapshot)]).await?;
        self.events.on_snapshot_stored(&snapshot, is_installed);
        *self.snapshot() = Some(snapshot);
        Ok(())
    }
}

impl RaftSnapshotBuilder<TypeConfig> for MetadataStateMachine {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let AppliedState { last, members, view } = self.applied().clone();
        let meta = SnapshotMeta { last_log_id: last, last_membership: members };
        let encode = async {
            let encoded = run_blocking(move || view.snapshot()).await?;
            #[cfg(madsim)]
            super::runtime::simulate_slow_work().await;
            io::Result::Ok(Bytes::from(encoded))
        };
        let mut is_closed = self.is_closed.subscribe();
        let view = tokio::select! {
            biased;
            view = encode => view?,
            _ = is_closed.wait_for(|is_closed| *is_closed) => {
                return Err(io::Error::other("the node is stopping"));
            }
        };
        self.store_snapshot(StoredSnapshot { meta: meta.clone(), view: view.clone() }, false)
            .await?;
        Ok(Snapshot { meta, snapshot: view })
    }
}

impl RaftStateMachine<TypeConfig> for MetadataStateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Members)> {
        let applied = self.applied();
        Ok((applied.last, applied.members.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let decision = {
                let mut applied = self.applied();
                let logged = applied.apply(&entry);
                self.events.on_applied(entry.log_id, &applied.view);
                logged.map(|logged| Decision::Change {
                    index: applied.view.version,
                    change: Box::new(logged.change.clone()),
                    view: Arc::new(applied.view.clone()),
                })
            };
            decision.into_iter().for_each(|decision| self.send_decision(decision));
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, view: Bytes) -> io::Result<()> {
        let bytes = view.clone();
        let restored =
            run_blocking(move || View::restore(&bytes)).await?.map_err(io::Error::other)?;
        self.store_snapshot(StoredSnapshot { meta: meta.clone(), view }, true).await?;
        if let Some(last) = meta.last_log_id {
            self.events.on_applied(last, &restored);
        }
        let installed = Arc::new(restored.clone());
        *self.applied() = AppliedState {
            last: meta.last_log_id,
            members: meta.last_membership.clone(),
            view: restored,
        };
        self.send_decision(Decision::Installed(installed));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let current = self.snapshot();
        Ok(current
            .as_ref()
            .map(|current| Snapshot { meta: current.meta.clone(), snapshot: current.view.clone() }))
    }
}
