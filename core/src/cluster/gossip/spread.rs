//! How news gets to everyone: pushed at once to a few, again ten milliseconds later to others, and
//! passed on in rounds and on probes until enough were told.
//!
//! One eager push misses some live node in 4 to 8 % of events at 100 to 1 000 nodes, two in at most
//! 0.4 %; the rounds, and the comparison of views, repair the rest. Only news of members travels
//! so.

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

/// How many second pushes wait at most: one a push window, and they wait for two windows.
pub(super) const SECONDS_MAX: usize = 8;
/// The bytes of a datagram before its news, at most: wrap, format, head, word, count.
const HEAD_BYTES_MAX: usize = WRAP_BYTES_MAX + 1 + 18 + 17 + 18 + 12 + 9 + 48 + 3;
/// The bytes of news in a datagram, at most.
const NEWS_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - HEAD_BYTES_MAX;

/// How urgently something is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Spread {
    /// Pushed, and passed on.
    Eager,
    /// Passed on.
    Later,
    /// With one datagram that goes out anyway.
    Once,
    /// Not at all: whoever lacks it will ask.
    Not,
}

/// A push that goes to other peers a little later.
#[derive(Debug)]
struct Second {
    at: Time,
    peers: Vec<DiskId>,
    about: Vec<DiskId>,
}

/// What is being told.
#[derive(Debug, Default)]
pub(super) struct Spreading {
    /// Whom there is news about that was not pushed yet.
    fresh: Vec<DiskId>,
    /// Who is to have the next push whatever the dice say.
    also: Vec<DiskId>,
    /// When to push.
    push_at: Option<Time>,
    pushed_at: Option<Time>,
    /// Pushes that go out a second time, the next one first.
    second: VecDeque<Second>,
    /// Whom there is news about, with how often it was passed on.
    passed: BTreeMap<DiskId, u32>,
    /// The same, the least passed on first.
    order: BTreeSet<(u32, DiskId)>,
    /// When to pass on the next round.
    round_at: Option<Time>,
}

impl Spreading {
    /// The next push goes to this member too.
    pub(super) fn also(&mut self, disk: DiskId) {
        if !self.also.contains(&disk) && self.also.len() < SECONDS_MAX {
            self.also.push(disk);
        }
    }

    /// When something is to be sent.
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
        Err(Broken { invariant: "BoundsHold", detail: format!("spreading: {self:?}") })
    }
}

impl Gossip {
    /// There is news about a member.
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

    /// Pushes what is new, if the last push was long enough ago.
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

    /// Pushes a second time, and passes on a round.
    pub(super) fn repeat(&mut self, effects: &mut Vec<GossipEffect>) {
        let now = self.now.since_start;
        while self.spreading.second.front().is_some_and(|second| second.at <= now) {
            let second = self.spreading.second.pop_front().expect("there is one");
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

    /// The news that goes along with what is sent anyway, as much as a datagram holds, counted as
    /// passed on so often; so many bytes are left for something else.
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

    /// Sends the newest about some members to some peers.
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

    /// Some live peers, all different, in random order: all where there are no more.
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
