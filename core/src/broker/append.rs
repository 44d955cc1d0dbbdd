//! The append: the one request by which messages enter a partition's log.
//!
//! A publish, an atomic batch, a Kafka producer's batch and a mirror's copy each become an
//! [`Append`] before admission control. They differ only in their content, in the way that a retry
//! is recognized, and in their conditions. An append is stored whole or not at all.

use super::command::{AppendBatch, MirrorCopy};
use super::log::{
    AppendOptions, LaneBatch, Message, Pack, PublishOptions, PublishRequest, RedriveConditions,
    WriterSequence,
};
use super::request::{ProducerBatch, ReplyTo};
use crate::ids::{Epoch, KafkaProducer, Offset, Priority, Source};

/// Messages for one partition, which get adjacent offsets and one response.
#[derive(Debug)]
pub(crate) struct Append {
    pub(crate) reply: ReplyTo,
    pub(crate) source: Source,
    pub(crate) content: Content,
    pub(crate) deduplication: Deduplication,
    pub(crate) conditions: Conditions,
}

/// The messages of an append.
#[derive(Debug)]
pub(crate) enum Content {
    /// A published message. It shares its entry with those that arrive with it.
    One(Message, AppendOptions),
    /// A batch, with the options of each message, or with none if no message has any.
    Batch(Vec<Message>, Vec<AppendOptions>),
    /// A Kafka producer's records, as they arrived.
    Records(Box<Pack>),
    /// The entries of another cluster.
    Copies(Box<MirrorCopy>),
}

/// The way in which the leader recognizes the retry of an append.
#[derive(Debug)]
pub(crate) enum Deduplication {
    /// By the ids, which enter the dedup window, and by a published message's sequence number.
    Ids,
    /// In the same way, except that the id is generated and enters this batch of its lane.
    Lane(LaneBatch),
    /// By the writer's sequence number.
    Writer(Box<WriterSequence>),
    /// By the producer's sequence number, if it has one.
    Kafka(KafkaSender),
    /// By the expected offset alone.
    Offset,
}

/// The sender of a Kafka batch. See [`ProducerBatch`] for the fields.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KafkaSender {
    pub(crate) producer: Option<(KafkaProducer, u32)>,
    pub(crate) is_transactional: bool,
    pub(crate) needs_replicas: bool,
    pub(crate) resumes: bool,
}

/// The conditions on which a new append is stored.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    /// The offset that the first message must get.
    pub(crate) expected_offset: Option<Offset>,
    /// The epoch in which the partition's leader must be.
    pub(crate) leader_epoch: Option<Epoch>,
    pub(crate) redrive: Option<Box<RedriveConditions>>,
}

impl Append {
    pub(crate) fn of_publish(reply: ReplyTo, request: PublishRequest) -> Self {
        let PublishOptions { ttl, delay, priority, expected, redrive, lane } = request.options;
        let options = AppendOptions { ttl, delay, priority, tombstone_copy: None };
        Self {
            reply,
            source: request.source.client(),
            content: Content::One(request.message, options),
            deduplication: lane.map_or(Deduplication::Ids, Deduplication::Lane),
            conditions: Conditions { expected_offset: expected, leader_epoch: None, redrive },
        }
    }

    pub(crate) fn of_batch(reply: ReplyTo, batch: AppendBatch) -> Self {
        let AppendBatch { source, writer, expected_offset, leader_epoch, redrive, options, .. } =
            batch;
        // A batch loses these fields on its way to another node, and must be stored alike here.
        let mut messages = batch.messages;
        for message in &mut messages {
            message.is_published = false;
            message.sequence = None;
        }
        Self {
            reply,
            source,
            content: Content::Batch(messages, options),
            deduplication: writer.map(Box::new).map_or(Deduplication::Ids, Deduplication::Writer),
            conditions: Conditions {
                expected_offset,
                leader_epoch,
                redrive: redrive.map(Box::new),
            },
        }
    }

    pub(crate) fn of_producer(reply: ReplyTo, batch: ProducerBatch) -> Self {
        let ProducerBatch { producer, is_transactional, needs_replicas, resumes, .. } = batch;
        let sender = KafkaSender { producer, is_transactional, needs_replicas, resumes };
        let content = match batch.pack {
            Some(pack) => Content::Records(Box::new(pack)),
            None => Content::Batch(batch.messages, Vec::new()),
        };
        Self {
            reply,
            source: batch.source,
            content,
            deduplication: Deduplication::Kafka(sender),
            conditions: Conditions::default(),
        }
    }

    pub(crate) fn of_mirror(reply: ReplyTo, copy: MirrorCopy) -> Self {
        Self {
            reply,
            source: Source::NODE,
            conditions: Conditions { expected_offset: Some(copy.from), ..Conditions::default() },
            content: Content::Copies(Box::new(copy)),
            deduplication: Deduplication::Offset,
        }
    }
}

impl Content {
    /// The messages, unless they are still encoded.
    pub(crate) fn messages(&self) -> &[Message] {
        match self {
            Self::One(message, _) => std::slice::from_ref(message),
            Self::Batch(messages, _) => messages,
            Self::Records(_) | Self::Copies(_) => &[],
        }
    }

    /// The options of the messages, unless none has any.
    pub(crate) fn options(&self) -> &[AppendOptions] {
        match self {
            Self::One(_, options) => std::slice::from_ref(options),
            Self::Batch(_, options) => options,
            Self::Records(_) | Self::Copies(_) => &[],
        }
    }

    /// The number of offsets that the messages take.
    pub(crate) fn count(&self) -> u64 {
        match self {
            Self::One(..) | Self::Batch(..) => self.messages().len() as u64,
            Self::Records(pack) => pack.count().into(),
            Self::Copies(copy) => copy.until.0.saturating_sub(copy.from.0),
        }
    }

    /// The highest priority of a message.
    pub(crate) fn priority(&self) -> Priority {
        self.options().iter().map(|options| options.priority).max().unwrap_or_default()
    }
}
