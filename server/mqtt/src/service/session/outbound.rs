//! The messages for one client: their order, its window, and the packet ids in flight.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU16;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use sprawl_core::cluster::access::Action;
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::mqtt::{
    CURSOR_PACKET_IDS, Copies, DeliveryOptions, DiscardReason, Operation, Qos, QueuedDelivery,
    TopicFilter, Updated,
};
use sprawl_core::time::WallTime;
use sprawl_core::zoo::is_planted;
use sprawl_server_service::ServiceError;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::messages::consumer::PULL_MAX;
use tokio::time::Sleep;

use super::context::{ReceiveWindow, SessionContext};
use super::outgoing::{Content, Origin, Outgoing, RetainedCursor};
use super::overdue::OverdueMessages;
use super::overflow::Overflow;
use super::protocol::{Delivery, PacketId, Receipt, SessionEvent, SessionFailure};
use super::shares::Shares;
use super::stream::{Batch, Stream};
use super::subscribe::Subscriptions;
use super::superseded::Superseded;
use crate::service::message::StoredMessage;
use crate::service::settings::MqttSettings;

/// The longest pause of a client that is over its quota, before the quota is checked again.
const QUOTA_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The interval at which a subscriber gets the figures below `$SYS`.
const FIGURES_INTERVAL: Duration = Duration::from_secs(10);

/// The outbound half of a session.
pub(super) struct Outbound {
    context: Arc<SessionContext>,
    window: usize,
    in_flight: BTreeMap<PacketId, InFlight>,
    last_local_id: PacketId,
    ready: VecDeque<Outgoing>,
    /// Retained messages go after a backlog, and before all that were stored later.
    pub(super) retained: VecDeque<RetainedCursor>,
    /// Deliveries from the session task whose messages have not been read yet.
    queued: VecDeque<QueuedDelivery>,
    overdue: OverdueMessages,
    next_position: u64,
    reading: Option<BoxFuture<'static, Result<Read, SessionFailure>>>,
    /// The filter whose retained messages are being read.
    reading_for: Option<TopicFilter>,
    superseded: Superseded,
    /// `None` unless the session has cursors.
    pub(super) stream: Option<Box<Stream>>,
    pub(super) overflow: Overflow,
    /// Whether the session task may have further deliveries. They go before those of the stream.
    pub(super) has_queued: bool,
    pub(super) shares: Shares,
    /// The timer of the figures, once the client has subscribed below `$SYS`.
    figures: Option<Pin<Box<Sleep>>>,
    pause: Option<Pin<Box<Sleep>>>,
    /// The receipts that the session task has yet to learn.
    pub(super) receipts: Vec<Operation>,
}

/// A delivery that waits for the client's answer.
struct InFlight {
    origin: Origin,
    awaited: AwaitedPacket,
    /// The topic in whose rates the session counts the acknowledgement, if it does.
    counted_in: Option<TopicName>,
}

/// The packet that a delivery in flight waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AwaitedPacket {
    Puback,
    Pubrec,
    Pubcomp,
}

enum Read {
    Retained(Vec<Outgoing>, Option<RetainedCursor>),
    Queued(Vec<Outgoing>),
}

impl Outbound {
    pub(super) fn new(context: Arc<SessionContext>, receive_max: Option<NonZeroU16>) -> Self {
        let default = context.mqtt.settings().in_flight_max;
        let wanted = receive_max.map_or(default, |count| count.get().into());
        let window = wanted.min(MqttSettings::WINDOW_MAX.get());
        Self {
            shares: Shares::new(context.clone(), receive_max.is_some()),
            context,
            window: window as usize,
            in_flight: BTreeMap::new(),
            last_local_id: PacketId::MAX,
            ready: VecDeque::new(),
            retained: VecDeque::new(),
            queued: VecDeque::new(),
            overdue: OverdueMessages::default(),
            next_position: 0,
            reading: None,
            reading_for: None,
            superseded: Superseded::default(),
            stream: None,
            overflow: Overflow::default(),
            has_queued: false,
            figures: None,
            pause: None,
            receipts: Vec::new(),
        }
    }

    /// Returns the deliveries that the next update should ask for.
    pub(super) fn wanted(&self) -> ReceiveWindow {
        ReceiveWindow { from: self.next_position, count_max: self.free_slots() as u32 }
    }

    /// Returns whether the session task has to learn of receipts, or store the cursors.
    pub(super) fn has_news(&self, is_closing: bool) -> bool {
        let is_busy = !is_closing && !self.ready.is_empty();
        !self.receipts.is_empty()
            || self.stream.as_ref().is_some_and(|it| it.cursor.needs_save(is_busy))
    }

    pub(super) fn on_updated(&mut self, updated: Updated) {
        self.has_queued = updated.has_more;
        self.stream.iter_mut().for_each(|stream| stream.cursor.on_saved());
        if let Some(last) = updated.deliveries.last() {
            self.next_position = last.position + 1;
        }
        self.queued.extend(updated.deliveries);
    }

    /// Handles the client's answer to a delivery. Returns the PUBREL, if it may be sent at once.
    pub(super) fn on_receipt(&mut self, id: PacketId, receipt: Receipt) -> Option<SessionEvent> {
        let InFlight { origin, awaited, counted_in } = self.in_flight.get_mut(&id)?;
        // QoS 2 counts at PUBREC, because a PUBREL that is sent again has no topic.
        let is_accepted = matches!(
            (&receipt, *awaited),
            (Receipt::Acknowledged, AwaitedPacket::Puback)
                | (Receipt::Received, AwaitedPacket::Pubrec)
        );
        if is_accepted && let Some(topic) = counted_in.take() {
            self.context.mqtt.service.monitoring().count_receipt(topic);
        }
        let reason = match (receipt, *awaited) {
            (Receipt::Received, AwaitedPacket::Pubrec) => {
                *awaited = AwaitedPacket::Pubcomp;
                if !matches!(origin, Origin::Queue { .. }) {
                    return Some(SessionEvent::Release(id));
                }
                // Rule H6.
                self.receipts.push(Operation::Received(id.get()));
                self.stream.iter_mut().for_each(|stream| stream.cursor.on_received(id.get()));
                return None;
            }
            (Receipt::Undeliverable, _) if is_planted("mqtt-oversized-holds-window") => {
                return None;
            }
            (Receipt::Undeliverable, _) => Some(DiscardReason::Undeliverable),
            (Receipt::Acknowledged, AwaitedPacket::Puback)
            | (Receipt::Rejected, AwaitedPacket::Pubrec)
            | (Receipt::Completed, AwaitedPacket::Pubcomp) => None,
            _ => return None,
        };
        let InFlight { origin, .. } = self.in_flight.remove(&id)?;
        self.finish(origin, reason);
        None
    }

    /// Returns the next packet to send, or `None` if it must wait.
    pub(super) fn poll_event(
        &mut self,
        task: &mut Context<'_>,
        subscriptions: &Subscriptions,
    ) -> Result<Option<SessionEvent>, SessionFailure> {
        // A large window must not fill with payloads that a slow socket has yet to take.
        let free = self.free_slots().min((2 * PULL_MAX.normal()).saturating_sub(self.ready.len()));
        self.ready.extend(self.shares.poll_pulls(task, free)?);
        self.poll_figures(task, subscriptions);
        while self.fill_ready(task, subscriptions)? && self.may_send_next(task)? {
            let Some(Outgoing { content, origin }) = self.ready.pop_front() else { break };
            match content {
                Content::Discard(reason) => self.finish(origin, Some(reason)),
                Content::Release => {
                    let id = self.track(origin, AwaitedPacket::Pubcomp, None);
                    return Ok(Some(SessionEvent::Release(id)));
                }
                Content::Message(stored, options) => {
                    if self.is_superseded(&stored, &origin, subscriptions) {
                        self.finish(origin, None);
                    } else if let Some(delivery) = self.start_delivery(stored, options, origin) {
                        self.overflow.on_sent();
                        return Ok(Some(SessionEvent::Deliver(delivery)));
                    }
                }
            }
        }
        self.free_empty_queues();
        self.shares.send_acknowledgements();
        Ok(None)
    }

    /// Frees the memory that collections keep when they become empty. Most connections are idle.
    fn free_empty_queues(&mut self) {
        if self.ready.is_empty() {
            self.ready = VecDeque::new();
        }
        if self.retained.is_empty() {
            self.retained = VecDeque::new();
        }
        if self.queued.is_empty() {
            self.queued = VecDeque::new();
        }
        if self.receipts.is_empty() {
            self.receipts = Vec::new();
        }
        if self.in_flight.is_empty() {
            self.in_flight = BTreeMap::new();
        }
    }

    /// Stops the work for a filter that the client has removed or replaced.
    pub(super) fn stop_filter(&mut self, filter: &TopicFilter) {
        self.shares.leave(filter);
        self.retained.retain(|cursor| cursor.subscription.filter != *filter);
        if self.reading_for.take_if(|current| current == filter).is_some() {
            self.reading = None;
        }
    }

    /// Sends the figures that the subscriptions below `$SYS` match: now, and then at intervals.
    pub(super) fn send_figures(&mut self, subscriptions: &Subscriptions, retain: bool) {
        self.figures = Some(Box::pin(tokio::time::sleep(FIGURES_INTERVAL)));
        for stored in self.context.mqtt.figures() {
            let matching = subscriptions.matching(&stored.message.topic).map(|one| &one.options);
            let Some(copies) = Copies::of(&stored.message, "", matching) else { continue };
            let stored = Arc::new(stored);
            for copy in copies {
                self.ready.push_back(Outgoing::local(&stored, DeliveryOptions { retain, ..copy }));
            }
        }
    }

    /// Returns whether a session with cursors has messages that go before retained ones.
    fn has_backlog(&self) -> bool {
        let has_queued = self.has_queued || !self.queued.is_empty() || !self.overdue.is_empty();
        self.stream.as_ref().is_some_and(|stream| has_queued || stream.has_backlog())
    }

    fn free_slots(&self) -> usize {
        self.window.saturating_sub(self.in_flight.len() + self.ready.len() + self.queued.len())
    }

    fn poll_figures(&mut self, task: &mut Context<'_>, subscriptions: &Subscriptions) {
        while self.ready.is_empty()
            && self.figures.as_mut().is_some_and(|timer| timer.poll_unpin(task).is_ready())
        {
            self.send_figures(subscriptions, false);
        }
    }

    /// Takes the next messages from the stream or the hub. Returns `false` if there are none.
    fn take_new(
        &mut self,
        task: &mut Context<'_>,
        subscriptions: &Subscriptions,
    ) -> Result<bool, SessionFailure> {
        let free = self.free_slots();
        let context = &self.context;
        let has_retained = !self.retained.is_empty();
        let Some(stream) = &mut self.stream else {
            let next = self.overflow.poll_next(task, context, subscriptions)?;
            let Some((stored, copies)) = next else { return Ok(false) };
            self.ready.extend(copies.into_iter().map(|copy| Outgoing::local(&stored, copy)));
            return Ok(true);
        };
        match if self.has_queued {
            None
        } else {
            stream.poll(task, subscriptions, free, has_retained)?
        } {
            Some(Batch::Resends(deliveries)) => self.queued.extend(deliveries),
            Some(Batch::Messages(messages)) => self.overdue.merge(messages, &mut self.ready),
            None if !self.overdue.is_empty() && !stream.has_backlog() => {
                self.overdue.release(WallTime(u64::MAX), &mut self.ready);
            }
            None => return Ok(has_retained && !self.has_backlog()),
        }
        Ok(true)
    }

    /// Returns whether a delivery is ready. If none is, starts to read the next ones.
    fn fill_ready(
        &mut self,
        task: &mut Context<'_>,
        subscriptions: &Subscriptions,
    ) -> Result<bool, SessionFailure> {
        while self.ready.is_empty() {
            if self.reading.is_none() {
                self.reading = self.start_reading();
            }
            let Some(reading) = &mut self.reading else {
                match self.take_new(task, subscriptions)? {
                    true => continue,
                    false => return Ok(false),
                }
            };
            let Poll::Ready(read) = reading.poll_unpin(task) else { return Ok(false) };
            self.reading = None;
            self.reading_for = None;
            match read? {
                Read::Retained(outgoing, cursor) => {
                    self.ready.extend(outgoing);
                    cursor.into_iter().for_each(|cursor| self.retained.push_front(cursor));
                }
                Read::Queued(outgoing) => {
                    self.queued.drain(..outgoing.len());
                    if self.stream.is_some() {
                        outgoing.into_iter().for_each(|it| self.overdue.push(it, &mut self.ready));
                    } else {
                        self.ready.extend(outgoing);
                    }
                }
            }
        }
        Ok(true)
    }

    fn start_reading(&mut self) -> Option<BoxFuture<'static, Result<Read, SessionFailure>>> {
        if !self.has_backlog()
            && let Some(cursor) = self.retained.pop_front()
        {
            self.reading_for = Some(cursor.subscription.filter.clone());
            let context = self.context.clone();
            return Some(Box::pin(async move {
                let (outgoing, cursor) = context.read_retained(cursor).await?;
                Ok(Read::Retained(outgoing, cursor))
            }));
        }
        self.queued.front()?;
        let context = self.context.clone();
        let queued = self.queued.iter().cloned().collect();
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
        let acting = self.context.acting(Action::Consume, stored.message.topic.as_str())?;
        mqtt.service
            .access()
            .authorize(&acting, Need::Topics(Action::Consume, stored.topic.as_str()))?;
        // A pull has charged its own messages.
        if matches!(origin, Origin::Share(..)) {
            return Ok(true);
        }
        loop {
            if self.pause.as_mut().is_some_and(|pause| pause.poll_unpin(task).is_pending()) {
                return Ok(false);
            }
            self.pause = None;
            let Err(error) = mqtt.service.quotas().fetch_allowance(caller, &stored.topic, 1) else {
                break;
            };
            let pause = error.retry_after().unwrap_or(QUOTA_PAUSE_MAX);
            let pause = pause.clamp(Duration::from_millis(1), QUOTA_PAUSE_MAX);
            self.pause = Some(Box::pin(tokio::time::sleep(pause)));
        }
        mqtt.service.quotas().charge_rows(caller, &stored.topic, 1, stored.bytes() as u64);
        Ok(true)
    }

    /// Returns whether a value is left out. It never is if another subscription matches it too.
    fn is_superseded(
        &mut self,
        stored: &StoredMessage,
        origin: &Origin,
        subscriptions: &Subscriptions,
    ) -> bool {
        match origin {
            Origin::RecentValue => self.superseded.on_retained(stored),
            Origin::Local | Origin::Queue { .. } if stored.record.is_some() => {
                return self.superseded.on_streamed(stored)
                    && subscriptions.matching(&stored.message.topic).count() == 1;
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
        let millis_left = stored.millis_left(|| self.context.mqtt.service.cluster_time());
        if millis_left == Some(0) && !is_duplicate {
            self.finish(origin, Some(DiscardReason::Expired));
            return None;
        }
        let seconds =
            |millis: u64| u32::try_from(millis.div_ceil(1_000)).unwrap_or(u32::MAX).max(1);
        // A pull has counted its own messages, and the figures below `$SYS` are no traffic.
        let is_counted =
            !matches!(origin, Origin::Share(..)) && !stored.message.topic.as_str().starts_with('$');
        if is_counted {
            self.context.mqtt.service.monitoring().count_pushed(&stored.topic);
        }
        let counted_in = || is_counted.then(|| stored.topic.clone());
        let packet_id = match options.qos {
            Qos::AtMostOnce => {
                self.finish(origin, None);
                None
            }
            Qos::AtLeastOnce => Some(self.track(origin, AwaitedPacket::Puback, counted_in())),
            Qos::ExactlyOnce => Some(self.track(origin, AwaitedPacket::Pubrec, counted_in())),
        };
        let expiry_secs = millis_left.map(seconds);
        Some(Delivery { stored, options, packet_id, is_duplicate, expiry_secs })
    }

    /// Puts a delivery in flight, and returns its packet id.
    fn track(
        &mut self,
        origin: Origin,
        awaited: AwaitedPacket,
        counted_in: Option<TopicName>,
    ) -> PacketId {
        let id = match origin {
            Origin::Queue { packet_id, .. } => {
                self.stream.iter_mut().for_each(|stream| stream.cursor.on_sent(packet_id.get()));
                packet_id
            }
            Origin::Local | Origin::RecentValue | Origin::Share(..) => loop {
                let first = PacketId::MIN.saturating_add(*CURSOR_PACKET_IDS.end());
                self.last_local_id = self.last_local_id.checked_add(1).unwrap_or(first);
                if !self.in_flight.contains_key(&self.last_local_id) {
                    break self.last_local_id;
                }
            },
        };
        self.in_flight.insert(id, InFlight { origin, awaited, counted_in });
        id
    }

    /// Ends a delivery, with the reason if the client did not get it.
    fn finish(&mut self, origin: Origin, discarded: Option<DiscardReason>) {
        match origin {
            Origin::Local | Origin::RecentValue => {}
            Origin::Queue { packet_id, .. } if CURSOR_PACKET_IDS.contains(&packet_id.get()) => {
                let Some(stream) = &mut self.stream else { return };
                stream.cursor.finish(packet_id.get());
                discarded.into_iter().for_each(|reason| stream.cursor.discard(reason, 1));
            }
            Origin::Queue { packet_id, .. } => self.receipts.push(match discarded {
                Some(reason) => Operation::Discard(packet_id.get(), reason),
                None => Operation::Acknowledge(packet_id.get()),
            }),
            Origin::Share(id, token) => self.shares.finish(&id, token),
        }
    }
}
