//! Messages that are ready for the client, and the reads that produce them.

use std::sync::Arc;

use sprawl_core::broker::request::AckToken;
use sprawl_core::ids::SubscriptionId;
use sprawl_core::small_limits::Limit;
use sprawl_core::tasks::mqtt::{
    DeliveryOptions, DiscardReason, MqttSubscription, MqttTopic, Qos, QueuedDelivery, ReadRetained,
    SessionError, SessionReply, SessionRequest,
};
use sprawl_server_service::mqtt::unexpected_reply;
use sprawl_server_service::{MESSAGES_MAX, Page, ServiceError};

use super::context::SessionContext;
use super::protocol::{PacketId, SessionFailure};
use crate::service::calls::{Retries, retry};
use crate::service::message::StoredMessage;

/// The number of retained messages that one call asks for.
const RETAINED_PAGE_MESSAGES: Limit<u32> = Limit::new(256, "retained-page", &[1, 2]);

/// A step of a delivery that waits for space in the client's window.
pub(super) struct Outgoing {
    pub(super) content: Content,
    pub(super) origin: Origin,
}

/// The thing to send.
pub(super) enum Content {
    Message(Arc<StoredMessage>, DeliveryOptions),
    /// A PUBREL, because the client has received the message on an earlier connection.
    Release,
    /// Nothing. The delivery ends for this reason.
    Discard(DiscardReason),
}

/// The owner of a delivery, which must learn of its end.
pub(super) enum Origin {
    /// The connection itself.
    Local,
    /// The table of retained messages, for a value that may be ahead of the stream.
    RecentValue,
    /// The queue in the session task, or the window of the cursors.
    Queue { packet_id: PacketId, is_duplicate: bool },
    /// A shared subscription.
    Share(SubscriptionId, AckToken),
}

/// The retained messages that a new subscription has yet to get (rule H8).
pub(super) struct RetainedCursor {
    /// The subscription, with the log ends after its start. Later messages reach it anyway.
    pub(super) subscription: MqttSubscription,
    /// The subscription with its start, if it is new.
    pub(super) new: Option<MqttSubscription>,
    pub(super) after: Option<MqttTopic>,
}

impl Outgoing {
    /// Returns a delivery that ends with its connection.
    pub(super) fn local(stored: &Arc<StoredMessage>, options: DeliveryOptions) -> Self {
        Self { content: Content::Message(stored.clone(), options), origin: Origin::Local }
    }

    fn queued(delivery: &QueuedDelivery, content: Content) -> Result<Self, ServiceError> {
        let packet_id = PacketId::new(delivery.packet_id).ok_or_else(unexpected_reply)?;
        let origin = Origin::Queue { packet_id, is_duplicate: delivery.is_duplicate };
        Ok(Self { content, origin })
    }
}

impl SessionContext {
    /// Reads a page of retained messages. Returns the cursor too, unless the page is the last.
    pub(super) async fn read_retained(
        &self,
        mut cursor: RetainedCursor,
    ) -> Result<(Vec<Outgoing>, Option<RetainedCursor>), SessionFailure> {
        let MqttSubscription { filter, options, from } = &cursor.subscription;
        let filter = Some(filter.clone());
        let after = cursor.after.clone();
        let ends = from.clone();
        let read = ReadRetained { filter, after, ends, count_max: RETAINED_PAGE_MESSAGES.get() };
        let mut retries = Retries::new();
        let page = loop {
            let reply = self.call(SessionRequest::ReadRetained(read.clone())).await?;
            if let SessionReply::Retained(page) = reply {
                break page;
            }
            let SessionReply::Refused(error) = reply else { return Err(unexpected_reply().into()) };
            if error != SessionError::Lagging {
                return Err(error.into());
            }
            retries.wait(ServiceError::Unavailable(error.to_string())).await?;
        };
        // The packet ids of retained messages do not survive the connection.
        let qos_max = if self.is_persistent { Qos::AtLeastOnce } else { Qos::ExactlyOnce };
        let older = page.messages.into_iter().filter(|retained| {
            from.iter().any(|end| end.topic == retained.position.topic)
                && !cursor.subscription.covers(&retained.position)
        });
        let settings = self.mqtt.settings();
        let outgoing = older.filter_map(|retained| {
            let is_recent = cursor.new.as_ref().is_some_and(|new| new.covers(&retained.position));
            let origin = if is_recent { Origin::RecentValue } else { Origin::Local };
            let stored = StoredMessage::retained(retained, settings)?;
            let mut form = DeliveryOptions::of(&stored.message, &self.client, options)?;
            form.qos = form.qos.min(qos_max);
            form.retain = true;
            let content = Content::Message(Arc::new(stored), form);
            Some(Outgoing { content, origin })
        });
        let outgoing = outgoing.collect();
        cursor.after = page.next;
        Ok((outgoing, cursor.after.is_some().then_some(cursor)))
    }

    /// Reads the messages of the first queued deliveries, as far as one page holds them. Returns
    /// one item for each of those deliveries.
    pub(super) async fn read_queued(
        &self,
        deliveries: Vec<QueuedDelivery>,
    ) -> Result<Vec<Outgoing>, SessionFailure> {
        let Some(first) = deliveries.first().map(|one| one.message.clone()) else {
            return Ok(Vec::new());
        };
        let view = self.mqtt.service.view();
        if view.partition_number(&first.topic, 0).is_some_and(|one| one.id > first.partition) {
            // Partition ids rise, so the topic was created again, perhaps with fewer partitions.
            let content = match deliveries[0].is_received {
                true => Content::Release,
                false => Content::Discard(DiscardReason::Lost),
            };
            return Ok(vec![Outgoing::queued(&deliveries[0], content)?]);
        }
        drop(view);
        let same = deliveries.iter().take_while(|one| one.message.partition == first.partition);
        let spans =
            same.map(|one| one.message.offset.0.saturating_sub(first.offset.0) as usize + 1);
        let count = spans.filter(|span| *span <= MESSAGES_MAX).max().unwrap_or(1);
        let mut retries = Retries::new();
        loop {
            let read = || self.mqtt.read_mapped(&first.topic, first.number, first.offset, count);
            let page = retry(read).await?;
            let mut outgoing = Vec::new();
            while let Some(delivery) = deliveries.get(outgoing.len())
                && delivery.message.partition == first.partition
                && delivery.message.offset >= first.offset
                && let Some(content) = self.content_of(delivery, &page)
            {
                outgoing.push(Outgoing::queued(delivery, content)?);
            }
            if !outgoing.is_empty() {
                return Ok(outgoing);
            }
            let reason = "the partition's leader does not have a queued message yet";
            retries.wait(ServiceError::Unavailable(reason.to_owned())).await?;
        }
    }

    /// Returns `None` if the page ends before the delivery's message.
    fn content_of(&self, delivery: &QueuedDelivery, page: &Page) -> Option<Content> {
        let position = &delivery.message;
        if delivery.is_received {
            return Some(Content::Release);
        }
        if page.partition_id != position.partition {
            // Partition ids rise, so a higher one has replaced the message's partition.
            let is_replaced = page.partition_id > position.partition;
            return is_replaced.then_some(Content::Discard(DiscardReason::Lost));
        }
        let found = page.records.binary_search_by_key(&position.offset, |one| one.header().offset);
        let Ok(at) = found else {
            let is_passed = position.offset < page.next.min(page.end);
            return is_passed.then_some(match delivery.options.qos {
                // The client may have the message, and then keeps its packet id until PUBREL.
                Qos::ExactlyOnce if delivery.is_duplicate => Content::Release,
                _ if position.offset < page.start => Content::Discard(DiscardReason::Lost),
                _ => Content::Discard(DiscardReason::Expired),
            });
        };
        let record = page.records[at].clone();
        let settings = self.mqtt.settings();
        Some(match StoredMessage::read(record, &position.topic, settings) {
            Some(stored) => Content::Message(Arc::new(stored), delivery.options.clone()),
            None => Content::Discard(DiscardReason::Undeliverable),
        })
    }
}
