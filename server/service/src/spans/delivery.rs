//! Delivery spans. They mark the moment at which the service passes messages to a front end.

use opentelemetry::KeyValue;
use opentelemetry::trace::{SpanKind, TraceContextExt as _};
use sprawl_core::broker::log::Record;
use sprawl_core::broker::request::Delivered;
use sprawl_core::ids::{PartitionId, SubscriptionId, TopicName};

use super::{BatchSpans, MessageSpan, Operation, header_pairs, own_context};
use crate::Service;
use crate::telemetry::context::TraceHeaders;
use crate::telemetry::tracer;

const DELIVER: Operation = Operation { name: "deliver", kind: "receive" };

/// The bytes of one page in which trace contexts are looked for.
const TRACED_BYTES_MAX: usize = 16 << 20;

impl Service {
    /// Continues the traces of the messages that a subscription delivers through `api`.
    pub(crate) fn trace_deliveries(
        &self,
        api: &'static str,
        subscription: &SubscriptionId,
        messages: &[Delivered],
    ) {
        let Some(tracer) = tracer() else { return };
        let mut batch = BatchSpans::new(tracer, DELIVER);
        for Delivered { topic, partition, record, token } in messages {
            if let Some(span) = add_record(&mut batch, topic, *partition, record) {
                let attempt = i64::from(token.attempt_number());
                span.single.push(KeyValue::new("messaging.sprawl.delivery_attempt", attempt));
            }
        }
        for span in batch.spans {
            let name = subscription.without_member().to_string();
            let name = KeyValue::new("messaging.destination.subscription.name", name);
            span.context.span().set_attribute(name);
            span.end(api);
        }
    }

    /// Continues the traces of the messages that a client reads from a partition through `api`.
    pub fn trace_reads(
        &self,
        api: &'static str,
        (topic, partition): (&TopicName, u32),
        records: &[Record],
    ) {
        let Some(tracer) = tracer() else { return };
        let mut batch = BatchSpans::new(tracer, DELIVER);
        // Only the start of a page is traced: its packs may expand a thousandfold. No checksum is
        // needed, so any partition id does.
        let messages = records.iter().flat_map(|it| it.expand(PartitionId(0)).unwrap_or_default());
        let mut bytes = 0;
        for record in messages {
            add_record(&mut batch, topic, partition, &record);
            bytes += record.len();
            if bytes > TRACED_BYTES_MAX {
                break;
            }
        }
        batch.spans.into_iter().for_each(|span| span.end(api));
    }
}

/// Adds a message that has a trace context. Returns its span if the message is the first in it.
fn add_record<'a>(
    batch: &'a mut BatchSpans,
    topic: &TopicName,
    partition: u32,
    record: &Record,
) -> Option<&'a mut MessageSpan> {
    let Ok(Some(message)) = record.message() else { return None };
    let own = own_context(TraceHeaders::find(header_pairs(&message)))?;
    let at = batch.add(topic, Some(own), SpanKind::Consumer)?;
    let span = &mut batch.spans[at];
    span.set_id(message.id.as_ref());
    span.set_position(partition, record.header().offset);
    (span.count == 1).then_some(span)
}
