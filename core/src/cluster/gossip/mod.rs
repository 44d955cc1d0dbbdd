//! Gossip membership: SWIM with Lifeguard and eager push. It is a separate state machine, so that a
//! slow metadata change never delays a probe.
//!
//! Each node probes the others (`probe`), suspects unresponsive ones (`suspicion`), spreads
//! membership updates (`dissemination`) and reconciles its view with its peers' (`exchange`). Its
//! state is the member table (`table`), which it publishes as [`Members`].
//!
//! Every message header carries the sender's incarnation, its load and a hash of its view. Invalid
//! input is counted and dropped ([`DropReason`]), and never causes a panic.

mod counters;
mod datagram;
mod event;
mod exchange;
mod member;
mod members;
mod news;
mod probe;
mod round_trips;
mod seal;
mod spread;
mod suspicion;
mod table;
mod thresholds;

pub use counters::{Drop, GossipCounters};
pub use event::{GossipEffect, GossipInput};
pub use exchange::{EXCHANGE_WAIT, EXCHANGES_MAX};
pub use member::{
    Description, HISTORY_MAX, Incarnation, Load, MEMBER_NAME_BYTES_MAX, Member, MemberEvent,
    MemberEventKind, MemberState, Transition, ZONE_BYTES_MAX,
};
pub use members::{CONTACTS_MAX, Members, read_contacts};
pub use probe::{HEALTH_MAX, RELAYS_MAX};
pub use seal::{DATAGRAM_BYTES_MAX, EXCHANGE_BYTES_MAX, GOSSIP_VERSION};
pub use table::{GRAVES_MAX, MEMBERS_MAX, RETIRED_MAX};
pub use thresholds::Thresholds;

use core::net::SocketAddr;
use datagram::{Datagram, Head, Word};
use exchange::Exchanges;
use news::{News, Verdict};
use probe::Probing;
use seal::Seal;
use spread::{Spread, Spreading};
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;
use suspicion::Suspicions;
use table::{Table, Taken};

use bytes::Bytes;

use crate::digest::Digest;
use crate::ids::{Boot, ClusterId, DiskId};
use crate::rng::Dice;
use crate::state_machine::{Broken, Machine};
use crate::time::{Now, Time};
use crate::zoo::{Bug, planted};

/// The wake-up delay above which missing responses are blamed on this process.
const LATE_MAX: Duration = Duration::from_millis(50);
/// The interval for publishing measurements (response times, load) when no member has changed.
const SHOW_INTERVAL: Duration = Duration::from_secs(5);
/// The time for which a node keeps gossiping after it announces that it is leaving, to help spread
/// the update.
const FAREWELL: Duration = Duration::from_millis(250);

/// The initial state of a gossip machine.
#[derive(Debug)]
pub struct GossipSeed {
    /// The node's disk id.
    pub disk: DiskId,
    /// The node's boot.
    pub boot: Boot,
    /// The node's description. Its name and zone must fit [`MEMBER_NAME_BYTES_MAX`] and
    /// [`ZONE_BYTES_MAX`].
    pub about: Description,
    /// The node's cluster, if it already belongs to one.
    pub cluster: Option<ClusterId>,
    /// The cluster key, if one is configured.
    pub key: Option<Bytes>,
    /// The gossip intervals, timeouts and fanouts.
    pub thresholds: Thresholds,
    /// Addresses at which to look for the cluster: the seeds, and the [`Members::contacts`] saved
    /// by the previous boot.
    pub contacts: Vec<SocketAddr>,
    /// The seed of the RNG.
    pub dice: u64,
}

/// The gossip state machine.
///
/// Invariants, checked by `check`: (1) the member table's invariants hold; (2) exactly the suspect
/// members have a suspicion; (3) all queues are within their limits.
#[derive(Debug)]
pub struct Gossip {
    thresholds: Thresholds,
    seal: Seal,
    dice: Dice,
    cluster: Option<ClusterId>,
    table: Table,
    probing: Probing,
    suspicions: Suspicions,
    spreading: Spreading,
    exchanges: Exchanges,
    counters: GossipCounters,
    /// The time of the current input.
    now: Now,
    /// The next wake-up time, as computed after the last input.
    due_at: Time,
    /// Whether the member list must be published.
    changed: bool,
    /// The time at which to publish the measurements.
    show_at: Time,
    /// The time at which to report that this node's departure has spread.
    departs_at: Option<Time>,
    departed: bool,
}

impl Gossip {
    /// Creates a machine that knows no other member. It asks to be woken immediately.
    #[must_use]
    pub fn new(seed: GossipSeed, now: Now) -> Self {
        let GossipSeed { disk, boot, about, cluster, key, thresholds, contacts, dice } = seed;
        assert!(about.is_plausible(), "the node name or zone is too long: {about:?}");
        let mut dice = Dice::new(dice);
        let start = now.since_start;
        let own = Member::new(disk, about, Incarnation { boot, counter: 0 }, now);
        let within =
            |dice: &mut Dice, span: Duration| start + span * dice.below(1_000) as u32 / 1_000;
        let probing = Probing::new(within(&mut dice, thresholds.probe_interval), dice.number());
        let compare_at = within(&mut dice, thresholds.exchange_interval);
        let mut exchanges = Exchanges::new(compare_at, start);
        exchanges.add_contacts(&contacts);
        Self {
            seal: Seal::new(key.as_deref()),
            dice,
            cluster,
            table: Table::new(own, thresholds.forget_after),
            probing,
            suspicions: Suspicions::default(),
            spreading: Spreading::default(),
            exchanges,
            thresholds,
            counters: GossipCounters::default(),
            now,
            due_at: start,
            changed: true,
            show_at: start + SHOW_INTERVAL,
            departs_at: None,
            departed: false,
        }
    }

    /// Returns the counters.
    #[must_use]
    pub fn counters(&self) -> &GossipCounters {
        &self.counters
    }

    /// Returns the Lifeguard health score: 0 is healthy, and each step slows probing.
    #[must_use]
    pub fn health(&self) -> u32 {
        self.probing.health()
    }

    /// Returns the state of a member.
    #[must_use]
    pub fn member(&self, disk: DiskId) -> Option<&Member> {
        self.table.get(disk)
    }

    /// Returns all members, sorted by disk id.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.table.all()
    }

    fn own(&self) -> DiskId {
        self.table.own().disk
    }

    fn head(&self) -> Head {
        let own = self.table.own();
        Head {
            cluster: self.cluster,
            from: own.disk,
            incarnation: own.incarnation(),
            load: self.table.own().load,
            view: self.table.view(),
        }
    }

    fn wrap(&self, word: Word, news: Vec<News>) -> Bytes {
        let datagram = self.seal.wrap(&Datagram { head: self.head(), word, news });
        let length = datagram.len();
        assert!(length <= DATAGRAM_BYTES_MAX, "a datagram of {length} bytes exceeds the limit");
        datagram
    }

    fn send(&mut self, to: SocketAddr, datagram: Bytes, effects: &mut Vec<GossipEffect>) {
        self.counters.datagrams_out += 1;
        self.counters.bytes_out += datagram.len() as u64;
        effects.push(GossipEffect::Send { to, datagram });
    }

    fn send_to(&mut self, disk: DiskId, datagram: Bytes, effects: &mut Vec<GossipEffect>) {
        if let Some(to) = self.table.get(disk).map(|member| member.about.address) {
            self.send(to, datagram, effects);
        }
    }

    fn say(
        &mut self,
        to: SocketAddr,
        word: Word,
        news: Vec<News>,
        effects: &mut Vec<GossipEffect>,
    ) {
        let datagram = self.wrap(word, news);
        self.send(to, datagram, effects);
    }

    /// Decodes and handles a datagram.
    fn receive(&mut self, from: SocketAddr, bytes: &Bytes, effects: &mut Vec<GossipEffect>) {
        self.counters.datagrams_in += 1;
        self.counters.bytes_in += bytes.len() as u64;
        let datagram: Datagram = match self.seal.unwrap(bytes, DATAGRAM_BYTES_MAX) {
            Ok(datagram) => datagram,
            Err(why) => return self.counters.drop(why),
        };
        if !datagram.is_plausible() {
            return self.counters.drop(Drop::Malformed);
        }
        let Datagram { head, word, news } = datagram;
        if !self.admit(&head) {
            return;
        }
        for piece in news {
            self.learn(piece, Spread::Eager, effects);
        }
        self.hear(&head, effects);
        match word {
            Word::Ping { number, to } if to == self.own() => {
                let news = self.said_of(head.from);
                self.say(from, Word::Ack { number }, news, effects);
            }
            Word::Ping { .. } => self.counters.drop(Drop::Misdirected),
            Word::Ask { number, target, address } => {
                self.relay(from, number, target, address, effects);
            }
            Word::Ack { number } => {
                if !self.acknowledged(number, &head, effects) {
                    self.counters.drop(Drop::Late);
                }
                self.compare(from, &head, effects);
            }
            Word::Nack { number } => {
                if !self.denied(number) {
                    self.counters.drop(Drop::Late);
                }
            }
            Word::News => {}
        }
    }

    /// Returns whether to accept a message from this sender. A node without a cluster adopts the
    /// first cluster id that it sees, so that it never bridges two clusters.
    fn admit(&mut self, head: &Head) -> bool {
        let why = if !head.is_plausible() {
            Drop::Malformed
        } else if head.from == self.own() {
            Drop::Own
        } else if self.table.is_retired(head.from) {
            Drop::Retired
        } else if self.cluster.is_some_and(|own| head.cluster.is_some_and(|c| c != own)) {
            Drop::Foreign
        } else {
            if self.cluster.is_none() && head.cluster.is_some() {
                self.cluster = head.cluster;
                self.changed = true;
            }
            return true;
        };
        self.counters.drop(why);
        false
    }

    /// Applies a message header: the sender's load, and a higher incarnation that refutes a
    /// suspicion.
    fn hear(&mut self, head: &Head, effects: &mut Vec<GossipEffect>) {
        let Some(member) = self.table.get_mut(head.from) else { return };
        member.load = head.load;
        let known = member.incarnation();
        if head.incarnation > known && head.incarnation.boot == known.boot {
            let Head { from: disk, incarnation, .. } = *head;
            let news = News { disk, incarnation, verdict: Verdict::Healthy, about: None };
            self.learn(news, Spread::Eager, effects);
        }
    }

    /// Returns the updates to piggyback on an ack. If the prober is considered failed or left, that
    /// update is included, because the prober may not know.
    fn said_of(&mut self, asker: DiskId) -> Vec<News> {
        let against = match (self.table.get(asker), self.table.grave(asker)) {
            (Some(member), _) if !member.state().is_live() => Some(News::of(member, &[])),
            (None, Some(incarnation)) => {
                let verdict = Verdict::Failed;
                Some(News { disk: asker, incarnation, verdict, about: None })
            }
            (_, _) => None,
        };
        let mut news = self.gossip_along(1, against.as_ref().map_or(0, News::bytes_max));
        news.extend(against);
        news
    }

    /// Applies a membership update.
    fn learn(&mut self, news: News, how: Spread, effects: &mut Vec<GossipEffect>) {
        if news.disk == self.own() {
            return self.hear_of_self(&news, effects);
        }
        match self.table.take(&news, self.now) {
            Taken::Full => self.counters.drop(Drop::Full),
            Taken::Known => {
                if let Verdict::Suspect(by) = &news.verdict
                    && self.table.get(news.disk).map(Member::incarnation) == Some(news.incarnation)
                {
                    self.confirm(news.disk, by);
                }
            }
            Taken::Changed(kind) => {
                // A member learned from a pulled view was new only to this node, so the update is
                // not spread.
                let joined = kind == MemberEventKind::Joined;
                let how = if joined && how == Spread::Later { Spread::Not } else { how };
                match &news.verdict {
                    Verdict::Suspect(by) if !joined => {
                        self.suspected(news.disk, news.incarnation, by);
                    }
                    Verdict::Healthy | Verdict::Suspect(_) | Verdict::Failed | Verdict::Left => {
                        self.suspicions.close(news.disk);
                    }
                }
                self.changed(kind, news.disk, how, effects);
                if joined && matches!(news.verdict, Verdict::Suspect(_)) {
                    self.learn(news, how, effects);
                }
            }
        }
    }

    /// Handles a change of a member's state: spreads the update and emits an event.
    fn changed(
        &mut self,
        kind: MemberEventKind,
        disk: DiskId,
        how: Spread,
        effects: &mut Vec<GossipEffect>,
    ) {
        let incarnation = self.table.get(disk).expect("a changed member is in the table").incarnation();
        let back = match kind {
            MemberEventKind::Joined | MemberEventKind::Restarted | MemberEventKind::Refuted => true,
            MemberEventKind::Suspected | MemberEventKind::Failed | MemberEventKind::Left => false,
        };
        if back && disk != self.own() {
            self.probe_too(disk);
        }
        self.changed = true;
        self.exchanges.view_changed();
        let once = planted(Bug::JoinToldOnce) && kind == MemberEventKind::Joined;
        self.spread(disk, if once && how == Spread::Eager { Spread::Once } else { how });
        effects.push(GossipEffect::Event(MemberEvent { member: disk, incarnation, kind }));
    }

    /// Handles an update about this node. Refutes it with a higher incarnation if it reports the
    /// node as unhealthy, or has a counter that this boot never announced.
    fn hear_of_self(&mut self, news: &News, effects: &mut Vec<GossipEffect>) {
        let own = self.table.own();
        let (disk, incarnation) = (own.disk, own.incarnation());
        let leaves = !own.state().is_live();
        let ours = news.incarnation.boot == incarnation.boot;
        let good = news.verdict == Verdict::Healthy && news.incarnation == incarnation;
        if leaves || !ours || news.incarnation < incarnation || good {
            return;
        }
        let counter = match planted(Bug::RefutesWithoutRaise) {
            true => incarnation.counter,
            false => news.incarnation.counter + 1,
        };
        let incarnation = Incarnation { counter, ..incarnation };
        self.table.set(disk, MemberState::Healthy, incarnation, self.now);
        self.counters.refutations += 1;
        self.probing.ill();
        if let Verdict::Suspect(by) = &news.verdict {
            by.iter().for_each(|accuser| self.spreading.also(*accuser));
        }
        self.changed(MemberEventKind::Refuted, disk, Spread::Eager, effects);
    }

    fn leave(&mut self, effects: &mut Vec<GossipEffect>) {
        if self.departs_at.is_some() || self.departed {
            return;
        }
        let own = self.table.own();
        let (disk, incarnation) = (own.disk, own.incarnation());
        self.table.set(disk, MemberState::Left, incarnation, self.now);
        self.departs_at = Some(self.now.since_start + FAREWELL);
        self.changed(MemberEventKind::Left, disk, Spread::Eager, effects);
    }

    fn retire(&mut self, disks: &[DiskId]) {
        if self.table.retire(disks) {
            let gone: Vec<DiskId> =
                self.suspicions.disks().filter(|disk| self.table.get(*disk).is_none()).collect();
            gone.into_iter().for_each(|disk| self.suspicions.close(disk));
            self.changed = true;
            self.exchanges.view_changed();
        }
    }

    /// Runs all timers that are due.
    fn pass_time(&mut self, effects: &mut Vec<GossipEffect>) {
        let now = self.now.since_start;
        if self.departs_at.is_some_and(|at| at <= now) {
            self.departs_at = None;
            self.departed = true;
            effects.push(GossipEffect::Departed);
        }
        if self.departed {
            return;
        }
        self.repeat(effects);
        if self.table.own().state().is_live() {
            self.judge_suspects(effects);
            self.probe(effects);
            self.keep_in_touch(effects);
        }
        if self.table.forget_due(now) {
            self.changed = true;
            self.exchanges.view_changed();
        }
        if self.show_at <= now {
            self.show_at = now + SHOW_INTERVAL;
            self.changed = true;
        }
    }

    /// Extends suspicions and the current probe if this process was stalled and could not receive.
    fn excuse_lateness(&mut self, now: Time) {
        let late = now.since(self.due_at.max(self.now.since_start));
        if late > LATE_MAX {
            self.counters.late_wakes += 1;
            self.suspicions.postpone(late);
            self.probing.forgive(now + self.thresholds.direct_timeout);
        }
    }

    fn next_due(&self) -> Time {
        let far = Time(u64::MAX);
        if self.departed {
            return far;
        }
        let told = self.spreading.due_at().unwrap_or(far).min(self.departs_at.unwrap_or(far));
        let kept = self.table.forget_at().unwrap_or(far).min(self.show_at);
        if !self.table.own().state().is_live() {
            return told.min(kept);
        }
        let probed = self.probing.due_at(!self.table.peers().is_empty());
        let asked = probed.min(self.exchanges.due_at());
        told.min(kept).min(asked).min(self.suspicions.due_at().unwrap_or(far))
    }

    fn show(&mut self, effects: &mut Vec<GossipEffect>) {
        self.changed = false;
        let all = self.table.all().cloned().collect();
        let members = Members { own: self.own(), cluster: self.cluster, all };
        effects.push(GossipEffect::Show(Arc::new(members)));
    }
}

impl Machine for Gossip {
    type Input = GossipInput;
    type Effect = GossipEffect;

    fn handle(&mut self, now: Now, input: GossipInput, effects: &mut Vec<GossipEffect>) {
        self.excuse_lateness(now.since_start);
        self.now = now;
        match input {
            GossipInput::Received { from, datagram } => self.receive(from, &datagram, effects),
            GossipInput::Asked { id, request } => self.asked(id, &request, effects),
            GossipInput::Answered { exchange, answer } => self.answered(exchange, answer, effects),
            GossipInput::Join { addresses } => {
                self.exchanges.add_contacts(&addresses);
                self.exchanges.seek_now(now.since_start);
            }
            GossipInput::Retired(disks) => self.retire(&disks),
            GossipInput::Loaded(load) => self.table.loaded(load),
            GossipInput::Cluster(cluster) => {
                self.changed |= self.cluster != Some(cluster);
                self.cluster = Some(cluster);
            }
            GossipInput::Leave => self.leave(effects),
            GossipInput::Woke => self.pass_time(effects),
        }
        self.push(effects);
        if self.changed {
            self.show(effects);
        }
        self.due_at = self.next_due();
    }

    fn wakeup(&self) -> Option<Time> {
        (self.due_at < Time(u64::MAX)).then_some(self.due_at)
    }

    fn digest(&self, hash: &mut Digest) {
        self.cluster.hash(hash);
        self.counters.hash(hash);
        self.due_at.hash(hash);
        for member in self.table.all() {
            member.hash(hash);
        }
    }

    fn check(&self) -> Result<(), Broken> {
        self.table.check()?;
        self.probing.check()?;
        self.suspicions.check()?;
        self.spreading.check()?;
        self.exchanges.check()?;
        let suspects = self.table.all().filter(|member| member.state() == MemberState::Suspect);
        if suspects.map(|member| member.disk).eq(self.suspicions.disks()) {
            return Ok(());
        }
        let detail = format!("the suspect members differ from the open suspicions {:?}", self.suspicions.disks().collect::<Vec<_>>());
        Err(Broken { invariant: "BoundsHold", detail })
    }
}
