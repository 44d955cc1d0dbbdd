//! Acks, nacks, releases and extensions, also with tokens that are late, old or foreign.

use anyhow::Result;
use serde_json::{Value, json};

use crate::worlds::cluster::http_api::client::{COMMIT_MS, Client, STEP_MS};
use crate::worlds::cluster::http_api::expectation::compare;
use crate::worlds::cluster::http_api::model::{Delivery, Settlement};
use crate::worlds::cluster::http_api::request::Request;
use crate::worlds::cluster::http_api::times::{DAY, sleep, span};

const RELEASE: &str = "POST /subscriptions/{id}/release";
/// The length to which the error of a nack is cut.
const ERROR_BYTES_MAX: usize = 1_024;

impl Client {
    pub(super) async fn settle_tokens(&mut self) -> Result<()> {
        // Mostly choose a consumer that has leases.
        let mut pulls = self.possible_pulls();
        if self.rng.percent(85) {
            pulls.retain(|pull| !self.leases_of(pull.sender()).is_empty());
        }
        let Some(pull) = self.choose(pulls) else { return Ok(()) };
        let sender = pull.sender();
        let (request, settlement) = self.draw_settlement(sender);
        let mut deliveries = self.leases_of(sender);
        let percent = self.rng.pick(&[30, 70, 100]);
        deliveries.retain(|_| self.rng.percent(percent));
        if matches!(settlement, Settlement::Extend { .. }) {
            // The order of deadlines that are close together is open, and matters within a key.
            let chosen = std::mem::replace(&mut deliveries, self.leases_of(sender));
            deliveries.retain(|one| {
                let alike = self.model.in_order_with(&one.consumer, &one.place, one.offset);
                chosen.iter().any(|it| it.place == one.place && alike.contains(&it.offset))
            });
        }
        for _ in 0..self.rng.pick(&[0, 0, 1, 3]) {
            let Some(old) = self.choose(self.model.deliveries.clone()) else { break };
            let is_own = old.member.as_deref().unwrap_or(&old.consumer) == sender;
            let is_open = self.model.is_late_ack_open(&old) || is_own && self.model.is_leased(&old);
            if !is_open && deliveries.iter().all(|one| one.token != old.token) {
                deliveries.push(old);
            }
        }
        if matches!(settlement, Settlement::Nack { is_rejected: true, .. }) {
            deliveries.retain(|one| !self.model.is_draining(one));
        }
        if self.rng.percent(30) {
            deliveries.reverse();
        }
        self.send_tokens(request, sender, &deliveries, settlement).await
    }

    /// Releases every lease.
    pub(super) async fn release_all(&mut self) -> Result<()> {
        for pull in self.possible_pulls() {
            self.await_gap(STEP_MS).await?;
            let deliveries = self.leases_of(pull.sender());
            if !deliveries.is_empty() {
                let request = Request::new(RELEASE, &[pull.sender()]);
                self.send_tokens(request, pull.sender(), &deliveries, Settlement::Release).await?;
            }
        }
        self.model.hand_over();
        Ok(())
    }

    /// Releases the last attempts in partitions that drain. A change of the owner interrupts a dead
    /// letter, which then waits for a pull of the new owner. The model does not know when that
    /// reads it, so the client causes no dead letter during a drain.
    pub(crate) async fn release_last_attempts(&mut self) -> Result<()> {
        for pull in self.possible_pulls() {
            let mut deliveries = self.leases_of(pull.sender());
            deliveries.retain(|it| self.model.is_draining(it) && self.model.is_last_attempt(it));
            if !deliveries.is_empty() {
                let request = Request::new(RELEASE, &[pull.sender()]);
                self.send_tokens(request, pull.sender(), &deliveries, Settlement::Release).await?;
                self.model.hand_over();
                sleep(COMMIT_MS).await;
            }
        }
        Ok(())
    }

    pub(super) async fn send_tokens(
        &mut self,
        mut request: Request,
        sender: &str,
        deliveries: &[Delivery],
        settlement: Settlement,
    ) -> Result<()> {
        request.field("tokens", Value::from_iter(deliveries.iter().map(|one| one.token.clone())));
        let error = request.fields["error"].as_str();
        let error = error.map(|error| error.chars().take(ERROR_BYTES_MAX).collect::<String>());
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        for one in deliveries.iter().filter(|_| error.is_some()) {
            if self.model.is_leased(one) && one.member.as_deref().unwrap_or(&one.consumer) == sender
            {
                self.model
                    .pending_mut(&one.consumer, &one.place, one.offset)
                    .error
                    .clone_from(&error);
            }
        }
        let mut expired = Vec::new();
        for delivery in deliveries {
            if !self.model.settle(sender, delivery, settlement, answer.window) {
                self.model.count("expired tokens");
                expired.push(&delivery.token);
            }
        }
        let acked = deliveries.len() - expired.len();
        compare(&json!({ "acked": acked, "expired": expired }), &answer.json)
    }

    fn leases_of(&self, sender: &str) -> Vec<Delivery> {
        let is_own = |one: &&Delivery| one.member.as_deref().unwrap_or(&one.consumer) == sender;
        let own = self.model.deliveries.iter().filter(is_own);
        own.filter(|one| self.model.is_leased(one)).cloned().collect()
    }

    fn draw_settlement(&mut self, sender: &str) -> (Request, Settlement) {
        match self.rng.range(0, 9) {
            0..=3 => (Request::new("POST /subscriptions/{id}/ack", &[sender]), Settlement::Ack),
            4 => (Request::new(RELEASE, &[sender]), Settlement::Release),
            5 => {
                let mut request = Request::new("POST /subscriptions/{id}/extend", &[sender]);
                let by = self.draw_span(&mut request, "by", &[1_000, 3_000, 7 * DAY]);
                (request, Settlement::Extend { by })
            }
            _ => {
                let mut request = Request::new("POST /subscriptions/{id}/nack", &[sender]);
                let delay = self.draw_span(&mut request, "delay", &[0, 1_000, 1_000, 7 * DAY]);
                let dead_letter = self.draw_option(&[true, true, false]);
                dead_letter.into_iter().for_each(|value| request.field("dead_letter", value));
                if self.rng.percent(50) {
                    let length = self.rng.pick(&[1, 1, 1, ERROR_BYTES_MAX + 1]);
                    request.field("error", format!("{:e<length$}", self.model.next_serial()));
                }
                (request, Settlement::Nack { delay, is_rejected: dead_letter == Some(true) })
            }
        }
    }

    fn draw_span(&mut self, request: &mut Request, name: &str, spans: &[u64]) -> Option<u64> {
        let faulty = self.wants_fault().then_some(7 * DAY + 1_000);
        let millis = faulty.or(self.rng.percent(50).then(|| self.rng.pick(spans)))?;
        request.field(name, span(&mut self.rng, millis));
        request.refuse_if(faulty.is_some(), 422);
        Some(millis)
    }
}
