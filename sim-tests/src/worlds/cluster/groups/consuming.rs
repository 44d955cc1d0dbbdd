//! Pulling and settling, by a group member or a plain subscriber.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::broker::request::{AckToken, Delivered, Request, Response, Settlement};
use sprawl_core::ids::{MemberId, SubscriptionId};

use super::client::{BACKOFF_MS, Client};
use super::membership::Session;
use super::{Consumer, ORDERED, SEEKING};
use crate::invariants::groups::{Exchange, GroupHistory, Position, Pull};
use crate::invariants::wording;
use crate::time::elapsed;
use crate::worlds::cluster::groups_plan::MemberPlan;

/// Longest time that a pull waits for a message.
const WAIT_MS_MAX: u64 = 600;
/// Size of a pull while the workload drains.
const CATCH_UP: u64 = 500;
/// The retry delay of a nack that sets one.
const NACK_DELAY: Duration = Duration::from_millis(400);

/// A consumer with the messages that it has received and not settled.
pub(super) struct Puller {
    client: Client,
    consumer: Consumer,
    plan: MemberPlan,
    member: Option<(MemberId, Session)>,
    held: Vec<Delivered>,
    /// The first of the pulls that returned `held`.
    first_pull: Exchange,
    /// The tokens of the last successful acknowledgement. A zombie repeats it.
    last_acked: Vec<AckToken>,
}

fn position(token: &AckToken) -> Position {
    (token.partition, token.offset)
}

impl Puller {
    pub(super) fn new(
        client: Client,
        consumer: Consumer,
        plan: MemberPlan,
        member: Option<(MemberId, Session)>,
    ) -> Self {
        let (held, first_pull, last_acked) = Default::default();
        Self { client, consumer, plan, member, held, first_pull, last_acked }
    }

    fn id(&self) -> SubscriptionId {
        let id = self.consumer.id();
        self.member.as_ref().map_or(id.clone(), |(member, _)| id.member(*member))
    }

    /// Whether to misbehave now, which a consumer does only while the workload is active.
    fn misbehaves(&mut self, percent: u64) -> bool {
        self.client.is_active() && self.client.rng.chance(percent)
    }

    pub(super) async fn pull_and_process(&mut self) {
        for _ in 0..self.client.rng.range(1, self.plan.depth.max(1)) {
            self.pull().await;
        }
        if self.held.is_empty() {
            self.client.pause(BACKOFF_MS / 2).await;
            return;
        }
        if self.client.is_active() {
            self.client.pause(self.plan.work_ms / 2).await;
        }
        self.process().await;
    }

    /// Pulls once, continuing the pulls whose messages are held, and checks the response.
    pub(super) async fn pull(&mut self) {
        let count = if self.client.is_active() { self.plan.count_max.max(1) } else { CATCH_UP };
        let wait_ms = if self.held.is_empty() { WAIT_MS_MAX } else { WAIT_MS_MAX / 4 };
        let wait = Duration::from_millis(self.client.rng.range(0, wait_ms));
        let last: BTreeMap<_, _> =
            self.held.iter().map(|one| (one.token.partition, one.token)).collect();
        let request =
            Request::pull_after(self.id(), count as usize, wait, last.into_values().collect());
        let (Response::Pulled(batch), pull) = self.client.request(request).await else { return };
        if batch.is_empty() {
            return;
        }
        let tokens: Vec<_> = batch.iter().map(|one| one.token).collect();
        let event = if self.held.is_empty() { "deliveries" } else { "pipelined deliveries" };
        self.client.shared.count(event, batch.len());
        self.client.log(&format!("{} got {tokens:?} from {:?}", self.id(), pull.sent));
        self.check_pull(&batch, &pull);
        if !self.misbehaves(self.plan.loses_percent) {
            if self.held.is_empty() {
                self.first_pull = pull;
            }
            self.held.extend(batch);
        }
    }

    fn check_pull(&self, batch: &[Delivered], pull: &Exchange) {
        let Consumer { name, order, .. } = self.consumer;
        let shared = &self.client.shared;
        let GroupHistory { logs, keyed, consumers, fences, moves, .. } = &mut *shared.checks.lock();
        let history = consumers.entry(name).or_default();
        let findings = &shared.findings;
        for Delivered { token, record, .. } in batch {
            let committed = logs.messages(token.partition).get(token.offset.0 as usize);
            if committed.map(|one| one.message()) != Some(record.message()) {
                let detail = format!("{name} got {token}, which is not the committed message");
                findings.violated("CommittedIsImmutable", detail);
            }
            if self.consumer == SEEKING {
                moves.check(position(token), pull, findings);
            }
            let Some((member, session)) = &self.member else { continue };
            let fences = fences.entry(name).or_default();
            fences.on_delivery(*member, token, pull, findings);
            // Only then can nothing but this member's next request end the lease early.
            let is_undisturbed = self.consumer == ORDERED && !self.plan.is_static;
            if is_undisturbed && self.held.is_empty() && !history.was_delivered(position(token)) {
                let lease = Duration::from_millis(shared.plan.ack_wait_ms * 9 / 10);
                let until = (pull.sent + lease).min(session.lock().valid_until());
                fences.on_lease(*member, token.partition, pull, until);
            }
        }
        let positions =
            |all: &[Delivered]| Vec::from_iter(all.iter().map(|one| position(&one.token)));
        let continued = positions(&self.held);
        let pull = Pull { exchange: pull, continued: &continued, positions: &positions(batch) };
        history.on_pull(name, order, pull, keyed, findings);
    }

    /// Acks the held messages in order. After a nack, it leaves out the later ones of that key.
    async fn process(&mut self) {
        let mut acked = Vec::new();
        let mut nacked = Vec::new();
        let mut skipped = Vec::new();
        let mut blocked = BTreeSet::new();
        for one in std::mem::take(&mut self.held) {
            let key = one.record.key().ok().flatten().map(|one| one.key);
            if key.as_ref().is_some_and(|key| blocked.contains(key)) {
                skipped.push(one.token);
            } else if self.misbehaves(self.plan.nacks_percent) {
                blocked.extend(key);
                nacked.push(one.token);
            } else {
                acked.push(one.token);
            }
        }
        if self.consumer == SEEKING
            && let Some(last) = acked.last().copied()
            && self.misbehaves(20)
        {
            self.commit((last.partition, last.offset.next())).await;
        }
        if self.ack(&acked).await.is_some_and(|(expired, _)| expired.is_empty()) {
            self.last_acked = acked;
        }
        let delay = self.client.rng.percent(50).then_some(NACK_DELAY);
        let nack = Settlement::Nack { delay, dead_letter: false };
        let Some((expired, nack)) = self.settle(&nacked, nack).await else { return };
        self.client.shared.count("nacks", nacked.len() - expired.len());
        if self.consumer == ORDERED && delay.is_some() && expired.is_empty() {
            self.ack_revoked(&nacked, skipped, &nack).await;
        }
    }

    /// Acks the messages whose leases a nack has revoked, and checks that none is accepted.
    async fn ack_revoked(
        &mut self,
        nacked: &[AckToken],
        mut revoked: Vec<AckToken>,
        nack: &Exchange,
    ) {
        let is_first = |token: &AckToken| {
            let history = self.client.shared.checks.lock();
            history.consumers[self.consumer.name].last_ack(position(token)).is_none()
        };
        if !nacked.iter().chain(&revoked).all(is_first) {
            return;
        }
        let pull = self.first_pull.clone();
        revoked.retain(|one| nack.is_exact(one.partition));
        revoked.retain(|one| nack.leader(one.partition) == pull.leader(one.partition));
        let Some((expired, ack)) = self.ack(&revoked).await else { return };
        for token in revoked.iter().filter(|token| !expired.contains(token)) {
            let has_same_leader = ack.leader(token.partition) == nack.leader(token.partition);
            if has_same_leader && ack.answered < nack.sent + NACK_DELAY * 9 / 10 {
                let detail = format!(
                    "the ack of {} was accepted after a nack of {}",
                    wording::delivery(*token),
                    wording::list(nacked.iter().copied().map(wording::delivery))
                );
                self.client.shared.findings.violated("GroupKeyOrder", detail);
            }
        }
    }

    /// Acknowledges messages, and records the outcome of each.
    async fn ack(&mut self, tokens: &[AckToken]) -> Option<(Vec<AckToken>, Exchange)> {
        let name = self.consumer.name;
        let shared = self.client.shared.clone();
        let sent = elapsed();
        for token in tokens {
            shared
                .checks
                .lock()
                .consumers
                .entry(name)
                .or_default()
                .on_ack_sent(position(token), sent);
        }
        let (expired, ack) = self.settle(tokens, Settlement::Ack).await?;
        let GroupHistory { consumers, fences, .. } = &mut *shared.checks.lock();
        let history = consumers.entry(name).or_default();
        let fences = fences.entry(name).or_default();
        for token in tokens {
            if !expired.contains(token) {
                fences.on_ack_accepted(token, &ack, &shared.findings);
                history.on_ack_confirmed(position(token), &ack);
            } else if ack.is_exact(token.partition) {
                shared.count("stale acks refused", usize::from(fences.is_stale(token, &ack)));
                history.on_ack_rejected(position(token), sent);
            }
        }
        Some((expired, ack))
    }

    /// Settles messages. Returns the expired tokens, or `None` if the request failed.
    async fn settle(
        &mut self,
        tokens: &[AckToken],
        settlement: Settlement,
    ) -> Option<(Vec<AckToken>, Exchange)> {
        if tokens.is_empty() {
            return None;
        }
        if let Some((member, _)) = self.member {
            let mut history = self.client.shared.checks.lock();
            history.fences.entry(self.consumer.name).or_default().on_release(member);
        }
        let request =
            Request::Settle { subscription: self.id(), tokens: tokens.to_vec(), settlement };
        let (response, exchange) = self.client.request(request).await;
        self.client.log(&format!("{} {settlement:?} {tokens:?}: {response:?}", self.id()));
        let Response::Settled { expired, .. } = response else { return None };
        Some((expired, exchange))
    }

    /// Commits an offset under the member's id and its last known generation.
    async fn commit(&mut self, position: Position) {
        let Some((member, session)) = &self.member else { return };
        let generation = Some(session.lock().generation);
        let member = self.client.rng.percent(50).then_some(*member);
        self.client.commit(position, generation, member).await;
    }

    /// Goes on as a zombie: stalls until its partitions may have other owners, and then settles,
    /// commits and pulls as if nothing had happened.
    pub(super) async fn haunt(mut self) {
        self.client.shared.count("zombies", 1);
        for _ in 0..2 {
            if !self.client.pause(self.client.shared.plan.session_timeout_ms).await {
                return;
            }
            if self.consumer == SEEKING
                && let Some(first) = self.held.first()
            {
                self.commit(position(&first.token)).await;
            }
            self.ack(&self.last_acked.clone()).await;
            self.process().await;
            self.pull().await;
        }
    }
}
