//! Retained messages for other protocols: reading one, and refusing one in the wrong topic.

use sprawl_core::broker::log::Message;
use sprawl_core::cluster::access::Action;
use sprawl_core::ids::TopicName;
use sprawl_core::mqtt_topic::{has_retain_flag, is_well_formed};
use sprawl_core::tasks::mqtt::{
    MqttTopic, ReadRetained, RetainedMessage, SessionReply, SessionRequest, TopicFilter,
};

use super::MqttStore;
use super::admin::parse_name;
use crate::authorization::Need;
use crate::groups::commands::bad_reply;
use crate::{Caller, ServiceError};

impl MqttStore<'_> {
    /// Returns the retained message of an MQTT topic name. `topic` is the topic in which it was
    /// stored; by default, the one to which this node maps the name.
    pub async fn retained_message(
        self,
        caller: &Caller,
        name: &str,
        topic: Option<&str>,
    ) -> Result<RetainedMessage, ServiceError> {
        parse_name("name", name)?;
        let filter = name.parse::<TopicFilter>();
        let filter = filter.map_err(|error| ServiceError::invalid("name", error))?;
        let is_named = topic.is_some();
        let topic = match topic.map(str::parse::<TopicName>) {
            Some(parsed) => parsed.map_err(|error| ServiceError::invalid("topic", error))?,
            None => self.topic_of(name).ok_or_else(|| {
                ServiceError::invalid("topic", "required on a node without an MQTT listener")
            })?,
        };
        let need = Need::Topics(Action::Consume, topic.as_str());
        if is_named {
            self.service.access().authorize(caller, need)?;
        } else {
            self.service.access().authorize_unnamed(
                caller,
                need,
                topic.as_str(),
                "the topic of this MQTT name",
            )?;
        }
        self.service.quotas().fetch_allowance(caller, &topic, 1)?;
        self.await_retained(&filter).await?;

        let missing =
            || ServiceError::NotFound(format!("retained message '{name}' does not exist"));
        // A page has all messages of a name, whatever its limit.
        let read =
            ReadRetained { filter: Some(filter), after: None, ends: Vec::new(), count_max: 1 };
        let reply = self.administer_sessions(SessionRequest::ReadRetained(read)).await?;
        let SessionReply::Retained(page) = reply.ok_or_else(missing)? else {
            return Err(bad_reply());
        };
        let view = self.service.view();
        let found = page.messages.into_iter().find(|one| {
            // The messages of a deleted topic stay in the table until the next sweep.
            let first = view.partition_number(&topic, 0);
            let is_current = first.is_some_and(|first| first.id <= one.position.partition);
            is_current && one.position.topic == topic && one.message.topic.as_str() == name
        });
        let found = found.ok_or_else(missing)?;
        self.service.quotas().charge_rows(caller, &topic, 1, found.message.payload.len() as u64);
        Ok(found)
    }

    /// Returns the topic to which this node maps an MQTT topic name. Returns `None` if the name is
    /// invalid, or the node has no MQTT listener.
    pub fn topic_of(self, name: &str) -> Option<TopicName> {
        let name = name.parse::<MqttTopic>().ok()?;
        Some(self.mapping.get()?.topic_for(&name).clone())
    }

    /// Returns whether a topic stores MQTT messages, unless this node has no MQTT listener.
    pub fn is_mqtt_topic(self, topic: &TopicName) -> Option<bool> {
        Some(self.mapping.get()?.is_mapped(topic))
    }

    /// Refuses a retained message that the table would keep although no subscriber can get it. An
    /// empty one is accepted, because it deletes such a message.
    pub(crate) fn check_retained(
        self,
        caller: &Caller,
        topic: &TopicName,
        message: &Message,
    ) -> Result<(), ServiceError> {
        let is_retained = has_retain_flag(&message.headers) && !message.payload_bytes().is_empty();
        if !is_retained || self.is_mqtt_topic(topic) != Some(true) {
            return Ok(());
        }
        let key = message.text_key().unwrap_or_default();
        if !is_well_formed(key) {
            let reason = "an MQTT topic name must not contain control characters or noncharacters";
            return Err(ServiceError::invalid("key", reason));
        }
        let Some(mapped) = self.topic_of(key).filter(|mapped| mapped != topic) else {
            return Ok(());
        };
        let mapped = self.service.access().mention_topic(caller, mapped.as_str());
        let reason = format!(
            "the MQTT topic name '{key}' maps to {mapped}, so it cannot be retained in '{topic}'"
        );
        Err(ServiceError::invalid("key", reason))
    }
}
