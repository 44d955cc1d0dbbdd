//! The life of a topic: its creation, its messages, an administrator's changes, and its deletion.

use std::fmt;
use std::time::Duration;

use sprawl_core::broker::command::{BackupCommand, Command, CommandResponse};
use sprawl_core::broker::log::Record;
use sprawl_core::broker::request::{FetchFrom, Request, Response};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::metadata::{SettingKey, SettingScope, SettingValue};
use sprawl_core::cluster::remote::RemotePartition;
use sprawl_core::cluster::topic::{ConfigPatch, Resize, Routing, Tier, TopicConfig};
use sprawl_core::error::Refused;
use sprawl_core::ids::{Offset, PartitionId, TopicName};

use super::abandoned::Abandoned;
use super::client::Client;
use crate::invariants::wording;
use crate::worlds::cluster::groups::{new_message, publish_request};

/// The payload limit that an administrator sets.
const PAYLOAD_BYTES_MAX: u32 = 100;

/// A client's model of its topic.
#[derive(Debug)]
pub(super) struct Topic {
    pub(super) name: TopicName,
    /// The id of partition 0, which distinguishes the topic from others of its name.
    pub(super) first: PartitionId,
    /// The start of the id and payload of each of its messages.
    prefix: String,
    /// The acknowledged messages that no purge has removed.
    pub(super) messages: Vec<Message>,
    published: u64,
}

/// An acknowledged message.
#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) id: String,
    pub(super) partition: u32,
    pub(super) offset: Offset,
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at offset {} of partition {}", self.id, self.offset, self.partition)
    }
}

/// Returns the payload of a message, which is its id.
pub(super) fn id_of(record: &Record) -> String {
    let payload = record.message().ok().flatten().and_then(|message| message.payload);
    String::from_utf8_lossy(&payload.unwrap_or_default()).into_owned()
}

/// The key of the setting that a client stores with its topic.
fn label(topic: &TopicName) -> SettingKey {
    let name = "label".parse().expect("the setting name is valid");
    SettingKey { scope: SettingScope::Topic(topic.clone()), name }
}

impl Client {
    /// Creates a topic, under the name of the previous one if no request for that one is in doubt.
    pub(super) async fn create_topic(&mut self, partitions: u32) -> Topic {
        if std::mem::take(&mut self.is_in_doubt) {
            self.names += 1;
            self.lives = 0;
        }
        let name: TopicName = self.name().parse().expect("the topic name is valid");
        let routing = self.rng.pick(&[Routing::Range, Routing::Range, Routing::Modulo]);
        let config = TopicConfig { partitions, retention: None, ..TopicConfig::default() };
        let known = self.view().partitions.last_id();
        self.change(ControlRequest::CreateTopic {
            name: name.clone(),
            config,
            routing,
            basis: None,
        })
        .await;
        let view = self.view();
        let first = view.partition_number(&name, 0).map(|partition| partition.id);
        if first.is_none_or(|first| first <= known) || view.settings.contains_key(&label(&name)) {
            let detail = format!(
                "the new topic must have partition ids above {known} and no old setting; its first \
                 partition is {}",
                wording::optional(first, "missing")
            );
            self.violated("DeletedMeansGone", &detail);
        }
        if self.lives > 0 {
            self.shared.count("topics re-created");
        }
        self.lives += 1;
        let prefix = format!("{name}-{}-", self.lives);
        let first = first.unwrap_or(known);
        Topic { name, first, prefix, messages: Vec::new(), published: 0 }
    }

    /// Deletes a topic. The request is not repeated unless it was refused.
    pub(super) async fn delete_topic(&mut self, topic: Topic) {
        let request = ControlRequest::DeleteTopic { name: topic.name.clone() };
        loop {
            match self.control_or_abandon(request.clone()).await {
                ControlResponse::Done => break,
                ControlResponse::Unknown => {
                    return self.shared.progress().abandoned.push(Abandoned::Deletion(topic));
                }
                // A delayed copy of the creation has followed the deletion.
                ControlResponse::Refused(Refused::Changed(_)) if self.is_in_doubt => return,
                other @ (ControlResponse::Subscribed { .. }
                | ControlResponse::Status(_)
                | ControlResponse::Refused(_)
                | ControlResponse::Resized(_)) => self.wait_for("the deletion", &other).await,
            }
        }
        self.shared.count("topics deleted");
        if self.view().partitions.contains_key(&topic.first) {
            self.violated("DeletedMeansGone", "the topic exists after its deletion");
        }
    }

    /// Publishes a message with a random key, and retries under its id until it is acknowledged.
    pub(super) async fn publish(&mut self, topic: &mut Topic) -> Message {
        topic.published += 1;
        let id = format!("{}{}", topic.prefix, topic.published);
        let message = new_message(id.clone(), Some(format!("k{}", self.rng.range(0, 99))));
        let request = publish_request(self.number, topic.name.as_str(), message);
        loop {
            let response = self.request(Request::Publish(request.clone())).await;
            self.log(&format!("{id}: {response:?}"));
            if let Response::Published { partition, offset, .. } = response {
                topic.messages.push(Message { id: id.clone(), partition, offset });
                return Message { id, partition, offset };
            }
            self.wait_for("a publish", &response).await;
        }
    }

    /// Reads an acknowledged message back, and checks that no earlier topic's message is served.
    pub(super) async fn read(&mut self, topic: &Topic, message: &Message) -> Option<Record> {
        loop {
            let from = FetchFrom::offset(message.offset);
            let response = self.fetch(topic, message.partition, from).await;
            if let Response::Fetched { records, start, .. } = &response
                && (!records.is_empty() || *start > message.offset)
            {
                let ids = Vec::from_iter(records.iter().map(id_of));
                if ids.iter().any(|id| !id.starts_with(&topic.prefix)) {
                    let detail = format!(
                        "a fetch returned messages of a deleted topic among {}",
                        wording::list(&ids)
                    );
                    self.violated("DeletedMeansGone", &detail);
                } else if ids.first() != Some(&message.id) {
                    let detail = format!(
                        "a fetch of the acknowledged {message} returned {}",
                        wording::list(&ids)
                    );
                    self.violated("NothingAckedIsLost", &detail);
                }
                return records.first().cloned();
            }
            self.wait_for(&format!("a fetch of {message}"), &response).await;
        }
    }

    async fn fetch(&mut self, topic: &Topic, partition: u32, from: FetchFrom) -> Response {
        let topic = topic.name.clone();
        self.request(Request::Fetch { topic, partition, from, count_max: 10, wait: Duration::ZERO })
            .await
    }

    /// Makes random changes between publishes, and reads all messages back.
    pub(super) async fn administer(&mut self, topic: &mut Topic) {
        for _ in 0..self.rng.range(2, 4) {
            self.publish(topic).await;
            let message = self.publish(topic).await;
            match self.rng.range(0, 5) {
                0 => self.reconfigure(topic).await,
                1 | 2 => self.resize(topic).await,
                3 => self.purge(topic, &message).await,
                4 => self.find_by_id(topic, &message).await,
                _ => self.back_up(topic, &message).await,
            }
        }
        // A deletion may also meet a move that has not finished.
        while (self.is_calm || self.rng.percent(95))
            && !self.view().settings.range_moves(&topic.name).is_empty()
        {
            self.wait_for("the end of a move", &self.view().settings.range_moves(&topic.name))
                .await;
        }
        for message in &topic.messages {
            self.read(topic, message).await;
        }
    }

    /// Changes the configuration and a setting, and waits until the leaders enforce the change.
    async fn reconfigure(&mut self, topic: &Topic) {
        let patch = ConfigPatch {
            replication: Some(self.rng.range(3, 4) as u32),
            retention: Some(None),
            message_bytes_max: Some(Some(PAYLOAD_BYTES_MAX)),
            pinned: Some(self.rng.pick(&[None, Some(Tier::Memory), Some(Tier::Disk)])),
            ..ConfigPatch::default()
        };
        let name = topic.name.clone();
        let reset = self.rng.percent(50);
        self.change(ControlRequest::ConfigureTopic { name, patch: patch.clone(), reset }).await;
        let key = label(&topic.name);
        let value = SettingValue::Number(topic.published);
        self.change(ControlRequest::Set(vec![(key.clone(), Some(value.clone()))])).await;
        let view = self.view();
        let config = view.topics.get(&topic.name).map(|topic| &topic.config);
        let is_applied = config.is_some_and(|config| patch.apply(config) == *config)
            && view.settings.get(&key).is_some_and(|stored| **stored == value);
        if !is_applied && !self.is_in_doubt {
            let config = config.map(wording::in_words);
            let detail = format!(
                "an acknowledged patch or setting is not applied; the patch and the topic's \
                 configuration are: {} and {}",
                wording::in_words(&patch),
                wording::optional(config, "none")
            );
            self.violated("MetadataLinearizable", &detail);
        }
        for attempt in 0.. {
            let id = format!("{}large-{}-{attempt}", topic.prefix, topic.published);
            let large = new_message(format!("{id:-<0$}", PAYLOAD_BYTES_MAX as usize + 1), None);
            let request = publish_request(self.number, topic.name.as_str(), large);
            match self.request(Request::Publish(request)).await {
                Response::Refused(Refused::PayloadTooLarge(..)) => break,
                other => self.wait_for("the refusal of a large message", &other).await,
            }
        }
        self.shared.count("topics reconfigured");
    }

    /// Sends one resize, whatever its outcome.
    pub(super) async fn resize(&mut self, topic: &Topic) {
        let count = self.view().topics.get(&topic.name).map_or(1, |one| one.config.partitions);
        let partition = self.rng.range(0, u64::from(count) - 1) as u32;
        let resize = self.rng.pick(&[
            Resize::Grow { partitions: count + 1 },
            Resize::Split { partition },
            Resize::Merge { partition, into: None },
        ]);
        let request = ControlRequest::Resize { topic: topic.name.clone(), resize };
        if matches!(self.control_or_abandon(request).await, ControlResponse::Resized(_)) {
            self.shared.count("topics resized");
        }
    }

    /// Removes the messages of a partition up to and including `last`.
    pub(super) async fn purge(&mut self, topic: &mut Topic, last: &Message) {
        let partition = last.partition;
        let below = last.offset.next();
        topic.messages.retain(|one| one.partition != partition || one.offset >= below);
        loop {
            let leaders = self.leaders(&topic.name);
            let trim = Request::Trim { topic: topic.name.clone(), partition, of: None, below };
            let trimmed = self.request(trim).await;
            self.log(&format!("purge of {partition} below {below}: {trimmed:?}"));
            if !matches!(trimmed, Response::Trimmed { .. }) {
                self.wait_for("a purge", &trimmed).await;
                continue;
            }
            let response = self.fetch(topic, partition, FetchFrom::offset(Offset(0))).await;
            if let Response::Fetched { of, start, .. } = response
                && self.kept_leader(&leaders, of)
                && start < below
            {
                let detail = format!("a purge below {below} left partition {of} at {start}");
                self.violated("PurgedMeansGone", &detail);
            }
            return self.shared.count("purges");
        }
    }

    async fn find_by_id(&mut self, topic: &Topic, message: &Message) {
        let from = FetchFrom::Id(message.id.parse().expect("the message id is valid"));
        if let Response::Fetched { records, .. } = self.fetch(topic, message.partition, from).await
            && let Some(found) = records.first().map(id_of).filter(|id| *id != message.id)
        {
            self.violated("AckBindsContent", &format!("a fetch of {message} returned {found}"));
        }
    }

    /// Backs up a partition. During the faults, the administrator gives up after a few polls.
    async fn back_up(&mut self, topic: &Topic, message: &Message) {
        let archive = self.pick_node().and_then(|(_, node)| node.archive().cloned());
        let Some(archive) = archive else { return };
        let mut command = BackupCommand::Start;
        loop {
            let response =
                self.command(&topic.name, message.partition, Command::Backup(command)).await;
            let CommandResponse::Backup(progress) = response else {
                panic!("a backup got an unexpected response: {response:?}");
            };
            if progress.is_complete {
                break;
            } else if !self.is_calm && self.rng.percent(10) {
                return;
            }
            command = BackupCommand::Continue(progress.target);
            self.wait_for("a backup", &progress).await;
        }
        self.shared.count("backups");
        let view = self.view();
        let partition = view.partition_number(&topic.name, message.partition);
        // A faulty store may lose what it has confirmed.
        if self.is_calm
            && let Some((cluster, partition)) = view.cluster.zip(partition)
        {
            let home = RemotePartition { cluster, partition: partition.id };
            if let Ok(point) = archive.find_restore_point(home, None).await
                && point.as_ref().is_none_or(|point| point.end <= message.offset)
            {
                let point =
                    point.map(|point| format!("a restore point that ends at offset {}", point.end));
                let detail = format!(
                    "a backup after {message} left {}",
                    wording::optional(point, "no restore point")
                );
                self.violated("RestoreIsAPrefix", &detail);
            }
        }
    }
}
