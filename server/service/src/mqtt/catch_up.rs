//! Lets the table of retained messages catch up with the acknowledged publishes (rule H8).

use std::collections::BTreeSet;
use std::fmt::Debug;

use futures_util::future::try_join_all;
use sprawl_core::broker::request::FetchFrom;
use sprawl_core::ids::{NUMBER_MAX, Offset, TopicName};
use sprawl_core::tasks::mqtt::{
    LogPosition, MqttTopic, PAGE_ITEMS_MAX, ReadRetained, SessionReply, SessionRequest,
    TopicFilter, sessions_topic,
};
use tokio::time::{Instant, sleep};

use super::MqttStore;
use super::admin::RETRY_INTERVAL;
use crate::ServiceError;
use crate::groups::commands::CHANGE_WAIT;
use crate::messages::origin::peek;

/// The rules by which a listener stores MQTT messages in topics.
pub trait TopicMapping: Debug + Send + Sync {
    /// Returns the topics that a filter can reach.
    fn reached_by(&self, filter: &TopicFilter) -> Vec<TopicName>;

    /// Returns the topic that stores the messages with a name.
    fn topic_for(&self, name: &MqttTopic) -> &TopicName;

    /// Returns whether a topic is that of a rule, or the default topic.
    fn is_mapped(&self, topic: &TopicName) -> bool;
}

impl MqttStore<'_> {
    /// Sets the rules of the node's MQTT listeners. Only the first call counts.
    pub fn map_topics(self, mapping: Box<dyn TopicMapping>) {
        self.mapping.get_or_init(|| mapping);
    }

    /// Waits until the table reflects the messages that match `filter` and are stored now.
    pub(super) async fn await_retained(self, filter: &TopicFilter) -> Result<(), ServiceError> {
        let read = |ends, count_max| {
            let read = ReadRetained { filter: Some(filter.clone()), after: None, ends, count_max };
            self.administer_sessions(SessionRequest::ReadRetained(read))
        };
        let mapping = self.mapping.get();
        let mapped = mapping.map(|mapping| mapping.reached_by(filter)).unwrap_or_default();
        self.await_sessions_topic(&mapped).await?;
        let Some(SessionReply::Retained(page)) =
            read(Vec::new(), mapping.map_or(PAGE_ITEMS_MAX, |_| 1)).await?
        else {
            return Ok(());
        };
        // A node without a listener has no rules, and goes by the earlier messages.
        let mut topics: BTreeSet<_> =
            page.messages.into_iter().map(|one| one.position.topic).collect();
        topics.extend(mapped);
        let mut ends = Vec::new();
        for topic in topics.iter().filter(|topic| self.service.view().topics.contains_key(*topic)) {
            ends.extend(
                (0..self.service.partition_count(topic)).map(|it| self.mqtt_log_end(topic, it)),
            );
        }
        read(try_join_all(ends).await?, 1).await.map(drop)
    }

    /// Waits for the topic of the table, which the listener creates once a mapped topic exists.
    async fn await_sessions_topic(self, mapped: &[TopicName]) -> Result<(), ServiceError> {
        let is_missing = || {
            let view = self.service.view();
            !view.topics.contains_key(&sessions_topic())
                && mapped.iter().any(|topic| view.topics.contains_key(topic))
        };
        let deadline = Instant::now() + CHANGE_WAIT;
        while is_missing() {
            if Instant::now() >= deadline {
                let detail = "the table of retained messages has not been created yet";
                return Err(ServiceError::Unavailable(detail.to_owned()));
            }
            sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// A read beyond the end needs proof of leadership (rule R9), so the end is not stale.
    async fn mqtt_log_end(
        self,
        topic: &TopicName,
        number: u32,
    ) -> Result<LogPosition, ServiceError> {
        let page = peek(self.service, topic, number, FetchFrom::offset(Offset(NUMBER_MAX))).await;
        let page = page.map_err(|error| {
            ServiceError::Unavailable(format!("cannot read the end of {topic}/{number}: {error}"))
        })?;
        let partition = page.partition_id;
        Ok(LogPosition { topic: topic.clone(), number, partition, offset: page.end })
    }
}
