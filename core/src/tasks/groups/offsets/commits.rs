//! Copies committed offsets to their cursors, and retries until each confirms (rule Q7).
//!
//! Only the latest commit of a group and partition is kept, and at most one attempt for it is in
//! flight. Its row stays in the table until the cursor has confirmed it, so the next coordinator
//! can finish the work. It then passes to `settled`.
//!
//! Each attempt carries a [`CommitStamp`], which consists of the coordinator's partition, its
//! leader epoch and a counter. The cursor keeps the latest stamp, so a delayed attempt of a
//! replaced coordinator cannot move the group back (rule Q6).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::rows::{self, COMMIT_PREFIX, CommitRow, GroupId};
use super::settled::{Settled, Vacancy};
use crate::backoff::Backoff;
use crate::broker::command::{Command, CursorAction, CursorCommand, PartitionCommand};
use crate::broker::log::{CommitStamp, CommittedOffset};
use crate::broker::request::{Request, Response};
use crate::cluster::metadata::View;
use crate::ids::{PartitionId, RequestId};
use crate::small_limits::Limit;
use crate::tasks::runtime::TaskContext;
use crate::time::Time;
use crate::wire;

/// The backoff after a failed attempt.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// The maximum number of attempts in flight, and of those that one step starts.
const ATTEMPTS_MAX: Limit<usize> = Limit::new(512, "offset-writes", &[1, 2]);

/// A group, and one of its partitions.
pub(super) type Key = (GroupId, PartitionId);

/// The commits that have not reached their cursors. Each has a row, so the table bounds them.
#[derive(Debug, Default)]
pub(super) struct Commits {
    unapplied: BTreeMap<Key, UnappliedCommit>,
    /// The commits without an attempt in flight, by the time of the next one.
    queue: BTreeSet<(Time, Key)>,
    /// The attempts in flight, each with the number of its commit.
    in_flight: BTreeMap<RequestId, (Key, u64)>,
    /// The number of the latest commit in this leader epoch.
    last_number: u64,
}

#[derive(Debug)]
struct UnappliedCommit {
    row: CommitRow,
    /// The generation in which the commit settles once the cursor has it.
    vacancy: Vacancy,
    number: u64,
    /// The lowest number of a commit for this key that the cursor may lack.
    unconfirmed_from: u64,
    backoff: Duration,
}

impl Commits {
    /// Schedules the commits that earlier coordinators left in the table.
    pub(super) fn load(ctx: &TaskContext<'_>) -> Self {
        let mut commits = Self::default();
        for (key, value) in ctx.scan(COMMIT_PREFIX) {
            if let Some((group, partition)) = rows::parse_key(COMMIT_PREFIX, key)
                && let Ok(row) = wire::decode(value)
            {
                commits.schedule((group, PartitionId(partition)), row, None);
            }
        }
        commits
    }

    /// Writes a commit. The caller has checked that it fits the step and the table.
    pub(super) fn write(
        &mut self,
        key: Key,
        row: CommitRow,
        vacancy: Vacancy,
        ctx: &mut TaskContext<'_>,
    ) {
        let name = rows::key(COMMIT_PREFIX, &key.0, key.1.0);
        ctx.put(&name, wire::encode(&row)).expect("the offsets fit the step and the table");
        self.schedule(key, row, vacancy);
    }

    /// Keeps a commit from settling, because something else may move its cursor after it.
    pub(super) fn unsettle(&mut self, key: &Key) {
        self.unapplied.get_mut(key).into_iter().for_each(|commit| commit.vacancy = None);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unapplied.is_empty()
    }

    /// The number of the latest commit.
    pub(super) fn last_number(&self) -> u64 {
        self.last_number
    }

    /// The commit that replaces the offset in a partition's cursor, if there is one.
    pub(super) fn get(&self, key: &Key) -> Option<Option<CommittedOffset>> {
        self.unapplied.get(key).map(|unapplied| unapplied.row.commit.clone())
    }

    /// Whether a partition's cursor may lack a commit whose number is `number` or lower.
    pub(super) fn is_unconfirmed(&self, key: &Key, number: u64) -> bool {
        self.unapplied.get(key).is_some_and(|unapplied| unapplied.unconfirmed_from <= number)
    }

    /// Starts the attempts that are due, and drops the commits that no longer have a cursor.
    pub(super) fn send_due(&mut self, ctx: &mut TaskContext<'_>) {
        let now = ctx.now.since_start;
        for _ in 0..ATTEMPTS_MAX.get() {
            if self.wakeup().is_none_or(|at| at > now) {
                return;
            }
            let Some((_, key)) = self.queue.pop_first() else { return };
            let UnappliedCommit { row, number, .. } = &self.unapplied[&key];
            if is_obsolete(&key, row, ctx.view) {
                self.remove(&key, ctx);
                continue;
            }
            let (coordinator, epoch) = ctx.term();
            let number = *number;
            let stamp = CommitStamp { coordinator, epoch, number };
            let action = CursorAction::RecordOffset(stamp, row.commit.clone());
            let request = request_for(&key, action, ctx.view);
            match request.and_then(|request| ctx.request(request)) {
                Some(id) => drop(self.in_flight.insert(id, (key, number))),
                None => self.back_off(key, now),
            }
        }
    }

    /// Handles the response to an attempt. Returns the group if a cursor has confirmed a commit.
    pub(super) fn on_response(
        &mut self,
        id: RequestId,
        response: &Response,
        ctx: &mut TaskContext<'_>,
    ) -> Option<GroupId> {
        let (key, number) = self.in_flight.remove(&id)?;
        let now = ctx.now.since_start;
        let unapplied = self.unapplied.get_mut(&key)?;
        if !matches!(response, Response::Command(_)) {
            self.back_off(key, now);
            return None;
        }
        let vacancy =
            if is_obsolete(&key, &unapplied.row, ctx.view) { None } else { unapplied.vacancy };
        if unapplied.number == number && Settled::put(&key, &unapplied.row, vacancy, ctx) {
            self.remove(&key, ctx);
        } else {
            // A newer commit arrived during the attempt, or this step has no room for the settled
            // row. Another attempt covers both cases.
            unapplied.unconfirmed_from = number + 1;
            unapplied.backoff = Duration::ZERO;
            self.queue.insert((now, key.clone()));
        }
        Some(key.0)
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        let (at, _) = self.queue.first()?;
        if ATTEMPTS_MAX.is_reached(self.in_flight.len()) {
            return None;
        }
        Some(*at)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let all = self.unapplied.len();
        let queued = self.queue.len();
        let sent = self.in_flight.len();
        if all != queued + sent {
            return Err(format!("of {all} offset commits, {queued} are queued and {sent} sent"));
        }
        Ok(())
    }

    fn schedule(&mut self, key: Key, row: CommitRow, vacancy: Vacancy) {
        self.last_number += 1;
        let number = self.last_number;
        if let Some(known) = self.unapplied.get_mut(&key) {
            known.row = row;
            known.vacancy = vacancy;
            known.number = number;
        } else {
            self.queue.insert((Time(0), key.clone()));
            self.unapplied.insert(
                key,
                UnappliedCommit {
                    row,
                    vacancy,
                    number,
                    unconfirmed_from: number,
                    backoff: Duration::ZERO,
                },
            );
        }
    }

    fn back_off(&mut self, key: Key, now: Time) {
        let Some(unapplied) = self.unapplied.get_mut(&key) else { return };
        unapplied.backoff = BACKOFF.after(unapplied.backoff);
        self.queue.insert((now + unapplied.backoff, key));
    }

    fn remove(&mut self, key: &Key, ctx: &mut TaskContext<'_>) {
        self.unapplied.remove(key);
        // If the step is full, the row stays, and the next coordinator applies it again.
        let _ = ctx.delete(&rows::key(COMMIT_PREFIX, &key.0, key.1.0));
    }
}

/// Whether the group or the partition was deleted, or the group has left the topic.
pub(super) fn is_obsolete(key: &Key, row: &CommitRow, view: &View) -> bool {
    let (group, partition) = key;
    let found = view.subscriptions.get(&group.0).zip(view.partitions.get(partition));
    let is_consumed = found.is_some_and(|(it, partition)| it.matched.contains(&partition.topic));
    // A view that is older than the commit may not have the group or the partition yet.
    view.version >= row.view && (rows::is_deleted(group, view) || !is_consumed)
}

/// Builds an attempt, unless the partition cannot commit and it would only occupy a slot.
pub(super) fn request_for(key: &Key, action: CursorAction, view: &View) -> Option<Request> {
    let partition = view.partitions.get(&key.1)?;
    if !can_commit(key.1, view) {
        return None;
    }
    let (subscription, created) = key.0.clone();
    let command = Command::Cursor(CursorCommand { subscription, created, action });
    Some(Request::Command(Box::new(PartitionCommand::to(partition, command))))
}

pub(super) fn can_commit(partition: PartitionId, view: &View) -> bool {
    view.partitions.get(&partition).is_some_and(|it| it.led_by().is_some() && !it.frozen)
}
