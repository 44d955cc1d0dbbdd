//! The follower side of replication: finds where the log diverges from the leader's, truncates it
//! there, appends the leader's entries, and reports what is durable.

use bytes::Bytes;

use super::message::{Image, Matched, Place, ReplicaMessage};
use super::snapshot::Collecting;
use super::{Duty, Part, Replication, Scene};
use crate::broker::log::{
    BadEntry, Checkpoint, Common, EPOCHS_MAX, Record, Replica, State, Store, common,
};
use crate::cluster::message::Complaint;
use crate::cluster::metadata::Standing;
use crate::cluster::topic::Durability;
use crate::ids::{DiskId, EntryIndex, Epoch};
use crate::zoo::{Bug, planted};

/// The state of a follower's log relative to its leader's.
#[derive(Debug)]
pub(super) enum Stage {
    /// Waiting for the write with this number, which truncates the log or installs a snapshot.
    Cutting(u64),
    /// The log is a prefix of the leader's.
    Matched,
    /// The follower has committed entries that the leader lacks.
    Ahead,
    /// The log is corrupt, or the divergence point is too old to find.
    Apart,
    /// Receiving a snapshot that will replace the log.
    Installing(Collecting),
}

/// A follower of one leader in one epoch.
#[derive(Debug)]
pub(crate) struct Follower {
    pub(super) epoch: Epoch,
    pub(super) leader: DiskId,
    /// The leader's latest round known here.
    pub(super) round: u64,
    pub(super) stage: Stage,
    /// The highest commit index received from the leader.
    pub(super) commit: EntryIndex,
}

impl Follower {
    /// Whether the leader's entries can be appended to the log.
    pub(super) fn is_matched(&self) -> bool {
        matches!(self.stage, Stage::Matched)
    }
}

/// Builds the response to a `Match` request.
pub(super) fn match_answer(
    (epoch, round): (Epoch, u64),
    matched: Matched,
    replica: &Replica,
) -> ReplicaMessage {
    ReplicaMessage::MatchAnswer { epoch, round, matched, lacks: replica.lacks() }
}

/// Builds an `AppendAnswer` that reports the follower's progress.
pub(super) fn holds(follower: &Follower, gap: bool, replica: &Replica) -> ReplicaMessage {
    let (mut durable, last) = (replica.persisted(), replica.last());
    if planted(Bug::ReplicaAnsweredEarly) {
        durable = last;
    }
    let (Follower { epoch, round, commit, .. }, lacks) = (follower, replica.lacks());
    let (epoch, round, commit) = (*epoch, *round, *commit);
    ReplicaMessage::AppendAnswer { epoch, round, durable, last, commit, gap, lacks }
}

impl Replication {
    /// Returns the follower state for this leader, epoch and round. `None` means that this replica
    /// does not follow that leader in that epoch; `Some(None)`, that a later round has begun.
    fn follower_in(
        &mut self,
        leader: DiskId,
        (epoch, round): (Epoch, u64),
    ) -> Option<Option<&mut Follower>> {
        match &mut self.part {
            Part::Follower(follower) if (follower.leader, follower.epoch) == (leader, epoch) => {
                Some((follower.round <= round).then_some(follower))
            }
            Part::Follower(_) | Part::None | Part::Leader(_) => None,
        }
    }

    /// Handles `Match`: finds where the logs diverge, and truncates there.
    pub(super) fn matching(
        &mut self,
        leader: DiskId,
        (epoch, round): (Epoch, u64),
        starts: &[(Epoch, EntryIndex)],
        scene: &mut Scene<'_>,
    ) {
        let rises = starts.windows(2).all(|pair| pair[0].0 < pair[1].0 && pair[0].1 < pair[1].1);
        let is_own = starts.last().is_some_and(|(last, _)| *last == epoch);
        let is_sane = rises && is_own && starts.len() <= EPOCHS_MAX && starts[0].1 > EntryIndex(0);
        if !is_sane || self.leader_in(epoch).is_some() {
            self.ignored += 1;
            return;
        }
        if self.leads() {
            // Stepping down marks the log as corrupt if corruption was found while leading.
            self.step_down(epoch, scene);
        }
        let partition = self.id;
        let mut tell = |matched| {
            let message = match_answer((epoch, round), matched, scene.replica);
            scene.duties.push(Duty::Send { partition, to: leader, message });
        };
        match self.follower_in(leader, (epoch, round)) {
            // The request belongs to an earlier round.
            Some(None) => return,
            // Respond to a repeated request with the current state; never truncate twice.
            Some(Some(follower)) => {
                follower.round = round;
                match follower.stage {
                    Stage::Cutting(_) => return,
                    Stage::Matched => return tell(Matched::At(scene.replica.persisted())),
                    Stage::Ahead => {
                        return tell(Matched::Ahead { commit: scene.replica.commit() });
                    }
                    Stage::Apart => return tell(Matched::Forgotten),
                    Stage::Installing(_) => {}
                }
            }
            None => {}
        }
        let (replica, commit) = (&*scene.replica, scene.replica.commit());
        let common = match replica.damaged() {
            Some(_) => Common::Forgotten,
            None if planted(Bug::EarlierReignCounts) => Common::At(replica.last()),
            None => common(&replica.epochs(), replica.last(), starts),
        };
        match common {
            Common::Forgotten => {
                tell(Matched::Forgotten);
                self.follow(leader, (epoch, round), Stage::Apart, scene);
            }
            Common::At(at) if at < commit => {
                tell(Matched::Ahead { commit });
                self.follow(leader, (epoch, round), Stage::Ahead, scene);
                if self.is_relied_on(scene) {
                    // This log is verified up to its commit index, so the leader's is at fault.
                    let complaint = Complaint::Damaged { partition, epoch, member: leader };
                    scene.duties.push(Duty::Complain(complaint));
                }
            }
            Common::At(at) => {
                let cut_after = (at < replica.last()).then_some(at);
                if cut_after.is_some() {
                    self.cut_after(at, scene);
                }
                let store = Store { accepted: Some(epoch), cut_after, ..Store::of(partition) };
                let number = self.store(store, Vec::new(), scene);
                self.follow(leader, (epoch, round), Stage::Cutting(number), scene);
            }
        }
    }

    /// Whether this replica is in the ISR and not marked as lost.
    fn is_relied_on(&self, scene: &Scene<'_>) -> bool {
        let known = scene.view.partitions.get(&self.id);
        let member = known.and_then(|partition| partition.member(self.me.0));
        member.is_some_and(|member| member.standing != Standing::Lost)
    }

    fn follow(
        &mut self,
        leader: DiskId,
        (epoch, round): (Epoch, u64),
        stage: Stage,
        scene: &mut Scene<'_>,
    ) {
        self.step_down(epoch, scene);
        let commit = scene.replica.commit();
        self.part = Part::Follower(Follower { epoch, leader, round, stage, commit });
    }

    pub(super) fn cut_after(&mut self, last: EntryIndex, scene: &mut Scene<'_>) {
        self.freed += scene.replica.cut_after(last);
        // Pending writes no longer make the truncated entries durable.
        self.stores.iter_mut().for_each(|pending| pending.last = pending.last.min(last));
    }

    /// Handles `Install`: one chunk of a snapshot that will replace the log.
    pub(super) fn install(
        &mut self,
        from: DiskId,
        (epoch, round): (Epoch, u64),
        image: Image,
        (at, piece): (u64, &Bytes),
        scene: &mut Scene<'_>,
    ) {
        let partition = self.id;
        let commit = scene.replica.commit();
        let counts = self.is_relied_on(scene);
        let mut tell = |message| scene.duties.push(Duty::Send { partition, to: from, message });
        let follower = match self.follower_in(from, (epoch, round)) {
            Some(Some(follower)) => follower,
            Some(None) => return,
            None => return tell(ReplicaMessage::Unmatched { epoch, round }),
        };
        if round > follower.round {
            // A snapshot below the commit index of an intact log would undo committed entries.
            let verifies = scene.replica.damaged().is_none();
            let would_undo = image.applied < commit && verifies;
            let is_late =
                would_undo || verifies && counts || matches!(follower.stage, Stage::Ahead);
            // If no transfer slot is free, the leader retries.
            let Some(collecting) = Collecting::begin(image, scene.images).filter(|_| !is_late)
            else {
                self.ignored += u64::from(is_late);
                return;
            };
            (follower.round, follower.stage) = (round, Stage::Installing(collecting));
        }
        match &mut follower.stage {
            Stage::Installing(collecting) => {
                if let Some(whole) = collecting.add(at, piece) {
                    return self.put_in_place(image, whole, scene);
                }
                let have = collecting.have();
                tell(ReplicaMessage::InstallAnswer { epoch, round, have });
            }
            Stage::Matched => {
                let matched = Matched::At(scene.replica.persisted());
                tell(match_answer((epoch, round), matched, scene.replica));
            }
            Stage::Cutting(_) | Stage::Ahead | Stage::Apart => {}
        }
    }

    /// Verifies a fully received snapshot, and replaces the log and state with it.
    fn put_in_place(&mut self, image: Image, bytes: Bytes, scene: &mut Scene<'_>) {
        let opened = State::open(self.id, &bytes);
        let Some((state, begins)) = opened.ok().filter(|(state, _)| state.applied == image.applied)
        else {
            self.ignored += 1;
            return;
        };
        let applied = state.applied;
        let number = self.replace(state, begins, bytes, scene);
        if let Part::Follower(follower) = &mut self.part {
            follower.commit = follower.commit.max(applied);
            follower.stage = Stage::Cutting(number);
        }
    }

    /// Replaces the log and state in one batch, with a log that is to start at `begins`. Returns
    /// the number of that write.
    pub(super) fn replace(
        &mut self,
        state: State,
        begins: EntryIndex,
        bytes: Bytes,
        scene: &mut Scene<'_>,
    ) -> u64 {
        let applied = state.applied;
        self.freed += scene.replica.memory.bytes();
        *scene.replica = Replica::installed(self.id, state, begins);
        // Pending writes no longer make the replaced entries durable.
        let (last, filled) = (scene.replica.persisted(), scene.replica.filled());
        for pending in &mut self.stores {
            (pending.last, pending.filled) = (last, filled);
        }
        let store = Store {
            accepted: Some(self.accepted),
            cut_after: Some(EntryIndex(0)),
            checkpoint: Some(Checkpoint { applied, from: begins, bytes }),
            cut: Some(begins),
            ..Store::of(self.id)
        };
        self.store(store, Vec::new(), scene)
    }

    /// Handles `Append`: entries and the commit index from the leader.
    pub(super) fn take(
        &mut self,
        from: DiskId,
        (epoch, round): (Epoch, u64),
        (previous, commit): (Place, EntryIndex),
        records: Vec<Bytes>,
        scene: &mut Scene<'_>,
    ) {
        let (partition, last) = (self.id, scene.replica.last());
        let mut tell = |message| scene.duties.push(Duty::Send { partition, to: from, message });
        let follower = match self.follower_in(from, (epoch, round)) {
            // If the round is newer, the `Match` or `Install` that started it was lost.
            Some(Some(follower)) if follower.round == round => follower,
            Some(None) => return,
            Some(Some(_)) | None => return tell(ReplicaMessage::Unmatched { epoch, round }),
        };
        if !follower.is_matched() {
            return;
        }
        if previous.index > last {
            return tell(holds(follower, true, scene.replica));
        }
        let known = scene.replica.epoch_at(previous.index);
        if known.is_some_and(|known| known != previous.epoch) {
            self.ignored += 1;
            return;
        }
        follower.commit = follower.commit.max(commit);
        let is_empty = records.is_empty();
        let fresh = self.admit(records, |record| {
            let is_known = record.header().index <= scene.replica.last();
            if is_known { Ok(false) } else { scene.replica.take(record).map(|()| true) }
        });
        // No write will trigger a response if there are no new entries.
        let is_answered = fresh.is_empty();
        if !fresh.is_empty() {
            self.store(Store::of(partition), fresh, scene);
        }
        let is_early = || {
            let known = scene.view.partitions.get(&partition);
            known.is_some_and(|one| one.config.durability == Durability::Replicated)
        };
        if let Part::Follower(follower) = &self.part
            && (is_answered || !is_empty && is_early() || planted(Bug::ReplicaAnsweredEarly))
        {
            let message = holds(follower, false, scene.replica);
            scene.duties.push(Duty::Send { partition, to: from, message });
        }
        self.apply(scene);
    }

    /// Verifies entries and returns those that `take` accepts, stopping at the first error.
    pub(super) fn admit(
        &mut self,
        records: Vec<Bytes>,
        mut take: impl FnMut(&Record) -> Result<bool, BadEntry>,
    ) -> Vec<Record> {
        let mut fresh = Vec::new();
        for bytes in records {
            let taken = Record::open(self.id, bytes).and_then(|one| Ok((take(&one)?, one)));
            match taken {
                Ok((true, record)) => fresh.push(record),
                Ok((false, _)) => {}
                Err(_) => {
                    self.ignored += 1;
                    break;
                }
            }
        }
        fresh
    }
}
