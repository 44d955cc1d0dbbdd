//! The messages for one client: their order, its window, and the packet ids in flight.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use sprawl_core::broker::request::AckToken;
use sprawl_core::cluster::access::Action;
use sprawl_core::ids::SubscriptionId;
use sprawl_core::small_limits::Limit;
use sprawl_core::tasks::mqtt::{
    DeliveryOptions, DiscardReason, MqttSubscription, Operation, QUEUE_PACKET_ID_MAX, Qos,
    QueuedDelivery, TopicFilter, Updated,
};
use sprawl_server_service::ServiceError;
use sprawl_server_service::authorization::Need;
use tokio::time::Sleep;

use super::context::{SessionContext, Wanted};
use super::outgoing::{Content, Origin, Outgoing, RetainedCursor};
use super::protocol::{Delivery, PacketId, Receipt, SessionEvent, SessionFailure};
use super::superseded::Superseded;
use crate::service::message::StoredMessage;

/// The maximum number of unacknowledged deliveries, whatever the client accepts.
const IN_FLIGHT_MAX: usize = 256;
/// The longest pause of a client that is over its quota, before the quota is checked again.
const QUOTA_PAUSE_MAX: Duration = Duration::from_secs(1);

type PendingPull = BoxFuture<'static, Result<Vec<Outgoing>, ServiceError>>;

/// The outbound half of a session.
pub(super) struct Outbound {
    context: Arc<SessionContext>,
    window: usize,
    in_flight: BTreeMap<PacketId, (Origin, Awaited)>,
    last_local_id: PacketId,
    ready: VecDeque<Outgoing>,
    /// Retained messages go before all that were stored later.
    pub(super) retained: VecDeque<RetainedCursor>,
    /// Deliveries from the session task whose messages have not been read yet.
    queued: VecDeque<QueuedDelivery>,
    next_position: u64,
    reading: Option<BoxFuture<'static, Result<Read, SessionFailure>>>,
    /// The filter whose retained messages are being read.
    reading_for: Option<TopicFilter>,
    superseded: Superseded,
    pulls: BTreeMap<TopicFilter, PendingPull>,
    pause: Option<Pin<Box<Sleep>>>,
    /// The receipts that the session task has yet to learn.
    pub(super) receipts: Vec<Operation>,
    share_acks: BTreeMap<SubscriptionId, Vec<AckToken>>,
}

/// The packet that a delivery in flight waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Awaited {
    Puback,
    Pubrec,
    Pubcomp,
}

enum Read {
    Retained(Vec<Outgoing>, Option<RetainedCursor>),
    Queued(Vec<Outgoing>),
}

impl Outbound {
    pub(super) fn new(context: Arc<SessionContext>, receive_max: usize) -> Self {
        Self {
            context,
            window: receive_max.min(Limit::MqttInFlight.get(IN_FLIGHT_MAX)),
            in_flight: BTreeMap::new(),
            last_local_id: PacketId::MAX,
            ready: VecDeque::new(),
            retained: VecDeque::new(),
            queued: VecDeque::new(),
            next_position: 0,
            reading: None,
            reading_for: None,
            superseded: Superseded::default(),
            pulls: BTreeMap::new(),
            pause: None,
            receipts: Vec::new(),
            share_acks: BTreeMap::new(),
        }
    }

    /// Returns the deliveries that the next update should ask for.
    pub(super) fn wanted(&self) -> Wanted {
        (self.next_position, self.free_slots() as u32)
    }

    pub(super) fn on_updated(&mut self, updated: Updated) {
        if let Some(last) = updated.deliveries.last() {
            self.next_position = last.position + 1;
        }
        self.queued.extend(updated.deliveries);
    }

    /// Handles the client's answer to a delivery. Returns the PUBREL, if it may be sent at once.
    pub(super) fn on_receipt(&mut self, id: PacketId, receipt: Receipt) -> Option<SessionEvent> {
        let (origin, awaited) = self.in_flight.get_mut(&id)?;
        let reason = match (receipt, *awaited) {
            (Receipt::Received, Awaited::Pubrec) => {
                *awaited = Awaited::Pubcomp;
                if !matches!(origin, Origin::Queue { .. }) {
                    return Some(SessionEvent::Release(id));
                }
                // Rule H6.
                self.receipts.push(Operation::Received(id.get()));
                return None;
            }
            (Receipt::Undeliverable, _) => Some(DiscardReason::Undeliverable),
            (Receipt::Acknowledged, Awaited::Puback)
            | (Receipt::Rejected, Awaited::Pubrec)
            | (Receipt::Completed, Awaited::Pubcomp) => None,
            _ => return None,
        };
        let (origin, _) = self.in_flight.remove(&id)?;
        self.finish(origin, reason);
        None
    }

    /// Returns the next packet to send, or `None` if it must wait.
    pub(super) fn poll_event<'a>(
        &mut self,
        task: &mut Context<'_>,
        subscriptions: impl Iterator<Item = &'a Arc<MqttSubscription>> + Clone,
    ) -> Result<Option<SessionEvent>, SessionFailure> {
        self.poll_shares(task, subscriptions.clone())?;
        while self.fill_ready(task)? && self.may_send_next(task)? {
            let Some(Outgoing { content, origin }) = self.ready.pop_front() else { break };
            match content {
                Content::Discard(reason) => self.finish(origin, Some(reason)),
                Content::Release => {
                    return Ok(Some(SessionEvent::Release(self.track(origin, Awaited::Pubcomp))));
                }
                Content::Message(stored, options) => {
                    if self.is_superseded(&stored, &origin, subscriptions.clone()) {
                        self.finish(origin, None);
                    } else if let Some(delivery) = self.start_delivery(stored, options, origin) {
                        return Ok(Some(SessionEvent::Deliver(delivery)));
                    }
                }
            }
        }
        if self.ready.is_empty() {
            self.ready = VecDeque::new();
        }
        self.send_share_acks();
        Ok(None)
    }

    /// Stops the work for a filter that the client has removed or replaced.
    pub(super) fn stop_filter(&mut self, filter: &TopicFilter) {
        self.pulls.remove(filter);
        self.retained.retain(|cursor| cursor.subscription.filter != *filter);
        if self.reading_for.take_if(|current| current == filter).is_some() {
            self.reading = None;
        }
    }

    /// Returns the unacknowledged messages of shared subscriptions to their other members.
    pub(super) async fn close(&mut self) {
        self.pulls.clear();
        self.send_share_acks();
        let sent = std::mem::take(&mut self.in_flight).into_values().map(|(origin, _)| origin);
        let mut leased: BTreeMap<SubscriptionId, Vec<AckToken>> = BTreeMap::new();
        for origin in sent.chain(self.ready.drain(..).map(|outgoing| outgoing.origin)) {
            if let Origin::Share(id, token) = origin {
                leased.entry(id).or_default().push(token);
            }
        }
        for (id, tokens) in leased {
            self.context.mqtt.service.release(&id, tokens).await;
        }
    }

    fn free_slots(&self) -> usize {
        self.window.saturating_sub(self.in_flight.len() + self.ready.len() + self.queued.len())
    }

    fn poll_shares<'a>(
        &mut self,
        task: &mut Context<'_>,
        subscriptions: impl Iterator<Item = &'a Arc<MqttSubscription>>,
    ) -> Result<(), ServiceError> {
        for subscription in subscriptions.filter(|one| one.filter.share_name().is_some()) {
            let (filter, count) = (&subscription.filter, self.free_slots());
            if count > 0
                && !self.pulls.contains_key(filter)
                && let Some(id) = filter.shared_subscription_id()
            {
                let (context, subscription) = (self.context.clone(), subscription.clone());
                let pull = async move { context.pull_share(&id, &subscription, count).await };
                self.pulls.insert(filter.clone(), Box::pin(pull));
            }
            if let Some(pull) = self.pulls.get_mut(filter)
                && let Poll::Ready(pulled) = pull.poll_unpin(task)
            {
                self.pulls.remove(filter);
                self.ready.extend(pulled?);
                // The next pull starts at the next poll.
                task.waker().wake_by_ref();
            }
        }
        Ok(())
    }

    /// Returns whether a delivery is ready. If none is, starts to read the next ones.
    fn fill_ready(&mut self, task: &mut Context<'_>) -> Result<bool, SessionFailure> {
        while self.ready.is_empty() {
            if self.reading.is_none() {
                self.reading = self.start_reading();
            }
            let Some(reading) = &mut self.reading else {
                let context = &self.context;
                let live = context.mqtt.state.hub.lock().mailbox(context.number).pop();
                let Some((stored, options)) = live else { return Ok(false) };
                let content = Content::Message(stored, options);
                self.ready.push_back(Outgoing { content, origin: Origin::Local });
                break;
            };
            let Poll::Ready(read) = reading.poll_unpin(task) else { return Ok(false) };
            (self.reading, self.reading_for) = (None, None);
            match read? {
                Read::Retained(outgoing, cursor) => {
                    self.ready.extend(outgoing);
                    cursor.into_iter().for_each(|cursor| self.retained.push_front(cursor));
                }
                Read::Queued(outgoing) => {
                    self.queued.drain(..outgoing.len());
                    self.ready.extend(outgoing);
                }
            }
        }
        Ok(true)
    }

    fn start_reading(&mut self) -> Option<BoxFuture<'static, Result<Read, SessionFailure>>> {
        if let Some(cursor) = self.retained.pop_front() {
            self.reading_for = Some(cursor.subscription.filter.clone());
            let context = self.context.clone();
            return Some(Box::pin(async move {
                let (outgoing, cursor) = context.read_retained(cursor).await?;
                Ok(Read::Retained(outgoing, cursor))
            }));
        }
        self.queued.front()?;
        let (context, queued) = (self.context.clone(), self.queued.iter().cloned().collect());
        Some(Box::pin(async move { context.read_queued(queued).await.map(Read::Queued) }))
    }

    /// Checks the window, the permission and the quotas for the first ready delivery.
    fn may_send_next(&mut self, task: &mut Context<'_>) -> Result<bool, ServiceError> {
        let Some(Outgoing { content: Content::Message(stored, options), origin }) =
            self.ready.front()
        else {
            return Ok(true);
        };
        if options.qos > Qos::AtMostOnce && self.in_flight.len() >= self.window {
            return Ok(false);
        }
        let SessionContext { mqtt, caller, .. } = &*self.context;
        mqtt.service.authorize(caller, Need::Topics(Action::Consume, stored.topic.as_str()))?;
        // A pull has charged its own messages.
        if matches!(origin, Origin::Share(..)) {
            return Ok(true);
        }
        loop {
            if self.pause.as_mut().is_some_and(|pause| pause.poll_unpin(task).is_pending()) {
                return Ok(false);
            }
            self.pause = None;
            let Err(error) = mqtt.service.fetch_allowance(caller, &stored.topic, 1) else { break };
            let pause = error.retry_after().unwrap_or(QUOTA_PAUSE_MAX);
            let pause = pause.clamp(Duration::from_millis(1), QUOTA_PAUSE_MAX);
            self.pause = Some(Box::pin(tokio::time::sleep(pause)));
        }
        mqtt.service.charge_rows(caller, &stored.topic, 1, stored.bytes() as u64);
        Ok(true)
    }

    /// Returns whether a value is left out. It never is if another subscription matches it too.
    fn is_superseded<'a>(
        &mut self,
        stored: &StoredMessage,
        origin: &Origin,
        subscriptions: impl Iterator<Item = &'a Arc<MqttSubscription>>,
    ) -> bool {
        match origin {
            Origin::RecentValue => self.superseded.on_retained(stored),
            Origin::Local | Origin::Queue { .. } if stored.record.is_some() => {
                let matching =
                    subscriptions.filter(|one| one.filter.matches(&stored.message.topic));
                return self.superseded.on_streamed(stored) && matching.count() == 1;
            }
            Origin::Local | Origin::Queue { .. } | Origin::Share(..) => {}
        }
        false
    }

    /// Returns `None` if the message has expired before its first delivery.
    fn start_delivery(
        &mut self,
        stored: Arc<StoredMessage>,
        options: DeliveryOptions,
        origin: Origin,
    ) -> Option<Delivery> {
        let is_duplicate = matches!(origin, Origin::Queue { is_duplicate: true, .. });
        let millis_left =
            stored.expires_at.map(|at| at.0.saturating_sub(self.context.mqtt.service.now().0));
        if millis_left == Some(0) && !is_duplicate {
            self.finish(origin, Some(DiscardReason::Expired));
            return None;
        }
        let seconds =
            |millis: u64| u32::try_from(millis.div_ceil(1_000)).unwrap_or(u32::MAX).max(1);
        let packet_id = match options.qos {
            Qos::AtMostOnce => {
                self.finish(origin, None);
                None
            }
            Qos::AtLeastOnce => Some(self.track(origin, Awaited::Puback)),
            Qos::ExactlyOnce => Some(self.track(origin, Awaited::Pubrec)),
        };
        let expiry_secs = millis_left.map(seconds);
        Some(Delivery { stored, options, packet_id, is_duplicate, expiry_secs })
    }

    /// Puts a delivery in flight, and returns its packet id.
    fn track(&mut self, origin: Origin, awaited: Awaited) -> PacketId {
        let id = match origin {
            Origin::Queue { packet_id, .. } => packet_id,
            Origin::Local | Origin::RecentValue | Origin::Share(..) => loop {
                let first = PacketId::MIN.saturating_add(QUEUE_PACKET_ID_MAX);
                self.last_local_id = self.last_local_id.checked_add(1).unwrap_or(first);
                if !self.in_flight.contains_key(&self.last_local_id) {
                    break self.last_local_id;
                }
            },
        };
        self.in_flight.insert(id, (origin, awaited));
        id
    }

    /// Ends a delivery, with the reason if the client did not get it.
    fn finish(&mut self, origin: Origin, discarded: Option<DiscardReason>) {
        match origin {
            Origin::Local | Origin::RecentValue => {}
            Origin::Queue { packet_id, .. } => self.receipts.push(match discarded {
                Some(reason) => Operation::Discard(packet_id.get(), reason),
                None => Operation::Acknowledge(packet_id.get()),
            }),
            Origin::Share(id, token) => self.share_acks.entry(id).or_default().push(token),
        }
    }

    fn send_share_acks(&mut self) {
        for (id, tokens) in std::mem::take(&mut self.share_acks) {
            self.context.acknowledge_share(id, tokens);
        }
    }
}
