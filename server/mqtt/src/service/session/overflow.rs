//! Serves a session without expiry from the topics, after its mailbox has overflowed (rule H16).
//!
//! Such a session has no stored cursors, and normally gets its messages from its mailbox in the
//! hub. After an overflow, the connection first empties the mailbox. It then reopens it at the
//! positions of the node's readers, and fetches the range that it missed before it takes anything
//! new from the mailbox. This keeps the messages in order.
//!
//! If retention has removed part of that range, the connection closes, unless it missed only QoS 0
//! messages. Those are counted as dropped.
//!
//! # H16. A session without expiry continues in the log after an overflow
//!
//! *Without it:* a burst disconnects a subscriber, which loses the rest.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use sprawl_core::broker::log::Record;
use sprawl_core::broker::request::FetchFrom;
use sprawl_core::cluster::subscription::Filter;
use sprawl_core::ids::{Offset, PartitionId};
use sprawl_core::small_limits::Limit;
use sprawl_core::tasks::mqtt::{
    Copies, Interest, LogPosition, MergeOrder, MqttSubscription, Replay, ReplayStep,
};
use sprawl_server_service::ServiceError;
use tokio::time::{Sleep, sleep};

use super::barriers::read_order;
use super::context::SessionContext;
use super::protocol::SessionFailure;
use super::stream::is_deleted;
use super::subscribe::Subscriptions;
use crate::service::calls::retry;
use crate::service::hub::MissedMessages;
use crate::service::message::StoredMessage;

/// The time without a delivery after which a connection with a full mailbox is closed.
const STALL_TIME_MAX: Duration = Duration::from_secs(60);
/// The most subscriptions that a connection summarizes itself. With more, it takes the node's
/// summary, which is wider but exists already.
const OWN_FILTERS_MAX: Limit<usize> = Limit::new(64, "mqtt-own-filters", &[1, 2]);

/// The source of new messages for a connection without cursors.
#[derive(Default)]
pub(super) struct Overflow {
    backlog: Option<Box<Backlog>>,
    stall: Option<Pin<Box<Sleep>>>,
    /// Whether a message was sent or a page was read since `stall` was set.
    has_advanced: bool,
}

/// The messages that precede those in the mailbox.
struct Backlog {
    replay: Replay,
    filters: Arc<[Filter]>,
    request: Option<BoxFuture<'static, Result<Answer, ServiceError>>>,
    /// Whether any message has QoS 1 or 2.
    is_reliable: bool,
    /// The number of messages that have not been found yet.
    left: u64,
    has_gap: bool,
}

enum Answer {
    Ordered(MergeOrder),
    Read(Vec<Record>, Offset),
    Deleted(PartitionId),
    /// Retention has removed messages that the client may have wanted. These follow them.
    Trimmed(Vec<Record>, Offset),
}

impl Overflow {
    /// Returns the next message, or `None` if there is none yet.
    pub(super) fn poll_next(
        &mut self,
        task: &mut Context<'_>,
        context: &Arc<SessionContext>,
        subscriptions: &Subscriptions,
    ) -> Result<Option<(Arc<StoredMessage>, Copies)>, SessionFailure> {
        loop {
            let Some(backlog) = &mut self.backlog else {
                let mut hub = context.mqtt.state.hub.lock();
                let mailbox = hub.mailbox(context.number);
                if let Some((stored, copies, _)) = mailbox.pop() {
                    return Ok(Some((stored, copies)));
                }
                let Some(missed) = mailbox.missed.take() else { return Ok(None) };
                let tails = hub.reopen(context.number);
                let filters = hub.interest.filters().clone();
                drop(hub);
                if missed.is_incomplete && missed.is_reliable {
                    return Err(SessionFailure::SlowConsumer);
                }
                let backlog = Backlog::new(context, *missed, tails, filters, subscriptions);
                self.backlog = Some(Box::new(backlog));
                continue;
            };
            if let Some(request) = &mut backlog.request {
                let Poll::Ready(answer) = request.poll_unpin(task) else { return Ok(None) };
                backlog.request = None;
                self.has_advanced = true;
                match answer? {
                    Answer::Ordered(order) => backlog.replay.set_order(order),
                    Answer::Read(records, next) => backlog.replay.on_read(records, next),
                    Answer::Deleted(partition) => backlog.replay.on_deleted(partition),
                    // Only the end of its session can tell the client of a gap.
                    Answer::Trimmed(..) if backlog.is_reliable => {
                        return Err(SessionFailure::SlowConsumer);
                    }
                    Answer::Trimmed(records, next) => {
                        backlog.has_gap = true;
                        backlog.replay.on_read(records, next);
                    }
                }
            }
            match backlog.replay.step() {
                ReplayStep::Read(from, count_max) => {
                    let filters = backlog.filters.clone();
                    backlog.request = Some(read(context.clone(), from, count_max, filters).boxed());
                }
                ReplayStep::Deliver(position, record) => {
                    if let Some(selected) = select(context, subscriptions, &position, record) {
                        backlog.left = backlog.left.saturating_sub(1);
                        return Ok(Some(selected));
                    }
                }
                ReplayStep::Done => {
                    if backlog.has_gap {
                        let statistics = context.mqtt.service.mqtt_statistics();
                        statistics.dropped_messages.fetch_add(backlog.left, Ordering::Relaxed);
                    }
                    self.backlog = None;
                }
            }
        }
    }

    pub(super) fn on_sent(&mut self) {
        self.has_advanced = true;
    }

    /// Fails if the client has stopped reading while its mailbox `is_full`. The keep-alive cannot
    /// tell, because the node does not read a connection to which it cannot write.
    pub(super) fn poll_stall(
        &mut self,
        task: &mut Context<'_>,
        is_full: bool,
    ) -> Result<(), SessionFailure> {
        if !is_full {
            self.stall = None;
            return Ok(());
        }
        while self.stall.as_mut().is_none_or(|timer| timer.poll_unpin(task).is_ready()) {
            if self.stall.is_some() && !self.has_advanced {
                return Err(SessionFailure::SlowConsumer);
            }
            self.has_advanced = false;
            self.stall = Some(Box::pin(sleep(STALL_TIME_MAX)));
        }
        Ok(())
    }
}

impl Backlog {
    /// Covers the messages up to `tails`, from which the mailbox has them again.
    fn new(
        context: &Arc<SessionContext>,
        missed: MissedMessages,
        tails: Vec<LogPosition>,
        mut filters: Arc<[Filter]>,
        subscriptions: &Subscriptions,
    ) -> Self {
        let plain: Vec<_> =
            subscriptions.iter().filter(|one| one.filter.share_name().is_none()).collect();
        if plain.len() <= OWN_FILTERS_MAX.applied_to(plain.len()) {
            let mut interest = Interest::default();
            plain.iter().for_each(|one| interest.add(&one.filter));
            filters = interest.filters().clone();
        }
        let topics: BTreeSet<_> =
            plain.iter().flat_map(|one| &one.from).map(|start| &start.topic).collect();
        let mut ranges = Vec::new();
        for tail in tails.into_iter().filter(|tail| topics.contains(&tail.topic)) {
            let until = tail.offset;
            let offset = match missed.from.get(&tail.partition) {
                Some(offset) => *offset,
                // The node began to read this partition after the overflow.
                None => plain.iter().filter_map(|one| start_in(one, &tail)).min().unwrap_or(until),
            };
            ranges.push((LogPosition { offset, ..tail }, until));
        }
        let order = read_order(context, ranges.iter().map(|(from, until)| (from, *until)));
        let request = Some(order.map(|read| read.map(Answer::Ordered)).boxed());
        Self {
            replay: Replay::new(ranges, missed.delayed),
            filters,
            request,
            is_reliable: missed.is_reliable,
            left: missed.count,
            has_gap: missed.is_incomplete,
        }
    }
}

/// Returns the first offset that a subscription covers in the partition of `tail`, if it reads it.
fn start_in(subscription: &MqttSubscription, tail: &LogPosition) -> Option<Offset> {
    let own = subscription.from.iter().filter(|start| start.topic == tail.topic);
    own.map(|start| if start.partition == tail.partition { start.offset } else { Offset(0) }).max()
}

/// Returns a message and its copies, if the client wants any.
fn select(
    context: &SessionContext,
    subscriptions: &Subscriptions,
    position: &LogPosition,
    record: Record,
) -> Option<(Arc<StoredMessage>, Copies)> {
    let stored = StoredMessage::read(record, &position.topic, context.mqtt.settings())?;
    let copies = Copies::of(
        &stored.message,
        &context.client,
        subscriptions
            .matching(&stored.message.topic)
            .filter(|one| one.covers(position))
            .map(|one| &one.options),
    )?;
    Some((Arc::new(stored), copies))
}

async fn read(
    context: Arc<SessionContext>,
    from: LogPosition,
    count_max: usize,
    filters: Arc<[Filter]>,
) -> Result<Answer, ServiceError> {
    let attempt = || async {
        if is_deleted(&context, &from) {
            return Ok(Answer::Deleted(from.partition));
        }
        let start = FetchFrom::matching(from.offset, filters.clone());
        let page =
            context.mqtt.fetch(&from.topic, from.number, start, count_max, Duration::ZERO).await?;
        let next = page.next.min(page.end);
        if page.partition_id != from.partition || next <= from.offset {
            let reason = "a replica lacks messages that this node has read before";
            return Err(ServiceError::Unavailable(reason.to_owned()));
        }
        if page.start > from.offset {
            return Ok(Answer::Trimmed(page.records, next));
        }
        Ok(Answer::Read(page.records, next))
    };
    retry(attempt).await
}
