//! The messages of a session with cursors: its window, its backlog, and then the hub's (rules H10
//! and H11). The decisions are those of [`SessionCursor`] and [`CatchUp`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use sprawl_core::ids::{Offset, PartitionId};
use sprawl_core::small_limits::Limit;
use sprawl_core::tasks::mqtt::{
    BacklogPage, BacklogRange, CatchUp, CatchUpStep, Copies, DeliveryOptions, DiscardReason,
    LogPosition, MergeOrder, Operation, Progress, Qos, QueuedDelivery, SessionCursor, SessionReply,
    SessionRequest,
};
use sprawl_server_service::Page;
use sprawl_server_service::mqtt::unexpected_reply;
use tokio::time::sleep;

use super::barriers::read_order;
use super::context::SessionContext;
use super::outgoing::{Content, Origin, Outgoing};
use super::protocol::{PacketId, SessionFailure};
use super::subscribe::Subscriptions;
use crate::service::calls::retry;
use crate::service::message::StoredMessage;

/// The messages that a batch may have beyond the client's free slots. They share one save.
const AHEAD_MESSAGES: Limit<usize> = Limit::new(64, "mqtt-ahead-messages", &[1, 4]);
/// The size from which a batch takes no further messages.
const BATCH_BYTES_MAX: Limit<usize> = Limit::new(1 << 20, "mqtt-batch-bytes", &[1, 1_000]);
/// The bounds of the pause before a request that made no progress is repeated.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The source of one connection's messages.
pub(super) struct Stream {
    context: Arc<SessionContext>,
    pub(super) cursor: SessionCursor,
    /// The window of the previous connection, until it has been passed on.
    resends: Vec<QueuedDelivery>,
    /// The offsets from which the hub's messages count, and those for its messages of QoS 0.
    live_from: BTreeMap<PartitionId, Offset>,
    fresh_from: BTreeMap<PartitionId, Offset>,
    catch_up: Option<CatchUp>,
    request: Option<BoxFuture<'static, Result<Answer, SessionFailure>>>,
    pause: Duration,
    /// The batch that waits for its save.
    held: VecDeque<Outgoing>,
}

/// The next item of a [`Stream`] for the connection.
pub(super) enum Batch {
    /// Deliveries whose messages are yet to be read.
    Resends(Vec<QueuedDelivery>),
    Messages(VecDeque<Outgoing>),
}

enum Answer {
    Ordered(MergeOrder),
    Listed(Vec<BacklogPage>),
    Read(Page),
    Deleted(PartitionId),
}

type Candidate = (LogPosition, Arc<StoredMessage>, Copies);

impl Stream {
    /// Starts a stream whose subscriptions are in the hub. `starts` are their latest starts, and
    /// `ends` the ends of their partitions.
    pub(super) fn new(
        context: Arc<SessionContext>,
        progress: Progress,
        starts: &[LogPosition],
        ends: &[LogPosition],
        subscriptions: &Subscriptions,
    ) -> Self {
        let view = context.mqtt.service.view();
        // Partition ids rise, so a view that lacks only newer ones may be behind.
        let exists = |id| view.partitions.range(id..).next().is_none_or(|(first, _)| *first == id);
        let (cursor, resends) = SessionCursor::resume(progress, exists);
        let offsets =
            |all: &[LogPosition]| all.iter().map(|it| (it.partition, it.offset)).collect();
        let live_from = offsets(starts);
        let fresh_from = offsets(ends);
        let mut stream = Self {
            context,
            cursor,
            resends,
            live_from,
            fresh_from,
            catch_up: None,
            request: None,
            pause: Duration::ZERO,
            held: VecDeque::new(),
        };
        stream.start_catch_up(subscriptions);
        // The hub passes on all of a partition that this node does not know yet.
        stream.live_from.retain(|id, _| ends.iter().any(|end| end.partition == *id));
        stream
    }

    /// Returns the next messages, for a client with `free` slots that has been sent all earlier
    /// ones. Returns `None` while there are none, or they wait for a save. With `is_backlog_only`,
    /// the hub's messages wait.
    pub(super) fn poll(
        &mut self,
        task: &mut Context<'_>,
        subscriptions: &Subscriptions,
        free: usize,
        is_backlog_only: bool,
    ) -> Result<Option<Batch>, SessionFailure> {
        if !self.resends.is_empty() {
            let is_due = self.cursor.is_saved();
            return Ok(is_due.then(|| Batch::Resends(std::mem::take(&mut self.resends))));
        }
        let mut bytes = 0;
        let ahead = AHEAD_MESSAGES.get();
        let count_max = if self.held.is_empty() { free + ahead } else { 0 };
        while self.held.len() < count_max
            && !BATCH_BYTES_MAX.is_reached(bytes)
            && let Some(candidate) = self.poll_next(task, subscriptions, is_backlog_only)?
        {
            let (position, stored, copies) = candidate;
            let size = stored.bytes();
            // One save has all copies, because it also has the cursor that passes their message.
            copies.into_iter().for_each(|copy| self.admit(&position, stored.clone(), copy));
            // Expired messages must not end an empty batch: nothing would announce the next ones.
            if !self.held.is_empty() {
                bytes += size;
            }
        }
        if self.held.is_empty() || !self.cursor.is_saved() {
            return Ok(None);
        }
        Ok(Some(Batch::Messages(std::mem::take(&mut self.held))))
    }

    /// Returns whether messages wait that are older than those in the hub.
    pub(super) fn has_backlog(&self) -> bool {
        !self.resends.is_empty() || self.catch_up.is_some() || !self.held.is_empty()
    }

    /// Returns the operation that stores the cursors, if they have changed.
    pub(super) fn save(&mut self, is_last: bool) -> Option<Operation> {
        if self.cursor.needs_save(false) {
            self.taken_below().iter().flatten().for_each(|position| self.cursor.advance(position));
        }
        self.cursor.save(is_last)
    }

    /// Notes a subscription that the hub has from now on. Messages since its start are not sent on
    /// this connection, and must not follow its retained messages on a later one.
    pub(super) fn on_subscribed(&mut self, starts: &[LogPosition]) {
        let hub = self.context.mqtt.state.hub.lock();
        let is_passed = |it: &LogPosition| {
            hub.tailed.get(&it.partition).is_some_and(|next| next.offset > it.offset)
        };
        if starts.iter().any(is_passed) {
            self.cursor.touch();
        }
    }

    fn taken_below(&self) -> Option<Vec<LogPosition>> {
        let SessionContext { mqtt, number, .. } = &*self.context;
        if self.catch_up.is_some() {
            return None;
        }
        mqtt.state.hub.lock().taken_below(*number)
    }

    /// Lets the hub pass on new messages again, and starts to read those before them from the log.
    fn start_catch_up(&mut self, subscriptions: &Subscriptions) {
        let mut tails = self.context.mqtt.state.hub.lock().reopen(self.context.number);
        let plain = subscriptions.iter().filter(|one| one.filter.share_name().is_none());
        let starts = plain.flat_map(|one| &one.from);
        tails.retain(|tail| starts.clone().any(|start| start.topic == tail.topic));
        let mut ranges = Vec::new();
        for tail in tails {
            let position = self.cursor.position(tail.partition);
            let live = self.live_from.entry(tail.partition).or_default();
            *live = tail.offset.max(*live).max(position);
            ranges.push(BacklogRange::new(position, LogPosition { offset: *live, ..tail }));
        }
        let order = read_order(&self.context, ranges.iter().map(|it| (&it.from, it.until)));
        let answer = order.map(|read| read.map(Answer::Ordered).map_err(SessionFailure::from));
        self.request = Some(answer.boxed());
        self.catch_up = Some(CatchUp::new(ranges));
    }

    fn admit(
        &mut self,
        position: &LogPosition,
        stored: Arc<StoredMessage>,
        options: DeliveryOptions,
    ) {
        let is_expired = stored.millis_left(|| self.context.mqtt.service.cluster_time()) == Some(0);
        let origin = if options.qos == Qos::AtMostOnce {
            Origin::Local
        } else if is_expired {
            self.cursor
                .advance(&LogPosition { offset: position.offset.next(), ..position.clone() });
            return self.cursor.discard(DiscardReason::Expired, 1);
        } else {
            let packet_id = PacketId::new(self.cursor.admit(position, options.clone()));
            Origin::Queue { packet_id: packet_id.expect("not zero"), is_duplicate: false }
        };
        self.held.push_back(Outgoing { content: Content::Message(stored, options), origin });
    }

    fn poll_next(
        &mut self,
        task: &mut Context<'_>,
        subscriptions: &Subscriptions,
        is_backlog_only: bool,
    ) -> Result<Option<Candidate>, SessionFailure> {
        loop {
            if let Some(request) = &mut self.request {
                let Poll::Ready(answer) = request.poll_unpin(task) else { return Ok(None) };
                self.request = None;
                self.on_answer(answer?);
            }
            if let Some(step) = self.catch_up.as_mut().map(CatchUp::step) {
                match self.run(step, subscriptions) {
                    Some(candidate) => return Ok(Some(candidate)),
                    None => continue,
                }
            }
            if is_backlog_only {
                return Ok(None);
            }
            let (live, has_overflowed) = {
                let mut hub = self.context.mqtt.state.hub.lock();
                let mailbox = hub.mailbox(self.context.number);
                (mailbox.pop(), mailbox.has_overflowed)
            };
            match live {
                Some((stored, copies, (partition, number))) => {
                    let topic = stored.topic.clone();
                    let offset = stored.offset;
                    let follows = |all: &BTreeMap<_, Offset>| {
                        all.get(&partition).is_none_or(|from| offset >= *from)
                    };
                    let is_new = match copies.qos() {
                        Qos::AtMostOnce => follows(&self.fresh_from),
                        _ => offset >= self.cursor.position(partition),
                    };
                    if stored.due().is_some() || is_new && follows(&self.live_from) {
                        return Ok(Some((
                            LogPosition { topic, number, partition, offset },
                            stored,
                            copies,
                        )));
                    }
                }
                None if has_overflowed => self.start_catch_up(subscriptions),
                None => return Ok(None),
            }
        }
    }

    /// Carries out a step of the catch-up, and returns its message if the client wants it.
    fn run(&mut self, step: CatchUpStep, subscriptions: &Subscriptions) -> Option<Candidate> {
        let context = self.context.clone();
        let pause = self.pause;
        let request = match step {
            CatchUpStep::Deliver(position, record) => {
                let stored = StoredMessage::read(record, &position.topic, context.mqtt.settings());
                let stored = stored.filter(|stored| stored.due().is_none())?;
                let filters = subscriptions.matching(&stored.message.topic).map(|it| &it.filter);
                if !self.catch_up.as_ref()?.includes(&position, filters) {
                    return None;
                }
                // A subscription that began during the catch-up gets no copy of an older message.
                let matching = subscriptions
                    .matching(&stored.message.topic)
                    .filter(|it| it.options.identifier.is_none() || it.covers(&position))
                    .map(|it| &it.options);
                let copies = Copies::of(&stored.message, &context.client, matching)?;
                if copies.qos() == Qos::AtMostOnce {
                    // Unless No Local explains the QoS, the subscription was replaced meanwhile.
                    let mut matching = subscriptions.matching(&stored.message.topic);
                    let is_own = stored.message.publisher.as_ref() == Some(&context.client);
                    if is_own && matching.any(|one| one.options.no_local) {
                        return None;
                    }
                    self.cursor.pass(&position);
                }
                return Some((position, Arc::new(stored), copies));
            }
            CatchUpStep::Done(ends) => {
                ends.iter().for_each(|end| self.cursor.advance(end));
                self.catch_up = None;
                return None;
            }
            CatchUpStep::List(ranges) => list(context, ranges).boxed(),
            CatchUpStep::Read(from, count_max) => read(context, from, count_max).boxed(),
            _ => unreachable!("a catch-up has no other step"),
        };
        self.request =
            Some(if pause.is_zero() { request } else { sleep(pause).then(|()| request).boxed() });
        None
    }

    fn on_answer(&mut self, answer: Answer) {
        let Some(catch_up) = &mut self.catch_up else { return };
        let missing = match answer {
            Answer::Ordered(order) => return catch_up.set_order(order),
            Answer::Listed(pages) => catch_up.on_listed(pages).then_some((0, 0)),
            Answer::Read(Page { partition_id, records, start, next, end, .. }) => {
                catch_up.on_read(partition_id, records, (start, next.min(end)))
            }
            Answer::Deleted(partition) => Some((catch_up.on_deleted(partition), 0)),
        };
        let (lost, expired) = missing.unwrap_or_default();
        self.cursor.discard(DiscardReason::Lost, lost);
        self.cursor.discard(DiscardReason::Expired, expired);
        self.pause =
            missing.map_or((2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX), |_| Duration::ZERO);
    }
}

async fn list(
    context: Arc<SessionContext>,
    ranges: Vec<BacklogRange>,
) -> Result<Answer, SessionFailure> {
    if let Some(range) = ranges.iter().find(|range| is_deleted(&context, &range.from)) {
        return Ok(Answer::Deleted(range.from.partition));
    }
    match context.call(SessionRequest::ReadBacklog(context.client.clone(), ranges)).await? {
        SessionReply::Backlog(pages) => Ok(Answer::Listed(pages)),
        SessionReply::Refused(error) => Err(error.into()),
        _ => Err(unexpected_reply().into()),
    }
}

async fn read(
    context: Arc<SessionContext>,
    from: LogPosition,
    count_max: usize,
) -> Result<Answer, SessionFailure> {
    let attempt = || async {
        if is_deleted(&context, &from) {
            return Ok(Answer::Deleted(from.partition));
        }
        let read = context.mqtt.read_mapped(&from.topic, from.number, from.offset, count_max);
        read.await.map(Answer::Read)
    };
    Ok(retry(attempt).await?)
}

/// The node has read the partition, so its view has had it.
pub(super) fn is_deleted(context: &SessionContext, position: &LogPosition) -> bool {
    let view = context.mqtt.service.view();
    view.partition_number(&position.topic, 0).is_none_or(|first| first.id > position.partition)
}
