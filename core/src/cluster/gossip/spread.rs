//! Dissemination of membership updates. An update is pushed to a few peers at once, pushed to
//! others 10 ms later, and then retransmitted in gossip rounds and on probes up to a limit.
//!
//! At 100 to 1 000 nodes, one eager push misses some live node in 4 to 8 % of events, and two
//! pushes in at most 0.4 %. Gossip rounds and view comparisons repair the rest. Only membership
//! updates are spread this way.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::Gossip;
use super::datagram::Word;
use super::event::GossipEffect;
use super::news::News;
use super::seal::{DATAGRAM_BYTES_MAX, WRAP_BYTES_MAX};
use super::table::MEMBERS_MAX;
use crate::ids::DiskId;
use crate::state_machine::Broken;
use crate::time::Time;

/// The maximum number of pending second pushes. There is one per push window, and each waits for
/// two windows.
pub(super) const SECONDS_MAX: usize = 8;
/// The maximum size of a datagram without its updates, in bytes: envelope, format, header, kind and
/// count.
const HEAD_BYTES_MAX: usize = WRAP_BYTES_MAX + 1 + 18 + 17 + 18 + 12 + 9 + 48 + 3;
/// The maximum size of the updates in a datagram, in bytes.
const NEWS_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - HEAD_BYTES_MAX;

/// The urgency with which an update is spread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Spread {
    /// Pushed at once, then retransmitted.
    Eager,
    /// Only retransmitted in rounds and on probes.
    Later,
    /// Piggybacked on a single datagram.
    Once,
    /// Not spread. Nodes that lack the update get it through an exchange.
    Not,
}

/// The delayed repeat of a push, to different peers.
#[derive(Debug)]
struct Second {
    at: Time,
    peers: Vec<DiskId>,
    about: Vec<DiskId>,
}

/// The updates that are being spread.
#[derive(Debug, Default)]
pub(super) struct Spreading {
    /// Members with an update that has not been pushed yet.
    fresh: Vec<DiskId>,
    /// Peers that get the next push in addition to the random ones.
    also: Vec<DiskId>,
    /// The time of the next push.
    push_at: Option<Time>,
    pushed_at: Option<Time>,
    /// Pending second pushes, earliest first.
    second: VecDeque<Second>,
    /// Members with an update, and the number of times that it was sent.
    passed: BTreeMap<DiskId, u32>,
    /// The entries of `transmits`, ordered by fewest transmissions.
    order: BTreeSet<(u32, DiskId)>,
    /// The time of the next gossip round.
    round_at: Option<Time>,
}

impl Spreading {
    /// Adds a member to the targets of the next push.
    pub(super) fn also(&mut self, disk: DiskId) {
        if !self.also.contains(&disk) && self.also.len() < SECONDS_MAX {
            self.also.push(disk);
        }
    }

    /// Returns the time of the next send.
    pub(super) fn due_at(&self) -> Option<Time> {
        let second = self.second.front().map(|second| second.at);
        [self.push_at, second, self.round_at].into_iter().flatten().min()
    }

    fn set(&mut self, disk: DiskId, passed: u32, passes: u32) {
        if let Some(before) = self.passed.insert(disk, passed) {
            self.order.remove(&(before, disk));
        }
        if passed < passes {
            self.order.insert((passed, disk));
        } else {
            self.passed.remove(&disk);
        }
    }

    pub(super) fn check(&self) -> Result<(), Broken> {
        let order: BTreeSet<_> = self.passed.iter().map(|(disk, sent)| (*sent, *disk)).collect();
        let bounds = self.fresh.len() <= MEMBERS_MAX
            && self.second.len() <= SECONDS_MAX
            && self.also.len() <= SECONDS_MAX
            && self.fresh.is_empty() == self.push_at.is_none();
        if order == self.order && bounds {
            return Ok(());
        }
        Err(Broken { invariant: "inconsistent dissemination state: {self:?}", detail: format!("spreading: {self:?}") })
    }
}

impl Gossip {
    /// Queues an update about a member for dissemination.
    pub(super) fn spread(&mut self, disk: DiskId, how: Spread) {
        let passes = self.thresholds.passes(self.table.live());
        match how {
            Spread::Not => return,
            Spread::Once => return self.spreading.set(disk, passes - 1, passes),
            Spread::Eager | Spread::Later => self.spreading.set(disk, 0, passes),
        }
        let now = self.now.since_start;
        let spreading = &mut self.spreading;
        spreading.round_at.get_or_insert(now + self.thresholds.gossip_interval);
        if how == Spread::Eager && !spreading.fresh.contains(&disk) {
            let soonest = spreading.pushed_at.map_or(now, |at| at + self.thresholds.push_window);
            spreading.push_at.get_or_insert(soonest.max(now));
            spreading.fresh.push(disk);
        }
    }

    /// Pushes the new updates if the push window has passed.
    pub(super) fn push(&mut self, effects: &mut Vec<GossipEffect>) {
        let now = self.now.since_start;
        if self.spreading.push_at.is_none_or(|at| at > now) {
            return;
        }
        self.spreading.push_at = None;
        self.spreading.pushed_at = Some(now);
        let about = std::mem::take(&mut self.spreading.fresh);
        let fanout = self.thresholds.push_fanout(self.table.live());
        let mut peers = self.draw_peers(2 * fanout);
        let others = peers.split_off(peers.len().min(fanout));
        for disk in std::mem::take(&mut self.spreading.also) {
            if !peers.contains(&disk) {
                peers.push(disk);
            }
        }
        self.tell(&peers, &about, effects);
        if !others.is_empty() && self.spreading.second.len() < SECONDS_MAX {
            let at = now + self.thresholds.push_again;
            self.spreading.second.push_back(Second { at, peers: others, about });
        }
    }

    /// Sends the second pushes and the gossip round that are due.
    pub(super) fn repeat(&mut self, effects: &mut Vec<GossipEffect>) {
        let now = self.now.since_start;
        while self.spreading.second.front().is_some_and(|second| second.at <= now) {
            let second = self.spreading.second.pop_front().expect("the queue is not empty");
            self.tell(&second.peers, &second.about, effects);
        }
        if self.spreading.round_at.is_none_or(|at| at > now) {
            return;
        }
        let peers = self.draw_peers(self.thresholds.gossip_fanout);
        let news = self.gossip_along(peers.len() as u32, 0);
        if !news.is_empty() {
            let datagram = self.wrap(Word::News, news);
            for disk in peers {
                self.send_to(disk, datagram.clone(), effects);
            }
        }
        let more = !self.spreading.order.is_empty();
        self.spreading.round_at = more.then_some(now + self.thresholds.gossip_interval);
    }

    /// Returns as many updates as fit in a datagram beside `reserved_bytes`, and counts each as
    /// sent `times` more times.
    pub(super) fn gossip_along(&mut self, times: u32, left_bytes: usize) -> Vec<News> {
        let mut news = Vec::new();
        if self.spreading.order.is_empty() || times == 0 {
            return news;
        }
        let passes = self.thresholds.passes(self.table.live());
        let mut room = NEWS_BYTES_MAX - left_bytes;
        let mut told: Vec<(DiskId, u32)> = Vec::new();
        for &(sent, disk) in &self.spreading.order {
            if let Some(member) = self.table.get(disk) {
                let piece = News::of(member, self.suspicions.accusers(disk));
                let Some(left) = room.checked_sub(piece.bytes_max()) else { break };
                room = left;
                news.push(piece);
            }
            told.push((disk, sent + times));
        }
        for (disk, sent) in told {
            self.spreading.set(disk, sent, passes);
        }
        news
    }

    /// Sends `peers` the current state of the members in `about`.
    fn tell(&mut self, peers: &[DiskId], about: &[DiskId], effects: &mut Vec<GossipEffect>) {
        let mut datagrams: Vec<Bytes> = Vec::new();
        let (mut news, mut room) = (Vec::new(), NEWS_BYTES_MAX);
        for &disk in about {
            let Some(member) = self.table.get(disk) else { continue };
            let piece = News::of(member, self.suspicions.accusers(disk));
            let bytes = piece.bytes_max();
            if bytes > room {
                datagrams.push(self.wrap(Word::News, std::mem::take(&mut news)));
                room = NEWS_BYTES_MAX;
            }
            room -= bytes;
            news.push(piece);
        }
        if !news.is_empty() {
            datagrams.push(self.wrap(Word::News, news));
        }
        for &disk in peers {
            for datagram in &datagrams {
                self.send_to(disk, datagram.clone(), effects);
            }
        }
    }

    /// Returns `count` distinct live peers in random order, or all of them if there are fewer.
    pub(super) fn draw_peers(&mut self, count: usize) -> Vec<DiskId> {
        let peers = self.table.peers_mut();
        let count = count.min(peers.len());
        for at in 0..count {
            let other = at + self.dice.below(peers.len() - at);
            peers.swap(at, other);
        }
        peers[..count].to_vec()
    }
}
