//! The session coordinator as a task: the dispatch of its calls, messages and timers.

use std::time::Duration;

use super::fanout::Fanout;
use super::message::{MqttMessage, Qos};
use super::reply::{RetainedMessage, SessionError, SessionReply, SessionStatistics};
use super::request::{REQUEST_BYTES_MAX, RETAINED_PARTITION, SessionRequest};
use super::retained::Retained;
use super::sessions::{Sessions, has_ended};
use super::subscription::LogPosition;
use super::{rows, sources};
use crate::broker::log::Record;
use crate::error::Refused;
use crate::health::Occupancy;
use crate::state_machine::InvariantViolation;
use crate::tasks::runtime::{CallId, Task, TaskContext, TaskEvent, TopicPartition};
use crate::time::Time;
use crate::wire;

/// The time for which a will or a QoS 2 message is retried while its topic is missing or rejects
/// it (rule J8).
pub const OUTBOX_PATIENCE: Duration = Duration::from_secs(30);

/// The task of one partition of `_sys.sessions`.
#[derive(Debug)]
pub struct SessionCoordinator {
    holds_retained: bool,
    sessions: Sessions,
    retained: Retained,
}

impl Task for SessionCoordinator {
    fn handle(&mut self, event: TaskEvent<'_>, ctx: &mut TaskContext<'_>) {
        match event {
            TaskEvent::Loaded => {
                ctx.divide_table(rows::holder_of);
                self.sessions.load(ctx);
                self.retained.load(ctx);
                self.on_view(ctx);
            }
            TaskEvent::ViewChanged => self.on_view(ctx),
            TaskEvent::Called { call, request } if request.len() > REQUEST_BYTES_MAX => {
                ctx.reply(call, SessionReply::Refused(SessionError::TooLarge).encode());
            }
            TaskEvent::Called { call, request } => {
                // Only nodes build these requests, so a malformed one comes from a newer version.
                let request = wire::decode(request).map_err(|_| Refused::NotReady);
                match request.and_then(|request| admit(request, ctx)) {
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
            }
            TaskEvent::Responded { .. } => {}
        }
    }

    fn occupancy(&self, ctx: &TaskContext<'_>) -> Vec<Occupancy> {
        let bytes = ctx.table_bytes();
        if self.holds_retained {
            return vec![Occupancy::new(
                "bytes of retained messages",
                bytes,
                super::RETAINED_BYTES_MAX,
            )];
        }
        let queues = Occupancy::new("bytes of MQTT sessions", bytes, rows::OFFLINE_TABLE_BYTES_MAX);
        vec![queues, Occupancy::new("MQTT sessions", self.sessions.count(), super::SESSIONS_MAX)]
    }

    fn dropped(&self, ctx: &TaskContext<'_>) -> u64 {
        let all = rows::counters(ctx);
        all.queue_dropped + all.lost + all.retained_dropped + all.abandoned
    }

    fn wakeup(&self) -> Option<Time> {
        self.sessions.wakeup().into_iter().chain(self.retained.wakeup()).min()
    }

    fn accepts_input(&self) -> bool {
        !self.sessions.is_fanning_out()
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
        Self { holds_retained, sessions: Sessions::default(), retained: Retained::default() }
    }

    fn on_view(&mut self, ctx: &mut TaskContext<'_>) {
        sources::consume_all(ctx);
        self.sessions.on_view(ctx.view);
    }

    fn on_call(&mut self, call: CallId, request: SessionRequest, ctx: &mut TaskContext<'_>) {
        let Self { sessions, retained, .. } = self;
        let done = |()| SessionReply::Done;
        let result = match request {
            SessionRequest::Connect(connect) => {
                sessions.connect(&connect, None, ctx).map(SessionReply::Connected)
            }
            SessionRequest::ConnectAs(connect, owner) => {
                sessions.connect(&connect, Some(&owner), ctx).map(SessionReply::Connected)
            }
            SessionRequest::ExplainWill(client) => {
                let paused = sessions.find(&client).and_then(|one| one.will_pause.as_ref());
                Ok(SessionReply::WillPaused(paused.map(ToString::to_string)))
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
            SessionRequest::DeleteRetained(topic) => retained.delete(&topic, ctx).map(done),
            SessionRequest::ListSessions { prefix, after, count_max, partition: _ } => {
                Ok(SessionReply::Sessions(sessions.list(&prefix, after.as_deref(), count_max)))
            }
            SessionRequest::DescribeSession(client) => {
                let found = sessions.find(&client).ok_or(SessionError::NotFound);
                found
                    .map(|one| SessionReply::Session(one.summary().into(), one.subscription_list()))
            }
            SessionRequest::DeleteSession(client) => sessions.delete(&client, ctx).map(done),
            SessionRequest::Statistics(_) => Ok(SessionReply::Statistics(SessionStatistics {
                retained: retained.count,
                retained_bytes: retained.bytes as u64,
                counters: rows::counters(ctx),
                ..sessions.statistics()
            })),
        };
        ctx.reply(call, result.unwrap_or_else(SessionReply::Refused).encode());
    }

    fn on_consumed(
        &mut self,
        input: &TopicPartition,
        record: &Record,
        lost: u64,
        ctx: &mut TaskContext<'_>,
    ) {
        if !self.holds_retained && !self.sessions.has_subscribers() {
            return;
        }
        rows::count(|all| &mut all.lost, lost, ctx);
        self.retained.on_consumed(ctx.now.since_start);
        let Some((partition, _)) = ctx.input_position(input) else { return };
        let Some(message) = MqttMessage::from_record(record) else { return };
        let (topic, offset) = (input.topic.clone(), record.header().offset);
        let position = LogPosition { topic, number: input.number, partition, offset };
        let (stored_at, expires_at) = (record.header().time, message.expires_at(record));
        if self.holds_retained && message.retain {
            let retained = RetainedMessage { message, position, stored_at, expires_at };
            self.retained.replace(&retained, ctx);
        } else if !self.holds_retained && message.qos > Qos::AtMostOnce {
            self.sessions.fan_out(Fanout::new(message, position, expires_at), ctx);
        }
    }
}

/// Checks the conditions of a request that may hold again later.
fn admit(request: SessionRequest, ctx: &TaskContext<'_>) -> Result<SessionRequest, Refused> {
    match &request {
        // The connection would count as broken at once.
        SessionRequest::Connect(connect) | SessionRequest::ConnectAs(connect, _)
            if has_ended(connect.connection.node, ctx.view) =>
        {
            return Err(Refused::NotReady);
        }
        SessionRequest::Connect(_)
        | SessionRequest::ConnectAs(..)
        | SessionRequest::Update(_)
        | SessionRequest::Disconnect(_)
        | SessionRequest::DeleteRetained(_)
        | SessionRequest::DeleteSession(_) => ctx.check_writable()?,
        SessionRequest::Watch(_)
        | SessionRequest::ReadRetained(_)
        | SessionRequest::ListSessions { .. }
        | SessionRequest::DescribeSession(_)
        | SessionRequest::ExplainWill(_)
        | SessionRequest::Statistics(_) => {}
    }
    Ok(request)
}
