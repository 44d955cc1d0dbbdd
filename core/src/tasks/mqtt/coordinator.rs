//! The session coordinator as a task: the dispatch of its calls, messages and timers.

use std::sync::Arc;
use std::time::Duration;

use super::delayed::{Deferred, Delayed};
use super::dispatch::COUNTED_PAGES;
use super::fanout::Fanout;
use super::liveness::has_ended;
use super::message::{MqttMessage, Qos};
use super::reply::{
    RetainedMessage, SessionError, SessionReply, SessionStatistics, SessionSummary,
};
use super::request::{REQUEST_BYTES_MAX, RETAINED_PARTITION, SessionRequest};
use super::retained::{RETAINED_MESSAGE_BYTES_MAX, Retained};
use super::session::Session;
use super::sessions::Sessions;
use super::subscription::LogPosition;
use super::{rows, sources};
use crate::broker::event::Freshness;
use crate::broker::log::Record;
use crate::cluster::subscription::{Condition, Filter};
use crate::error::Refused;
use crate::health::Occupancy;
use crate::mqtt_topic::RETAIN;
use crate::state_machine::InvariantViolation;
use crate::tasks::runtime::{
    CallId, OutboxMark, TableLayout, Task, TaskContext, TaskEvent, TopicPartition,
};
use crate::time::{Time, WallTime};
use crate::wire;
use crate::zoo::is_planted;

/// The time for which a will or a QoS 2 message is retried while its topic is missing or rejects
/// it (rule J8).
pub const OUTBOX_PATIENCE: Duration = Duration::from_secs(30);
/// The pages of each partition's backlog that are counted for a session in a list.
const LISTED_PAGES: usize = 1;
/// The number of subscriptions that the description of a session lists with their starts.
const LISTED_STARTS_MAX: usize = 256;

/// The task of one partition of `_sys.sessions`.
#[derive(Debug)]
pub struct SessionCoordinator {
    holds_retained: bool,
    /// The filter on the inputs of that partition.
    retained_filter: Option<Arc<[Filter]>>,
    sessions: Sessions,
    retained: Retained,
    delayed: Delayed,
    /// The messages that earlier leaders left in the outbox. Their sessions are unknown.
    inherited: Option<OutboxMark>,
    /// The epoch of the last connection under an earlier leader.
    inherited_epoch: u64,
}

impl Task for SessionCoordinator {
    fn handle(&mut self, event: TaskEvent<'_>, ctx: &mut TaskContext<'_>) {
        match event {
            TaskEvent::Loaded => {
                let limit = if self.holds_retained { usize::MAX } else { sources::PARTITIONS_MAX };
                ctx.limit_inputs(limit);
                sources::consume_all(ctx);
                self.sessions.load(ctx);
                self.retained.load(ctx);
                self.delayed = Delayed::load(ctx);
                self.inherited = Some(ctx.mark_outbox());
                self.inherited_epoch = rows::read(rows::LAST_EPOCH, ctx).unwrap_or(0);
                self.on_view(ctx);
            }
            TaskEvent::ViewChanged => self.on_view(ctx),
            TaskEvent::Called { call, request } if request.len() > REQUEST_BYTES_MAX => {
                ctx.reply(call, &SessionReply::Refused(SessionError::TooLarge));
            }
            TaskEvent::Called { call, request } => {
                // Only nodes build these requests, so a malformed one comes from a newer version.
                let request = wire::decode_any(request).map_err(|_| Refused::NotReady);
                match request.and_then(|request| admit(request, &self.sessions, ctx)) {
                    Ok(request) => self.on_call(call, request, ctx),
                    Err(error) => ctx.refuse(call, error),
                }
            }
            TaskEvent::Consumed { input, record, lost } => {
                self.on_consumed(input, record, lost, ctx);
            }
            TaskEvent::Abandoned { count } => rows::count(|all| &mut all.abandoned, count, ctx),
            TaskEvent::Woke => {
                self.sessions.on_timer(ctx);
                self.retained.on_timer(ctx);
                self.release_delayed(ctx);
            }
            TaskEvent::Responded { .. } => {}
        }
        let interest = &self.sessions.index.interest;
        let filters = self.retained_filter.as_ref().unwrap_or(interest.filters());
        ctx.filter_inputs(interest.version(), filters);
    }

    fn layout(&self) -> TableLayout {
        rows::LAYOUT
    }

    fn occupancy(&self, ctx: &TaskContext<'_>) -> Vec<Occupancy> {
        let bytes = rows::used_bytes(ctx);
        if self.holds_retained {
            let limit = self.retained.limit();
            let inputs = sources::partitions(ctx).len();
            return vec![
                Occupancy::new("bytes of retained messages", bytes, limit),
                Occupancy::new(
                    "partitions of the topics for MQTT",
                    inputs,
                    sources::PARTITIONS_MAX,
                ),
            ];
        }
        let size = Occupancy::new("bytes of MQTT sessions", bytes, rows::OFFLINE_TABLE_BYTES_MAX);
        // The limit on their number is known once a client has connected.
        let count_max = self.sessions.limit;
        let count = count_max.map(|it| Occupancy::new("MQTT sessions", self.sessions.count(), it));
        [size].into_iter().chain(count).collect()
    }

    fn dropped(&self, ctx: &TaskContext<'_>) -> u64 {
        let all = rows::counters(ctx);
        all.queue_dropped + all.lost + all.retained_dropped + all.abandoned
    }

    fn wakeup(&self) -> Option<Time> {
        [self.sessions.wakeup(), self.retained.wakeup(), self.delayed.at]
            .into_iter()
            .flatten()
            .min()
    }

    fn accepts_input(&self) -> bool {
        !self.sessions.is_fanning_out()
    }

    fn emits_mqtt_messages(&self) -> bool {
        true
    }

    fn outbox_patience(&self) -> Option<Duration> {
        Some(OUTBOX_PATIENCE)
    }

    fn check(&self) -> Result<(), InvariantViolation> {
        let violation = |detail| InvariantViolation { invariant: "BoundsHold", detail };
        self.sessions.check().map_err(violation)
    }
}

impl SessionCoordinator {
    /// Creates the task for the partition with this number.
    #[must_use]
    pub fn new(partition: u32) -> Self {
        let holds_retained = partition == RETAINED_PARTITION;
        let (sessions, retained, delayed) = Default::default();
        let headers = vec![(RETAIN.to_owned(), Condition::Exists(true))];
        let retained_filter = holds_retained.then(|| [Filter { key: None, headers }].into());
        Self {
            holds_retained,
            retained_filter,
            sessions,
            retained,
            delayed,
            inherited: None,
            inherited_epoch: 0,
        }
    }

    fn on_view(&mut self, ctx: &mut TaskContext<'_>) {
        sources::consume_all(ctx);
        // These find deleted topics by their inputs, so those are dropped last.
        self.sessions.on_view(ctx);
        self.retained.on_view(ctx);
        sources::drop_deleted(ctx);
    }

    fn on_call(&mut self, call: CallId, request: SessionRequest, ctx: &mut TaskContext<'_>) {
        let Self { sessions, retained, inherited, inherited_epoch, .. } = self;
        let done = |()| SessionReply::Done;
        let result = match request {
            SessionRequest::Connect(connect, owner) => {
                sessions.connect(&connect, owner.as_deref(), ctx).map(SessionReply::Connected)
            }
            SessionRequest::Open { connect, owner, sessions_max } => {
                sessions.limit = Some(sessions_max as usize);
                let opened = sessions.open(&connect, owner.as_deref(), ctx);
                opened.map(|opened| SessionReply::Opened(opened.into()))
            }
            SessionRequest::ReadBacklog(client, ranges) => {
                let found = sessions.find(&client).ok_or(SessionError::Fenced);
                found.and_then(|one| one.backlog(&ranges, ctx)).map(SessionReply::Backlog)
            }
            SessionRequest::FindShare(_, filter) => {
                Ok(SessionReply::Share(sessions.index.member_of(&filter).map(|it| it.from.clone())))
            }
            SessionRequest::AdmitRetained(limit, writes) => {
                Ok(SessionReply::RetainedRoom(retained.admit(limit as usize, &writes, ctx)))
            }
            SessionRequest::ExplainWill(client) => {
                let paused = sessions.find(&client).and_then(|one| one.will_pause.as_ref());
                Ok(SessionReply::WillPaused(paused.map(ToString::to_string)))
            }
            SessionRequest::Barrier { client, epoch } => {
                let session = sessions.find(&client);
                let inherited = if epoch.0 <= *inherited_epoch { inherited.as_ref() } else { None };
                let is_forwarded = session.is_none_or(|one| one.emitted.is_forwarded(ctx))
                    && inherited.is_none_or(|mark| ctx.has_delivered(mark));
                if is_forwarded { Ok(SessionReply::Done) } else { Err(SessionError::Lagging) }
            }
            SessionRequest::Update(update) => {
                sessions.update(update, ctx).map(SessionReply::Updated)
            }
            SessionRequest::Disconnect(request) => sessions.disconnect(&request, ctx).map(done),
            SessionRequest::Watch(watch) => {
                // A node needs its notices even if there are too many topics.
                sources::add(&watch.topics, ctx);
                return sessions.watch(call, &watch, ctx);
            }
            SessionRequest::ReadRetained(read) => return retained.read(call, read, ctx),
            SessionRequest::DeleteRetained(topic) => Retained::delete(&topic, ctx).map(done),
            SessionRequest::ListSessions { prefix, after, count_max, partition: _ } => {
                let page = sessions.list(&prefix, after.as_deref(), count_max);
                Ok(SessionReply::Sessions(
                    page.map(|one| summary(one, LISTED_PAGES, ctx)).collect(),
                ))
            }
            SessionRequest::DescribeSession(client) => {
                if ctx.check_writable().is_ok() {
                    sessions.run_due_timers(&client, ctx);
                }
                // While the task may not write, an expired session still has its rows.
                let now = ctx.now.since_start;
                let found =
                    sessions.find(&client).filter(|one| one.expires_at.is_none_or(|at| now < at));
                found.map(|one| describe(one, ctx)).ok_or(SessionError::NotFound)
            }
            SessionRequest::DeleteSession(client) => sessions.delete(&client, ctx).map(done),
            SessionRequest::Statistics(_) => {
                sessions.count_backlogs(ctx);
                Ok(SessionReply::Statistics(SessionStatistics {
                    retained: ctx.paged(rows::RETAINED).rows as u64,
                    retained_bytes: ctx.paged(rows::RETAINED).bytes as u64,
                    counters: rows::counters(ctx),
                    ..sessions.statistics()
                }))
            }
        };
        if let Ok(reply @ SessionReply::Updated(_)) = &result
            && is_planted("session-update-confirmed-early")
        {
            return ctx.reply_from(&[], call, reply, Freshness::Recent);
        }
        ctx.reply(call, &result.unwrap_or_else(SessionReply::Refused));
    }

    fn on_consumed(
        &mut self,
        input: &TopicPartition,
        record: &Record,
        lost: u64,
        ctx: &mut TaskContext<'_>,
    ) {
        if !self.holds_retained && !self.sessions.index.has_subscribers() {
            return;
        }
        rows::count(|all| &mut all.lost, lost, ctx);
        self.retained.on_consumed(ctx.now.since_start);
        let Some((partition, _)) = ctx.input_position(input) else { return };
        let Some(message) = MqttMessage::from_record(record) else { return };
        let topic = input.topic.clone();
        let offset = record.header().offset;
        let position = LogPosition { topic, number: input.number, partition, offset };
        let stored_at = record.header().time;
        let expires_at = message.expires_at(record);
        let due = record.header().timing.due;
        let is_delayed = due > WallTime(0);
        if self.holds_retained && message.retain {
            let retained = RetainedMessage { message, position, stored_at, expires_at };
            if is_delayed && wire::length(&retained) < RETAINED_MESSAGE_BYTES_MAX {
                self.delayed.add(due, &retained.position, &retained, ctx);
            } else {
                self.retained.replace(&retained, ctx);
            }
        } else if !self.holds_retained && message.qos > Qos::AtMostOnce {
            if is_delayed {
                let fanout = Fanout::new(message, position.clone(), expires_at);
                return self.delayed.add(due, &position, &fanout, ctx);
            }
            self.sessions.mark(&message, &position, ctx);
            self.sessions.fan_out(Fanout::new(message, position, expires_at), ctx);
        }
    }

    /// Retains or queues one delayed message that is due.
    fn release_delayed(&mut self, ctx: &mut TaskContext<'_>) {
        let Some((key, row)) = self.delayed.due(ctx) else { return };
        if let Some(deferred) = Deferred::decode(&key, &row) {
            rows::delete(&key, ctx);
            return self.sessions.retry(deferred, ctx);
        }
        if !self.holds_retained
            && let Ok(fanout) = wire::decode(&row)
        {
            self.sessions.enqueue(&key, fanout, true, ctx);
            return;
        }
        rows::delete(&key, ctx);
        if let Ok(retained) = wire::decode(&row) {
            self.retained.replace(&RetainedMessage { stored_at: ctx.now.wall, ..retained }, ctx);
        }
    }
}

fn summary(session: &Session, pages_max: usize, ctx: &TaskContext<'_>) -> SessionSummary {
    let summary = session.summary();
    SessionSummary { queued: summary.queued + session.backlog_len(pages_max, ctx), ..summary }
}

/// The starts of very many subscriptions would not fit in a reply.
fn describe(session: &Session, ctx: &TaskContext<'_>) -> SessionReply {
    let mut subscriptions = session.subscription_list();
    subscriptions.iter_mut().skip(LISTED_STARTS_MAX).for_each(|one| one.from.clear());
    SessionReply::Session(summary(session, COUNTED_PAGES, ctx).into(), subscriptions)
}

/// Checks the conditions of a request that may hold again later.
fn admit(
    request: SessionRequest,
    sessions: &Sessions,
    ctx: &TaskContext<'_>,
) -> Result<SessionRequest, Refused> {
    let request = request.upgrade();
    match &request {
        SessionRequest::Connect(connect, _)
            if sessions.find(&connect.client).is_some_and(|one| one.cursors.is_some()) =>
        {
            return Err(Refused::NotReady);
        }
        // The connection would count as broken at once.
        SessionRequest::Connect(connect, _) | SessionRequest::Open { connect, .. }
            if has_ended(connect.connection.node, ctx.view) =>
        {
            return Err(Refused::NotReady);
        }
        SessionRequest::Connect(..)
        | SessionRequest::Open { .. }
        | SessionRequest::Update(_)
        | SessionRequest::Disconnect(_)
        | SessionRequest::DeleteRetained(_)
        | SessionRequest::DeleteSession(_) => ctx.check_writable()?,
        SessionRequest::Watch(_)
        | SessionRequest::ReadRetained(_)
        | SessionRequest::ListSessions { .. }
        | SessionRequest::DescribeSession(_)
        | SessionRequest::ExplainWill(_)
        | SessionRequest::ReadBacklog(..)
        | SessionRequest::FindShare(..)
        | SessionRequest::AdmitRetained(..)
        | SessionRequest::Barrier { .. }
        | SessionRequest::Statistics(_) => {}
    }
    Ok(request)
}
