//! The retained messages: a fold of the consumed messages, ordered by MQTT topic (rule H8).
//!
//! A row's key is the MQTT topic, a zero byte and a hash of the Sprawl topic. A client that may
//! publish to one Sprawl topic therefore cannot replace the retained messages of another.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::reply::{RetainedMessage, RetainedPage, SessionError, SessionReply};
use super::request::{CALL_WAIT, PAGE_ITEMS_MAX, ReadRetained};
use super::rows::{self, RESERVE_TABLE_BYTES_MAX, STEP_WRITES_MAX};
use super::sources;
use crate::fair_share::FairShare;
use crate::ids::IdHash;
use crate::mqtt_topic::MqttTopic;
use crate::small_limits::Limit;
use crate::tasks::runtime::{CallId, TaskContext, row_bytes};
use crate::time::{Time, WallTime};
use crate::wire;

/// The maximum size of retained messages in bytes, apart from a reserve for the Sprawl topics that
/// hold few. Further ones are dropped and counted.
pub const RETAINED_BYTES_MAX: usize = 48 << 20;
/// The maximum size of one retained message in bytes.
pub const RETAINED_MESSAGE_BYTES_MAX: usize = 1_536 << 10;

const BYTES: FairShare = FairShare::between(RETAINED_BYTES_MAX, RESERVE_TABLE_BYTES_MAX);
/// The size from which a page takes no further topics.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// The number of rows after which a page ends, however few of them match.
const PAGE_SCANNED_MAX: usize = 10_000;
/// The length of a key's part after the MQTT topic.
const KEY_SUFFIX_BYTES: usize = 9;
/// The interval at which waiting reads are checked after a message was consumed.
const BUSY_INTERVAL: Duration = Duration::from_millis(1);
/// The same without a message. An input also advances past offsets that were trimmed.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which expired messages are deleted. Reads skip them meanwhile.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The size of the retained messages, their expiry times, and the reads that wait.
#[derive(Debug, Default)]
pub(super) struct Retained {
    pub(super) count: u64,
    pub(super) bytes: usize,
    expiries: BTreeSet<(WallTime, Vec<u8>)>,
    sweep_at: Time,
    /// The reads with their deadlines. The shard limits their number.
    waiting: VecDeque<(CallId, ReadRetained, Time)>,
    poll_at: Time,
}

impl Retained {
    pub(super) fn load(&mut self, ctx: &TaskContext<'_>) {
        for (key, value) in ctx.scan(rows::RETAINED) {
            let expires_at =
                wire::decode(value).ok().and_then(|one: RetainedMessage| one.expires_at);
            self.on_stored(key, value, expires_at);
        }
    }

    /// Replaces a topic's retained message. One with an empty payload only deletes it.
    pub(super) fn replace(&mut self, new: &RetainedMessage, ctx: &mut TaskContext<'_>) {
        let source = IdHash::of(new.position.topic.as_str().as_bytes()).slot().to_be_bytes();
        let key = [&prefix_of(&new.message.topic)[..], &source].concat();
        // A key's older messages may be in another partition, which is consumed independently.
        let is_newer = |old: RetainedMessage| {
            old.position.number != new.position.number && old.stored_at > new.stored_at
        };
        if rows::read(&key, ctx).is_some_and(is_newer) {
            return;
        }
        if new.message.payload.is_empty() {
            return self.remove(&key, ctx);
        }
        let value = wire::encode(new);
        // Only growth needs room, so a topic keeps its values while others use the reserve.
        let old = ctx.get(&key).map_or(0, |old| row_bytes(&key, old));
        let held = || rows::holder_of(&key).map_or(0, |topic| ctx.held_bytes(topic));
        let fits = BYTES.admits(self.bytes, row_bytes(&key, &value).saturating_sub(old), held);
        self.remove(&key, ctx);
        if value.len() > RETAINED_MESSAGE_BYTES_MAX || !fits {
            return rows::count(|all| &mut all.retained_dropped, 1, ctx);
        }
        self.on_stored(&key, &value, new.expires_at);
        ctx.put(&key, value).expect("the retained messages leave space in the table");
    }

    pub(super) fn delete(
        &mut self,
        topic: &MqttTopic,
        ctx: &mut TaskContext<'_>,
    ) -> Result<(), SessionError> {
        let keys: Vec<_> =
            ctx.scan(&prefix_of(topic)).take(STEP_WRITES_MAX).map(|row| row.0.to_vec()).collect();
        keys.iter().for_each(|key| self.remove(key, ctx));
        if keys.is_empty() { Err(SessionError::NotFound) } else { Ok(()) }
    }

    /// Answers a read once the table holds the messages that it names.
    pub(super) fn read(&mut self, call: CallId, read: ReadRetained, ctx: &mut TaskContext<'_>) {
        if let Err(error) = sources::require(&read.ends, ctx) {
            return ctx.reply(call, SessionReply::Refused(error).encode());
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
            let due = self.expiries.iter().take_while(|(at, _)| *at <= ctx.now.wall);
            let keys: Vec<_> = due.take(STEP_WRITES_MAX).map(|(_, key)| key.clone()).collect();
            keys.iter().for_each(|key| self.remove(key, ctx));
            if keys.len() < STEP_WRITES_MAX {
                self.sweep_at = now + SWEEP_INTERVAL;
            }
        }
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        let poll = (!self.waiting.is_empty()).then_some(self.poll_at);
        poll.into_iter().chain((!self.expiries.is_empty()).then_some(self.sweep_at)).min()
    }

    fn answer_or_wait(
        &mut self,
        call: CallId,
        read: ReadRetained,
        deadline: Time,
        ctx: &mut TaskContext<'_>,
    ) {
        if read.ends.iter().all(|end| sources::has_reached(end, ctx)) {
            ctx.reply(call, SessionReply::Retained(read_page(&read, ctx)).encode());
        } else if deadline <= ctx.now.since_start {
            ctx.reply(call, SessionReply::Refused(SessionError::Lagging).encode());
        } else {
            self.waiting.push_back((call, read, deadline));
        }
    }

    fn on_stored(&mut self, key: &[u8], value: &[u8], expires_at: Option<WallTime>) {
        self.count += 1;
        self.bytes += row_bytes(key, value);
        self.expiries.extend(expires_at.map(|at| (at, key.to_vec())));
    }

    fn remove(&mut self, key: &[u8], ctx: &mut TaskContext<'_>) {
        let Some(value) = ctx.get(key) else { return };
        self.count -= 1;
        self.bytes -= row_bytes(key, value);
        if let Ok(RetainedMessage { expires_at: Some(at), .. }) = wire::decode(value) {
            self.expiries.remove(&(at, key.to_vec()));
        }
        rows::delete(key, ctx);
    }
}

/// Reads a page. It ends only between two MQTT topics.
fn read_page(read: &ReadRetained, ctx: &TaskContext<'_>) -> RetainedPage {
    let literal = read.filter.as_ref().map_or("", |filter| filter.literal_prefix());
    let prefix = [rows::RETAINED, literal.as_bytes()].concat();
    let after = |topic: &MqttTopic| [rows::RETAINED, topic.as_str().as_bytes(), &[1]].concat();
    let from = read.after.as_ref().map(after).unwrap_or_default();
    let count_max = read.count_max.clamp(1, PAGE_ITEMS_MAX) as usize;
    let (mut messages, mut bytes, mut last) = (Vec::new(), 0, &[][..]);
    for (scanned, (key, value)) in ctx.scan_from(&prefix, &from).enumerate() {
        let name = &key[rows::RETAINED.len()..key.len() - KEY_SUFFIX_BYTES];
        let is_full = messages.len() >= count_max
            || bytes >= PAGE_BYTES_MAX
            || Limit::RetainedScan.is_reached(scanned, PAGE_SCANNED_MAX);
        if is_full && name != last {
            let next = std::str::from_utf8(last).ok().and_then(|last| last.parse().ok());
            return RetainedPage { messages, next };
        }
        last = name;
        if read.filter.as_ref().is_none_or(|filter| filter.matches_key(name))
            && let Ok(found) = wire::decode::<RetainedMessage>(value)
            && found.expires_at.is_none_or(|at| at > ctx.now.wall)
        {
            bytes += value.len();
            messages.push(found);
        }
    }
    RetainedPage { messages, next: None }
}

/// The prefix of the rows of an MQTT topic.
fn prefix_of(topic: &MqttTopic) -> Vec<u8> {
    [rows::RETAINED, topic.as_str().as_bytes(), &[0]].concat()
}
