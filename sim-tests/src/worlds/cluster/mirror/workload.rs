//! The publishers and readers of both clusters, and a second copier that sends stale copies.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::broker::command::{AppendBatch, Command, CommandResponse, MirrorCommand};
use sprawl_core::broker::log::{Message, PublishOptions, PublishRequest};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::metadata::WriteMode;
use sprawl_core::error::{AppendError, Refused};
use sprawl_core::ids::{Offset, Priority, Source};

use super::client::Client;
use super::events::MirrorEvent;
use super::topic_name;
use crate::invariants::mirrors::{Attempt, Fate, PartitionKey, Side};
use crate::invariants::wording;

/// Mean pause between two requests of a publisher to the source, and of any other client.
const PUBLISH_PAUSE_MS: u64 = 120;
const PAUSE_MS: u64 = 250;
/// Most messages per append.
const BATCH_MAX: u64 = 4;
/// The range of TTLs: some messages expire before they are copied, and some afterwards.
const TTL_MS: (u64, u64) = (20, 20_000);
/// The range of delays: some messages are due before they are copied, and some outlast the run.
const DELAY_MS: (u64, u64) = (20, 3_600_000);
/// Most offsets by which a stale copy starts before the end of the target.
const REPEATED_MAX: u64 = 10;
/// Percentage of a reader's fetches that go to a follower.
const FOLLOWER_READ_PERCENT: u64 = 40;

impl Client {
    /// Publishes and appends without retries, until the run ends or the plan's size is reached.
    pub(super) async fn run_publisher(mut self, side: Side) {
        loop {
            self.pause(if side == Side::Source { PUBLISH_PAUSE_MS } else { PAUSE_MS }).await;
            let is_paused = self.world.state().is_publishing_paused;
            // A publish to a missing topic would create it.
            if let Some(partition) = self.pick_partition(side)
                && !is_paused
            {
                if side == Side::Source {
                    let mut state = self.world.state();
                    if self.world.plan.sizes.publishes_max == Some(state.publishes) {
                        return;
                    }
                    state.publishes += 1;
                }
                self.send(side, partition).await;
            }
        }
    }

    /// Publishes a message to a topic, or appends some to its partition. Returns whether they were
    /// acknowledged.
    pub(super) async fn send(&mut self, side: Side, partition: PartitionKey) -> bool {
        let (messages, response) = match self.rng.percent(25) {
            true => self.append(side, partition).await,
            false => self.publish(side, partition.0).await,
        };
        self.log(&format!("{side:?} {:?}: {response:?}", messages[0].id));
        let (number, first) = match response {
            Some(Response::Published { partition, offset, .. }) => (partition, offset),
            Some(Response::Command(response)) => {
                let CommandResponse::Appended(appended) = *response else { return false };
                (partition.1, appended.first)
            }
            Some(Response::Refused(Refused::Append(AppendError::ReadOnly))) => {
                self.world.count(MirrorEvent::PublishRefused, u64::from(side == Side::Target));
                return false;
            }
            _ => return false,
        };
        let event = match side {
            Side::Source => MirrorEvent::SourcePublish,
            Side::Target => MirrorEvent::PromotedPublish,
        };
        self.world.count(event, messages.len() as u64);
        for (message, offset) in messages.iter().zip(first.0..) {
            let at = ((partition.0, number), offset);
            self.world.state().history.on_acknowledged(side, message, at);
        }
        true
    }

    async fn publish(&mut self, side: Side, topic: &str) -> (Vec<Message>, Option<Response>) {
        let (key, fate) = self.pick_fate(side, topic);
        let may_expire = side == Side::Source && fate == Fate::Lasts;
        let has_ttl = may_expire && self.rng.percent(self.world.plan.ttl_percent);
        let fate = if has_ttl { Fate::Expires } else { fate };
        // A delay postpones retention and compaction, which the other fates do not model.
        let has_delay = may_expire && self.rng.chance(self.world.plan.attribute_percent);
        let delay_ms = if has_delay { self.rng.log_range(DELAY_MS.0, DELAY_MS.1) } else { 0 };
        // The broker refuses a message that would expire before it is due.
        let ttl_ms = has_ttl.then(|| delay_ms + self.rng.log_range(TTL_MS.0, TTL_MS.1));
        let options = PublishOptions {
            ttl: ttl_ms.map(Duration::from_millis),
            delay: Duration::from_millis(delay_ms),
            priority: Priority::new(self.rng.range(0, 2) as u8).unwrap_or_default(),
            ..PublishOptions::default()
        };
        let message = self.new_published(side, key, fate);
        let source = Source(self.number);
        let messages = vec![message.clone()];
        let request = PublishRequest { source, topic: topic_name(topic), message, options };
        (messages, self.request(side, Request::Publish(request)).await)
    }

    async fn append(
        &mut self,
        side: Side,
        partition: PartitionKey,
    ) -> (Vec<Message>, Option<Response>) {
        let count = self.rng.range(1, BATCH_MAX);
        let message = |_| {
            let (key, fate) = self.pick_fate(side, partition.0);
            let message = Message { is_published: false, ..self.sample_message(key) };
            let attempt = Attempt { side, message: message.clone(), fate };
            self.world.state().history.on_attempt(attempt);
            message
        };
        let messages: Vec<_> = (0..count).map(message).collect();
        let batch = AppendBatch::new(Source(self.number), messages.clone());
        (messages, self.command(side, partition, Command::Append(batch)).await)
    }

    /// Returns a new message for a publish, and adds it to the history.
    pub(super) fn new_published(&mut self, side: Side, key: Option<String>, fate: Fate) -> Message {
        let message = self.sample_message(key);
        self.world.state().history.on_attempt(Attempt { side, message: message.clone(), fate });
        message
    }

    fn sample_message(&mut self, key: Option<String>) -> Message {
        let has_content_type = self.rng.chance(self.world.plan.attribute_percent);
        let length = self.rng.log_range(1, 1_000) as usize;
        let payload = self.rng.bytes(length);
        let mut state = self.world.state();
        state.last_id += 1;
        let id = format!("m{}", state.last_id).parse().expect("the message id is valid");
        Message {
            key: key.map(Into::into),
            content_type: has_content_type.then(|| "application/octet-stream".to_owned()),
            headers: Message::text_headers([("client".to_owned(), self.number.to_string())]),
            ..Message::published(id, payload)
        }
    }

    /// Follows the partitions of a cluster, and sometimes goes back.
    pub(super) async fn run_reader(mut self, side: Side) {
        let mut positions = BTreeMap::new();
        loop {
            self.pause(PUBLISH_PAUSE_MS).await;
            // The failback waits for longer than a read that has begun can take.
            if self.world.state().is_failing_back {
                break;
            }
            let Some(partition) = self.pick_partition(side) else { continue };
            let position = positions.get(&partition).copied().unwrap_or(0);
            let from = if self.rng.percent(10) { self.rng.range(0, position) } else { position };
            let page = match self.rng.percent(FOLLOWER_READ_PERCENT) {
                true => self.fetch_from_follower(side, partition, from).await,
                false => self.fetch(side, partition, from).await,
            };
            let Some(page) = page else { continue };
            self.check_next_offset(side, partition, from, page.next);
            positions.insert(partition, page.next);
        }
        self.follow_replicas(side).await;
    }

    /// Follows partitions by their ids, because a failback may give a name to a new, shorter one.
    async fn follow_replicas(&mut self, side: Side) {
        let mut positions = BTreeMap::new();
        loop {
            self.pause(PUBLISH_PAUSE_MS).await;
            let Some(partition) = self.pick_partition(side) else { continue };
            let view = self.world.cluster(side).observer.newest_view();
            let known = view.partition_number(&topic_name(partition.0), partition.1);
            let Some(id) = known.map(|known| known.id) else { continue };
            let from = positions.get(&id).copied().unwrap_or(0);
            let Some(next) = self.next_offset_at_replica(side, id, from).await else { continue };
            self.check_next_offset(side, partition, from, next);
            positions.insert(id, next);
        }
    }

    fn check_next_offset(&self, side: Side, partition: PartitionKey, from: u64, next: u64) {
        if next < from {
            let cluster = if side == Side::Source { "source" } else { "target" };
            let detail = format!(
                "in the {cluster}, a read at {} leads back to offset {next}",
                wording::topic_position((partition, from))
            );
            self.world.findings.violated("ReaderNeverSentBack", detail);
        }
    }

    /// Sends the copies of a copier that is behind: offsets that the target already has and, from
    /// the start of the promotion on, the next ones. So it never does the work of a stuck mirror.
    pub(super) async fn run_stale_copier(mut self) {
        let mut token = None;
        while !self.world.state().is_failing_back {
            self.pause(PAUSE_MS).await;
            let Some(partition) = self.pick_partition(Side::Target) else { continue };
            let view = self.world.target.observer.newest_view();
            if let WriteMode::Mirror(current) = view.settings.write_mode(&topic_name(partition.0)) {
                token = Some(current);
            }
            let Some(token) = token else { continue };
            let event = match self.send_stale_copy(token, partition).await {
                Some(Response::Refused(Refused::OffsetMoved { .. })) => MirrorEvent::RepeatRefused,
                Some(Response::Refused(Refused::Append(AppendError::NotMirrored))) => {
                    MirrorEvent::LateCopyRefused
                }
                _ => continue,
            };
            self.world.count(event, 1);
        }
    }

    async fn send_stale_copy(&mut self, token: u64, partition: PartitionKey) -> Option<Response> {
        let end = self.end(Side::Target, partition).await?;
        let is_promoting = self.world.state().history.is_promotion_requested;
        let repeated = if is_promoting { 0 } else { self.rng.range(1, REPEATED_MAX) };
        let start = self.world.state().history.purged.get(&partition).copied().unwrap_or(0);
        let from = end.checked_sub(repeated).filter(|from| *from >= start)?;
        let page = self.fetch(Side::Source, partition, from).await?;
        let view = self.world.source.observer.newest_view();
        // This copier ignores barriers, so it sends what may follow one only if that is refused.
        let may_be_stored = is_promoting && self.world.state().history.report.is_none();
        if may_be_stored && view.settings.has_moved_ranges(&topic_name(partition.0)) {
            return None;
        }
        let source = view.partition_number(&topic_name(partition.0), partition.1)?.id;
        let offsets = (Offset(from), Offset(start), Offset(page.next));
        let commands = MirrorCommand::for_page((token, source), offsets, &page.records);
        let command = Command::Mirror(commands.into_iter().next()?);
        let response = self.command(Side::Target, partition, command).await;
        self.log(&format!("copy to {partition:?} from {from}: {response:?}"));
        response
    }

    /// Returns the committed end of a partition, if its leader responds.
    pub(super) async fn end(&mut self, side: Side, partition: PartitionKey) -> Option<u64> {
        let response = self.command(side, partition, Command::Mirror(MirrorCommand::End)).await?;
        let Response::Command(response) = response else { return None };
        let CommandResponse::MirrorEnd(end) = *response else { return None };
        self.world.state().history.on_end(side, (partition, end.end.0), end.is_sealed);
        Some(end.end.0)
    }
}
