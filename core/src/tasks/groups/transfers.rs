//! Tells each data partition its owner, and retries until the partition confirms it (rule N4).
//!
//! A *transfer* is the pending work for one partition of one group. It has at most one attempt in
//! flight, and each attempt names the owner that the group has at that time. Transfers are not
//! stored, so a new coordinator sends all assignments again.
//!
//! An attempt also carries a [`Handoff`], which says whether the partition must wait for the leases
//! of its present owner. The coordinator does not always know that owner, because an attempt
//! without a response may have taken effect. It therefore tracks all *candidates*, and lets the
//! leases drain if any candidate besides the next owner is still a member.
//!
//! A partition ignores an assignment whose generation is lower than its own. If it reports such a
//! generation, the group's generation overtakes it, and the assignment is sent again.
//!
//! # N4. The coordinator repeats an assignment until the partition confirms it
//!
//! *Without it:* the coordinator fails right after a commit, and a partition waits forever for a
//! member that has left.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::group::Group;
use super::sessions::Sessions;
use crate::backoff::Backoff;
use crate::broker::command::{
    Command, CommandResponse, CursorAction, CursorCommand, CursorPosition, Handoff,
    PartitionCommand,
};
use crate::broker::request::{Request, Response};
use crate::ids::{Generation, MemberId, PartitionId, RequestId, SubscriptionId};
use crate::small_limits::Limit;
use crate::tasks::runtime::{REQUESTS_MAX, TaskContext};
use crate::time::Time;

/// The backoff after a failed attempt, and between the polls of a draining partition.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
/// The maximum number of possible owners that a transfer tracks. With more, the owner is unknown.
const CANDIDATES_MAX: Limit<usize> = Limit::new(8, "owner-candidates", &[1, 2]);
/// The due time of a change of owner, which puts it ahead of retries and audits.
const URGENT: Time = Time(0);

/// A group, and one of its partitions.
type Key = (SubscriptionId, PartitionId);

/// The partitions that have yet to confirm their owner: at most one entry per group and partition.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    pending: BTreeMap<Key, Transfer>,
    queue: BTreeSet<(Time, Key)>,
    in_flight: BTreeMap<RequestId, Attempt>,
}

#[derive(Debug, Default)]
struct Transfer {
    /// The members of which one may own the partition now; `None` if any may.
    candidates: Option<BTreeSet<MemberId>>,
    /// The transfer's time in the queue, or else its attempt in flight.
    due: Option<Time>,
    attempt: Option<RequestId>,
    backoff: Duration,
    /// Whether this only checks an owner that the partition has confirmed before.
    is_audit: bool,
}

#[derive(Debug)]
struct Attempt {
    key: Key,
    generation: Generation,
    owner: Option<MemberId>,
    handoff: Handoff,
}

impl Transfers {
    /// Schedules a change of owner. The partition last confirmed `previous`, unless it is pending.
    pub(super) fn on_moved(&mut self, key: Key, previous: Option<MemberId>) {
        let candidates = previous.map(|member| BTreeSet::from([member]));
        let new = || Transfer { candidates, ..Transfer::default() };
        let transfer = self.pending.entry(key.clone()).or_insert_with(new);
        transfer.is_audit = false;
        transfer.backoff = Duration::ZERO;
        self.enqueue(key, URGENT);
    }

    /// Schedules a partition whose owner is not known, unless it is pending.
    pub(super) fn verify(&mut self, key: Key, is_audit: bool, now: Time) {
        if !self.pending.contains_key(&key) {
            self.pending.insert(key.clone(), Transfer { is_audit, ..Transfer::default() });
            self.enqueue(key, now);
        }
    }

    /// Drops the transfers of partitions that the group no longer has, and speeds up those that may
    /// wait for a member that has gone.
    pub(super) fn on_rebalanced(&mut self, group: &Group, partitions: &BTreeSet<PartitionId>) {
        let is_gone = |member: &MemberId| !group.members.contains_key(member);
        let pending = self.of_group(&group.id).map(|(key, transfer)| {
            (key.clone(), transfer.candidates.iter().flatten().any(is_gone))
        });
        for (key, is_abandoned) in pending.collect::<Vec<_>>() {
            if !partitions.contains(&key.1) {
                self.remove(&key);
            } else if is_abandoned {
                self.enqueue(key, URGENT);
            }
        }
    }

    /// Whether a partition of the group has yet to pass to its assigned member.
    pub(super) fn is_rebalancing(&self, group: &SubscriptionId) -> bool {
        self.of_group(group).any(|(_, transfer)| !transfer.is_audit)
    }

    /// Sends the attempts that are due.
    pub(super) fn send_due(
        &mut self,
        groups: &BTreeMap<SubscriptionId, Group>,
        sessions: &Sessions,
        ctx: &mut TaskContext<'_>,
    ) {
        let now = ctx.now.since_start;
        while self.wakeup().is_some_and(|at| at <= now)
            && let Some((_, key)) = self.queue.pop_first()
        {
            let transfer = self.pending.get_mut(&key).expect("queued transfers are pending");
            transfer.due = None;
            let group = &groups[&key.0];
            let generation = group.generation;
            let owner = group.owners.get(&key.1).copied();
            let handoff = transfer.handoff(owner, group, sessions);
            let action = CursorAction::Assign { generation, owner, handoff };
            // A request to a partition that cannot commit would occupy its slot until it times out.
            let partition = ctx.view.partitions.get(&key.1);
            let partition = partition.filter(|one| one.led_by().is_some() && !one.frozen);
            let request = partition.map(|partition| {
                let command = Command::Cursor(CursorCommand {
                    subscription: group.id.clone(),
                    created: group.created,
                    action,
                });
                Request::Command(Box::new(PartitionCommand::to(partition, command)))
            });
            let Some(id) = request.and_then(|request| ctx.request(request)) else {
                self.back_off(key, now);
                continue;
            };
            transfer.attempt = Some(id);
            transfer.candidates.iter_mut().for_each(|candidates| candidates.extend(owner));
            transfer.candidates.take_if(|candidates| {
                candidates.len() > CANDIDATES_MAX.applied_to(candidates.len())
            });
            self.in_flight.insert(id, Attempt { key, generation, owner, handoff });
        }
    }

    pub(super) fn on_response(
        &mut self,
        id: RequestId,
        response: &Response,
        groups: &mut BTreeMap<SubscriptionId, Group>,
        ctx: &mut TaskContext<'_>,
    ) {
        let Some(attempt) = self.in_flight.remove(&id) else { return };
        let transfer = self.pending.get_mut(&attempt.key);
        let transfer = transfer.filter(|transfer| transfer.attempt == Some(id));
        let Some((transfer, group)) = transfer.zip(groups.get_mut(&attempt.key.0)) else { return };
        transfer.attempt = None;
        let Some(position) = position_of(response) else {
            return self.back_off(attempt.key, ctx.now.since_start);
        };
        if position.generation > attempt.generation {
            // The partition ignored the attempt. It was restored from another cluster, or the
            // coordinator's log was lost. If this coordinator is deposed, the write never commits.
            if position.generation >= group.generation {
                group.start_generation(position.generation.next(), ctx);
            }
            transfer.candidates = None;
            return self.enqueue(attempt.key, URGENT);
        }
        let is_current = attempt.owner == group.owners.get(&attempt.key.1).copied();
        if is_current && position.owner == attempt.owner {
            return self.remove(&attempt.key);
        }
        transfer.is_audit = false;
        transfer.candidates = Some(position.owner.into_iter().chain(attempt.owner).collect());
        let is_abandoned = position.owner.is_some_and(|one| !group.members.contains_key(&one));
        // Retry at once if the next attempt would differ: the group has chosen another owner, or
        // the partition is waiting for a member that has gone.
        if !is_current || is_abandoned && attempt.handoff == Handoff::Drain {
            self.enqueue(attempt.key, URGENT);
        } else {
            self.back_off(attempt.key, ctx.now.since_start);
        }
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        let (at, _) = self.queue.first()?;
        if self.in_flight.len() >= REQUESTS_MAX.get() {
            return None;
        }
        Some(*at)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let sent = self.pending.values().filter(|transfer| transfer.attempt.is_some()).count();
        let pending = self.pending.len();
        let queued = self.queue.len();
        if pending != queued + sent || self.in_flight.len() > REQUESTS_MAX.normal() {
            return Err(format!("of {pending} transfers, {queued} are queued and {sent} sent"));
        }
        Ok(())
    }

    fn of_group<'a>(
        &'a self,
        group: &'a SubscriptionId,
    ) -> impl Iterator<Item = (&'a Key, &'a Transfer)> {
        let from = self.pending.range((group.clone(), PartitionId(0))..);
        from.take_while(move |((other, _), _)| other == group)
    }

    /// Sets the time of the next attempt. The response to an attempt in flight does that instead.
    fn enqueue(&mut self, key: Key, at: Time) {
        let Some(transfer) = self.pending.get_mut(&key).filter(|one| one.attempt.is_none()) else {
            return;
        };
        if let Some(due) = transfer.due.replace(at) {
            self.queue.remove(&(due, key.clone()));
        }
        self.queue.insert((at, key));
    }

    fn back_off(&mut self, key: Key, now: Time) {
        let Some(transfer) = self.pending.get_mut(&key) else { return };
        transfer.backoff = BACKOFF.after(transfer.backoff);
        let at = now + transfer.backoff;
        self.enqueue(key, at);
    }

    fn remove(&mut self, key: &Key) {
        if let Some(due) = self.pending.remove(key).and_then(|transfer| transfer.due) {
            self.queue.remove(&(due, key.clone()));
        }
    }
}

impl Transfer {
    /// Chooses the treatment of the current owner's leases. They end at once only if it is certain
    /// that the owner has gone: a member may still be processing its messages.
    fn handoff(&self, next: Option<MemberId>, group: &Group, sessions: &Sessions) -> Handoff {
        let others = self.candidates.iter().flatten().filter(|&&member| Some(member) != next);
        let handoffs: Vec<Handoff> = others
            .map(|&member| match group.members.contains_key(&member) {
                true => Handoff::Drain,
                false => sessions.ended(&(group.id.clone(), member)).unwrap_or(Handoff::Release),
            })
            .collect();
        let by_precedence = [Handoff::Drain, Handoff::Expire, Handoff::Replace, Handoff::Release];
        by_precedence.into_iter().find(|one| handoffs.contains(one)).unwrap_or(Handoff::Drain)
    }
}

fn position_of(response: &Response) -> Option<CursorPosition> {
    let Response::Command(response) = response else { return None };
    let CommandResponse::Cursor(position) = **response else { return None };
    Some(position)
}
