//! Connects a partition to its replication state machine: passes inputs to it, turns its actions
//! into effects, and applies the entries that it commits.

use super::Partition;
use crate::broker::context::Desk;
use crate::broker::event::ShardEffect;
use crate::broker::log::{Note, Record, Store, What};
use crate::broker::replication::message::ReplicaMessage;
use crate::broker::replication::{Duty, Replication, Scene};
use crate::cluster::event::Report;
use crate::cluster::message::{Complaint, LogEnd};
use crate::cluster::metadata::Member;
use crate::error::{Refused, Unreadable};
use crate::ids::{Boot, DiskId, EntryIndex};
use crate::time::Time;
use crate::zoo::{Bug, planted};

/// The maximum uncommitted bytes per partition. Further publishes are rejected.
const UNCOMMITTED_BYTES_MAX: usize = 8 << 20;

impl Partition {
    /// Calls into the replication state machine, and performs the actions that it returns.
    pub(super) fn replicate(
        &mut self,
        desk: &mut Desk<'_>,
        work: impl FnOnce(&mut Replication, &mut Scene<'_>),
    ) {
        let led = self.replication.leads();
        let bench = &mut *desk.bench;
        let (now, view, replica) = (desk.now.since_start, &*bench.view, &mut self.replica);
        let (duties, images) = (&mut bench.duties, &mut bench.images);
        let mut scene = Scene { now, view, replica, duties, images };
        work(&mut self.replication, &mut scene);
        bench.ledger.cached -= self.replication.take_freed();
        let mut duties = std::mem::take(&mut bench.duties);
        duties.drain(..).for_each(|duty| self.perform(duty, desk));
        desk.bench.duties = duties;
        if led && !self.replication.leads() {
            self.stop_leading(desk);
        }
    }

    fn perform(&mut self, duty: Duty, desk: &mut Desk<'_>) {
        match duty {
            Duty::Send { partition, to, message } => {
                // A node that is not in the metadata is not in the ISR either, so drop the message.
                let node = desk.bench.view.nodes.get(&to);
                if let Some(address) = node.map(|node| node.address) {
                    desk.effects.push(ShardEffect::Tell { to, address, partition, message });
                }
            }
            Duty::Store(store) => {
                self.account(&store, desk);
                desk.effects.push(ShardEffect::Store(store));
            }
            Duty::Read { partition, to, from, bytes_max, is_older } => {
                desk.scan((partition, to, is_older), from, bytes_max);
            }
            Duty::Propose(adjustment) => {
                desk.effects.push(ShardEffect::Report(Report::Adjust(adjustment)));
            }
            Duty::Complain(complaint) => {
                desk.effects.push(ShardEffect::Report(Report::Complaint(complaint)));
            }
        }
    }

    /// Updates the memory budget for the truncation and the new entries of a write.
    fn account(&mut self, store: &Store, desk: &mut Desk<'_>) {
        if let Some(last) = store.cut_after {
            while let Some((_, bytes)) = self.unsynced.pop_back_if(|(at, _)| *at > last) {
                desk.bench.ledger.in_flight -= bytes;
            }
            while let Some((_, bytes)) = self.uncommitted.pop_back_if(|(at, _)| *at > last) {
                self.uncommitted_bytes -= bytes;
                desk.bench.ledger.uncommitted -= bytes;
            }
        }
        // Backfilled entries precede the snapshot. They go only to the disk, so they are not
        // charged.
        let (commit, records) = (self.replica.commit(), store.records.iter());
        for record in records.filter(|record| record.header().index > commit) {
            let entry = (record.header().index, record.len());
            desk.account(self.view.id, record);
            self.unsynced.push_back(entry);
            self.uncommitted.push_back(entry);
            self.uncommitted_bytes += entry.1;
        }
    }

    /// Passes newly appended entries to the disk and the followers.
    pub(super) fn write(&mut self, records: Vec<Record>, desk: &mut Desk<'_>) {
        self.replicate(desk, |replication, scene| replication.appended(records, scene));
        self.answer_early(desk);
    }

    pub(super) fn write_notes(&mut self, notes: Vec<Note>, desk: &mut Desk<'_>) {
        if notes.is_empty() || !self.replica.leading() {
            return;
        }
        let append = |note| self.replica.append_note(note, desk.cluster_time);
        let records: Vec<Record> = notes.into_iter().map(append).collect();
        self.write(records, desk);
    }

    /// Writes a checkpoint on its own, when there is no other write to add it to.
    pub(super) fn store_state(&mut self, desk: &mut Desk<'_>) {
        self.replicate(desk, |replication, scene| replication.store_state(scene));
    }

    /// Whether the partition or the shard has reached its limit of uncommitted bytes.
    pub(super) fn is_held_up(&self, desk: &Desk<'_>) -> bool {
        self.uncommitted_bytes >= UNCOMMITTED_BYTES_MAX || desk.is_held_up()
    }

    /// Applies new metadata, which may change this replica's role or the ISR.
    pub(super) fn follow_view(&mut self, (me, _): (DiskId, Boot), desk: &mut Desk<'_>) {
        let time = desk.cluster_time;
        self.replicate(desk, |replication, scene| replication.adopt(time, scene));
        let is_led_here = self.view.led_by() == Some(me) && self.view.replicas.len() > 1;
        let fills = self.replica.is_filling() && !planted(Bug::TailMayLead);
        if is_led_here && (self.replica.damaged.is_some() || fills) {
            let (partition, epoch) = (self.view.id, self.view.epoch);
            let complaint = Complaint::Damaged { partition, epoch, member: me };
            desk.effects.push(ShardEffect::Report(Report::Complaint(complaint)));
        }
        if planted(Bug::SweepsBeforeStart) {
            self.sweep_early(desk);
        }
        self.go_on(desk);
    }

    /// Handles the completion of all writes up to `number`.
    pub(crate) fn stored(&mut self, number: u64, desk: &mut Desk<'_>) {
        self.replicate(desk, |replication, scene| replication.stored(number, scene));
        let persisted = self.replica.persisted();
        while let Some((_, bytes)) = self.unsynced.pop_front_if(|(at, _)| *at <= persisted) {
            desk.bench.ledger.in_flight -= bytes;
        }
        self.go_on(desk);
    }

    /// Handles a message from another replica.
    pub(crate) fn received(
        &mut self,
        from: (DiskId, Boot),
        message: ReplicaMessage,
        desk: &mut Desk<'_>,
    ) {
        if let ReplicaMessage::Append { records, .. } | ReplicaMessage::Older { records, .. } =
            &message
            && !records.is_empty()
            && desk.is_flooded()
        {
            // Drop the entries. They will be sent again.
            return;
        }
        self.replicate(desk, |replication, scene| replication.received(from, message, scene));
        self.go_on(desk);
    }

    /// Handles the result of a read for a follower.
    pub(super) fn entries_read(
        &mut self,
        place: (DiskId, EntryIndex),
        result: Result<Vec<Record>, Unreadable>,
        desk: &mut Desk<'_>,
    ) {
        desk.counters().unreadable += u64::from(result.is_err());
        self.replicate(desk, |replication, scene| replication.read_done(place, result, scene));
        self.go_on(desk);
    }

    /// Handles an unreadable entry, and returns the error for the client. If another replica can
    /// lead, this one gives up leadership and the error is retryable.
    pub(super) fn finds_damage(&mut self, damage: Unreadable, desk: &mut Desk<'_>) -> Refused {
        desk.counters().unreadable += 1;
        let (view, (me, _)) = (&desk.bench.view, self.replication.me());
        let may_lead = |one: &Member| one.disk != me && one.is_electable() && view.is_live(one);
        if planted(Bug::DamageKeptToItself) {
            return Refused::Damaged(damage);
        }
        let is_led_elsewhere = self.view.led_by().is_some_and(|leader| leader != me);
        if !self.replication.leads() && is_led_elsewhere {
            return Refused::NotReady;
        }
        if damage.index == EntryIndex(0) {
            // The failure names no entry, so it may be transient. But a log that corruption cut
            // short may reference objects that have since been deleted.
            return match self.replica.damage() {
                Some(own) => Refused::Damaged(own.clone()),
                None => Refused::Unread(damage.reason),
            };
        }
        if !self.replication.leads() || !self.view.in_sync.iter().any(may_lead) {
            return Refused::Damaged(damage);
        }
        self.replicate(desk, |replication, scene| replication.finds_damage(damage, scene));
        Refused::NotReady
    }

    pub(super) fn replication_woke(&mut self, desk: &mut Desk<'_>) {
        self.replicate(desk, |replication, scene| replication.woke(scene));
        self.go_on(desk);
    }

    /// The end of this replica's log.
    pub(crate) fn log_end(&self) -> LogEnd {
        self.replication.log_end(&self.replica)
    }

    /// Applies committed entries, responds to their requests, and schedules follow-up work.
    fn go_on(&mut self, desk: &mut Desk<'_>) {
        if self.replication.leads() {
            self.apply(desk);
            self.answer_early(desk);
        } else {
            // The new leader may have committed entries that this node appended in an earlier
            // epoch.
            self.answer_firsts(self.replica.commit(), desk);
        }
        self.refuse_overtaken(desk);
        self.advance_handover(desk);
        let commit = self.replica.commit();
        while let Some((_, bytes)) = self.uncommitted.pop_front_if(|(at, _)| *at <= commit) {
            self.uncommitted_bytes -= bytes;
            desk.bench.ledger.uncommitted -= bytes;
        }
        if self.replica.store_due() {
            self.store_state(desk);
        }
        self.plan_retention(desk);
        self.plan_archiving(desk);
    }

    fn apply(&mut self, desk: &mut Desk<'_>) {
        let commit = self.replication.commit();
        while let Some(step) = self.replica.advance_to(commit) {
            let begins = matches!(step.what, What::Note(Note::Start { .. }));
            self.committed(&step, desk);
            // Start serving before the next entry is applied, because it builds on the current
            // state.
            if begins && self.replica.serving() {
                self.begin_serving(desk);
            }
        }
        if self.replica.serving() {
            self.answer_repeats(desk);
            self.answer_fetches(desk);
            self.answer_trims(desk);
            self.release_fenced(desk);
        }
        self.start_burials(desk);
    }

    /// Drops the leader's state. Publishes that appended an entry keep waiting until the next
    /// leader commits or replaces it. Waiting fetches are rejected, so that they retry at the new
    /// leader.
    fn stop_leading(&mut self, desk: &mut Desk<'_>) {
        self.publishes.abandon_repeats(desk);
        self.give_up_trims(Time(u64::MAX), desk);
        for fetch in std::mem::take(&mut self.fetches).into_values() {
            desk.refuse(fetch.reply, Refused::NotReady);
        }
        self.abandon_handover(desk);
        self.deliveries.stop();
        self.retention = super::retention::Retention::default();
        self.carrying = super::carrying::Carrying::default();
        self.fenced.abandon(desk);
        self.stop_archiving();
    }
}
