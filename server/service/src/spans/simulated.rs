//! The hooks of `spans` in the simulator, which has no OpenTelemetry SDK: traces are always off.

use sprawl_core::broker::command::Appended;
use sprawl_core::broker::log::{Message, PublishRequest, Record};
use sprawl_core::broker::request::Delivered;
use sprawl_core::ids::{PartitionId, SubscriptionId, TopicName};

use crate::response::StoredAt;
use crate::{Caller, Service, ServiceError};

/// The spans of a write: none.
pub struct PublishSpans;

impl PublishSpans {
    pub(crate) fn end(self, _: &[Result<StoredAt, ServiceError>]) {}

    /// Ends no span.
    pub fn end_atomic(self, _: &Result<Appended, ServiceError>) {}
}

impl Service {
    pub(crate) fn trace_publishes(&self, _: &Caller, _: &mut [PublishRequest]) -> PublishSpans {
        PublishSpans
    }

    pub(crate) fn trace_append(
        &self,
        _: &Caller,
        _: &TopicName,
        _: u32,
        _: &mut [Message],
    ) -> PublishSpans {
        PublishSpans
    }

    /// Always false.
    pub fn has_traces(&self) -> bool {
        false
    }

    /// Starts no span.
    pub fn trace_produce(&self, _: &Caller, _: PartitionId, _: &[Message]) -> PublishSpans {
        PublishSpans
    }

    pub(crate) fn trace_deliveries(&self, _: &'static str, _: &SubscriptionId, _: &[Delivered]) {}

    /// Records no span.
    pub fn trace_reads(&self, _: &'static str, _: (&TopicName, u32), _: &[Record]) {}
}
