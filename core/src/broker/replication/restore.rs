//! A partition that begins with what a cluster has archived of it: its leader is given the state
//! that the object store has, and goes on behind what is archived.
//!
//! Indexes, offsets and epochs go on too, so that what was archived stays the beginning of the same
//! log. The other replicas get the state from the leader, like any copy that is made later.

use bytes::Bytes;

use super::{Replication, Scene};
use crate::broker::log::{Blocks, Replica, Seam, Segment, State, Window};
use crate::cluster::metadata::{Partition, View};
use crate::cluster::origin::{Home, Origin};
use crate::ids::{ChangeIndex, EntryIndex, Offset, SubscriptionId};
use crate::time::WallTime;
use crate::zoo::{Bug, planted};

/// Whether a replica lacks what its partition begins with.
pub(crate) fn is_to_restore(partition: &Partition, replica: &Replica) -> bool {
    // A damaged log may show no entry, and is not replaced by what it began with.
    let is_new = replica.last() == EntryIndex(0) && replica.damaged().is_none();
    partition.origin.is_some() && is_new
}

impl State {
    /// What is left of it where nothing is but the object store: what is archived. Messages that
    /// were not are gone, and others get their offsets; where nothing is left, offsets go on.
    /// `born` says by which change a subscription was made that goes on here, and was made there by
    /// this one.
    fn inherit(
        &mut self,
        home: Home,
        born: impl Fn(&SubscriptionId, ChangeIndex) -> Option<ChangeIndex>,
    ) {
        let newest = self.archive.segments().next_back().copied();
        match newest {
            Some(_) if planted(Bug::RestoredBeyondArchive) => {}
            Some(Segment { last, end, to, .. }) => {
                (self.applied, self.end, self.time) = (last, end, to);
                self.epochs.cut_after(last);
                self.epoch = self.epochs.at(last).unwrap_or(self.epoch);
                self.blocks.cut_after(last, to);
            }
            None => {
                self.trim_all_but_carried();
                self.blocks = Blocks::default();
            }
        }
        let (first, end, time) = (self.applied.next(), self.end, self.time);
        self.archive.inherit(home, Seam { first, offset: end, time });
        let cursors = std::mem::take(&mut self.cursors).into_iter();
        let cursors = cursors.filter_map(|(id, cursor)| {
            let created = born(&id, cursor.created())?;
            Some((id, cursor.inherit(created, end)))
        });
        self.cursors = cursors.collect();
        self.producers.cut(end);
        self.delayed.retain(|(_, offset)| *offset < end);
        self.lately.retain(|(_, offset)| *offset < end);
        self.ranked.split_off(&end);
        // What the log remembers of ids is not in the object store by itself.
        (self.window, self.is_hollow) = (Window::after(self.time), false);
    }

    /// Removes the whole log. Carried messages are part of the state, so they survive.
    fn trim_all_but_carried(&mut self) {
        if self.carried.is_empty() {
            return self.trim(self.end);
        }
        let delayed = self.delayed.iter().map(|&(_, offset)| offset);
        let in_log: Vec<_> = delayed.filter(|offset| *offset >= self.start).collect();
        self.trim_carrying(self.end, &[], &in_log);
    }
}

/// By which change a subscription was made, where it came with the partition or before, and is not
/// one that was made anew in its own cluster: that begins where it says.
fn born(
    (view, partition): (&View, &Partition),
    home: Home,
    (id, created): (&SubscriptionId, ChangeIndex),
) -> Option<ChangeIndex> {
    let held = view.subscriptions.get(id)?;
    let is_same = view.cluster != Some(home.cluster) || held.created == created;
    // One of the same name may mean other topics here.
    let goes_on = held.created <= partition.created && held.matched.contains(&partition.topic);
    (goes_on && is_same).then_some(held.created)
}

/// What a partition begins with that is restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inheritance {
    /// What it is called in the object store.
    pub origin: Origin,
    /// The first offset that is retained.
    pub start: Offset,
    /// The offset of the message that follows what is archived.
    pub end: Offset,
    /// How many messages are archived of those that are retained.
    pub messages: u64,
    /// How many messages more are known to have been there.
    pub lost: u64,
    /// The time of the last one that is archived.
    pub newest: Option<WallTime>,
    /// Where they are, from the oldest on.
    pub segments: Vec<(Home, Segment)>,
}

impl Inheritance {
    /// Reads a state of the object store.
    ///
    /// # Errors
    ///
    /// Why it is none.
    pub fn read(origin: Origin, bytes: &[u8]) -> Result<Self, String> {
        let opened = State::open(origin.home.partition, bytes);
        let (mut state, _) = opened.map_err(|error| error.to_string())?;
        let before = state.end.0 - state.start.0;
        state.inherit(origin.home, |_, _| None);
        let State { start, end, archive, .. } = state;
        let home = |one: &Segment| (archive.home(one).unwrap_or(origin.home), *one);
        let segments: Vec<(Home, Segment)> = archive.segments().map(home).collect();
        let newest = segments.last().map(|(_, last)| last.to);
        let lost = before - (end.0 - start.0);
        let messages = archive.held(start).messages;
        Ok(Self { origin, start, end, messages, lost, newest, segments })
    }
}

impl Replication {
    /// Takes the state that the partition begins with, as the object store has it.
    ///
    /// # Errors
    ///
    /// Why it is not that; then nothing was taken.
    pub(crate) fn restore(
        &mut self,
        origin: &Origin,
        bytes: &Bytes,
        scene: &mut Scene<'_>,
    ) -> Result<(), String> {
        let opened = State::open(origin.home.partition, bytes);
        let (mut state, _) = opened.map_err(|error| error.to_string())?;
        let view = scene.view;
        let partition = view.partitions.get(&self.id).ok_or("its partition is gone")?;
        let home = origin.home;
        state.inherit(home, |id, created| born((view, partition), home, (id, created)));
        let (begins, stored) = (state.begins(), state.checkpoint(self.id));
        self.replace(state, begins, stored.bytes, scene);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::{CarriedMessage, Draft, Envelope, Header, Timing};
    use crate::ids::{ClusterId, EntryIndex, Epoch, Offset, PartitionId};
    use crate::time::WallTime;

    #[test]
    fn restore_without_segments_keeps_carried_messages() {
        let (due, carried) = (WallTime(9), Offset(1));
        let timing = Timing { due, ..Timing::default() };
        let (epoch, index, time) = (Epoch(1), EntryIndex(2), WallTime(1));
        let header = Header { epoch, index, offset: carried, time, is_message: true, timing };
        let id = "id".parse().expect("an id");
        let envelope =
            Envelope { id, key: None, sequence: None, content_type: None, headers: Vec::new() };
        let mut state = State { start: Offset(3), end: Offset(6), ..State::default() };
        state.carried.insert(CarriedMessage::new(&header, Draft { envelope, payload: "x".into() }));
        state.delayed = [(due, carried), (due, Offset(4))].into();

        state.inherit(Home { cluster: ClusterId(1), partition: PartitionId(1) }, |_, _| None);
        assert_eq!(state.start, Offset(6));
        assert!(state.carried.contains(carried));
        assert_eq!(state.delayed, [(due, carried)].into());
    }
}
