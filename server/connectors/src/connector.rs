//! The interface between a connector and the node that runs it.

use std::pin::Pin;

use bytes::Bytes;
use sprawl_core::streams::RowType;
use sprawl_core::tasks::connectors::{Gap, SourceTable};
use sprawl_schemas::Notations;

use crate::batch::{Rejection, SinkBatch, SinkMessage};
use crate::changes::Changes;
use crate::error::ConnectorError;
use crate::key_fields::KeyFields;

/// The future of a call to a [`Connector`].
pub type ConnectorFuture<'a, T> =
    Pin<Box<dyn Future<Output = Result<T, ConnectorError>> + Send + 'a>>;

/// A client of one outside system. A sink implements `write`, and a source `read` and `confirm`.
///
/// A connector stores nothing itself: the node replicates its progress, and may move it to another
/// node at any time. The node calls one method at a time, in these loops:
///
/// - **Sink:** `connect`, commit the offset range of the batch, `write`, commit its completion and
///   its dead letters.
/// - **Source:** `read` from the committed checkpoint, commit the messages and the new checkpoint
///   together, `confirm`.
///
/// After [`ConnectorError::Retryable`] the node waits, and starts the loop again with the same
/// connector and the same batch or checkpoint. Every call has its own timeouts. To cancel a call,
/// the node drops the future and the connector.
pub trait Connector: Send {
    /// Connects unless already connected, and disconnects other instances of this connector.
    ///
    /// The commit between `connect` and `write` fails on a node that has lost the connector, so
    /// that node cannot overwrite the newer rows of its successor.
    fn connect(&mut self) -> ConnectorFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Writes a batch, and returns the messages that the destination rejected permanently.
    ///
    /// After an error, any part of the batch may have been written. Writing a batch again must
    /// have the same effect as writing it once, or let the destination recognize the repeat.
    fn write<'a>(&'a mut self, _batch: &'a SinkBatch) -> ConnectorFuture<'a, Vec<Rejection>> {
        Box::pin(async { Err(ConnectorError::fatal("this connector is not a sink")) })
    }

    /// If the latest `write` failed for lack of rows that other batches may bring, returns how many
    /// messages it did write. The node may then write other partitions, and extend the batch.
    fn take_partial_write(&mut self) -> Option<usize> {
        None
    }

    /// Tells a sink the committed checkpoint, which it may store together with the next `write`.
    fn set_checkpoint(&mut self, _checkpoint: Bytes) {}

    /// Returns a small record of the latest `write`, if the destination can lose what that changed.
    /// A `write` that failed may have one too.
    fn take_receipt(&mut self) -> Option<Bytes> {
        None
    }

    /// Checks whether the destination still has the writes with these receipts, of which the oldest
    /// comes first. The node calls it after `connect`.
    fn audit<'a>(&'a mut self, _receipts: &'a [Bytes]) -> ConnectorFuture<'a, WriteAudit> {
        Box::pin(async { Ok(WriteAudit::Kept) })
    }

    /// Identifies the row that each message replaces or deletes, if it names one. The node calls
    /// it after `connect`, to find out whether a redriven message is outdated.
    fn row_keys<'a>(
        &'a mut self,
        messages: &'a [SinkMessage],
    ) -> ConnectorFuture<'a, Vec<Option<Bytes>>> {
        Box::pin(async move { Ok(messages.iter().map(|message| message.key.clone()).collect()) })
    }

    /// Tells a sink the typed columns that its topic has now. The node calls it before `write`.
    fn set_columns(&mut self, _columns: Option<RowType>) {}

    /// Tells a sink the notations that the topic's newest schema has for those columns.
    fn set_notations(&mut self, _notations: Notations) {}

    /// Tells a sink whether its rows come from a job or a source, whose tombstones may stand for
    /// changed keys.
    fn set_derived(&mut self, _is_derived: bool) {}

    /// Tells a sink which fields make up the message keys, if a job or a source defines them.
    fn set_key_fields(&mut self, _key: KeyFields) {}

    /// Returns whether a sink learns the meaning of keys from the messages that it sees. Before its
    /// first tombstone, the node then passes some of the topic's messages to [`Self::row_keys`].
    fn needs_key_samples(&self) -> bool {
        false
    }

    /// Tells a sink whether later messages may free the unique values that a row needs.
    fn set_passing_conflicts(&mut self, _can_pass: bool) {}

    /// Returns the messages after `checkpoint`, without waiting for new ones.
    ///
    /// The checkpoint must be a committed one, because the source may discard everything before
    /// it. It is empty at first.
    fn read<'a>(&'a mut self, _checkpoint: &'a [u8]) -> ConnectorFuture<'a, Changes> {
        Box::pin(async { Err(ConnectorError::fatal("this connector is not a source")) })
    }

    /// Tells a source the cluster's feature level, before `read` and `protect`. What it creates in
    /// the outside system must suit every node that may run it next.
    fn set_feature_level(&mut self, _level: u32) {}

    /// Lets a source continue past a gap, after which an operator has resumed it.
    fn accept_gap(&mut self, _: Gap) {}

    /// Describes each table of a source that exists, and changes nothing in the outside system.
    fn describe_tables(&mut self) -> ConnectorFuture<'_, Vec<Option<SourceTable>>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Lets the outside system discard what precedes a committed checkpoint. A missed call loses
    /// nothing.
    fn confirm<'a>(&'a mut self, _checkpoint: &'a [u8]) -> ConnectorFuture<'a, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Keeps what a source created in the outside system from harming that system. The node calls
    /// it periodically, on an instance of its own, while the source is not reading.
    ///
    /// Returns the size of the unread input in bytes, if it is known.
    fn protect(&mut self) -> ConnectorFuture<'_, Option<u64>> {
        Box::pin(async { Ok(None) })
    }

    /// Removes what the connector created in the outside system for its own use, such as a
    /// replication slot. The node calls it when the connector is deleted. It may be repeated.
    fn release(&mut self) -> ConnectorFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

/// What has become of a sink's earlier writes, for example after a failover of the destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteAudit {
    /// The destination has them all.
    Kept,
    /// The destination has them all, in a new history to which the receipts do not apply.
    Inherited,
    /// The write with this index is the first that is lost.
    Lost(usize),
    /// The write with this index is the first that may be lost. Repeating it does no harm.
    InDoubt(usize),
    /// The destination's last write came with this checkpoint, and later ones are lost.
    LostAfter(Bytes),
}

impl WriteAudit {
    /// Audits a destination that stores the growing id and the checkpoint of its `latest` write.
    /// `ids` has the id in each receipt, if that names one.
    #[must_use]
    pub fn by_latest_write(ids: &[Option<i64>], latest: i64, checkpoint: Bytes) -> Self {
        if ids.last().copied().flatten().is_none_or(|last| last <= latest) {
            return Self::Kept;
        }
        // The topic may no longer have the stored checkpoint's batch, so the next one is better.
        match ids.iter().position(|id| *id == Some(latest)) {
            Some(index) => Self::Lost(index + 1),
            None => Self::LostAfter(checkpoint),
        }
    }
}

/// The identity of a connector, which is the same on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectorIdentity {
    /// The connector's name.
    pub name: String,
    /// A random number chosen at creation. It distinguishes connectors of the same name, also in
    /// different clusters, in idempotency keys and in the names of objects and replication slots.
    pub id: u64,
}
