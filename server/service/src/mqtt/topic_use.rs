//! Counts the MQTT sessions and retained messages that depend on one topic.

use std::pin::pin;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::mqtt::{
    MqttSubscription, PAGE_ITEMS_MAX, RETAINED_PARTITION, ReadRetained, SessionReply,
    SessionRequest, TopicFilter, sessions_topic,
};
use tokio::time::timeout;

use super::MqttStore;
use crate::ServiceError;
use crate::groups::commands::{CONCURRENT_COMMANDS_MAX, bad_reply};

/// The time after which the counts end. Neither table has an index by topic.
const COUNT_WAIT: Duration = Duration::from_secs(3);

/// A count that may have ended early, and is then a lower bound.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tally {
    pub(crate) count: u64,
    pub(crate) is_complete: bool,
}

impl MqttStore<'_> {
    /// Returns whether MQTT clients may use a topic. A node without a listener has no rules, and
    /// knows only whether the cluster has ever used MQTT.
    pub(crate) fn may_use_topic(self, topic: &TopicName) -> bool {
        let has_store = || self.service.view().topics.contains_key(&sessions_topic());
        self.is_mqtt_topic(topic).unwrap_or_else(has_store)
    }

    /// Counts the retained messages of a topic. Checks no permission.
    pub(crate) async fn count_retained(self, topic: &TopicName) -> Tally {
        let mut count = 0;
        let ended = timeout(COUNT_WAIT, self.add_retained(topic, &mut count)).await;
        Tally { count, is_complete: matches!(ended, Ok(Ok(()))) }
    }

    /// Counts the sessions with a stored subscription that reads a topic. Checks no permission.
    pub(crate) async fn count_subscribers(self, topic: &TopicName) -> Tally {
        let mut count = 0;
        let ended = timeout(COUNT_WAIT, self.add_subscribers(topic, &mut count)).await;
        Tally { count, is_complete: matches!(ended, Ok(Ok(()))) }
    }

    async fn add_retained(self, topic: &TopicName, count: &mut u64) -> Result<(), ServiceError> {
        let everything: TopicFilter = "#".parse().expect("a valid filter");
        // A table that lags still gives a lower bound.
        let caught_up = self.await_retained(&everything).await;
        let first = self.service.view().partition_number(topic, 0).map(|first| first.id);
        let mut after = None;
        loop {
            let read =
                ReadRetained { filter: None, after, ends: Vec::new(), count_max: PAGE_ITEMS_MAX };
            let reply = self.administer_sessions(SessionRequest::ReadRetained(read)).await?;
            let Some(reply) = reply else { return caught_up };
            let SessionReply::Retained(page) = reply else { return Err(bad_reply()) };
            // The messages of a deleted topic stay in the table until the next sweep.
            let own = page.messages.iter().filter(|one| {
                one.position.topic == *topic && first.is_some_and(|id| id <= one.position.partition)
            });
            *count += own.count() as u64;
            after = page.next;
            if after.is_none() {
                return caught_up;
            }
        }
    }

    async fn add_subscribers(self, topic: &TopicName, count: &mut u64) -> Result<(), ServiceError> {
        for partition in 0..RETAINED_PARTITION {
            let mut after: Option<String> = None;
            loop {
                let request = SessionRequest::ListSessions {
                    partition,
                    prefix: String::new(),
                    after: after.take(),
                    count_max: PAGE_ITEMS_MAX,
                };
                let Some(reply) = self.administer_sessions(request).await? else { return Ok(()) };
                let SessionReply::Sessions(page) = reply else { return Err(bad_reply()) };
                let Some(last) = page.last() else { break };
                after = Some(last.client.clone());
                let mut checks = Vec::new();
                for summary in page {
                    if summary.subscriptions > 0 {
                        checks.push(self.session_reads(summary.client, topic));
                    }
                }
                let mut checks =
                    pin!(stream::iter(checks).buffered(CONCURRENT_COMMANDS_MAX.normal()));
                while let Some(reads) = checks.next().await {
                    *count += u64::from(reads?);
                }
            }
        }
        Ok(())
    }

    async fn session_reads(self, client: String, topic: &TopicName) -> Result<bool, ServiceError> {
        let reply = self.administer_sessions(SessionRequest::DescribeSession(client)).await?;
        let Some(reply) = reply else { return Ok(false) };
        let SessionReply::Session(_, subscriptions) = reply else { return Err(bad_reply()) };
        let reads = |subscription: &MqttSubscription| match self.mapping.get() {
            Some(mapping) => mapping.reached_by(&subscription.filter).contains(topic),
            None => subscription.from.iter().any(|position| position.topic == *topic),
        };
        Ok(subscriptions.iter().any(reads))
    }
}
