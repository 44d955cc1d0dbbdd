//! The interface that a task implements.

use std::fmt;
use std::time::Duration;

use super::calls::CallId;
use super::context::TaskContext;
use super::layout::TableLayout;
use super::port::TopicPartition;
use crate::broker::log::Record;
use crate::broker::request::Response;
use crate::health::Occupancy;
use crate::ids::RequestId;
use crate::state_machine::InvariantViolation;
use crate::time::Time;

/// A deterministic state machine that lives for one leader epoch of one `_sys` partition.
///
/// The handling of one event is a *step*. A step sees the writes of all earlier steps. Its own
/// writes commit together or not at all, and nothing that it sends leaves the node before they have
/// committed (rule J3). A task therefore never handles a failed write: it is dropped, and the next
/// leader creates a new one from the committed table.
pub trait Task: fmt::Debug + Send {
    /// Runs one step.
    fn handle(&mut self, event: TaskEvent<'_>, ctx: &mut TaskContext<'_>);

    /// The time at which the task needs [`TaskEvent::Woke`]. A task with more work than fits in one
    /// step returns a time in the past.
    fn wakeup(&self) -> Option<Time>;

    /// The division of the task's table. It never changes.
    fn layout(&self) -> TableLayout {
        TableLayout::default()
    }

    /// Whether the task takes input messages now. A task that needs several steps for one message
    /// returns `false` until it has finished.
    fn accepts_input(&self) -> bool {
        true
    }

    /// Whether the task reads the pages of its inputs itself, with [`TaskContext::input`] and
    /// [`TaskContext::write_in_bulk`]. It then gets [`TaskEvent::Woke`] after each fetch and each
    /// append of its outbox, and no [`TaskEvent::Consumed`].
    fn reads_in_bulk(&self) -> bool {
        false
    }

    /// Whether the task still gets `Loaded`, views and calls after the runtime has failed it (rule
    /// J2a), so that it can tell its callers. It must not emit messages in those steps.
    fn reports_failure(&self) -> bool {
        false
    }

    /// Whether the task emits MQTT messages, whose expiry interval becomes their time to live. The
    /// same header on the output of any other task is only data.
    fn emits_mqtt_messages(&self) -> bool {
        false
    }

    /// The time after which the outbox abandons messages that their destination keeps rejecting
    /// (rule J8). With `None` it retries them forever.
    fn outbox_patience(&self) -> Option<Duration> {
        None
    }

    /// The use of the task's own limits, besides the size of its table.
    fn occupancy(&self, _: &TaskContext<'_>) -> Vec<Occupancy> {
        Vec::new()
    }

    /// The number of accepted messages that the task and its predecessors have dropped.
    fn dropped(&self, _: &TaskContext<'_>) -> u64 {
        0
    }

    /// Checks the task's invariants and limits.
    ///
    /// # Errors
    ///
    /// Returns the violated invariant and the offending values.
    fn check(&self) -> Result<(), InvariantViolation>;
}

/// The cause of a step.
#[derive(Debug)]
pub enum TaskEvent<'a> {
    /// The table is loaded. This is the first event.
    Loaded,
    /// The node has a newer metadata view.
    ViewChanged,
    /// A call arrived. The task answers it once, in this step or a later one.
    Called {
        /// The id to use in the answer.
        call: CallId,
        /// The request, which may be malformed.
        request: &'a [u8],
    },
    /// A request of the task completed.
    Responded {
        /// The id that [`TaskContext::request`] returned.
        id: RequestId,
        /// The response.
        response: Response,
    },
    /// The next message of an input. The input's position commits with the step's writes.
    Consumed {
        /// The input.
        input: &'a TopicPartition,
        /// The message.
        record: &'a Record,
        /// The number of offsets before this message that were trimmed before the task read them.
        lost: u64,
    },
    /// The time returned by [`Task::wakeup`] has come.
    Woke,
    /// The outbox has abandoned messages. Their deletion commits with the step's writes.
    Abandoned {
        /// The number of messages.
        count: u64,
    },
}
