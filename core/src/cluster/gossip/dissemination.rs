//! Dissemination of membership updates. An update is pushed to a few peers at once, pushed to
//! others 10 ms later, and then retransmitted in gossip rounds and on probes up to a limit.
//!
//! At 100 to 1 000 nodes, one eager push misses some live node in 4 to 8 % of events, and two
//! pushes in at most 0.4 %. Gossip rounds and view comparisons repair the rest. Only membership
//! updates are spread this way.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::Gossip;
use super::datagram::DatagramKind;
use super::envelope::DATAGRAM_BYTES_MAX;
use super::event::GossipEffect;
use super::table::MEMBERS_MAX;
use super::update::MemberUpdate;
use crate::ids::DiskId;
use crate::state_machine::InvariantViolation;
use crate::time::Time;

/// The maximum number of pending second pushes. At most one is queued per push window, and each is
/// sent two windows later.
pub(super) const SECOND_PUSHES_MAX: usize = 8;
/// The maximum size of a datagram without its envelope and its updates, in bytes: format, header,
/// kind and the number of updates.
const HEADER_BYTES_MAX: usize = 1 + 18 + 17 + 18 + 12 + 9 + 48 + 3;

/// The urgency with which an update is spread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    /// Pushed at once, then retransmitted.
    Eager,
    /// Only retransmitted in rounds and on probes.
    Lazy,
    /// Piggybacked on a single datagram.
    Once,
    /// Not spread. Nodes that lack the update get it through an exchange.
    Never,
}

/// The delayed repeat of a push, to different peers.
#[derive(Debug)]
struct SecondPush {
    at: Time,
    peers: Vec<DiskId>,
    about: Vec<DiskId>,
}

/// The updates that are being spread.
#[derive(Debug, Default)]
pub(super) struct Dissemination {
    /// Members with an update that has not been pushed yet.
    fresh: Vec<DiskId>,
    /// Peers that get the next push in addition to the random ones.
    extra_targets: Vec<DiskId>,
    /// The time of the next push.
    push_at: Option<Time>,
    pushed_at: Option<Time>,
    /// Pending second pushes, earliest first.
    second_pushes: VecDeque<SecondPush>,
    /// Members with an update, and the number of times that it was sent.
    transmits: BTreeMap<DiskId, u32>,
    /// The entries of `transmits`, ordered by fewest transmissions.
    order: BTreeSet<(u32, DiskId)>,
    /// The time of the next gossip round.
    round_at: Option<Time>,
}

impl Dissemination {
    /// Adds a member to the targets of the next push.
    pub(super) fn add_push_target(&mut self, disk: DiskId) {
        if !self.extra_targets.contains(&disk) && self.extra_targets.len() < SECOND_PUSHES_MAX {
            self.extra_targets.push(disk);
        }
    }

    /// Returns the time of the next send.
    pub(super) fn due_at(&self) -> Option<Time> {
        let second = self.second_pushes.front().map(|second| second.at);
        [self.push_at, second, self.round_at].into_iter().flatten().min()
    }

    fn set_transmits(&mut self, disk: DiskId, transmits: u32, transmit_limit: u32) {
        if let Some(before) = self.transmits.insert(disk, transmits) {
            self.order.remove(&(before, disk));
        }
        if transmits < transmit_limit {
            self.order.insert((transmits, disk));
        } else {
            self.transmits.remove(&disk);
        }
    }

    pub(super) fn check(&self) -> Result<(), InvariantViolation> {
        let order: BTreeSet<_> = self.transmits.iter().map(|(disk, sent)| (*sent, *disk)).collect();
        let bounds = self.fresh.len() <= MEMBERS_MAX
            && self.second_pushes.len() <= SECOND_PUSHES_MAX
            && self.extra_targets.len() <= SECOND_PUSHES_MAX
            && self.fresh.is_empty() == self.push_at.is_none();
        if order == self.order && bounds {
            return Ok(());
        }
        Err(InvariantViolation {
            invariant: "BoundsHold",
            detail: format!(
                "the dissemination queues exceed their limits or disagree with each other: {self:?}"
            ),
        })
    }
}

impl Gossip {
    /// Queues an update about a member for dissemination.
    pub(super) fn spread(&mut self, disk: DiskId, urgency: Urgency) {
        let transmit_limit = self.thresholds.passes(self.table.live_count());
        match urgency {
            Urgency::Never => return,
            Urgency::Once => {
                return self.dissemination.set_transmits(disk, transmit_limit - 1, transmit_limit);
            }
            Urgency::Eager | Urgency::Lazy => {
                self.dissemination.set_transmits(disk, 0, transmit_limit)
            }
        }
        let now = self.now.since_start;
        let dissemination = &mut self.dissemination;
        dissemination.round_at.get_or_insert(now + self.thresholds.gossip_interval);
        if urgency == Urgency::Eager && !dissemination.fresh.contains(&disk) {
            let soonest =
                dissemination.pushed_at.map_or(now, |at| at + self.thresholds.push_window);
            dissemination.push_at.get_or_insert(soonest.max(now));
            dissemination.fresh.push(disk);
        }
    }

    /// Pushes the new updates if the push window has passed.
    pub(super) fn push(&mut self, effects: &mut Vec<GossipEffect>) {
        let now = self.now.since_start;
        if self.dissemination.push_at.is_none_or(|at| at > now) {
            return;
        }
        self.dissemination.push_at = None;
        self.dissemination.pushed_at = Some(now);
        let about = std::mem::take(&mut self.dissemination.fresh);
        let fanout = self.thresholds.push_fanout(self.table.live_count());
        let mut peers = self.sample_recipients(2 * fanout);
        let others = peers.split_off(peers.len().min(fanout));
        for disk in std::mem::take(&mut self.dissemination.extra_targets) {
            if !peers.contains(&disk) {
                peers.push(disk);
            }
        }
        self.send_updates(&peers, &about, effects);
        if !others.is_empty() && self.dissemination.second_pushes.len() < SECOND_PUSHES_MAX {
            let at = now + self.thresholds.push_again;
            self.dissemination.second_pushes.push_back(SecondPush { at, peers: others, about });
        }
    }

    /// Sends the second pushes and the gossip round that are due.
    pub(super) fn retransmit(&mut self, effects: &mut Vec<GossipEffect>) {
        let now = self.now.since_start;
        while self.dissemination.second_pushes.front().is_some_and(|second| second.at <= now) {
            let second =
                self.dissemination.second_pushes.pop_front().expect("the queue is not empty");
            self.send_updates(&second.peers, &second.about, effects);
        }
        if self.dissemination.round_at.is_none_or(|at| at > now) {
            return;
        }
        let peers = self.sample_recipients(self.thresholds.gossip_fanout);
        let updates = self.take_piggyback(peers.len() as u32, 0);
        if !updates.is_empty() {
            let datagram = self.encode(DatagramKind::Updates, updates);
            for disk in peers {
                self.send_to(disk, datagram.clone(), effects);
            }
        }
        let more = !self.dissemination.order.is_empty();
        self.dissemination.round_at = more.then_some(now + self.thresholds.gossip_interval);
    }

    /// Returns the space for updates in a datagram, in bytes.
    fn updates_bytes_max(&self) -> usize {
        DATAGRAM_BYTES_MAX - self.envelope.overhead_bytes_max() - HEADER_BYTES_MAX
    }

    /// Returns as many pending updates as fit in a datagram after `reserved_bytes`, and adds
    /// `times` to the transmission count of each.
    pub(super) fn take_piggyback(
        &mut self,
        times: u32,
        reserved_bytes: usize,
    ) -> Vec<MemberUpdate> {
        let mut updates = Vec::new();
        if self.dissemination.order.is_empty() || times == 0 {
            return updates;
        }
        let transmit_limit = self.thresholds.passes(self.table.live_count());
        let mut free_bytes = self.updates_bytes_max() - reserved_bytes;
        let mut included: Vec<(DiskId, u32)> = Vec::new();
        for &(sent, disk) in &self.dissemination.order {
            if let Some(member) = self.table.get(disk) {
                let update = MemberUpdate::of(member, self.suspicions.accusers(disk));
                let Some(left) = free_bytes.checked_sub(update.bytes_max()) else { break };
                free_bytes = left;
                updates.push(update);
            }
            included.push((disk, sent + times));
        }
        for (disk, sent) in included {
            self.dissemination.set_transmits(disk, sent, transmit_limit);
        }
        updates
    }

    /// Sends `peers` the current state of the members in `about`.
    fn send_updates(
        &mut self,
        peers: &[DiskId],
        about: &[DiskId],
        effects: &mut Vec<GossipEffect>,
    ) {
        let mut datagrams: Vec<Bytes> = Vec::new();
        let mut updates = Vec::new();
        let mut free_bytes = self.updates_bytes_max();
        for &disk in about {
            let Some(member) = self.table.get(disk) else { continue };
            let update = MemberUpdate::of(member, self.suspicions.accusers(disk));
            let bytes = update.bytes_max();
            if bytes > free_bytes {
                datagrams.push(self.encode(DatagramKind::Updates, std::mem::take(&mut updates)));
                free_bytes = self.updates_bytes_max();
            }
            free_bytes -= bytes;
            updates.push(update);
        }
        if !updates.is_empty() {
            datagrams.push(self.encode(DatagramKind::Updates, updates));
        }
        for &disk in peers {
            for datagram in &datagrams {
                self.send_to(disk, datagram.clone(), effects);
            }
        }
    }

    /// Returns `count` distinct live peers in random order, or all of them if there are fewer.
    pub(super) fn sample_peers(&mut self, count: usize) -> Vec<DiskId> {
        let peers = self.table.peers_mut();
        let count = count.min(peers.len());
        for at in 0..count {
            let other = at + self.rng.below(peers.len() - at);
            peers.swap(at, other);
        }
        peers[..count].to_vec()
    }
}
