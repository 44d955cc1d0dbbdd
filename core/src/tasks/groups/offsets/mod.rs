//! The offsets that Kafka clients commit (rules Q6, Q7 and Y7).
//!
//! A commit is fenced and stored in one step of the coordinator, and is then copied to the cursor
//! in its data partition. The coordinator keeps it, and serves it without that partition.

mod commits;
mod floors;
mod protocol;
mod rows;
mod settled;
mod transactions;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use commits::Commits;
pub use protocol::{
    OFFSETS_PER_REQUEST_MAX, OffsetsAction, OffsetsError, OffsetsReply, OffsetsRequest,
    PendingOffset,
};
use rows::CommitRow;
pub(super) use rows::GroupId;
use settled::Settled;
pub(super) use settled::Vacancy;
use transactions::TransactionalOffsets;

use super::protocol::GroupReply;
use crate::broker::event::Freshness;
use crate::broker::log::{
    CommittedOffset, MarkerKind, OFFSET_METADATA_BYTES_MAX, TransactionMarker,
};
use crate::broker::request::Response;
use crate::error::Refused;
use crate::ids::{ChangeIndex, KafkaProducer, PartitionId, RequestId, SubscriptionId};
use crate::tasks::runtime::{CallId, TaskContext};
use crate::time::Time;
use crate::zoo::is_planted;

/// The longest time that the reply to a commit waits for the cursors, so that `/offsets` shows it.
const APPLY_WAIT: Duration = Duration::from_secs(2);

/// The offsets of all groups of a coordinator.
#[derive(Debug, Default)]
pub(super) struct Offsets {
    commits: Commits,
    settled: Settled,
    transactions: TransactionalOffsets,
    /// The replies that wait for cursors, by group. The shard limits the number of calls.
    held: BTreeMap<GroupId, Vec<PendingReply>>,
    deadlines: VecDeque<(Time, GroupId)>,
}

#[derive(Debug)]
struct PendingReply {
    call: CallId,
    reply: GroupReply,
    deadline: Time,
    /// The number of the call's last commit, and the partitions that may lack theirs.
    number: u64,
    partitions: Vec<PartitionId>,
}

/// The partitions whose cursors a reply should wait for.
pub(super) type WrittenPartitions = Vec<PartitionId>;

impl Offsets {
    /// The starts of the keys of the rows that need not stay in memory.
    pub(super) const PAGED: &[&[u8]] = &[rows::SETTLED_PREFIX];

    pub(super) fn load(ctx: &TaskContext<'_>) -> Self {
        let commits = Commits::load(ctx);
        let transactions = TransactionalOffsets::load(ctx);
        Self { commits, transactions, settled: Settled::load(ctx), ..Self::default() }
    }

    /// Returns the group in a key, if its row holds offsets.
    pub(super) fn group_of(key: &[u8]) -> Option<SubscriptionId> {
        let mut prefixes = [
            rows::COMMIT_PREFIX,
            rows::FLOORS_PREFIX,
            rows::SETTLED_PREFIX,
            rows::TRANSACTION_PREFIX,
        ]
        .into_iter();
        prefixes.find_map(|prefix| rows::parse_key(prefix, key)).map(|((group, _), _)| group)
    }

    /// Executes a request that the group's membership allows.
    pub(super) fn execute(
        &mut self,
        group: &GroupId,
        vacancy: Vacancy,
        OffsetsRequest { view, action }: OffsetsRequest,
        ctx: &mut TaskContext<'_>,
    ) -> Result<(OffsetsReply, WrittenPartitions), Refused> {
        let result = match action {
            OffsetsAction::Read(partitions) => {
                return Ok((self.read(group, vacancy, &partitions, ctx), vec![]));
            }
            OffsetsAction::Forget { partitions, .. }
                if partitions.len() > OFFSETS_PER_REQUEST_MAX =>
            {
                Err(OffsetsError::TooLarge)
            }
            OffsetsAction::Forget { partitions, has_moved } => {
                ctx.check_writable()?;
                for key in partitions.into_iter().map(|id| (group.clone(), id)) {
                    self.settled.forget(&key, ctx);
                    self.commits.unsettle(&key);
                    if has_moved && self.commits.get(&key).is_none() {
                        self.settled.import(key, vacancy);
                    }
                }
                Ok(Vec::new())
            }
            OffsetsAction::Commit { producer, offsets, .. } => {
                check_room(group, ctx)?;
                self.commit(group, vacancy, view, producer, offsets, ctx)
            }
            OffsetsAction::Delete(partitions) => {
                check_room(group, ctx)?;
                if partitions.len() > OFFSETS_PER_REQUEST_MAX {
                    Err(OffsetsError::TooLarge)
                } else {
                    let rows = partitions.iter().map(|id| (*id, CommitRow { view, commit: None }));
                    Ok(self.write_directly(group, vacancy, rows.collect(), ctx))
                }
            }
        };
        Ok(match result {
            Ok(written) => (OffsetsReply::Stored, written),
            Err(error) => (OffsetsReply::Rejected(error), Vec::new()),
        })
    }

    /// Begins or ends a transaction in a group that exists.
    pub(super) fn on_marker(
        &mut self,
        group: &GroupId,
        vacancy: Vacancy,
        marker: &TransactionMarker,
        ctx: &mut TaskContext<'_>,
    ) -> Result<(GroupReply, WrittenPartitions), Refused> {
        // The end of a transaction frees space. A commit first moves its offsets to other rows, so
        // a full table takes one at a time.
        let frees_space = self.transactions.is_open(group, marker.producer.id)
            && match marker.kind {
                MarkerKind::Begin => false,
                MarkerKind::Commit => self.commits.is_empty(),
                MarkerKind::Abort => true,
            };
        if frees_space { ctx.check_writable() } else { check_room(group, ctx) }?;
        if let Some(part) = self.transactions.commit_part(group, marker, ctx) {
            let written = self.write(group, vacancy, part, ctx);
            // The outcome is final, and its coordinator repeats the marker until it gets `Done`.
            return Ok((GroupReply::Offsets(OffsetsReply::Stored), written));
        }
        let committed = self.transactions.on_marker(group, marker, ctx);
        Ok((GroupReply::Done, self.write(group, vacancy, committed, ctx)))
    }

    /// Replies to a call once the cursors of `partitions` have its commits.
    pub(super) fn reply(
        &mut self,
        call: CallId,
        reply: GroupReply,
        group: GroupId,
        partitions: WrittenPartitions,
        ctx: &mut TaskContext<'_>,
    ) {
        if partitions.is_empty() {
            return ctx.reply(call, &reply);
        }
        if is_planted("offset-commit-confirmed-early") {
            return ctx.reply_from(rows::COMMIT_PREFIX, call, &reply, Freshness::Recent);
        }
        let deadline = ctx.now.since_start + APPLY_WAIT;
        let number = self.commits.last_number();
        self.deadlines.push_back((deadline, group.clone()));
        let held = PendingReply { call, reply, deadline, number, partitions };
        self.held.entry(group).or_default().push(held);
    }

    pub(super) fn on_response(&mut self, id: RequestId, of: &Response, ctx: &mut TaskContext<'_>) {
        self.settled.on_response(id, of, ctx);
        let Some(group) = self.commits.on_response(id, of, ctx) else { return };
        let Some(held) = self.held.get_mut(&group) else { return };
        let is_applied = |one: &mut PendingReply| {
            let is_confirmed = |id: &mut PartitionId| {
                !self.commits.is_unconfirmed(&(group.clone(), *id), one.number)
            };
            while one.partitions.pop_if(is_confirmed).is_some() {}
            one.partitions.is_empty()
        };
        for PendingReply { call, reply, .. } in held.extract_if(.., is_applied) {
            // A cursor gets only committed rows, so this waits for no further write.
            ctx.reply_from(rows::COMMIT_PREFIX, call, &reply, Freshness::Recent);
        }
    }

    pub(super) fn on_timer(&mut self, ctx: &mut TaskContext<'_>) {
        let now = ctx.now.since_start;
        while let Some((_, group)) = self.deadlines.pop_front_if(|(at, _)| *at <= now) {
            let Some(held) = self.held.get_mut(&group) else { continue };
            for PendingReply { call, reply, .. } in held.extract_if(.., |one| one.deadline <= now) {
                ctx.reply(call, &reply);
            }
            if held.is_empty() {
                self.held.remove(&group);
            }
        }
        self.commits.send_due(ctx);
        self.transactions.sweep(ctx);
        self.settled.on_timer(ctx);
        // This comes last, because it may fill the step.
        self.transactions.rewrite_outdated(ctx);
    }

    /// Schedules the removal of the offsets that these groups no longer have.
    pub(super) fn on_groups_changed<'a>(&mut self, ids: impl Iterator<Item = &'a SubscriptionId>) {
        self.settled.on_groups_changed(ids);
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        let held = self.deadlines.front().map(|(at, _)| *at);
        [held, self.commits.wakeup(), self.settled.wakeup(), self.transactions.wakeup()]
            .into_iter()
            .flatten()
            .min()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        self.transactions.check()?;
        self.commits.check()
    }

    fn read(
        &mut self,
        group: &GroupId,
        vacancy: Vacancy,
        partitions: &[PartitionId],
        ctx: &TaskContext<'_>,
    ) -> OffsetsReply {
        let unstable = self.transactions.unstable(group);
        let pending = partitions.iter().map(|id| {
            let key = (group.clone(), *id);
            let known = self.commits.get(&key).or_else(|| Settled::get(&key, vacancy, ctx));
            if known.is_none() && ctx.check_writable().is_ok() {
                self.settled.import(key, vacancy);
            }
            let is_unstable = unstable.contains(id) && !is_planted("unstable-offset-served");
            PendingOffset { unapplied: known, is_unstable }
        });
        OffsetsReply::Pending(pending.collect())
    }

    fn commit(
        &mut self,
        group: &GroupId,
        vacancy: Vacancy,
        view: ChangeIndex,
        producer: Option<KafkaProducer>,
        offsets: Vec<(PartitionId, CommittedOffset)>,
        ctx: &mut TaskContext<'_>,
    ) -> Result<WrittenPartitions, OffsetsError> {
        let is_long =
            |(_, one): &(_, CommittedOffset)| one.metadata.len() > OFFSET_METADATA_BYTES_MAX;
        if offsets.len() > OFFSETS_PER_REQUEST_MAX || offsets.iter().any(is_long) {
            return Err(OffsetsError::TooLarge);
        }
        let rows = offsets.into_iter().map(|(id, one)| (id, CommitRow { view, commit: Some(one) }));
        match producer {
            None => Ok(self.write_directly(group, vacancy, rows.collect(), ctx)),
            Some(producer) => {
                self.transactions.add(group, producer, rows.collect(), ctx).map(|()| Vec::new())
            }
        }
    }

    /// Writes offsets outside a transaction. They supersede those that are pending.
    fn write_directly(
        &mut self,
        group: &GroupId,
        vacancy: Vacancy,
        rows: Vec<(PartitionId, CommitRow)>,
        ctx: &mut TaskContext<'_>,
    ) -> WrittenPartitions {
        if !is_planted("transaction-rewinds-commit") {
            let rank = |partition| rows.iter().any(|(id, _)| *id == partition).then_some(u64::MAX);
            self.transactions.supersede(group, rank, ctx);
        }
        self.write(group, vacancy, rows, ctx)
    }

    fn write(
        &mut self,
        group: &GroupId,
        vacancy: Vacancy,
        rows: Vec<(PartitionId, CommitRow)>,
        ctx: &mut TaskContext<'_>,
    ) -> WrittenPartitions {
        let mut written = Vec::new();
        for (partition, row) in rows {
            let key = (group.clone(), partition);
            let is_repeated = self.commits.get(&key).is_none()
                && Settled::get(&key, vacancy, ctx).is_some_and(|known| known == row.commit);
            // The commits of an idle group stay out of the data partition. Compaction bounds them.
            if is_repeated && Settled::put(&key, &row, vacancy, ctx) {
                continue;
            }
            self.settled.cancel_import(&key);
            self.commits.write(key, row, vacancy, ctx);
            written.extend(commits::can_commit(partition, ctx.view).then_some(partition));
        }
        written
    }
}

fn check_room(group: &GroupId, ctx: &TaskContext<'_>) -> Result<(), Refused> {
    let (id, _) = group;
    if !ctx.has_room_for(id.as_str(), 1) {
        return Err(Refused::Overloaded("the group coordinator's table is full"));
    }
    ctx.check_writable()
}
