//! The model of a connection that its client has left: when it ends, and what then becomes of its
//! session and its will (rules H7 and H9).

use std::time::Duration;

use sprawl_core::tasks::mqtt::{Connect, ConnectionId, SessionEpoch, SessionSummary};

use super::{CLOCK_ERROR, Run};
use crate::invariants::mqtt::{Absence, ConnectionIndex, Window};

pub(super) struct Departure {
    pub(super) id: ConnectionId,
    pub(super) epoch: SessionEpoch,
    pub(super) absence: Absence,
    /// Whether the connection has a will that no DISCONNECT can have discarded.
    pub(super) has_will: bool,
    /// Whether its node still has the connection, and so waits for a takeover.
    pub(super) is_open: bool,
    /// The time since which such a connection has answered no notice.
    pub(super) silent_since: Option<Duration>,
}

impl Departure {
    /// Begins the model of a connection that the task may hold for any further time.
    pub(super) fn new(connect: &Connect, epoch: SessionEpoch, run: &Run) -> Self {
        let id = connect.connection;
        let expiry = seconds(connect.expiry_secs);
        let absence = Absence {
            ended: Window::starting(run.cluster.now().min(run.breaks_from(id.node))),
            expiry: Window::between(expiry, expiry),
            will_delay: seconds(connect.will.as_ref().map_or(0, |will| will.delay_secs)),
            clock_error: CLOCK_ERROR,
        };
        Self {
            id,
            epoch,
            absence,
            has_will: connect.will.is_some(),
            is_open: false,
            silent_since: None,
        }
    }

    pub(super) fn index(&self) -> ConnectionIndex {
        self.id.number as usize
    }

    pub(super) fn on_ended_by(&mut self, time: Duration) {
        self.absence.ended.latest = self.absence.ended.latest.min(time);
    }

    /// Checks the state that the session had at some time within `asked`.
    pub(super) fn on_described(
        &mut self,
        client: &str,
        found: Option<&SessionSummary>,
        asked: Window,
        run: &Run,
    ) {
        let cluster = &run.cluster;
        let number = self.id.number;
        if found.is_some_and(|session| session.connection.is_some()) {
            if self.absence.ended.latest <= asked.earliest {
                let detail = format!("connection {number} holds its session after its end");
                cluster.violated("OneActingConnection", detail);
            }
            self.absence.ended.earliest = asked.earliest;
            return;
        }
        if self.is_open && !run.may_be_broken(self.id) {
            cluster.violated("SessionSurvives", format!("connection {number} ended without cause"));
        }
        self.on_ended_by(asked.latest);
        if found.is_none() {
            cluster.count("session expired");
        }
        self.absence.on_returned(client, asked, found.is_some(), &cluster.findings());
    }

    /// Checks the reply to a connect without a clean start, which took effect within `returned`.
    pub(super) fn on_returned(
        &mut self,
        client: &str,
        returned: Window,
        is_present: bool,
        run: &Run,
    ) {
        self.on_ended_by(returned.latest);
        self.absence.on_returned(client, returned, is_present, &run.cluster.findings());
        if is_present && self.absence.expiry.latest.is_zero() {
            let detail = format!("the session of {client} has outlived its expiry interval of 0");
            run.cluster.violated("SessionExpires", detail);
        }
        let due = self.absence.will_due();
        if !is_present || self.absence.will_delay.is_zero() || due.latest < returned.earliest {
            self.on_will_due(due.earliest, returned.earliest, run);
        } else if returned.latest < due.earliest {
            run.cluster.count("will cancelled");
            self.expect_will(Window::NEVER, run);
        }
    }

    /// Notes that the will is published when it is due, or else at `forced` or later. A request
    /// that was sent at `sent` has since ended or resumed the session, unless that had expired.
    pub(super) fn on_will_due(&self, forced: Duration, sent: Duration, run: &Run) {
        // A will waits for its grant only until its session ends or resumes (rule Z11).
        if run.cluster.now() < run.plan.wills_allowed_from() {
            return self.expect_will(Window::NEVER, run);
        }
        self.expect_will(Window::starting(self.absence.will_due().earliest.min(forced)), run);
        let waits_until = self.absence.expires().earliest.min(sent);
        if self.has_will && run.has_will_grant(waits_until) {
            run.connections.borrow_mut().on_failed(self.index());
        }
    }

    fn expect_will(&self, window: Window, run: &Run) {
        run.connections.borrow_mut().expect_will(self.index(), window, &run.cluster.findings());
    }
}

pub(super) fn seconds(secs: u32) -> Duration {
    Duration::from_secs(secs.into())
}
