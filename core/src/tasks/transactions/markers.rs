//! Sends markers to participants, and retries each one until it is confirmed (rule Y1).
//!
//! A marker is either queued or in flight, and a failed attempt queues it again with a backoff.
//! Nothing here is stored: a new leader derives the markers from the rows. A participant may thus
//! get a marker twice or late, which has no effect (rule Y3).

use std::collections::BTreeMap;
use std::time::Duration;

use super::protocol::Participant;
use crate::backoff::Backoff;
use crate::broker::command::{Command, CommandResponse, PartitionCommand};
use crate::broker::log::{MarkerKind, TransactionMarker};
use crate::broker::request::{Request, Response};
use crate::cluster::metadata::View;
use crate::ids::{PartitionId, RequestId, SubscriptionId};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::tasks::groups::{GroupAction, GroupReply, GroupRequest, OffsetsReply};
use crate::tasks::runtime::{REQUESTS_MAX, TaskContext};
use crate::time::Time;

/// The backoff after a failed attempt.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// The markers that are not confirmed. Each participant of a transaction has at most two: a
/// `Begin` that the outcome has overtaken stays until it is due.
#[derive(Debug, Default)]
pub(super) struct Markers {
    /// The markers to send, by due time and then in order of arrival.
    queue: BTreeMap<(Time, u64), PendingMarker>,
    arrivals: u64,
    in_flight: BTreeMap<RequestId, PendingMarker>,
}

/// A marker on its way to one participant.
#[derive(Debug)]
pub(super) struct PendingMarker {
    /// The transactional id.
    pub(super) id: SubscriptionId,
    pub(super) participant: Participant,
    pub(super) marker: TransactionMarker,
    /// The partition that the participant records with a commit (rule O15).
    peer: Option<PartitionId>,
    backoff: Duration,
}

impl Markers {
    /// Queues a marker for its first attempt.
    pub(super) fn push(
        &mut self,
        id: SubscriptionId,
        participant: Participant,
        marker: TransactionMarker,
        peer: Option<PartitionId>,
        now: Time,
    ) {
        self.enqueue(PendingMarker { id, participant, marker, peer, backoff: Duration::ZERO }, now);
    }

    /// Removes a marker that is due, if another request may be sent.
    pub(super) fn pop_due(&mut self, now: Time) -> Option<PendingMarker> {
        if self.wakeup()? > now {
            return None;
        }
        self.queue.pop_first().map(|(_, pending)| pending)
    }

    /// Sends a marker once the writes so far are committed, or queues it for a later attempt.
    pub(super) fn send(&mut self, pending: PendingMarker, ctx: &mut TaskContext<'_>) {
        match pending.to_request(ctx.view).and_then(|request| ctx.request(request)) {
            Some(id) => drop(self.in_flight.insert(id, pending)),
            None => self.back_off(pending, ctx.now.since_start),
        }
    }

    /// Returns the marker that a response confirms. Otherwise queues it again.
    pub(super) fn on_response(
        &mut self,
        id: RequestId,
        response: &Response,
        now: Time,
    ) -> Option<PendingMarker> {
        let pending = self.in_flight.remove(&id)?;
        if is_confirmation(response) {
            return Some(pending);
        }
        if group_reply(response) == Some(GroupReply::Offsets(OffsetsReply::Stored)) {
            // The group has committed a part of its offsets (rule Y7).
            self.enqueue(pending, now);
        } else {
            self.back_off(pending, now);
        }
        None
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        let (&(at, _), _) = self.queue.first_key_value()?;
        // With all slots in use, only a response can let the next marker leave.
        if self.in_flight.len() >= REQUESTS_MAX.get() {
            return None;
        }
        Some(at)
    }

    fn back_off(&mut self, mut pending: PendingMarker, now: Time) {
        pending.backoff = BACKOFF.after(pending.backoff);
        let at = now + pending.backoff;
        self.enqueue(pending, at);
    }

    fn enqueue(&mut self, pending: PendingMarker, at: Time) {
        self.arrivals += 1;
        self.queue.insert((at, self.arrivals), pending);
    }
}

impl PendingMarker {
    /// Whether the marker has a receiver. Commands name a partition by topic and number, so a
    /// re-created topic may have got the `Begin` of its predecessor, and then needs the outcome.
    pub(super) fn has_receiver(&self, view: &View) -> bool {
        let has_successor = match &self.participant {
            Participant::Partition { topic, number, .. } => {
                view.partition_number(topic, *number).is_some()
            }
            Participant::Group { .. } => false,
        };
        !self.participant.is_deleted(view) || has_successor && self.marker.kind != MarkerKind::Begin
    }

    /// Builds the request, unless the view lacks the partition or it cannot commit. Such a request
    /// would occupy its slot until it times out.
    fn to_request(&self, view: &View) -> Option<Request> {
        match &self.participant {
            Participant::Partition { id, topic, number } => {
                let partition = view.partition_number(topic, *number)?;
                if !view.partitions.has_known(*id)
                    || partition.led_by().is_none()
                    || partition.frozen
                {
                    return None;
                }
                let topic = topic.clone();
                let peer = self.peer.filter(|_| view.level >= SAFE_DEFAULTS_LEVEL);
                let command = Command::Marker { marker: self.marker, peer };
                let command = PartitionCommand { topic, partition: *number, of: None, command };
                Some(Request::Command(Box::new(command)))
            }
            Participant::Group { id, created } => {
                let action = GroupAction::Marker(self.marker);
                Some(
                    GroupRequest { group: id.clone(), created: *created, action }
                        .to_request(view.level),
                )
            }
        }
    }
}

fn is_confirmation(response: &Response) -> bool {
    let Response::Command(command) = response else { return false };
    matches!(**command, CommandResponse::Marked) || group_reply(response) == Some(GroupReply::Done)
}

fn group_reply(response: &Response) -> Option<GroupReply> {
    let Response::Command(command) = response else { return None };
    let CommandResponse::Task(reply) = &**command else { return None };
    reply.decode::<GroupReply>().ok()
}
