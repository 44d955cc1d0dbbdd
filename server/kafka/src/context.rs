//! The context of a request, and conversions that all handlers need.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_protocol::protocol::StrBytes;
use kafka_protocol::{ResponseError, messages};
use sprawl_core::broker::log::Isolation;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{NUMBER_MAX, TopicName};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, Service};

use crate::Kafka;
use crate::topic_ids::check_epoch;

/// The inputs of a handler besides the request's body.
pub(crate) struct RequestContext<'a> {
    pub(crate) service: &'a Service,
    pub(crate) kafka: &'a Kafka,
    /// The authenticated client.
    pub(crate) caller: &'a Caller,
    /// The version of the request, and of its response.
    pub(crate) version: i16,
    /// The name that the client gives itself; empty if it gives none.
    pub(crate) client_id: &'a str,
}

impl RequestContext<'_> {
    /// Returns the client's id and host, as descriptions of groups show them.
    pub(crate) fn client(&self) -> (String, String) {
        (self.client_id.to_owned(), format!("/{}", self.caller.address.to_canonical()))
    }

    /// Returns whether the client may learn a topic's name. Ids are easy to guess, so a response
    /// about a topic that was given by its id must not name it otherwise.
    pub(crate) fn may_see(&self, topic: &str) -> bool {
        self.service.access().permits(self.caller, Need::DescribeTopic(topic))
    }

    /// Parses a partition, and checks the leader epoch that the client has for it. A client that
    /// may not see the topic learns nothing here, and is denied later.
    pub(crate) fn current_partition(
        &self,
        view: &View,
        topic: &str,
        index: i32,
        epoch: i32,
    ) -> Result<(TopicName, u32), ResponseError> {
        let (name, number) = parse_partition(topic, index)?;
        match check_epoch(view, &name, number, epoch) {
            Err(error) if self.may_see(topic) => Err(error),
            Ok(()) | Err(_) => Ok((name, number)),
        }
    }
}

/// Converts text to a protocol string.
pub(crate) fn text(text: impl Into<String>) -> StrBytes {
    StrBytes::from_string(text.into())
}

/// Converts a topic's name to its protocol form.
pub(crate) fn topic_name(name: &TopicName) -> messages::TopicName {
    messages::TopicName(text(name.as_str()))
}

/// Parses the name of a topic and the number of one of its partitions. Invalid ones do not exist.
pub(crate) fn parse_partition(topic: &str, index: i32) -> Result<(TopicName, u32), ResponseError> {
    let parsed = TopicName::parse_any(topic).ok().zip(u32::try_from(index).ok());
    parsed.ok_or(ResponseError::UnknownTopicOrPartition)
}

/// Converts an offset or a time to its protocol form.
pub(crate) fn signed(number: u64) -> i64 {
    number.min(NUMBER_MAX) as i64
}

/// Converts milliseconds to a duration. A negative number counts as zero.
pub(crate) fn duration(millis: i32) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}

/// Converts a duration to milliseconds.
pub(crate) fn millis(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}

/// Converts an isolation level.
pub(crate) fn isolation(level: i8) -> Isolation {
    if level == 0 { Isolation::ReadUncommitted } else { Isolation::ReadCommitted }
}

/// Lists each partition once, because the response can be far larger than the request.
pub(crate) fn without_repeats(
    named: impl Iterator<Item = (messages::TopicName, Vec<i32>)>,
) -> Vec<(messages::TopicName, Vec<i32>)> {
    let mut by_topic: BTreeMap<_, BTreeSet<i32>> = BTreeMap::new();
    named.for_each(|(name, indexes)| by_topic.entry(name).or_default().extend(indexes));
    by_topic.into_iter().map(|(name, indexes)| (name, indexes.into_iter().collect())).collect()
}
