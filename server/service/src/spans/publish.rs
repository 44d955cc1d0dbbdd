//! Publish and forwarding spans, and the trace context that a message gets on its way in.

use std::collections::BTreeMap;
use std::time::SystemTime;

use opentelemetry::KeyValue;
use opentelemetry::trace::{Span as _, SpanKind, Status, TraceContextExt as _};
use sprawl_core::broker::command::{APPEND_BATCH_BYTES_MAX, Appended};
use sprawl_core::broker::log::{Message, PublishRequest};
use sprawl_core::broker::request::target_of;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{DiskId, Offset, PartitionId, TopicName};

use super::{BATCH_SPANS_MAX, BatchSpans, Operation, header_pairs, messaging_span, own_context};
use crate::messages::prepare::{HEADERS_BYTES_MAX, HEADERS_MAX};
use crate::response::StoredAt;
use crate::telemetry::context::{TRACESTATE, TraceHeaders, headers_of};
use crate::telemetry::tracer;
use crate::{Caller, ErrorKind, Service, ServiceError};

/// The size up to which added headers may grow a batch of publishes, in bytes. It is far below the
/// limits on forwarding, so that they never make a batch too large.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// An upper bound on the encoded size of a header beyond its name and value, in bytes.
const HEADER_OVERHEAD_BYTES: usize = 10;

/// The spans of a write in flight. Empty if traces are off.
pub struct PublishSpans(Option<Box<TracedWrite>>);

struct TracedWrite {
    service: Service,
    batch: BatchSpans,
    api: &'static str,
    began: SystemTime,
    /// The bytes of headers that may still be added to the batch.
    room: usize,
    /// For each message that is in a sampled span: its position in the batch, the span's index, and
    /// its partition's leader if the topic existed.
    messages: Vec<(usize, usize, Option<DiskId>)>,
    /// The number of the partition of an atomic batch.
    partition: u32,
}

/// The partition, offset and duplicate flag of a stored message, or the reason for its failure.
type Outcome = Result<(u32, Offset, bool), ErrorKind>;

impl Service {
    /// Starts the spans of publishes, and adds the context to sampled messages that have none.
    pub(crate) fn trace_publishes(
        &self,
        caller: &Caller,
        items: &mut [PublishRequest],
    ) -> PublishSpans {
        let Some(mut write) = self.begin_write(caller) else { return PublishSpans(None) };
        let view = self.view();
        let bytes = items.iter().map(|item| item.message.bytes()).sum();
        write.room =
            if items.len() == 1 { usize::MAX } else { BATCH_BYTES_MAX.saturating_sub(bytes) };
        for (at, item) in items.iter_mut().enumerate() {
            let found = TraceHeaders::find(header_pairs(&item.message));
            let Some(span) = write.add(&item.topic, found) else { continue };
            write.batch.spans[span].set_id(Some(item.id()));
            write.messages.push((at, span, leader(&view, target_of(&view, item))));
            let added = write.headers_to_add(span, found, header_pairs(&item.message));
            item.message.headers.extend(Message::text_headers(added));
        }
        PublishSpans(Some(write))
    }

    /// Like [`trace_publishes`](Self::trace_publishes), for an atomic append.
    pub(crate) fn trace_append(
        &self,
        caller: &Caller,
        topic: &TopicName,
        partition: u32,
        messages: &mut [Message],
    ) -> PublishSpans {
        let Some(mut write) = self.begin_write(caller) else { return PublishSpans(None) };
        let bytes = messages.iter().map(Message::bytes).sum();
        write.room = APPEND_BATCH_BYTES_MAX.saturating_sub(bytes);
        write.partition = partition;
        let leader = self.view().partition_number(topic, partition).map(|found| found.leader);
        for (at, message) in messages.iter_mut().enumerate() {
            let found = TraceHeaders::find(header_pairs(message));
            let Some(span) = write.add(topic, found) else { continue };
            write.batch.spans[span].set_id(message.id.as_ref());
            write.messages.push((at, span, leader));
            let added = write.headers_to_add(span, found, header_pairs(message));
            message.headers.extend(Message::text_headers(added));
        }
        PublishSpans(Some(write))
    }

    /// Continues the traces of Kafka records. They are never changed, so records without a context
    /// get no span.
    pub fn trace_produce(
        &self,
        caller: &Caller,
        partition: PartitionId,
        messages: &[Message],
    ) -> PublishSpans {
        let Some(mut write) = self.begin_write(caller) else { return PublishSpans(None) };
        let view = self.view();
        let Some(partition) = view.partitions.get(&partition) else { return PublishSpans(None) };
        write.partition = partition.number;
        for (at, message) in messages.iter().enumerate() {
            if let Some(own) = own_context(TraceHeaders::find(header_pairs(message)))
                && let Some(span) = write.batch.add(&partition.topic, Some(own), SpanKind::Client)
            {
                write.messages.push((at, span, Some(self.identity().disk)));
            }
        }
        PublishSpans(Some(write))
    }

    #[inline]
    /// Whether traces are on.
    pub fn has_traces(&self) -> bool {
        tracer().is_some()
    }

    fn begin_write(&self, caller: &Caller) -> Option<Box<TracedWrite>> {
        let batch = BatchSpans::new(tracer()?, Operation { name: "publish", kind: "send" });
        let api = caller.protocol.name();
        Some(Box::new(TracedWrite {
            service: self.clone(),
            batch,
            api,
            began: SystemTime::now(),
            room: 0,
            messages: Vec::new(),
            partition: 0,
        }))
    }
}

impl PublishSpans {
    /// Ends the spans of publishes, given a result for each.
    pub(crate) fn end(self, results: &[Result<StoredAt, ServiceError>]) {
        let Some(write) = self.0 else { return };
        write.end(|at| match &results[at] {
            Ok(StoredAt { partition, offset, duplicate }) => Ok((*partition, *offset, *duplicate)),
            Err(error) => Err(error.kind()),
        });
    }

    /// Ends the spans of an atomic batch.
    pub fn end_atomic(self, result: &Result<Appended, ServiceError>) {
        let Some(write) = self.0 else { return };
        let partition = write.partition;
        write.end(|at| match result {
            Ok(batch) => Ok((partition, Offset(batch.first.0 + at as u64), batch.duplicate)),
            Err(error) => Err(error.kind()),
        });
    }
}

impl TracedWrite {
    /// Adds a message to its span. By the conventions, only a span whose context the message
    /// carries is a producer.
    fn add(&mut self, topic: &TopicName, found: TraceHeaders<'_>) -> Option<usize> {
        let own = own_context(found);
        let kind = if own.is_some() { SpanKind::Client } else { SpanKind::Producer };
        self.batch.add(topic, own, kind)
    }

    /// Returns the headers that name a span. Returns none if the message has a `traceparent`, or
    /// if they would break a limit.
    fn headers_to_add<'a>(
        &mut self,
        span: usize,
        found: TraceHeaders<'_>,
        present: impl Iterator<Item = (&'a str, &'a [u8])>,
    ) -> Vec<(String, String)> {
        if found.parent.is_some() {
            return Vec::new();
        }
        let mut added = headers_of(self.batch.spans[span].context.span().span_context());
        added.retain(|(name, _)| *name != TRACESTATE || found.state.is_none());
        let added_bytes: usize = added.iter().map(|(name, value)| name.len() + value.len()).sum();
        let (count, bytes) = present.fold((added.len(), added_bytes), |(count, bytes), header| {
            (count + 1, bytes + header.0.len() + header.1.len())
        });
        let cost = added_bytes + added.len() * HEADER_OVERHEAD_BYTES;
        if count > HEADERS_MAX || bytes > HEADERS_BYTES_MAX || cost > self.room {
            return Vec::new();
        }
        self.room -= cost;
        added.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    fn end(mut self, outcome_of: impl Fn(usize) -> Outcome) {
        let view = self.service.view();
        let local = self.service.identity().disk;
        let mut errors = vec![None; self.batch.spans.len()];
        let mut forwards: BTreeMap<(usize, DiskId), Option<ErrorKind>> = BTreeMap::new();
        for &(at, index, known) in &self.messages {
            let span = &mut self.batch.spans[index];
            let outcome = outcome_of(at);
            if let Ok((partition, offset, duplicate)) = outcome
                && span.count == 1
            {
                span.set_position(partition, offset);
                span.single.push(KeyValue::new("messaging.sprawl.duplicate", duplicate));
            }
            errors[index] = errors[index].or(outcome.err());
            // The publish may have created the topic.
            let created = || Some(view.partition_number(&span.topic, outcome.ok()?.0)?.leader);
            if let Some(leader) = known.or_else(created).filter(|leader| *leader != local)
                && (forwards.len() < BATCH_SPANS_MAX || forwards.contains_key(&(index, leader)))
            {
                let error = forwards.entry((index, leader)).or_default();
                *error = error.or(outcome.err());
            }
        }
        for ((index, leader), error) in forwards {
            self.record_forward(&view, index, leader, error);
        }
        for (span, error) in self.batch.spans.into_iter().zip(errors) {
            let _current = span.context.clone().attach();
            let topic = span.topic.as_str();
            let messages = span.count;
            tracing::debug!(topic, messages, failed = error.is_some(), "publish completed");
            if let Some(kind) = error {
                span.context.span().set_attribute(error_type(kind));
                span.context.span().set_status(Status::error(""));
            }
            span.end(self.api);
        }
    }

    /// Records the wait for another node's leader, as a child of a publish span.
    fn record_forward(&self, view: &View, at: usize, to: DiskId, error: Option<ErrorKind>) {
        let parent = &self.batch.spans[at];
        let builder = messaging_span(Operation { name: "forward", kind: "send" }, &parent.topic);
        let builder = builder.with_kind(SpanKind::Client).with_start_time(self.began);
        let mut span = builder.start_with_context(self.batch.tracer, &parent.context);
        if let Some(node) = view.nodes.get(&to) {
            span.set_attributes([
                KeyValue::new("messaging.sprawl.leader", node.name.clone()),
                KeyValue::new("server.address", node.address.ip().to_string()),
                KeyValue::new("server.port", i64::from(node.address.port())),
            ]);
        }
        if let Some(kind) = error {
            span.set_attribute(error_type(kind));
            span.set_status(Status::error(""));
        }
        span.end();
    }
}

/// Returns the class of an error. Its text may quote the request, so spans omit it.
fn error_type(kind: ErrorKind) -> KeyValue {
    KeyValue::new("error.type", format!("{kind:?}"))
}

fn leader(view: &View, partition: Option<PartitionId>) -> Option<DiskId> {
    Some(view.partitions.get(&partition?)?.leader)
}
