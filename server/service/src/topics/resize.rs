//! Growing a topic, and splitting and merging its key ranges.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use sprawl_core::cluster::access::Action;
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::topic::{RangeMove, Resize};
use sprawl_core::error::Refused;
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::connectors::SourceTable;
use sprawl_core::tasks::jobs::JobDefinition;
use tokio::time::{Instant, sleep};

use super::Topics;
use crate::authorization::Need;
use crate::{Caller, ServiceError};

/// The time for which a request waits for its moves. They continue after it.
const MOVE_WAIT_MAX: Duration = Duration::from_secs(5);
/// The interval between checks of pending moves.
const MOVE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The changes that this node has started, for clients or automatically.
#[derive(Debug, Default)]
pub struct ResizeCounters {
    /// Increases of a topic's number of partitions.
    pub growths: AtomicU64,
    /// Splits of a partition.
    pub splits: AtomicU64,
    /// Merges of partitions.
    pub merges: AtomicU64,
}

/// The result of a split or merge.
pub struct MoveOutcome {
    /// The key range that moves.
    pub range: RangeMove,
    /// Whether the keys are now routed to the receiver.
    pub is_done: bool,
    /// The number of partitions of the topic, including emptied ones.
    pub partitions: u32,
}

impl<'a> Topics<'a> {
    /// Moves the upper half of a partition's key range to an emptied or new partition.
    pub async fn split_partition(
        self,
        caller: &Caller,
        topic: &TopicName,
        partition: u32,
    ) -> Result<MoveOutcome, ServiceError> {
        self.service.access().authorize(caller, Need::Topics(Action::Manage, topic.as_str()))?;
        self.move_range(topic, Resize::Split { partition }).await
    }

    /// Moves a partition's whole key range to a neighbour.
    pub async fn merge_partition(
        self,
        caller: &Caller,
        topic: &TopicName,
        partition: u32,
        into: Option<u32>,
    ) -> Result<MoveOutcome, ServiceError> {
        self.service.access().authorize(caller, Need::Topics(Action::Manage, topic.as_str()))?;
        self.move_range(topic, Resize::Merge { partition, into }).await
    }

    /// Returns the counts since the node started.
    pub fn resize_counters(self) -> &'a ResizeCounters {
        self.resizes
    }

    /// Commits a resize to the metadata, and returns the moves that it has started.
    pub async fn start_resize(
        self,
        topic: &TopicName,
        resize: Resize,
    ) -> Result<Vec<RangeMove>, ServiceError> {
        crate::audit::check_resizable(topic)?;
        self.service.await_first_level().await;
        check_writer_follows_keys(&self.service.view(), topic)?;
        match self.service.control(ControlRequest::Resize { topic: topic.clone(), resize }).await {
            ControlResponse::Resized(moves) => {
                let counter = match resize {
                    Resize::Grow { .. } => &self.resizes.growths,
                    Resize::Split { .. } => &self.resizes.splits,
                    Resize::Merge { .. } => &self.resizes.merges,
                };
                counter.fetch_add(1, Ordering::Relaxed);
                tracing::info!(%topic, ?resize, moves = moves.len(), "resizing topic");
                Ok(moves)
            }
            ControlResponse::Refused(refused) => Err(refused.into()),
            ControlResponse::Unknown => Err(ServiceError::OutcomeUnknown(format!(
                "the request timed out and may or may not have taken effect; check the partitions \
                 of topic '{topic}' before sending it again"
            ))),
            ControlResponse::Done
            | ControlResponse::Subscribed { .. }
            | ControlResponse::Status(_) => panic!("wrong response type for a resize"),
        }
    }

    /// Waits up to [`MOVE_WAIT_MAX`] for moves to end. Returns whether all of them have.
    pub async fn await_moves(self, topic: &TopicName, moves: &[RangeMove]) -> bool {
        let deadline = Instant::now() + MOVE_WAIT_MAX;
        while !moves.is_empty()
            && self
                .service
                .view()
                .settings
                .range_moves(topic)
                .iter()
                .any(|pending| moves.contains(pending))
        {
            if Instant::now() >= deadline || self.service.shutdown_token().is_cancelled() {
                return false;
            }
            sleep(MOVE_POLL_INTERVAL).await;
        }
        true
    }

    async fn move_range(
        self,
        topic: &TopicName,
        resize: Resize,
    ) -> Result<MoveOutcome, ServiceError> {
        let moves = self.start_resize(topic, resize).await?;
        let range = *moves.first().ok_or_else(|| Refused::Changed(topic.to_string()))?;
        let is_done = self.await_moves(topic, &moves).await;
        Ok(MoveOutcome { range, is_done, partitions: self.service.partition_count(topic) })
    }
}

/// Checks that no job or source writes the topic if it is compacted. Their tombstones go only to a
/// key's current partition, so its old value would stay.
fn check_writer_follows_keys(view: &View, topic: &TopicName) -> Result<(), ServiceError> {
    let is_compacted = view.topics.get(topic).is_some_and(|found| found.config.compaction);
    let has_writer =
        JobDefinition::writer_of(view, topic).is_some() || SourceTable::find(view, topic).is_some();
    if is_compacted && has_writer {
        return Err(ServiceError::Conflict(format!(
            "topic '{topic}' is compacted and a job or a source writes it, so its partitions \
             cannot change: a deleted row would stay in its old partition"
        )));
    }
    Ok(())
}
