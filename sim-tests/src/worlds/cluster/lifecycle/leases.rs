//! LeaseKeepsTime: a consumer stalls, extends its lease or gives it back, while a rival pulls. The
//! rival gets the message neither before the lease ends nor long after.

use std::time::Duration;

use sprawl_core::broker::request::{AckToken, PrefetchOptions, Request, Settlement, StreamId};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::ids::Offset;

use super::client::{Client, Leaders, PULL_WAIT, Timer, pull_request};
use super::positions::delivery;
use super::topics::Topic;
use crate::invariants::wording;
use crate::time::elapsed;

/// A lease, as its holder knows it.
struct Lease {
    token: AckToken,
    /// The timer that ends it; `None` after a settlement that may or may not have changed it.
    timer: Option<Timer>,
    /// Leases are not durable, so the timer holds only under these leaders.
    leaders: Leaders,
}

impl Client {
    /// Leases a few messages, one at a time, and ends each lease in a random way.
    pub(super) async fn hold_leases(&mut self, topic: &mut Topic) {
        let ack_wait = Duration::from_millis(self.rng.pick(&[400, 1_000, 3_000]));
        if self.rng.percent(50) {
            self.subscribe(topic, StartFrom::Earliest, delivery(ack_wait)).await;
        } else {
            self.subscribe(topic, StartFrom::Earliest, delivery(ack_wait * 5)).await;
            let id = self.subscription();
            let patch = delivery(ack_wait);
            self.change(ControlRequest::UpdateSubscription { id, patch }).await;
            // The partition's leader may learn of the change later than the node that made it.
            tokio::time::sleep(PULL_WAIT).await;
        }
        for _ in 0..3 {
            let offset = self.publish(topic).await.offset;
            let streams = self.rng.percent(40);
            let stream_number = self.rng.range(1, 1 << 60);
            let stream = if streams { StreamId::new(stream_number) } else { None };
            let mut lease = self.lease(topic, offset, stream, ack_wait).await;
            self.change_lease(&mut lease, stream, ack_wait).await;
            let rival = self.take_over(&lease).await;
            self.return_as_zombie(&lease, rival).await;
            let subscription = self.subscription();
            while self.settle(&subscription, rival, Settlement::Ack).await.is_none() {
                self.wait_for("an acknowledgement", &rival).await;
            }
        }
        self.unsubscribe().await;
    }

    /// Pulls until the message at `offset` arrives.
    async fn lease(
        &mut self,
        topic: &Topic,
        offset: Offset,
        stream: Option<StreamId>,
        ack_wait: Duration,
    ) -> Lease {
        loop {
            let request = match stream {
                None => pull_request(&self.subscription(), 1),
                Some(stream) => Request::Pull {
                    subscription: self.subscription(),
                    count_max: 1,
                    wait: PULL_WAIT,
                    received: Vec::new(),
                    prefetch: Some(PrefetchOptions::of_stream(stream)),
                },
            };
            let sent = elapsed();
            let leaders = self.leaders(&topic.name);
            if let Some(token) = self.pull_offset(request, offset).await {
                return Lease { token, timer: Some(Timer::started(sent, ack_wait)), leaders };
            }
        }
    }

    /// Pulls once, and acknowledges any other message, which a new leader may deliver again.
    async fn pull_offset(&mut self, request: Request, offset: Offset) -> Option<AckToken> {
        let token = self.pull(request).await.pop()?.token;
        if token.offset != offset {
            self.settle(&self.subscription(), token, Settlement::Ack).await;
        }
        Some(token).filter(|token| token.offset == offset)
    }

    /// Leaves the lease to expire, or changes its end with one settlement.
    async fn change_lease(
        &mut self,
        lease: &mut Lease,
        stream: Option<StreamId>,
        ack_wait: Duration,
    ) {
        let subscription = self.subscription();
        let longer = ack_wait + Duration::from_secs(1);
        if let Some(stream) = stream {
            let held = self.settle(&subscription, lease.token, Settlement::Probe(stream)).await;
            if held == Some(false) && self.is_calm && self.is_held(lease) {
                let detail = format!(
                    "a probe missed the running lease of {}",
                    wording::delivery(lease.token)
                );
                self.violated("LeaseKeepsTime", &detail);
            }
        }
        self.pause(ack_wait.as_millis() as u64 / 4).await;
        let (settlement, left, event) = match (self.rng.range(0, 4), stream) {
            (0, _) => return self.shared.count("leases expired"),
            (1, _) => (Settlement::Extend { by: None }, ack_wait, "leases extended"),
            (2, _) => (Settlement::Extend { by: Some(longer) }, longer, "leases extended"),
            (_, Some(stream)) => {
                (Settlement::Disconnect(stream), Duration::ZERO, "leases given back")
            }
            (_, None) => (Settlement::Release, Duration::ZERO, "leases given back"),
        };
        let sent = elapsed();
        let is_accepted = self.settle(&subscription, lease.token, settlement).await;
        if is_accepted == Some(false) && self.is_calm && self.is_held(lease) {
            let detail = format!(
                "the lease of {} still runs, but this settlement was refused as expired: {}",
                wording::delivery(lease.token),
                wording::in_words(&settlement)
            );
            self.violated("LeaseKeepsTime", &detail);
        }
        lease.timer = (is_accepted == Some(true)).then(|| Timer::started(sent, left));
        if lease.timer.is_some() {
            self.shared.count(event);
        }
    }

    /// Whether the lease cannot have ended yet.
    fn is_held(&self, lease: &Lease) -> bool {
        lease.timer.is_some_and(Timer::is_running)
            && self.kept_leader(&lease.leaders, lease.token.partition)
    }

    /// Pulls as a rival until the leased message arrives, and returns its new token.
    async fn take_over(&mut self, lease: &Lease) -> AckToken {
        let Lease { token, timer, .. } = lease;
        loop {
            let taken = self.pull_offset(pull_request(&self.subscription(), 1), token.offset).await;
            let is_late = self.is_calm
                && timer.is_some_and(Timer::is_overdue)
                && self.kept_leader(&lease.leaders, token.partition);
            match taken {
                Some(taken) if self.is_held(lease) => {
                    let detail = format!(
                        "{} came again as {} during its lease of {}",
                        wording::delivery(lease.token),
                        wording::delivery(taken),
                        wording::optional(*timer, "unknown length")
                    );
                    self.violated("LeaseKeepsTime", &detail);
                    return taken;
                }
                Some(taken) => return taken,
                None if is_late => {
                    let detail = format!(
                        "{} was not redelivered after its lease of {}",
                        wording::delivery(lease.token),
                        wording::optional(*timer, "unknown length")
                    );
                    self.violated("LeaseKeepsTime", &detail);
                }
                None => {}
            }
        }
    }

    /// The first holder returns, and must not be able to change its rival's lease.
    async fn return_as_zombie(&mut self, lease: &Lease, rival: AckToken) {
        let reject = Settlement::Nack { delay: None, dead_letter: true };
        let settlement = self.rng.pick(&[Settlement::Extend { by: None }, reject]);
        // A message that was given back comes again with the same token.
        if rival.attempt_number() > lease.token.attempt_number()
            && self.settle(&self.subscription(), lease.token, settlement).await == Some(true)
            && self.kept_leader(&lease.leaders, rival.partition)
        {
            let detail = format!(
                "a settlement of {} was accepted after {}: {}",
                wording::delivery(lease.token),
                wording::delivery(rival),
                wording::in_words(&settlement)
            );
            self.violated("StaleAckIsRefused", &detail);
        }
    }
}
