//! Administration of MQTT sessions and retained messages. It works on every node, including one
//! without an MQTT listener.

use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, future, stream};
use serde::Serialize;
use sprawl_core::small_limits::Limit;
use sprawl_core::tasks::mqtt::{
    CLIENT_ID_BYTES_MAX, MqttSubscription, MqttTopic, PAGE_ITEMS_MAX, RETAINED_PARTITION,
    ReadRetained, RetainedMessage, SESSIONS_PARTITIONS, SessionError, SessionReply, SessionRequest,
    SessionStatistics, SessionSummary, TopicFilter, sessions_topic,
};
use sprawl_core::time::WallTime;
use tokio::time::{Instant, sleep, timeout};
use utoipa::ToSchema;

use super::MqttStore;
use crate::authorization::Need;
use crate::cluster::node_name;
use crate::groups::commands::{CHANGE_WAIT, CONCURRENT_COMMANDS_MAX, REPORT_WAIT, bad_reply};
use crate::text_filter::TextFilter;
use crate::{Caller, ErrorKind, ServiceError};

/// The number of subscriptions after which a page takes no further sessions.
const PAGE_SUBSCRIPTIONS_MAX: Limit<u32> = Limit::new(10_000, "mqtt-listed-subscriptions", &[1, 4]);
/// The pause before a rejected request is repeated.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The time after which a scrape omits a partition that has not responded.
const SCRAPE_WAIT: Duration = Duration::from_millis(500);

/// A part of a sorted list. It may be shorter than requested without being the last.
#[derive(Debug)]
pub struct MqttPage<T> {
    /// The items of this page.
    pub items: Vec<T>,
    /// The `after` of the next page; `None` on the last page.
    pub next: Option<String>,
}

/// The session of an MQTT client.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = MqttSession)]
pub struct MqttSessionInfo {
    /// Client id.
    pub client_id: String,
    /// Whether the client is connected.
    pub connected: bool,
    /// Name of the node to which the client is connected, or `null` if it is not connected.
    #[schema(required = true)]
    pub node: Option<String>,
    /// Seconds for which the session outlives its connection.
    pub expiry: u64,
    /// The subscriptions that are stored with the session.
    pub subscriptions: Vec<MqttSubscriptionInfo>,
    /// Number of messages that the client has not acknowledged yet.
    pub queued: u64,
    /// Whether the session has a will.
    pub has_will: bool,
    /// The grant that a will waits for, if it is due and its owner may no longer publish it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub will_paused: Option<String>,
}

/// A subscription of an MQTT session.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = MqttSubscription)]
pub struct MqttSubscriptionInfo {
    /// MQTT topic filter.
    pub filter: String,
    /// Granted quality of service: 0, 1 or 2.
    pub qos: u8,
}

/// A retained message without its payload.
#[derive(Debug)]
pub struct RetainedInfo {
    /// The MQTT topic name.
    pub name: String,
    /// The Sprawl topic in which the message was stored.
    pub topic: String,
    /// The QoS level.
    pub qos: u8,
    /// The size of the payload.
    pub bytes: u64,
    /// When the message expires.
    pub expires: Option<WallTime>,
}

impl MqttStore<'_> {
    /// Lists the sessions whose client id or node has a text, sorted by client id.
    pub async fn sessions(
        self,
        caller: &Caller,
        text: &TextFilter,
        after: Option<&str>,
        limit: usize,
    ) -> Result<MqttPage<MqttSessionInfo>, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        check_page_limit(limit)?;
        if after.is_some_and(|after| after.len() > CLIENT_ID_BYTES_MAX) {
            return Err(ServiceError::invalid("after", "too long for a client id"));
        }
        let found = self.matching_sessions(text, after, limit).await?;
        let MqttPage { items, next } = first_sessions(found, limit);
        let sessions = stream::iter(items).map(|summary| self.with_subscriptions(summary));
        let commands_max = CONCURRENT_COMMANDS_MAX.get();
        let sessions: Vec<_> = sessions.buffered(commands_max).try_collect().await?;
        Ok(MqttPage { items: sessions.into_iter().flatten().collect(), next })
    }

    /// Describes one session.
    pub async fn session(
        self,
        caller: &Caller,
        client_id: &str,
    ) -> Result<MqttSessionInfo, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        self.find_mqtt_session(client_id).await?.ok_or_else(|| no_session(client_id))
    }

    /// Ends a session, closes its connection and publishes its will.
    pub async fn delete_session(
        self,
        caller: &Caller,
        client_id: &str,
    ) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let request = SessionRequest::DeleteSession(client_id.to_owned());
        let reply = self.administer_sessions(request).await?;
        reply.map(drop).ok_or_else(|| no_session(client_id))
    }

    /// Lists the retained messages that match a filter, and whose name or Sprawl topic has a text,
    /// sorted by name. Messages that have one name but different Sprawl topics stay on one page,
    /// even if it then exceeds `limit`.
    pub async fn retained(
        self,
        caller: &Caller,
        filter: &str,
        text: &TextFilter,
        after: Option<&str>,
        limit: usize,
    ) -> Result<MqttPage<RetainedInfo>, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        check_page_limit(limit)?;
        let filter = filter.parse::<TopicFilter>();
        let filter = filter.map_err(|error| ServiceError::invalid("filter", error))?;
        let mut next = after.map(|after| parse_name("after", after)).transpose()?;
        self.await_retained(&filter).await?;
        let mut items: Vec<RetainedInfo> = Vec::new();
        let deadline = Instant::now() + REPORT_WAIT;
        loop {
            let count_max =
                if text.is_empty() { (limit - items.len()) as u32 } else { PAGE_ITEMS_MAX };
            let request = SessionRequest::ReadRetained(ReadRetained {
                filter: Some(filter.clone()),
                after: next.take(),
                ends: Vec::new(),
                count_max,
            });
            let Some(reply) = self.administer_sessions(request).await? else { break };
            let SessionReply::Retained(page) = reply else { return Err(bad_reply()) };
            let found = page.messages.iter().map(retained_info);
            items.extend(found.filter(|one| text.matches([one.name.as_str(), one.topic.as_str()])));
            next = page.next;
            if next.is_none() || items.len() >= limit || Instant::now() >= deadline {
                break;
            }
        }
        let mut next = next.map(String::from);
        if let Some(end) = (limit..items.len()).find(|&at| items[at].name != items[at - 1].name) {
            items.truncate(end);
            next = items.last().map(|last| last.name.clone());
        }
        Ok(MqttPage { items, next })
    }

    /// Deletes the retained message of one MQTT topic name.
    pub async fn delete_retained(self, caller: &Caller, name: &str) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let request = SessionRequest::DeleteRetained(parse_name("name", name)?);
        // Some names below `$share` are not filters.
        if let Ok(filter) = name.parse() {
            self.await_retained(&filter).await?;
        }
        let reply = self.administer_sessions(request).await?;
        let missing = || format!("retained message '{name}' does not exist");
        reply.map(drop).ok_or_else(|| ServiceError::NotFound(missing()))
    }

    /// Returns the statistics of the session partitions that this node leads, with their numbers.
    /// Omits a partition that does not respond in time.
    pub async fn totals(
        self,
        caller: &Caller,
    ) -> Result<Vec<(u32, SessionStatistics)>, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        let view = self.service.view();
        let topic = sessions_topic();
        let node = self.service.identity().disk;
        let led = (0..SESSIONS_PARTITIONS).filter(|number| {
            view.partition_number(&topic, *number).is_some_and(|one| one.leader == node)
        });
        let reads: Vec<_> = led.map(|number| self.session_statistics(number)).collect();
        Ok(future::join_all(reads).await.into_iter().flatten().collect())
    }

    async fn session_statistics(self, partition: u32) -> Option<(u32, SessionStatistics)> {
        let request = SessionRequest::Statistics(partition);
        let reply = timeout(SCRAPE_WAIT, self.call_session_task(&request)).await.ok()?.ok()?;
        let SessionReply::Statistics(statistics) = reply else { return None };
        Some((partition, statistics))
    }

    /// Reads sessions until `limit` of them match, the list ends, or the time is up. The page has
    /// every match up to its `next`, in any order.
    async fn matching_sessions(
        self,
        text: &TextFilter,
        after: Option<&str>,
        limit: usize,
    ) -> Result<MqttPage<SessionSummary>, ServiceError> {
        // One more than the limit shows whether the list continues.
        let wanted = if text.is_empty() { limit as u32 + 1 } else { PAGE_ITEMS_MAX };
        let count_max = wanted.min(PAGE_ITEMS_MAX);
        let view = self.service.view();
        let matches = |one: &SessionSummary| {
            let node = one.connection.map(|id| node_name(&view, id.node.disk));
            text.matches([one.client.as_str(), node.as_deref().unwrap_or_default()])
        };
        let deadline = Instant::now() + REPORT_WAIT;
        let mut items = Vec::new();
        let mut next = after.map(str::to_owned);
        loop {
            let reads: Vec<_> = (0..RETAINED_PARTITION)
                .map(|partition| self.session_summaries(partition, next.as_deref(), count_max))
                .collect();
            let pages = future::try_join_all(reads).await?;
            // Beyond the end of a full page, its partition may have sessions that were not read.
            let full = pages.iter().filter(|page| page.len() >= count_max as usize);
            next = full.filter_map(|page| Some(page.last()?.client.clone())).min();
            for session in pages.into_iter().flatten() {
                if next.as_ref().is_none_or(|end| session.client <= *end) && matches(&session) {
                    items.push(session);
                }
            }
            if next.is_none() || items.len() >= limit || Instant::now() >= deadline {
                return Ok(MqttPage { items, next });
            }
        }
    }

    async fn session_summaries(
        self,
        partition: u32,
        after: Option<&str>,
        count_max: u32,
    ) -> Result<Vec<SessionSummary>, ServiceError> {
        let request = SessionRequest::ListSessions {
            partition,
            prefix: String::new(),
            after: after.map(str::to_owned),
            count_max,
        };
        let Some(reply) = self.administer_sessions(request).await? else {
            return Ok(Vec::new());
        };
        let SessionReply::Sessions(summaries) = reply else { return Err(bad_reply()) };
        Ok(summaries)
    }

    /// Reads the subscriptions of a listed session. Returns `None` if it has ended meanwhile.
    async fn with_subscriptions(
        self,
        summary: SessionSummary,
    ) -> Result<Option<MqttSessionInfo>, ServiceError> {
        if summary.subscriptions == 0 && (!summary.has_will || summary.connection.is_some()) {
            return Ok(Some(self.mqtt_session_info(summary, &[])));
        }
        self.find_mqtt_session(&summary.client).await
    }

    async fn find_mqtt_session(
        self,
        client_id: &str,
    ) -> Result<Option<MqttSessionInfo>, ServiceError> {
        let request = SessionRequest::DescribeSession(client_id.to_owned());
        let Some(reply) = self.administer_sessions(request).await? else { return Ok(None) };
        let SessionReply::Session(summary, subscriptions) = reply else { return Err(bad_reply()) };
        let mut info = self.mqtt_session_info(*summary, &subscriptions);
        if info.has_will && info.node.is_none() {
            let reply = self.administer_sessions(SessionRequest::ExplainWill(client_id.to_owned()));
            if let Some(SessionReply::WillPaused(reason)) = reply.await? {
                info.will_paused = reason;
            }
        }
        Ok(Some(info))
    }

    fn mqtt_session_info(
        self,
        summary: SessionSummary,
        subscriptions: &[MqttSubscription],
    ) -> MqttSessionInfo {
        let describe = |one: &MqttSubscription| MqttSubscriptionInfo {
            filter: one.filter.to_string(),
            qos: one.options.qos.level(),
        };
        MqttSessionInfo {
            client_id: summary.client,
            connected: summary.connection.is_some(),
            node: summary.connection.map(|id| node_name(&self.service.view(), id.node.disk)),
            expiry: summary.expiry_secs.into(),
            subscriptions: subscriptions.iter().map(describe).collect(),
            queued: summary.queued.into(),
            has_will: summary.has_will,
            will_paused: None,
        }
    }

    /// Sends a request, and repeats it while it is rejected because its partition does not serve.
    /// Returns `None` if its target does not exist, or MQTT has never been used.
    pub(super) async fn administer_sessions(
        self,
        request: SessionRequest,
    ) -> Result<Option<SessionReply>, ServiceError> {
        let topic = sessions_topic();
        let deadline = Instant::now() + CHANGE_WAIT;
        let view = self.service.await_view(|view| view.topics.contains_key(&topic)).await;
        if !view.topics.contains_key(&topic) {
            return Ok(None);
        }
        loop {
            let error = match self.call_session_task(&request).await {
                Ok(SessionReply::Refused(SessionError::NotFound)) => return Ok(None),
                Ok(SessionReply::Refused(error @ SessionError::Lagging)) => {
                    ServiceError::Unavailable(error.to_string())
                }
                Ok(SessionReply::Refused(error)) => {
                    return Err(ServiceError::Unavailable(error.to_string()));
                }
                Ok(reply) => return Ok(Some(reply)),
                Err(error) => error,
            };
            // A leader that does not find the topic has an older view than this node.
            if !matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::NotFound) {
                return Err(error);
            }
            if Instant::now() >= deadline {
                return Err(ServiceError::Unavailable(error.to_string()));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Sorts sessions, and keeps those that fit one page.
fn first_sessions(found: MqttPage<SessionSummary>, limit: usize) -> MqttPage<SessionSummary> {
    let MqttPage { mut items, mut next } = found;
    items.sort_unstable_by(|one, other| one.client.cmp(&other.client));
    let mut subscriptions = 0;
    let fitting = items.iter().take(limit).take_while(|one| {
        let has_room = !PAGE_SUBSCRIPTIONS_MAX.is_reached(subscriptions);
        subscriptions += one.subscriptions;
        has_room
    });
    let count = fitting.count();
    if count < items.len() {
        items.truncate(count);
        next = items.last().map(|last| last.client.clone());
    }
    MqttPage { items, next }
}

fn retained_info(retained: &RetainedMessage) -> RetainedInfo {
    RetainedInfo {
        name: retained.message.topic.to_string(),
        topic: retained.position.topic.to_string(),
        qos: retained.message.qos.level(),
        bytes: retained.message.payload.len() as u64,
        expires: retained.expires_at,
    }
}

fn check_page_limit(limit: usize) -> Result<(), ServiceError> {
    if (1..=PAGE_ITEMS_MAX as usize).contains(&limit) {
        return Ok(());
    }
    Err(ServiceError::invalid("limit", format!("{limit} is not from 1 to {PAGE_ITEMS_MAX}")))
}

pub(super) fn parse_name(field: &str, name: &str) -> Result<MqttTopic, ServiceError> {
    name.parse::<MqttTopic>().map_err(|error| ServiceError::invalid(field, error))
}

fn no_session(client_id: &str) -> ServiceError {
    ServiceError::NotFound(format!("MQTT session '{client_id}' does not exist"))
}
