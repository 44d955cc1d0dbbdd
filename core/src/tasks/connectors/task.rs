//! The task of one connector: a checkpoint that changes only by compare-and-set.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::protocol::{
    CHECKPOINT_BYTES_MAX, COMMIT_BYTES_MAX, COMMIT_MESSAGES_MAX, ConnectorCommit, ConnectorHealth,
    ConnectorReply, ConnectorRequest, ConnectorState, FAILURE_BYTES_MAX, OUTBOX_BYTES_MAX,
    OutboxMessage, RejectedCommit,
};
use crate::broker::log::Message;
use crate::cluster::metadata::View;
use crate::error::Refused;
use crate::ids::{IdHash, PartitionId, TopicName};
use crate::marks::rare_branch;
use crate::state_machine::InvariantViolation;
use crate::tasks::jobs::Routes;
use crate::tasks::runtime::{
    ROW_BYTES_MAX, STEP_BYTES_MAX, STEP_ROWS_MAX, TABLE_BYTES_MAX, Task, TaskContext, TaskEvent,
    TopicPartition,
};
use crate::time::Time;
use crate::wire;
use crate::zoo::is_planted;

const PROGRESS_KEY: &[u8] = b"progress";
const HEALTH_KEY: &[u8] = b"health";
/// An upper bound of the bytes that the outbox writes for a message, apart from the message: two
/// keys with the topic's name, and the writer's state.
const MESSAGE_OVERHEAD_BYTES: usize = 1 << 10;
/// The number of rows of routes, each of a few KiB, that may share a step with a commit.
const ROUTES_PER_COMMIT_MAX: usize = 4;

// A commit within its own limits fits one step, so none of its writes can fail.
const _: () = {
    let overhead = (COMMIT_MESSAGES_MAX + 1) * MESSAGE_OVERHEAD_BYTES;
    assert!(COMMIT_BYTES_MAX + CHECKPOINT_BYTES_MAX + overhead <= STEP_BYTES_MAX);
    assert!(2 * COMMIT_MESSAGES_MAX < STEP_ROWS_MAX && COMMIT_BYTES_MAX <= ROW_BYTES_MAX);
    assert!(OUTBOX_BYTES_MAX.normal() + 2 * STEP_BYTES_MAX <= TABLE_BYTES_MAX);
};

/// The task that holds the checkpoint, the counters and the health of one connector.
#[derive(Debug, Default)]
pub struct ConnectorTask {
    progress: Progress,
    health: ConnectorHealth,
    /// The routes of keyed messages, for each topic that this leader has written (rule V11).
    routes: BTreeMap<TopicName, Routes>,
}

/// The result of all commits.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Progress {
    version: u64,
    /// The id of the latest commit.
    commit: u64,
    checkpoint: Bytes,
    transferred: u64,
    dead_letters: u64,
    #[serde(default, with = "wire::tagged::only")]
    recent_dead_letters: u64,
}

/// The stored form of a row.
#[derive(Debug, Serialize, Deserialize)]
enum ConnectorRow {
    ProgressV1(Progress),
    HealthV1(ConnectorHealth),
}

impl Task for ConnectorTask {
    fn handle(&mut self, event: TaskEvent<'_>, ctx: &mut TaskContext<'_>) {
        match event {
            TaskEvent::Loaded => self.load(ctx),
            TaskEvent::Called { call, request } => match self.on_call(request, ctx) {
                Ok(reply) => ctx.reply(call, &reply),
                Err(error) => ctx.refuse(call, error),
            },
            TaskEvent::Responded { id, response } => {
                for (topic, routes) in &mut self.routes {
                    routes.on_response(id, &response);
                    if routes.is_changing() {
                        routes.poll(topic, ctx);
                    }
                }
            }
            TaskEvent::ViewChanged
            | TaskEvent::Consumed { .. }
            | TaskEvent::Woke
            | TaskEvent::Abandoned { .. } => {}
        }
    }

    fn wakeup(&self) -> Option<Time> {
        None
    }

    fn check(&self) -> Result<(), InvariantViolation> {
        let bytes = self.progress.checkpoint.len();
        if bytes > CHECKPOINT_BYTES_MAX {
            let detail = format!("a connector has a checkpoint of {bytes} bytes");
            return Err(InvariantViolation { invariant: "BoundsHold", detail });
        }
        Ok(())
    }
}

impl ConnectorTask {
    fn load(&mut self, ctx: &TaskContext<'_>) {
        let rows = [PROGRESS_KEY, HEALTH_KEY].into_iter().filter_map(|key| ctx.get(key));
        for row in rows.filter_map(|row| wire::decode_any(row).ok()) {
            match row {
                ConnectorRow::ProgressV1(progress) => self.progress = progress,
                ConnectorRow::HealthV1(health) => self.health = health,
            }
        }
    }

    fn on_call(
        &mut self,
        request: &[u8],
        ctx: &mut TaskContext<'_>,
    ) -> Result<ConnectorReply, Refused> {
        // Only nodes build these requests, so a malformed one comes from a newer version.
        match wire::decode_any(request).map_err(|_| Refused::NotReady)? {
            ConnectorRequest::Read => Ok(ConnectorReply::State(self.state(ctx))),
            ConnectorRequest::Commit(commit) => self.on_commit(commit, ctx),
            ConnectorRequest::CheckDelivery => Ok(match ctx.outbox_bytes() {
                0 => ConnectorReply::Done,
                _ => ConnectorReply::Rejected(RejectedCommit::OutboxFull),
            }),
            ConnectorRequest::Report { partition, expected_version, health } => {
                match self.is_at(partition, expected_version, ctx) {
                    true => self.on_report(health, ctx),
                    false => Ok(ConnectorReply::Conflict),
                }
            }
        }
    }

    fn on_commit(
        &mut self,
        commit: ConnectorCommit,
        ctx: &mut TaskContext<'_>,
    ) -> Result<ConnectorReply, Refused> {
        let ConnectorCommit { partition, expected_version, id, .. } = commit;
        let next_version = expected_version.saturating_add(1);
        if self.is_at(partition, next_version, ctx) && self.progress.commit == id {
            rare_branch("connector-commit-repeated", Some(partition));
            return Ok(ConnectorReply::Done);
        }
        if !self.is_at(partition, expected_version, ctx)
            && !is_planted("connector-commit-unchecked")
        {
            return Ok(ConnectorReply::Conflict);
        }
        if let Err(rejected) = check_commit(&commit, ctx) {
            return Ok(ConnectorReply::Rejected(rejected));
        }
        ctx.check_writable()?;
        if !self.update_routes(&commit.messages, ctx)? {
            return Ok(ConnectorReply::Rejected(RejectedCommit::OutboxFull));
        }
        let recent_dead_letters = if commit.transferred > commit.dead_letters {
            0
        } else {
            self.progress.recent_dead_letters.saturating_add(commit.dead_letters)
        };
        self.progress = Progress {
            version: self.progress.version + 1,
            commit: id,
            checkpoint: commit.checkpoint,
            transferred: self.progress.transferred.saturating_add(commit.transferred),
            dead_letters: self.progress.dead_letters.saturating_add(commit.dead_letters),
            recent_dead_letters,
        };
        let row = wire::encode_at(ctx.view.level, &ConnectorRow::ProgressV1(self.progress.clone()));
        ctx.put(PROGRESS_KEY, row).expect("a checked commit fits the step");
        for OutboxMessage { topic, message } in commit.messages {
            let owners = self.routes.get(&topic).and_then(|routes| routes.current.as_ref());
            let owner = message.key.as_deref().and_then(|key| owners?.owner(key));
            let number =
                owner.unwrap_or_else(|| partition_number(&topic, &message, next_version, ctx.view));
            let to = TopicPartition { topic, number };
            let message = Message { id: None, created: None, ..message };
            ctx.emit(&to, &message).expect("a checked commit fits the step");
        }
        Ok(ConnectorReply::Done)
    }

    /// Returns whether the routes of the messages are settled. The worker's retries drive a change.
    fn update_routes(
        &mut self,
        messages: &[OutboxMessage],
        ctx: &mut TaskContext<'_>,
    ) -> Result<bool, Refused> {
        let keyed = messages.iter().filter(|one| one.message.key.is_some());
        let topics: BTreeSet<&TopicName> = keyed.map(|one| &one.topic).collect();
        let mut is_settled = true;
        let mut written = 0_usize;
        for topic in topics {
            let routes =
                self.routes.entry(topic.clone()).or_insert_with(|| Routes::of_topic(topic));
            routes.on_view(topic, ctx);
            let was_stored = routes.current.is_some();
            is_settled &= routes.poll(topic, ctx);
            written += usize::from(!was_stored && routes.current.is_some());
        }
        // The repeat of the commit then has a whole step for itself.
        if written > ROUTES_PER_COMMIT_MAX { Err(Refused::NotReady) } else { Ok(is_settled) }
    }

    fn on_report(
        &mut self,
        mut health: ConnectorHealth,
        ctx: &mut TaskContext<'_>,
    ) -> Result<ConnectorReply, Refused> {
        if let Some(failure) = &mut health.failure {
            failure.message.truncate(failure.message.floor_char_boundary(FAILURE_BYTES_MAX));
        }
        if health != self.health {
            ctx.check_writable()?;
            let row = wire::encode_at(ctx.view.level, &ConnectorRow::HealthV1(health.clone()));
            ctx.put(HEALTH_KEY, row).expect("the outbox leaves space for a small row");
            self.health = health;
        }
        Ok(ConnectorReply::Done)
    }

    fn is_at(&self, partition: PartitionId, version: u64, ctx: &TaskContext<'_>) -> bool {
        (partition, version) == (ctx.term().0, self.progress.version)
    }

    fn state(&self, ctx: &TaskContext<'_>) -> ConnectorState {
        let Progress { version, transferred, dead_letters, recent_dead_letters, .. } =
            self.progress;
        ConnectorState {
            partition: ctx.term().0,
            version,
            checkpoint: self.progress.checkpoint.clone(),
            transferred,
            dead_letters,
            recent_dead_letters,
            health: self.health.clone(),
        }
    }
}

/// Checks that a commit fits one step, and that its topics would store its messages. A message that
/// they reject would block the outbox.
fn check_commit(commit: &ConnectorCommit, ctx: &TaskContext<'_>) -> Result<(), RejectedCommit> {
    let messages = &commit.messages;
    if messages.len() > COMMIT_MESSAGES_MAX || commit.checkpoint.len() > CHECKPOINT_BYTES_MAX {
        return Err(RejectedCommit::TooLarge);
    }
    messages.iter().try_for_each(|message| message.check(ctx.view))?;
    if messages.iter().map(OutboxMessage::bytes).sum::<usize>() > COMMIT_BYTES_MAX {
        Err(RejectedCommit::TooLarge)
    } else if !messages.is_empty() && ctx.table_bytes() > OUTBOX_BYTES_MAX.get() {
        Err(RejectedCommit::OutboxFull)
    } else {
        Ok(())
    }
}

/// Chooses a message's partition. The messages without a key of one commit stay together.
fn partition_number(topic: &TopicName, message: &Message, version: u64, view: &View) -> u32 {
    let key = message.key.as_deref();
    let slot = || IdHash::of(key.unwrap_or(&version.to_be_bytes())).slot();
    let id = view.partition_for(topic, key, slot);
    id.and_then(|id| view.partitions.get(&id)).map_or(0, |partition| partition.number)
}
