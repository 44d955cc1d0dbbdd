//! Anti-entropy: in an exchange, two nodes swap their full membership views over a stream, page by
//! page.
//!
//! Exchanges run when a node joins and when two views keep differing. Failed members and seeds that
//! are not members are also contacted periodically, so that a partitioned cluster heals.

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::Gossip;
use super::counters::DropReason;
use super::datagram::{
    ExchangeMessage, ExchangeRequest, ExchangeResponse, Header, PAGE_MEMBERS_MAX, is_plausible_page,
};
use super::dissemination::Urgency;
use super::envelope::EXCHANGE_BYTES_MAX;
use super::event::GossipEffect;
use super::members::CONTACTS_MAX;
use super::update::{MemberUpdate, ReportedState};
use crate::ids::{DiskId, ExchangeId, RequestId};
use crate::state_machine::InvariantViolation;
use crate::time::Time;

/// The maximum number of concurrent outgoing exchanges.
pub const EXCHANGES_MAX: usize = 16;
/// The timeout of an exchange.
pub const EXCHANGE_WAIT: Duration = Duration::from_secs(5);
/// The number of seeds that a node without peers contacts at once.
const SEEDS_AT_ONCE: usize = 3;
/// The interval at which a node without peers looks for the cluster.
const ISOLATED_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A view mismatch is remembered for this multiple of `repair_after`.
const MISMATCH_EXPIRY_FACTOR: u32 = 5;

/// The purpose of an exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Checks whether the target of a probe responds over a stream.
    Probe {
        /// The probe's sequence number.
        number: u64,
    },
    /// Checks whether the peer has the same view.
    Compare,
    /// Swaps one page of the view with the peer.
    Pull {
        /// The disk id at which the page starts.
        from: DiskId,
        /// The last disk id in this node's page, if more pages follow.
        to: Option<DiskId>,
    },
}

#[derive(Debug)]
struct PendingExchange {
    to: SocketAddr,
    purpose: Purpose,
    deadline: Time,
}

/// The state of this node's outgoing exchanges.
#[derive(Debug)]
pub(super) struct Exchanges {
    next: ExchangeId,
    open: BTreeMap<ExchangeId, PendingExchange>,
    /// Addresses at which to look for the cluster: seeds, and members known from the previous boot.
    contacts: Vec<SocketAddr>,
    /// The time of the next periodic view comparison.
    compare_at: Time,
    /// The time of the next attempt to reach a failed member, or a contact that is not a live
    /// member.
    reconnect_at: Time,
    /// The time at which a peer's view first differed from this node's. Reset when this node's view
    /// changes.
    differs_since: Option<Time>,
    /// The cached addresses to reconnect to; `None` after a membership change.
    lost: Option<Vec<SocketAddr>>,
}

impl Exchanges {
    pub(super) fn new(compare_at: Time, reconnect_at: Time) -> Self {
        Self {
            next: ExchangeId(0),
            open: BTreeMap::new(),
            contacts: Vec::new(),
            compare_at,
            reconnect_at,
            differs_since: None,
            lost: None,
        }
    }

    /// Adds contact addresses. Beyond [`CONTACTS_MAX`] they replace the oldest ones.
    pub(super) fn add_contacts(&mut self, addresses: &[SocketAddr]) {
        for address in addresses {
            if !self.contacts.contains(address) {
                if CONTACTS_MAX.is_reached(self.contacts.len()) {
                    self.contacts.remove(0);
                }
                self.contacts.push(*address);
            }
        }
        self.lost = None;
    }

    /// Schedules an immediate attempt to reach the contacts.
    pub(super) fn reconnect_now(&mut self, now: Time) {
        self.reconnect_at = now;
    }

    /// Resets the state that depends on this node's view.
    pub(super) fn view_changed(&mut self) {
        self.differs_since = None;
        self.lost = None;
    }

    /// Returns the time of the next timer.
    pub(super) fn due_at(&self) -> Time {
        let open = self.open.first_key_value().map(|(_, open)| open.deadline);
        open.into_iter().fold(self.compare_at.min(self.reconnect_at), Time::min)
    }

    pub(super) fn check(&self) -> Result<(), InvariantViolation> {
        let sizes = (self.open.len(), self.contacts.len());
        if sizes.0 <= EXCHANGES_MAX && sizes.1 <= CONTACTS_MAX.normal() {
            return Ok(());
        }
        Err(InvariantViolation {
            invariant: "BoundsHold",
            detail: format!(
                "pending exchanges or contact addresses exceed their limit; (exchanges, \
                 contacts) = {sizes:?}"
            ),
        })
    }
}

impl Gossip {
    /// Starts an exchange, unless too many are pending.
    pub(super) fn start_exchange(
        &mut self,
        to: SocketAddr,
        purpose: Purpose,
        body: ExchangeRequest,
        effects: &mut Vec<GossipEffect>,
    ) {
        if self.exchanges.open.len() >= EXCHANGES_MAX {
            return;
        }
        let exchange = self.exchanges.next;
        self.exchanges.next = exchange.next();
        let deadline = self.now.since_start + EXCHANGE_WAIT;
        self.exchanges.open.insert(exchange, PendingExchange { to, purpose, deadline });
        self.counters.exchanges += 1;
        let request = self.envelope.encode(&ExchangeMessage { header: self.header(), body });
        effects.push(GossipEffect::Exchange { exchange, to, request });
    }

    /// Sends one page of this node's view and requests the peer's.
    fn pull(&mut self, to: SocketAddr, from: DiskId, effects: &mut Vec<GossipEffect>) {
        let (members, more) = self.page(from);
        let last = more
            .then(|| members.last().expect("a page that is followed by more is not empty").disk);
        let body = ExchangeRequest::Page { from, members, more };
        self.start_exchange(to, Purpose::Pull { from, to: last }, body, effects);
    }

    /// Returns the page of this node's view that starts at `from`, and whether more members follow.
    fn page(&self, from: DiskId) -> (Vec<MemberUpdate>, bool) {
        let mut above = self.table.from(from);
        let members = above.by_ref().take(PAGE_MEMBERS_MAX.get());
        let updates = members
            .map(|m| MemberUpdate::with_description(m, self.suspicions.accusers(m.disk)))
            .collect();
        (updates, above.next().is_some())
    }

    /// Returns a suspicion for each healthy member in a peer's page that a tombstone keeps out of
    /// this node's view. If the member is alive, its refutation overrides the tombstone (rule G7).
    fn suspect_tombstoned(&self, page: &[MemberUpdate]) -> Vec<MemberUpdate> {
        page.iter()
            .filter(|update| {
                update.reported == ReportedState::Healthy
                    && self.table.get(update.disk).is_none()
                    && self.table.tombstone(update.disk) == Some(update.incarnation)
            })
            .map(|update| MemberUpdate {
                disk: update.disk,
                incarnation: update.incarnation,
                reported: ReportedState::Suspect(vec![self.own()]),
                about: None,
            })
            .collect()
    }

    /// Handles an exchange request.
    pub(super) fn on_exchange_request(
        &mut self,
        id: RequestId,
        request: &Bytes,
        effects: &mut Vec<GossipEffect>,
    ) {
        let message: ExchangeMessage<ExchangeRequest> =
            match self.envelope.decode(request, EXCHANGE_BYTES_MAX) {
                Ok(message) => message,
                Err(reason) => return self.counters.record_drop(reason),
            };
        if !self.admit(&message.header) {
            return;
        }
        let body = match message.body {
            ExchangeRequest::Compare => ExchangeResponse::Compared,
            ExchangeRequest::Page { members, .. } if !is_plausible_page(&members) => {
                return self.counters.record_drop(DropReason::Malformed);
            }
            ExchangeRequest::Page { from, members, more: _ } => {
                let suspicions = self.suspect_tombstoned(&members);
                for update in members {
                    self.apply_update(update, Urgency::Eager, effects);
                }
                let (mut members, mut more) = self.page(from);
                members.extend(suspicions);
                // The peer continues after the last disk id of the page.
                members.sort_by_key(|update| update.disk);
                let limit = PAGE_MEMBERS_MAX.get();
                more |= members.len() > limit;
                members.truncate(limit);
                ExchangeResponse::Page { members, more }
            }
        };
        self.apply_header(&message.header, effects);
        let response = self.envelope.encode(&ExchangeMessage { header: self.header(), body });
        effects.push(GossipEffect::Answer { id, answer: response });
    }

    /// Handles the response to an exchange; `None` means that the exchange failed.
    pub(super) fn on_exchange_response(
        &mut self,
        exchange: ExchangeId,
        response: Option<Bytes>,
        effects: &mut Vec<GossipEffect>,
    ) {
        let Some(open) = self.exchanges.open.remove(&exchange) else {
            return self.counters.record_drop(DropReason::Late);
        };
        let Some(response) = response else {
            self.counters.exchanges_failed += 1;
            return;
        };
        let message: ExchangeMessage<ExchangeResponse> =
            match self.envelope.decode(&response, EXCHANGE_BYTES_MAX) {
                Ok(message) => message,
                Err(reason) => return self.counters.record_drop(reason),
            };
        if !self.admit(&message.header) {
            return;
        }
        match (open.purpose, message.body) {
            (Purpose::Probe { number }, ExchangeResponse::Compared) => {
                self.on_stream_ack(number);
            }
            (Purpose::Compare, ExchangeResponse::Compared) => {
                if message.header.view != self.table.view_hash() {
                    self.pull(open.to, DiskId(0), effects);
                }
            }
            (Purpose::Pull { from, to }, ExchangeResponse::Page { members, more }) => {
                if !is_plausible_page(&members) {
                    return self.counters.record_drop(DropReason::Malformed);
                }
                let last = if more { members.last().map(|update| update.disk) } else { None };
                for update in members {
                    self.apply_update(update, Urgency::Lazy, effects);
                }
                // Continue after the lower of the two page ends, so that neither side skips
                // members.
                let covered = [to, last].into_iter().flatten().min();
                if let Some(DiskId(covered)) = covered.filter(|covered| *covered >= from)
                    && let Some(next) = covered.checked_add(1)
                {
                    self.pull(open.to, DiskId(next), effects);
                }
            }
            (Purpose::Probe { .. } | Purpose::Compare, ExchangeResponse::Page { .. })
            | (Purpose::Pull { .. }, ExchangeResponse::Compared) => {
                self.counters.record_drop(DropReason::Malformed)
            }
        }
        self.apply_header(&message.header, effects);
    }

    /// Expires pending exchanges, and starts the view comparisons and reconnects that are due.
    pub(super) fn run_exchange_timers(&mut self, effects: &mut Vec<GossipEffect>) {
        let now = self.now.since_start;
        while let Some(first) = self.exchanges.open.first_entry()
            && first.get().deadline <= now
        {
            first.remove();
            self.counters.exchanges_failed += 1;
        }
        if self.exchanges.compare_at <= now {
            self.exchanges.compare_at = now + self.jittered(self.thresholds.exchange_interval);
            if let Some(peer) = self.sample_peers(1).first().and_then(|disk| self.table.get(*disk))
            {
                self.start_exchange(
                    peer.about.address,
                    Purpose::Compare,
                    ExchangeRequest::Compare,
                    effects,
                );
            }
        }
        if self.exchanges.reconnect_at <= now {
            self.reconnect(effects);
        }
    }

    fn reconnect(&mut self, effects: &mut Vec<GossipEffect>) {
        let now = self.now.since_start;
        if self.exchanges.lost.is_none() {
            self.exchanges.lost = Some(self.lost_addresses());
        }
        let lost = self.exchanges.lost.as_ref().map_or(0, Vec::len);
        let alone = self.table.peers().is_empty();
        let interval =
            if alone { ISOLATED_RETRY_INTERVAL } else { self.thresholds.reconnect_interval };
        self.exchanges.reconnect_at = now + self.jittered(interval);
        for _ in 0..lost.min(if alone { SEEDS_AT_ONCE } else { 1 }) {
            let chosen = self.rng.below(lost);
            let Some(address) = self.exchanges.lost.as_ref().map(|all| all[chosen]) else { return };
            match alone {
                true => self.pull(address, DiskId(0), effects),
                false => self.start_exchange(
                    address,
                    Purpose::Compare,
                    ExchangeRequest::Compare,
                    effects,
                ),
            }
        }
    }

    /// Returns the addresses of failed members, and of contacts that are not live members.
    fn lost_addresses(&self) -> Vec<SocketAddr> {
        let live = self.table.all().filter(|member| member.state().is_live());
        let reached: BTreeSet<SocketAddr> = live.map(|member| member.about.address).collect();
        let failed = self.table.failed().map(|member| member.about.address);
        let candidates = failed.chain(self.exchanges.contacts.iter().copied());
        let all: BTreeSet<SocketAddr> =
            candidates.filter(|address| !reached.contains(address)).collect();
        all.into_iter().collect()
    }

    /// Compares the view hash in an ack with this node's, and pulls the peer's view if the mismatch
    /// persists.
    pub(super) fn compare_views(
        &mut self,
        from: SocketAddr,
        header: &Header,
        out: &mut Vec<GossipEffect>,
    ) {
        if header.view == self.table.view_hash() {
            return;
        }
        let now = self.now.since_start;
        let after = self.thresholds.repair_after;
        match self.exchanges.differs_since {
            Some(since) if now.since(since) > after * MISMATCH_EXPIRY_FACTOR => {
                self.exchanges.differs_since = Some(now);
            }
            Some(since) if now.since(since) >= after => {
                self.exchanges.differs_since = None;
                self.pull(from, DiskId(0), out);
            }
            Some(_) => {}
            None => self.exchanges.differs_since = Some(now),
        }
    }

    /// Returns 75 to 125 % of `interval`, so that nodes that start together spread out.
    fn jittered(&mut self, interval: Duration) -> Duration {
        interval * (750 + self.rng.below(500) as u32) / 1_000
    }
}
