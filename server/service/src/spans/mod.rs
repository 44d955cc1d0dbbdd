//! Spans for publishing, forwarding and delivery, after OpenTelemetry's messaging conventions.
//!
//! The trace context travels in a message's headers, so the core knows nothing of it. Messages of a
//! batch with the same topic and context share a span. If traces are off, a hook returns at once.

mod delivery;
mod publish;

use opentelemetry::trace::{Link, SpanBuilder, SpanKind, TraceContextExt as _};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::trace::SdkTracer;
use sprawl_core::broker::log::Message;
use sprawl_core::ids::{MessageId, Offset, TopicName};

pub(crate) use self::publish::PublishSpans;
use crate::telemetry::context::TraceHeaders;

/// The maximum number of publish or delivery spans for one batch.
const BATCH_SPANS_MAX: usize = 32;

/// The name and the type of an operation, in OpenTelemetry's conventions for messaging.
#[derive(Clone, Copy)]
struct Operation {
    name: &'static str,
    kind: &'static str,
}

/// The spans of one batch.
struct BatchSpans {
    tracer: &'static SdkTracer,
    operation: Operation,
    /// The span of the HTTP request, if there is one.
    request: Context,
    spans: Vec<MessageSpan>,
}

/// The span of the messages that have one topic and one trace context.
struct MessageSpan {
    topic: TopicName,
    /// The messages' valid `traceparent`.
    parent: Option<Vec<u8>>,
    context: Context,
    count: i64,
    /// The attributes that apply only if the span covers a single message.
    single: Vec<KeyValue>,
}

impl BatchSpans {
    fn new(tracer: &'static SdkTracer, operation: Operation) -> Self {
        Self { tracer, operation, request: Context::current(), spans: Vec::new() }
    }

    /// Adds a message to its span, and returns the span's index if it is sampled. The span's parent
    /// is `own`, the message's context, or else the request.
    fn add(
        &mut self,
        topic: &TopicName,
        own: Option<(&[u8], Context)>,
        kind: SpanKind,
    ) -> Option<usize> {
        let (parent, remote) = own.unzip();
        let is_same = |one: &MessageSpan| one.parent.as_deref() == parent && one.topic == *topic;
        let at = match self.spans.iter().position(is_same) {
            Some(at) => at,
            None if self.spans.len() >= BATCH_SPANS_MAX => return None,
            None => {
                let context = self.start(topic, remote.as_ref(), kind);
                // A new trace is kept even if it is not sampled, so that it is sampled only once.
                if parent.is_some() && !context.span().is_recording() {
                    return None;
                }
                let topic = topic.clone();
                let parent = parent.map(<[u8]>::to_vec);
                self.spans.push(MessageSpan { topic, parent, context, count: 0, single: vec![] });
                self.spans.len() - 1
            }
        };
        self.spans[at].count += 1;
        self.spans[at].context.span().is_recording().then_some(at)
    }

    fn start(&self, topic: &TopicName, remote: Option<&Context>, kind: SpanKind) -> Context {
        let mut builder = messaging_span(self.operation, topic).with_kind(kind);
        if remote.is_some() && self.request.span().is_recording() {
            let request = self.request.span().span_context().clone();
            builder = builder.with_links(vec![Link::with_context(request)]);
        }
        let span = builder.start_with_context(self.tracer, remote.unwrap_or(&self.request));
        Context::new().with_span(span)
    }
}

impl MessageSpan {
    fn set_id(&mut self, id: Option<&MessageId>) {
        if self.count == 1
            && let Some(id) = id
        {
            self.single.push(KeyValue::new("messaging.message.id", id.as_str().to_owned()));
        }
    }

    fn set_position(&mut self, partition: u32, offset: Offset) {
        if self.count == 1 {
            self.single.extend([
                KeyValue::new("messaging.destination.partition.id", partition.to_string()),
                KeyValue::new("messaging.sprawl.offset", offset.0 as i64),
            ]);
        }
    }

    /// Ends the span. `api` names the interface that the client used.
    fn end(self, api: &'static str) {
        let span = self.context.span();
        span.set_attribute(KeyValue::new("messaging.sprawl.api", api));
        if self.count == 1 {
            span.set_attributes(self.single);
        } else {
            span.set_attribute(KeyValue::new("messaging.batch.message_count", self.count));
        }
        span.end();
    }
}

fn messaging_span(operation: Operation, topic: &TopicName) -> SpanBuilder {
    let Operation { name, kind } = operation;
    SpanBuilder::from_name(format!("{name} {topic}")).with_attributes([
        KeyValue::new("messaging.system", "sprawl"),
        KeyValue::new("messaging.operation.name", name),
        KeyValue::new("messaging.operation.type", kind),
        KeyValue::new("messaging.destination.name", topic.as_str().to_owned()),
    ])
}

/// Returns a message's `traceparent` and the span that it names, if it is valid.
fn own_context(headers: TraceHeaders<'_>) -> Option<(&[u8], Context)> {
    headers.parent.zip(headers.context())
}

fn header_pairs(message: &Message) -> impl Iterator<Item = (&str, &[u8])> {
    let headers = message.headers.iter();
    headers.map(|(name, value)| (name.as_str(), value.as_deref().unwrap_or_default()))
}
