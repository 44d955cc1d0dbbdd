//! Decides whether a key or a payload names a schema of its own topic.
//!
//! Any binary data can start with a zero byte and four bytes that are the id of some schema. So the
//! prefix of the wire format counts only if one of the schema's subjects applies to the topic:
//!
//! - the subject that the topic requires, `TOPIC-value`, `TOPIC-key`, or `TOPIC-RECORD`;
//! - such a subject of the topic that the message came from, through a restore under another name,
//!   as a dead letter, or as a key that a job has passed on;
//! - the subject `RECORD`, which is named after a record, if the topic has `TOPIC-RECORD`.
//!
//! A header cannot name a schema by accident, so it may name any schema, and any origin. Neither
//! grants access: reads and SQL check the client's right to the schema, and sinks belong to admins.

use std::collections::BTreeSet;

use bytes::Bytes;
use sprawl_core::broker::log::Message;
use sprawl_core::broker::origin_headers::{header, origin_topics};
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::topic::DEAD_LETTERS;
use sprawl_core::ids::TopicName;
use sprawl_core::streams::RowType;
use sprawl_schemas::wire::schema_id;

use super::cache::{DecodeError, SchemaCache};
use super::grants::topic_of;
use super::guid::{KEY_SCHEMA_HEADER, VALUE_SCHEMA_HEADER, with_schema_id};
use super::readers::Reader;
use super::requirement::required_subject;
use super::subject::SubjectName;

/// The headers in which Kafka Connect, Kafka Streams and Spring name the topic of a failed message
/// that they have copied.
const KAFKA_ORIGIN_HEADERS: [&str; 4] = [
    "__connect.errors.topic",
    "__streams.errors.topic",
    "kafka_dlt-original-topic",
    "kafka_original-topic",
];

/// A part of a message that can have a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessagePart {
    /// The key.
    Key,
    /// The payload.
    Value,
}

impl MessagePart {
    /// Returns whether this part of a message has a schema header, or starts like the wire format.
    pub fn may_name_schema(self, message: &Message) -> bool {
        let bytes = self.bytes(message);
        bytes.is_some_and(|bytes| schema_id(bytes).is_some() || self.header(message).is_some())
    }

    /// Returns the ending of the subject that serializers use for this part.
    fn suffix(self) -> &'static str {
        match self {
            Self::Key => "-key",
            Self::Value => "-value",
        }
    }

    /// Returns the header that names this part's schema. As for deserializers, the last one counts.
    pub(super) fn header(self, message: &Message) -> Option<&Bytes> {
        let wanted = match self {
            Self::Key => KEY_SCHEMA_HEADER,
            Self::Value => VALUE_SCHEMA_HEADER,
        };
        message.headers.iter().rfind(|(name, _)| name == wanted)?.1.as_ref()
    }

    fn bytes(self, message: &Message) -> Option<&Bytes> {
        match self {
            Self::Key => message.key.as_ref(),
            Self::Value => message.payload.as_ref(),
        }
    }

    fn other(self) -> Self {
        match self {
            Self::Key => Self::Value,
            Self::Value => Self::Key,
        }
    }
}

impl SchemaCache {
    /// Returns a part of a message of `topic` in wire format, or `None` if it names no schema.
    ///
    /// Fails with [`DecodeError::OtherTopic`] if it starts with the id of another topic's schema.
    pub fn wire_format(
        &self,
        view: &View,
        topic: &TopicName,
        message: &Message,
        part: MessagePart,
    ) -> Result<Option<Bytes>, DecodeError> {
        let Some(bytes) = part.bytes(message) else { return Ok(None) };
        if let Some(header) = part.header(message) {
            return with_schema_id(view, header, bytes).map(Some);
        }
        let Some((id, _)) = schema_id(bytes) else { return Ok(None) };
        let reader = self.reader(view, None);
        let subjects = Subjects { view, reader: &reader, names: reader.subjects_of(id), part };
        // A mirror copies a schema before its subjects.
        let applies = subjects.names.is_empty()
            || subjects.include_one_of(topic)
            || subjects.include_inherited(topic, message);
        if applies { Ok(Some(bytes.clone())) } else { Err(DecodeError::OtherTopic(id)) }
    }
}

/// The subjects that have one schema as a version.
struct Subjects<'a> {
    view: &'a View,
    reader: &'a Reader<'a>,
    /// The names, in ascending order. Thousands of topics may share a schema such as `"string"`.
    names: &'a [SubjectName],
    part: MessagePart,
}

impl Subjects<'_> {
    fn include_one_of(&self, topic: &TopicName) -> bool {
        let first = self.names.partition_point(|name| name.as_str() < topic.as_str());
        let mut endings =
            self.names[first..].iter().map_while(|name| name.as_str().strip_prefix(topic.as_str()));
        let is_own = |ending: &str| {
            let is_one_level = ending.strip_prefix('-').is_some_and(|rest| !rest.contains('-'));
            ending.is_empty() || (is_one_level && ending != self.part.other().suffix())
        };
        endings.any(is_own) || self.include_required(topic) || self.include_record_of(topic)
    }

    fn include_required(&self, topic: &TopicName) -> bool {
        self.part == MessagePart::Value
            && required_subject(self.view, topic).is_some_and(|required| {
                self.names.binary_search_by(|name| name.as_str().cmp(&required)).is_ok()
            })
    }

    /// Serializers that name subjects after records register each new version only there.
    fn include_record_of(&self, topic: &TopicName) -> bool {
        self.names.iter().any(|name| self.reader.is_subject(&format!("{topic}-{name}")))
    }

    /// Follows a message back through the topics in which it may have been stored before.
    fn include_inherited(&self, topic: &TopicName, message: &Message) -> bool {
        let mut unvisited: Vec<TopicName> = origin_topics(message).collect();
        let copied_from = KAFKA_ORIGIN_HEADERS.iter().filter_map(|name| header(message, name));
        unvisited.extend(copied_from.filter_map(|name| TopicName::parse_any(name).ok()));
        unvisited.push(topic.clone());
        let mut seen = BTreeSet::new();
        while let Some(topic) = unvisited.pop() {
            if !seen.insert(topic.clone()) {
                continue;
            }
            if self.include_one_of(&topic) || self.include_one_of_former_name(&topic) {
                return true;
            }
            if let Some((DEAD_LETTERS, rest)) = topic.as_str().split_once('.') {
                unvisited.extend(TopicName::parse_any(rest));
            }
            if self.part == MessagePart::Key {
                match self.reader.job_sources().get(&topic) {
                    Some(sources) => unvisited.extend_from_slice(sources),
                    // The job was dropped, or runs in another cluster. Its sources are not known.
                    None if RowType::of_topic(self.view, &topic).is_some() => return true,
                    None => {}
                }
            }
        }
        false
    }

    fn include_one_of_former_name(&self, topic: &TopicName) -> bool {
        let of_part = |name: &&SubjectName| !name.as_str().ends_with(self.part.other().suffix());
        let mut owners = self.names.iter().filter(of_part).filter_map(topic_of);
        owners.any(|owner| self.view.settings.is_name_of(&owner, topic))
    }
}
