//! The follower side of replication: finds where the log diverges from the leader's, truncates it
//! there, appends the leader's entries, and reports what is durable.
//!
//! A `Match` makes a replica a follower. It lists the first entry of each epoch in the leader's
//! log. An epoch has only one leader, so that list is enough to find the last shared entry. The
//! follower then goes through these stages:
//!
//! - Normally it is `Truncating` until the truncation is durable, and then `Reconciled`.
//! - If it cannot find a shared entry, it is `Diverged`. When the leader sends a snapshot, it is
//!   `Installing`, and then `Truncating` while the snapshot is written.
//! - If it would have to truncate committed entries, it is `Ahead`, and keeps its log.
//!
//! Only a `Reconciled` follower appends and applies entries, so every index that it reports names
//! an entry of the leader's log. Any request may arrive twice, and the leader does the retrying.

use bytes::Bytes;

use super::message::{EntryId, MatchOutcome, ReplicaMessage, SnapshotMeta};
use super::snapshot::{SnapshotReceiver, SnapshotRefusal};
use super::{Action, Replication, ReplicationContext, ReplicationRole};
use crate::broker::log::{
    BadEntry, Checkpoint, Divergence, EPOCHS_MAX, Record, Replica, State, WriteBatch,
    drop_partial_batch, find_divergence,
};
use crate::cluster::message::ReplicaReport;
use crate::cluster::metadata::IsrState;
use crate::cluster::topic::Durability;
use crate::ids::{DiskId, EntryIndex, Epoch};
use crate::marks::rare_branch;
use crate::zoo::is_planted;

/// The state of a follower's log relative to its leader's.
#[derive(Debug)]
pub(super) enum FollowerStage {
    /// Waiting for the write with this number, which truncates the log or installs a snapshot.
    Truncating(u64),
    /// The log is a prefix of the leader's.
    Reconciled,
    /// The follower has committed entries that the leader lacks.
    Ahead,
    /// The log is corrupt, or the divergence point is too old to find.
    Diverged,
    /// Receiving a snapshot that will replace the log.
    Installing(SnapshotReceiver),
}

/// A follower of one leader in one epoch.
#[derive(Debug)]
pub(crate) struct Follower {
    pub(super) epoch: Epoch,
    pub(super) leader: DiskId,
    /// The latest round (replication session) that the leader is known to have started with this
    /// follower.
    pub(super) round: u64,
    pub(super) stage: FollowerStage,
    /// The highest commit index received from the leader.
    pub(super) commit: EntryIndex,
    pub(super) catch_up: CatchUp,
}

/// The state of catching up from another follower (rule P4g).
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The first entry of each epoch in the leader's log, from its `Match`.
    pub(super) leader_starts: Vec<(Epoch, EntryIndex)>,
    /// Whether the leader waits for this follower to fetch the committed entries elsewhere.
    pub(super) is_delegated: bool,
    /// The first entry of the request in flight, if any.
    pub(super) requested: Option<EntryIndex>,
}

/// The contents of a [`ReplicaMessage::Append`].
pub(super) struct AppendRequest {
    pub(super) previous: EntryId,
    pub(super) records: Vec<Bytes>,
    pub(super) commit: EntryIndex,
}

/// The contents of a [`ReplicaMessage::Install`].
pub(super) struct SnapshotChunk {
    pub(super) meta: SnapshotMeta,
    pub(super) at: u64,
    pub(super) piece: Bytes,
}

/// The result of looking up the session of a leader's request.
enum Session<'a> {
    /// The request belongs to the follower's round, or to a later one.
    Current(&'a mut Follower),
    /// A later round has begun since the request was sent.
    Superseded,
    /// This replica does not follow that leader in that epoch.
    Unknown,
}

impl Follower {
    /// Whether the leader's entries can be appended to the log.
    pub(super) fn is_reconciled(&self) -> bool {
        matches!(self.stage, FollowerStage::Reconciled)
    }
}

/// Builds the response to a `Match` request.
pub(super) fn match_response(
    epoch: Epoch,
    round: u64,
    matched: MatchOutcome,
    replica: &Replica,
) -> ReplicaMessage {
    ReplicaMessage::MatchAnswer { epoch, round, matched, lacks: replica.lacks() }
}

/// Builds an `AppendAnswer` that reports the follower's progress.
pub(super) fn append_response(follower: &Follower, gap: bool, replica: &Replica) -> ReplicaMessage {
    let mut durable = replica.persisted();
    let mut last = replica.last();
    let mut lacks = replica.lacks();
    if is_planted("replica-answered-early") {
        durable = last;
    }
    if gap && is_planted("gap-counts-as-received") {
        last = last.next();
    }
    if is_planted("backfill-reported-early") {
        lacks = replica.last_backfilled().map(EntryIndex::next);
    }
    let Follower { epoch, round, commit, .. } = follower;
    ReplicaMessage::AppendAnswer {
        epoch: *epoch,
        round: *round,
        durable,
        last,
        commit: *commit,
        gap,
        lacks,
    }
}

/// Whether these can be the epoch starts of the log of a leader in `epoch`.
fn are_valid_starts(starts: &[(Epoch, EntryIndex)], epoch: Epoch) -> bool {
    let is_increasing =
        starts.windows(2).all(|pair| pair[0].0 < pair[1].0 && pair[0].1 < pair[1].1);
    let is_own = starts.last().is_some_and(|(last, _)| *last == epoch);
    is_increasing && is_own && starts.len() <= EPOCHS_MAX && starts[0].1 > EntryIndex(0)
}

impl Replication {
    /// Looks up the session that a request of `leader` belongs to.
    fn session(&mut self, leader: DiskId, epoch: Epoch, round: u64) -> Session<'_> {
        match &mut self.role {
            ReplicationRole::Follower(follower)
                if (follower.leader, follower.epoch) == (leader, epoch) =>
            {
                assert_eq!(epoch, self.accepted, "a follower must be in the accepted epoch");
                if follower.round <= round {
                    Session::Current(follower)
                } else {
                    Session::Superseded
                }
            }
            ReplicationRole::Follower(_) | ReplicationRole::None | ReplicationRole::Leader(_) => {
                Session::Unknown
            }
        }
    }

    /// Handles `Match`: finds where the logs diverge, and truncates there.
    pub(super) fn on_match(
        &mut self,
        leader: DiskId,
        epoch: Epoch,
        round: u64,
        starts: &[(Epoch, EntryIndex)],
        ctx: &mut ReplicationContext<'_>,
    ) {
        if !are_valid_starts(starts, epoch) || self.leader_in(epoch).is_some() {
            return;
        }
        if self.leads() {
            self.step_down(epoch, ctx);
        }

        let partition = self.id;
        let is_overruled = self.is_overruled(ctx);
        let mut send = |matched| {
            let message = match_response(epoch, round, matched, ctx.replica);
            ctx.duties.push(Action::Send { partition, to: leader, message });
        };
        match self.session(leader, epoch, round) {
            Session::Superseded => return,
            // Respond to a repeated request with the current state; never truncate twice.
            Session::Current(follower) => {
                follower.round = round;
                match follower.stage {
                    FollowerStage::Truncating(_) => return,
                    FollowerStage::Reconciled => {
                        return send(MatchOutcome::At(ctx.replica.persisted()));
                    }
                    FollowerStage::Ahead => {
                        return send(MatchOutcome::Ahead { commit: ctx.replica.commit() });
                    }
                    FollowerStage::Diverged => return send(MatchOutcome::Forgotten),
                    FollowerStage::Installing(_) => {}
                }
            }
            Session::Unknown => {}
        }

        let replica = &*ctx.replica;
        let commit = ctx.replica.commit();
        let divergence = match replica.damaged() {
            Some(_) => Divergence::Unknown,
            None if is_planted("earlier-epoch-counts") => Divergence::After(replica.last()),
            None => match find_divergence(&replica.epochs(), replica.last(), starts) {
                // Committed entries cannot be truncated, so a snapshot replaces the log.
                Divergence::After(at) if at < commit && is_overruled => Divergence::Unknown,
                found => found,
            },
        };

        match divergence {
            Divergence::Unknown => {
                send(MatchOutcome::Forgotten);
                rare_branch("follower-diverged", Some(partition));
                self.follow(leader, epoch, round, FollowerStage::Diverged, ctx);
            }
            Divergence::After(at) if at < commit => {
                send(MatchOutcome::Ahead { commit });
                self.follow(leader, epoch, round, FollowerStage::Ahead, ctx);
                if self.is_in_isr(ctx) {
                    // This log is verified up to its commit index, so the leader's is at fault.
                    let report = ReplicaReport::Damaged { partition, epoch, member: leader };
                    ctx.duties.push(Action::Complain(report));
                }
            }
            Divergence::After(at) => {
                if is_planted("match-answered-early") {
                    send(MatchOutcome::At(at.min(replica.persisted())));
                }
                let cut_after = (at < replica.last()).then_some(at);
                if cut_after.is_some() {
                    rare_branch("follower-truncates", Some(partition));
                    self.truncate_after(at, ctx);
                }

                // The write is needed even if nothing is truncated. After a restart, this replica
                // must still reject the leaders of earlier epochs (rule P2). `stored` sends the
                // response.
                let batch =
                    WriteBatch { accepted: Some(epoch), cut_after, ..WriteBatch::of(partition) };
                let number = self.write(batch, Vec::new(), ctx);
                self.follow(leader, epoch, round, FollowerStage::Truncating(number), ctx);
            }
        }
        self.keep_leader_starts(starts, ctx);
    }

    /// Keeps the epoch starts of the leader's log, to verify entries from other followers.
    fn keep_leader_starts(&mut self, starts: &[(Epoch, EntryIndex)], ctx: &ReplicationContext<'_>) {
        if let ReplicationRole::Follower(follower) = &mut self.role
            && ctx.images.sources.lag_min().is_some()
        {
            follower.catch_up.leader_starts = starts.to_vec();
        }
    }

    /// Whether this replica is in the ISR and not marked as lost.
    fn is_in_isr(&self, ctx: &ReplicationContext<'_>) -> bool {
        let known = ctx.view.partitions.get(&self.id);
        let member = known.and_then(|partition| partition.member(self.me));
        member.is_some_and(|member| member.state != IsrState::Lost)
    }

    /// Whether an unclean election has given up entries that this log may have (rule P4h).
    fn is_overruled(&self, ctx: &ReplicationContext<'_>) -> bool {
        let epoch =
            ctx.view.partitions.get(&self.id).and_then(|it| ctx.view.settings.unclean_epoch(it));
        epoch.is_some_and(|epoch| ctx.replica.last_epoch() < epoch) && !self.is_in_isr(ctx)
    }

    fn follow(
        &mut self,
        leader: DiskId,
        epoch: Epoch,
        round: u64,
        stage: FollowerStage,
        ctx: &mut ReplicationContext<'_>,
    ) {
        assert!(epoch >= self.accepted, "cannot follow below epoch {}", self.accepted);
        self.step_down(epoch, ctx);
        // The commit index of an overruled log says nothing about the leader's entries.
        let commit = if self.is_overruled(ctx) { EntryIndex(0) } else { ctx.replica.commit() };
        let follower =
            Follower { epoch, leader, round, stage, commit, catch_up: CatchUp::default() };
        self.role = ReplicationRole::Follower(follower);
    }

    pub(super) fn truncate_after(&mut self, last: EntryIndex, ctx: &mut ReplicationContext<'_>) {
        self.freed += ctx.replica.truncate_after(last);
        // Pending writes no longer make the truncated entries durable.
        self.pending_writes.iter_mut().for_each(|pending| pending.last = pending.last.min(last));
    }

    /// Handles `Install`: one chunk of a snapshot that will replace the log.
    pub(super) fn on_install(
        &mut self,
        from: DiskId,
        epoch: Epoch,
        round: u64,
        chunk: SnapshotChunk,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let SnapshotChunk { meta, at, piece } = chunk;
        let partition = self.id;
        let commit = ctx.replica.commit();
        let is_in_isr = self.is_in_isr(ctx);
        let is_overruled = self.is_overruled(ctx);
        let mut send = |message| ctx.duties.push(Action::Send { partition, to: from, message });
        let follower = match self.session(from, epoch, round) {
            Session::Current(follower) => follower,
            Session::Superseded => return,
            Session::Unknown => return send(ReplicaMessage::Unmatched { epoch, round }),
        };

        if round > follower.round {
            // A snapshot below the commit index of an intact log would undo committed entries.
            let is_intact = ctx.replica.damaged().is_none();
            let would_undo = meta.applied < commit && is_intact && !is_overruled;

            // An intact ISR member, or a replica that is ahead of the leader, may hold the only
            // copy of an entry (rule P4d).
            let is_rejected = would_undo
                || is_intact && is_in_isr
                || matches!(follower.stage, FollowerStage::Ahead);
            if is_rejected {
                return;
            }
            let receiver = match SnapshotReceiver::begin(meta, piece.len(), ctx.images) {
                Ok(receiver) => receiver,
                // Without a response, the leader would back off as if the chunk were lost.
                Err(SnapshotRefusal::NoSlot) => {
                    return send(ReplicaMessage::InstallAnswer { epoch, round, have: 0 });
                }
                Err(SnapshotRefusal::TooLarge) => return,
            };
            follower.round = round;
            follower.stage = FollowerStage::Installing(receiver);
        }

        match &mut follower.stage {
            FollowerStage::Installing(receiver) => {
                if let Some(snapshot) = receiver.add(at, &piece) {
                    rare_branch("snapshot-installed", Some(partition));
                    if is_planted("snapshot-answered-early") {
                        let matched = MatchOutcome::At(meta.applied);
                        send(match_response(epoch, round, matched, ctx.replica));
                    }
                    return self.install_snapshot(meta, snapshot, ctx);
                }
                let have = receiver.received_bytes();
                send(ReplicaMessage::InstallAnswer { epoch, round, have });
            }
            // The snapshot is already installed, so the leader has missed the response.
            FollowerStage::Reconciled => {
                let matched = MatchOutcome::At(ctx.replica.persisted());
                send(match_response(epoch, round, matched, ctx.replica));
            }
            FollowerStage::Truncating(_) | FollowerStage::Ahead | FollowerStage::Diverged => {}
        }
    }

    /// Verifies a fully received snapshot, and replaces the log and state with it.
    fn install_snapshot(
        &mut self,
        meta: SnapshotMeta,
        bytes: Bytes,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let opened = State::open(self.id, &bytes);
        let Some((state, begins)) = opened.ok().filter(|(state, _)| state.applied == meta.applied)
        else {
            return;
        };
        let applied = state.applied;
        let number = self.replace_log(state, begins, bytes, ctx);
        if let ReplicationRole::Follower(follower) = &mut self.role {
            follower.commit = follower.commit.max(applied);
            follower.stage = FollowerStage::Truncating(number);
        }
    }

    /// Replaces the log and state with a snapshot in one write batch, and returns the batch's
    /// number. `begins` is the first entry that the new log must hold.
    pub(super) fn replace_log(
        &mut self,
        state: State,
        begins: EntryIndex,
        bytes: Bytes,
        ctx: &mut ReplicationContext<'_>,
    ) -> u64 {
        assert!(!self.leads(), "the leader of partition {} must keep its log", self.id);
        let applied = state.applied;
        self.freed += ctx.replica.cache.bytes();
        *ctx.replica = Replica::from_snapshot(self.id, state, begins);
        self.repair = super::repair::Repair::default();
        // Pending writes no longer make the replaced entries durable.
        let last = ctx.replica.persisted();
        let filled = ctx.replica.last_backfilled();
        for pending in &mut self.pending_writes {
            pending.last = last;
            pending.backfilled = filled;
        }

        // One batch erases the log and stores the checkpoint, so a crash leaves either the old
        // replica or the new one.
        let batch = WriteBatch {
            accepted: Some(self.accepted),
            cut_after: Some(EntryIndex(0)),
            checkpoint: Some(Checkpoint { applied, from: begins, bytes }),
            cut: Some(begins),
            ..WriteBatch::of(self.id)
        };
        self.write(batch, Vec::new(), ctx)
    }

    /// Handles `Append`: entries and the commit index from the leader.
    pub(super) fn on_append(
        &mut self,
        from: DiskId,
        epoch: Epoch,
        round: u64,
        request: AppendRequest,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let AppendRequest { previous, records, commit } = request;
        let partition = self.id;
        let last = ctx.replica.last();
        let mut send = |message| ctx.duties.push(Action::Send { partition, to: from, message });
        let follower = match self.session(from, epoch, round) {
            // If the round is newer, the `Match` or `Install` that started it was lost.
            Session::Current(follower) if follower.round == round => follower,
            Session::Superseded => return,
            Session::Current(_) | Session::Unknown => {
                return send(ReplicaMessage::Unmatched { epoch, round });
            }
        };
        if !follower.is_reconciled() {
            return;
        }

        // An earlier `Append` was lost or overtaken. Reporting the gap makes the leader resend
        // without waiting for its timeout.
        if previous.index > last {
            return send(append_response(follower, true, ctx.replica));
        }

        // This log is a prefix of the leader's, so a request that disagrees with it is invalid.
        let known = ctx.replica.epoch_at(previous.index);
        if known.is_some_and(|known| known != previous.epoch) {
            return;
        }

        follower.commit = follower.commit.max(commit);
        let is_empty = records.is_empty();

        // A leader that holds back committed entries wants them fetched from a nearer replica (rule
        // P4g).
        follower.catch_up.is_delegated =
            is_empty && commit > previous.index && ctx.images.sources.lag_min().is_some();
        if !is_empty {
            follower.catch_up.requested = None;
        }

        // A resent request may overlap the log. Those entries are the same, and are skipped.
        let fresh = self.accept_records(records, |record| {
            let is_known = record.header().index <= ctx.replica.last();
            if is_known { Ok(false) } else { ctx.replica.append_replicated(record).map(|()| true) }
        });
        // No write will trigger a response if there are no new entries.
        let responds_now = fresh.is_empty();
        if !fresh.is_empty() {
            self.write(WriteBatch::of(partition), fresh, ctx);
        }

        // Under `replicated` durability, publishers wait for the receipt and not for the sync.
        let acks_on_receipt = || {
            let known = ctx.view.partitions.get(&partition);
            known.is_some_and(|one| one.config.durability == Durability::Replicated)
        };
        if let ReplicationRole::Follower(follower) = &self.role
            && (responds_now
                || !is_empty && acks_on_receipt()
                || is_planted("replica-answered-early"))
        {
            let message = append_response(follower, false, ctx.replica);
            ctx.duties.push(Action::Send { partition, to: from, message });
        }

        self.apply(ctx);
        self.poll_catch_up(ctx);
    }

    /// Verifies entries and returns those that `take` accepts, stopping at the first error. An
    /// atomic batch with a corrupt or missing entry is skipped as a whole (rule A1).
    pub(super) fn accept_records(
        &mut self,
        records: Vec<Bytes>,
        mut take: impl FnMut(&Record) -> Result<bool, BadEntry>,
    ) -> Vec<Record> {
        let open = |bytes| Record::open(self.id, bytes).ok();
        let mut records: Vec<Record> = records.into_iter().map_while(open).collect();
        if !is_planted("batch-cut-by-replication") {
            drop_partial_batch(&mut records);
        }

        let mut fresh = Vec::new();
        for record in records {
            match take(&record) {
                Ok(true) => fresh.push(record),
                Ok(false) => {}
                Err(_) => break,
            }
        }
        fresh
    }
}
