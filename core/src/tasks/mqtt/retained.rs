//! The retained messages: a fold of the consumed messages, ordered by MQTT topic (rule H8).
//!
//! A row's key is the MQTT topic, a zero byte and a hash of the Sprawl topic. A client that may
//! publish to one Sprawl topic therefore cannot replace the retained messages of another.
//!
//! # H8. Retained messages are read at the end offsets
//!
//! The task folds the messages with the retain flag into a table of copies, which retention does
//! not affect. A node starts the subscription, reads the end offsets, and then reads the table once
//! that has reached them. Nodes acknowledge retained messages only within an allowance from the
//! task, so these always fit. A full table keeps the old value if a message from another protocol
//! does not fit.
//!
//! *Without it:* a subscriber gets an old value, and misses the new one that was stored just before
//! it subscribed.

use std::collections::VecDeque;
use std::time::Duration;

use super::reply::{RetainedMessage, RetainedRoom, SessionError, SessionReply};
use super::request::{CALL_WAIT, ReadRetained, RetainedWrite};
use super::retained_search::read_page;
use super::rows::{self, STEP_WRITES_MAX};
use super::sources;
use crate::fair_share::FairShare;
use crate::ids::{IdHash, TopicName};
use crate::mqtt_topic::MqttTopic;
use crate::small_limits::Limit;
use crate::tasks::runtime::{CallId, TaskContext, row_bytes};
use crate::time::{Time, WallTime};
use crate::wire;

/// The highest limit that a node may apply to the retained messages of its clients.
pub const RETAINED_BYTES_MAX: usize = 3 << 30;
/// The maximum size of one retained message in bytes.
pub const RETAINED_MESSAGE_BYTES_MAX: usize = 1_536 << 10;

/// The table's own limit. It leaves room for all that the nodes have admitted.
const BYTES: FairShare = FairShare::within(4 << 30);
/// An estimate of what a row has besides its message and its key.
const POSITION_BYTES: usize = 48;
/// The interval at which waiting reads are checked after a message was consumed.
const BUSY_INTERVAL: Duration = Duration::from_millis(1);
/// The same without a message. An input also advances past offsets that were trimmed.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// The pause between two searches for expired messages, which reads skip meanwhile. It is longer
/// by a millisecond for each message.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The rows that one step of a sweep looks at, and the pause after it.
const SWEEP_ROWS: Limit<usize> = Limit::new(256, "sweep-rows", &[2, 8]);
const SWEEP_STEP_PAUSE: Duration = Duration::from_millis(20);

/// The sweep of expired messages, and the reads that wait.
#[derive(Debug, Default)]
pub(super) struct Retained {
    /// No message that the sweep has passed expires before this time.
    first_expiry: Option<WallTime>,
    /// The key at which a sweep in progress continues.
    sweep_from: Option<Vec<u8>>,
    sweep_at: Time,
    /// The limit in the latest `AdmitRetained`.
    limit: Option<usize>,
    /// The reads with their deadlines. The shard limits their number.
    waiting: VecDeque<(CallId, ReadRetained, Time)>,
    poll_at: Time,
}

impl Retained {
    pub(super) fn load(&mut self, ctx: &TaskContext<'_>) {
        self.first_expiry = (ctx.paged(rows::RETAINED).rows > 0).then_some(WallTime(0));
    }

    /// Starts a sweep for the messages of a deleted topic, which no subscriber gets.
    pub(super) fn on_view(&mut self, ctx: &TaskContext<'_>) {
        if sources::has_deleted_input(ctx) {
            self.load(ctx);
        }
    }

    /// Returns the size from which messages are refused or dropped.
    pub(super) fn limit(&self) -> usize {
        self.limit.unwrap_or(BYTES.open())
    }

    /// Decides which writes a node may acknowledge. The table itself accepts more (rule H8).
    pub(super) fn admit(
        &mut self,
        limit: usize,
        writes: &[RetainedWrite],
        ctx: &TaskContext<'_>,
    ) -> RetainedRoom {
        let limit = *self.limit.insert(limit.min(RETAINED_BYTES_MAX));
        let pool = FairShare::within(limit);
        let mut used = ctx.paged(rows::RETAINED).bytes;
        let fits = |RetainedWrite { topic, name, bytes }: &RetainedWrite| {
            let key = key_of(name, topic);
            let bytes = *bytes as usize;
            let growth = match rows::read::<RetainedMessage>(&key, ctx) {
                Some(old) => bytes.saturating_sub(wire::length(&old.message)),
                None => row_bytes(&key, &[]) + POSITION_BYTES + bytes,
            };
            let fits = pool.admits(used, growth, || held_by_topic(&key, ctx));
            used += if fits { growth } else { 0 };
            fits
        };
        let fits = writes.iter().map(fits).collect();
        RetainedRoom { fits, free: pool.open().saturating_sub(used) as u64 }
    }

    /// Replaces a topic's retained message. One with an empty payload only deletes it, and one that
    /// does not fit leaves it as it is.
    pub(super) fn replace(&mut self, new: &RetainedMessage, ctx: &mut TaskContext<'_>) {
        let key = key_of(&new.message.topic, &new.position.topic);
        // A key's older messages may be in another partition, which is consumed independently.
        let is_newer = |old: RetainedMessage| {
            old.position.number != new.position.number && old.stored_at > new.stored_at
        };
        if rows::read(&key, ctx).is_some_and(is_newer) {
            return;
        }
        if new.message.payload.is_empty() {
            return rows::delete(&key, ctx);
        }
        let value = wire::encode(new);
        // Only growth needs room, so a topic keeps its values while others use the reserve.
        let old = ctx.read(&key).map_or(0, |old| row_bytes(&key, &old));
        let used = ctx.paged(rows::RETAINED).bytes;
        let growth = row_bytes(&key, &value).saturating_sub(old);
        let fits = BYTES.admits(used, growth, || held_by_topic(&key, ctx));
        if value.len() > RETAINED_MESSAGE_BYTES_MAX || !fits {
            return rows::count(|all| &mut all.retained_dropped, 1, ctx);
        }
        self.on_expiry(new.expires_at);
        ctx.put(&key, value).expect("the retained messages leave space in the table");
    }

    pub(super) fn delete(topic: &MqttTopic, ctx: &mut TaskContext<'_>) -> Result<(), SessionError> {
        let keys: Vec<_> = ctx
            .scan_paged(&prefix_of(topic), &[])
            .take(STEP_WRITES_MAX.normal())
            .map(|row| row.0.to_vec())
            .collect();
        keys.iter().for_each(|key| rows::delete(key, ctx));
        if keys.is_empty() { Err(SessionError::NotFound) } else { Ok(()) }
    }

    /// Answers a read once the table holds the messages that it names.
    pub(super) fn read(&mut self, call: CallId, read: ReadRetained, ctx: &mut TaskContext<'_>) {
        if let Err(error) = sources::require(&read.ends, ctx) {
            return ctx.reply(call, &SessionReply::Refused(error));
        }
        self.answer_or_wait(call, read, ctx.now.since_start + CALL_WAIT, ctx);
    }

    /// Notes that an input has advanced.
    pub(super) fn on_consumed(&mut self, now: Time) {
        self.poll_at = self.poll_at.min(now + BUSY_INTERVAL);
    }

    pub(super) fn on_timer(&mut self, ctx: &mut TaskContext<'_>) {
        let now = ctx.now.since_start;
        if self.poll_at <= now {
            self.poll_at = now + IDLE_INTERVAL;
            for (call, read, deadline) in std::mem::take(&mut self.waiting) {
                self.answer_or_wait(call, read, deadline, ctx);
            }
        }
        if self.sweep_at <= now {
            self.sweep(ctx);
        }
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        let poll = (!self.waiting.is_empty()).then_some(self.poll_at);
        let sweeps = self.first_expiry.is_some() || self.sweep_from.is_some();
        poll.into_iter().chain(sweeps.then_some(self.sweep_at)).min()
    }

    fn answer_or_wait(
        &mut self,
        call: CallId,
        read: ReadRetained,
        deadline: Time,
        ctx: &mut TaskContext<'_>,
    ) {
        if read.ends.iter().all(|end| sources::has_reached(end, ctx)) {
            ctx.reply(call, &SessionReply::Retained(read_page(&read, ctx)));
        } else if deadline <= ctx.now.since_start {
            ctx.reply(call, &SessionReply::Refused(SessionError::Lagging));
        } else {
            self.waiting.push_back((call, read, deadline));
        }
    }

    /// Runs one step of a sweep, and starts one if a message may have expired.
    fn sweep(&mut self, ctx: &mut TaskContext<'_>) {
        let now = ctx.now.since_start;
        let wall = ctx.now.wall;
        self.sweep_at = now + SWEEP_INTERVAL;
        let start = || self.first_expiry.take_if(|at| *at <= wall).map(|_| Vec::new());
        let Some(from) = self.sweep_from.take().or_else(start) else { return };
        let rows_max = SWEEP_ROWS.get();
        let mut page: Vec<_> = ctx.scan_paged(rows::RETAINED, &from).take(rows_max + 1).collect();
        self.sweep_from = page.get(rows_max).map(|(key, _)| key.to_vec());
        page.truncate(rows_max);
        for (key, value) in page {
            let Ok(RetainedMessage { position, expires_at, .. }) = wire::decode(&value) else {
                continue;
            };
            match expires_at {
                _ if sources::is_deleted(position.partition, ctx) => rows::delete(&key, ctx),
                Some(at) if at <= wall => rows::delete(&key, ctx),
                later => self.on_expiry(later),
            }
        }
        let pause = Duration::from_millis(ctx.paged(rows::RETAINED).rows as u64) + SWEEP_INTERVAL;
        self.sweep_at = now + if self.sweep_from.is_some() { SWEEP_STEP_PAUSE } else { pause };
    }

    fn on_expiry(&mut self, at: Option<WallTime>) {
        self.first_expiry = self.first_expiry.into_iter().chain(at).min();
    }
}

fn held_by_topic(key: &[u8], ctx: &TaskContext<'_>) -> usize {
    rows::holder_of(key).map_or(0, |topic| ctx.held_bytes(topic))
}

fn key_of(name: &MqttTopic, topic: &TopicName) -> Vec<u8> {
    [&prefix_of(name)[..], &IdHash::of(topic.as_str().as_bytes()).slot().to_be_bytes()].concat()
}

/// The prefix of the rows of an MQTT topic.
fn prefix_of(topic: &MqttTopic) -> Vec<u8> {
    [rows::RETAINED, topic.as_str().as_bytes(), &[0]].concat()
}
