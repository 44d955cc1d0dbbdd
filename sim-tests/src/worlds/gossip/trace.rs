//! The log and the timeline of a gossip run.

use std::fmt::Debug;
use std::hash::Hasher;

use sprawl_core::digest::Digest;

use super::schedule::ScheduledAction;
use crate::event_log::{EventLog, LineKind, Verbosity};
use crate::explain::{EventCategory, Lane, Timeline};
use crate::trace::RunOptions;
use crate::until::StopCondition;

/// Reports the events of a gossip run. In a quiet run it formats and hashes nothing.
pub(super) struct GossipTrace {
    event_log: EventLog,
    timeline: Timeline,
    /// Whether `diff` compares the hash after each step.
    is_compared: bool,
    pub(super) until: StopCondition,
}

impl GossipTrace {
    pub(super) fn new(event_log: EventLog, options: RunOptions) -> Self {
        let RunOptions { timeline, hashes, until, log, .. } = options;
        let is_compared = hashes.is_some() || matches!(log, Verbosity::Between(..));
        Self { event_log, timeline, is_compared, until }
    }

    pub(super) fn on_step(&mut self, chain: &Digest) {
        if self.is_compared {
            self.event_log.record(chain.finish());
        }
    }

    pub(super) fn on_action(&self, action: &ScheduledAction) {
        if self.event_log.prints_changes() {
            self.event_log.print(LineKind::World, "world", &format!("{action:?}"));
        }
        if !matches!(action, ScheduledAction::Start(_)) {
            self.timeline.record(Lane::World, EventCategory::Fault, None, || format!("{action:?}"));
        }
    }

    pub(super) fn on_process(&self, node: usize, what: &str) {
        self.timeline.record(Lane::Machine(node), EventCategory::Process, None, || what.to_owned());
    }

    /// Reports what `node` has learned about `subject`.
    pub(super) fn on_member_event(&self, node: usize, subject: usize, kind: impl Debug) {
        let text = || format!("sees machine {subject} as {kind:?}");
        if self.event_log.prints_changes() {
            self.event_log.print(LineKind::Change, &format!("machine {node}"), &text());
        }
        self.timeline.record(Lane::Machine(node), EventCategory::Control, None, text);
    }

    pub(super) fn on_input(&self, node: usize, input: &impl Debug) {
        if self.event_log.prints_all() {
            self.event_log.print(
                LineKind::Step,
                &format!("gossip {node}"),
                &format!("<- {input:?}"),
            );
        }
    }
}
