//! Visitors: clients that connect once, with a will, a keep-alive and a short session expiry. They
//! leave in one of several ways, and return once or never.

use std::num::NonZeroU16;
use std::time::Duration;

use rmqtt_codec::types::QoS;
use tokio::time::{sleep, timeout};

use super::super::client::{Client, Link, RESPONSE_TIMEOUT};
use super::super::connection::{Incoming, Outgoing, SessionOptions};
use super::super::subscriber::{DATA_FILTER, SHARED_FILTER};
use crate::invariants::mqtt::{Absence, ConnectionIndex, Window};
use crate::time::elapsed;

/// The choices for the session expiry and for the delay of the will, in seconds.
const EXPIRIES: [u32; 4] = [0, 1, 3, 3];
const WILL_DELAYS: [u32; 3] = [0, 1, 2];
/// The longest absence of a visitor that returns. It outlasts every session.
const ABSENCE_MS_MAX: u64 = 5_000;
/// The time in which a node closes the connection of a client that has been silent for too long.
const CLOSE_LIMIT: Duration = Duration::from_secs(2);
/// The time in which a steady cluster notices and stores the end of a connection.
const NOTICE_LIMIT: Duration = Duration::from_secs(2);
/// The time in which a steady cluster delivers a will that is due.
const WILL_LIMIT: Duration = Duration::from_secs(3);
/// The addition to both limits on poor links, which stay poor after healing. Each of the writes
/// and calls on the way may wait for a retransmission, or up to a second for a late packet.
const POOR_LINK_DELAY: Duration = Duration::from_secs(2);
/// The reason code of a DISCONNECT for a silent client.
const KEEP_ALIVE_TIMEOUT: u8 = 0x8D;

/// The connection of a visitor, and what the visitor knows about it.
struct Visit {
    link: Link,
    /// Whether the cluster was steady from the start.
    is_steady: bool,
    /// The time that the links may add to a limit.
    link_delay: Duration,
    /// The sending of the latest packet that the node has answered.
    heard: Duration,
    /// The sending of the latest packet that the session has served.
    served: Duration,
}

/// The end of a visit.
struct Departure {
    ended: Window,
    expiry: Window,
    /// Whether the will outlives the connection, if that is known.
    keeps_will: Option<bool>,
}

impl Client {
    /// Starts visitors until the workload stops.
    pub(super) async fn admit_visitors(mut self) {
        while self.next_round().await && self.next_round().await {
            let visitor = self.shared.new_client("visitor");
            self.shared.state().fleet.visitors.insert(visitor.id.clone());
            self.shared.spawn_counted(visitor, Client::run_visitor);
        }
    }

    /// Makes one attempt to connect, because a failed one may take the session over at any time.
    async fn run_visitor(mut self) -> Option<()> {
        let is_v5 = self.rng.percent(80);
        let options = SessionOptions {
            expiry_secs: self.rng.pick(&EXPIRIES) * u32::from(is_v5),
            will_delay: Some(self.rng.pick(&WILL_DELAYS) * u32::from(is_v5)),
            keep_alive_secs: self.rng.pick(&[1, 1, 2]),
            receive_max: NonZeroU16::new(2),
            ..SessionOptions::new(is_v5, false)
        };
        let is_steady = self.shared.is_steady();
        let is_watched = self.shared.is_set_up();
        let link = self.try_connect(options).await?;
        let index = link.index;
        let heard = link.opened;
        let link_delay = if self.shared.has_poor_links { POOR_LINK_DELAY } else { Duration::ZERO };
        let mut visit = Visit { link, is_steady, link_delay, heard, served: heard };
        let departure = match self.stay(&mut visit).await {
            Some(()) => self.depart(&mut visit).await,
            None => visit.broken(visit.served),
        };
        self.check_keep_alive(&visit);
        drop(visit);
        let absence = Absence {
            ended: departure.ended,
            expiry: departure.expiry,
            will_delay: seconds(options.will_delay.unwrap_or_default()),
            clock_error: self.shared.clock_error.within(Duration::from_millis(ABSENCE_MS_MAX)),
        };
        self.expect_will(index, absence.will_due().extended(WILL_LIMIT + link_delay));
        if departure.keeps_will == Some(false) {
            self.shared.state().connections.on_disconnected(index, &self.shared.findings);
        }
        let may_have_resumed = self.stay_away(index, absence).await;
        let may_cancel_will = may_have_resumed && !absence.will_delay.is_zero();
        if is_watched && departure.keeps_will == Some(true) && !may_cancel_will {
            self.shared.state().connections.on_failed(index);
        }
        Some(())
    }

    /// Subscribes, pings and stalls, but acknowledges no message. Returns `None` if the connection
    /// is lost.
    async fn stay(&mut self, visit: &mut Visit) -> Option<()> {
        let has_workers = self.shared.plan.fleet.as_ref().is_some_and(|plan| plan.workers > 0);
        let silence_ms = visit.silence_max().as_millis() as u64;
        for _ in 0..self.rng.range(0, 3) {
            // After a long stall, the request comes from a zombie.
            let pause_ms = if self.rng.percent(15) { silence_ms * 3 / 2 } else { silence_ms / 2 };
            sleep(Duration::from_millis(self.rng.range(1, pause_ms))).await;
            let filter =
                if has_workers && self.rng.percent(30) { SHARED_FILTER } else { DATA_FILTER };
            let request = match self.rng.percent(50) {
                true => Outgoing::Subscribe(vec![filter], QoS::AtLeastOnce, NonZeroU16::MIN),
                false => Outgoing::Ping,
            };
            let sent = elapsed();
            visit.link.send(request).await?;
            let response = timeout(RESPONSE_TIMEOUT, visit.next_response()).await.ok().flatten()?;
            visit.heard = sent;
            if let Incoming::SubAck { is_granted: true, .. } = response {
                visit.served = sent;
                visit.link.on_acted(sent);
            }
            // After a slow response, the next packet might come too late for the keep-alive.
            if elapsed() - sent >= visit.silence_max() / 2 {
                return None;
            }
        }
        Some(())
    }

    async fn depart(&mut self, visit: &mut Visit) -> Departure {
        match self.rng.range(0, 9) {
            0..2 => visit.broken(elapsed()),
            2..5 => self.fall_silent(visit).await,
            5 => self.be_deleted(visit).await,
            _ => self.disconnect(visit).await,
        }
    }

    /// Sends nothing more, and leaves the connection open.
    async fn fall_silent(&mut self, visit: &mut Visit) -> Departure {
        let limit = visit.silence_max() + CLOSE_LIMIT;
        if timeout(limit, visit.closed()).await.is_err() && visit.is_steady {
            let detail = format!("{} was silent for {limit:?}, and is still connected", self.id);
            self.shared.findings.violated("KeepAliveHolds", detail);
        }
        visit.broken(visit.heard + visit.silence_max())
    }

    /// Has an operator delete the session, which publishes the will at once.
    async fn be_deleted(&mut self, visit: &mut Visit) -> Departure {
        let path = format!("/mqtt/sessions/{}", self.id);
        let is_deleted = self.http("DELETE", &path).await.ok().is_some();
        let departure = visit.broken(visit.served);
        let longest = if is_deleted { Duration::ZERO } else { departure.expiry.latest };
        Departure { expiry: Window::between(Duration::ZERO, longest), ..departure }
    }

    /// Sends a DISCONNECT, which may change the expiry or ask for the will.
    async fn disconnect(&mut self, visit: &mut Visit) -> Departure {
        let options = visit.link.options;
        let keeps_will = options.is_v5 && self.rng.percent(40);
        let changes_expiry = options.is_persistent() && self.rng.percent(75);
        let expiry_secs = changes_expiry.then(|| self.rng.pick(&EXPIRIES));
        let sent = elapsed();
        let expiry = seconds(expiry_secs.unwrap_or(options.expiry_secs));
        _ = visit.link.send(Outgoing::Disconnect { expiry_secs, keeps_will }).await;
        // A node closes the connection once it has stored the DISCONNECT, or has given up.
        if timeout(RESPONSE_TIMEOUT, visit.closed()).await.is_ok() && visit.is_steady {
            let ended = Window::between(sent, elapsed());
            let expiry = Window::between(expiry, expiry);
            return Departure { ended, expiry, keeps_will: Some(keeps_will) };
        }
        Departure {
            expiry: Window::between(expiry, seconds(options.expiry_secs)),
            keeps_will: keeps_will.then_some(true),
            ..visit.broken(sent)
        }
    }

    /// Checks that the node did not end the connection for a silence that was too short.
    fn check_keep_alive(&self, visit: &Visit) {
        if visit.link.closed_with != Some(KEEP_ALIVE_TIMEOUT) {
            return;
        }
        self.shared.count("keep-alive timeouts", 1);
        let silence = elapsed() - visit.heard;
        if silence < visit.silence_max() {
            let detail = format!("{} was disconnected after a silence of {silence:?}", self.id);
            self.shared.findings.violated("KeepAliveHolds", detail);
        }
    }

    /// Stays away for ever, or returns once and ends the session. Returns whether the session may
    /// have been resumed.
    async fn stay_away(&mut self, index: ConnectionIndex, absence: Absence) -> bool {
        if self.rng.percent(40) {
            self.shared.count("sessions left for ever", 1);
            return false;
        }
        sleep(Duration::from_millis(self.rng.log_range(200, ABSENCE_MS_MAX))).await;
        let options = SessionOptions { is_clean_start: false, ..SessionOptions::new(true, false) };
        let Some(link) = self.try_connect(options).await else { return true };
        let returned = Window::between(link.opened, elapsed());
        absence.on_returned(&self.id, returned, link.is_resumed, &self.shared.findings);
        if returned.latest < absence.will_due().earliest {
            self.expect_will(index, Window::NEVER);
        }
        let event =
            if link.is_resumed { "returns before the expiry" } else { "returns after the expiry" };
        self.shared.count(event, 1);
        link.is_resumed
    }

    fn expect_will(&self, index: ConnectionIndex, window: Window) {
        self.shared.state().connections.expect_will(index, window, &self.shared.findings);
    }
}

impl Visit {
    /// The silence after which a node ends the connection: one and a half times the keep-alive.
    fn silence_max(&self) -> Duration {
        seconds(self.link.options.keep_alive_secs.into()) * 3 / 2
    }

    /// Waits for the next packet that is not a message.
    async fn next_response(&mut self) -> Option<Incoming> {
        loop {
            match self.link.receive().await? {
                Incoming::Publish(..) => {}
                response => return Some(response),
            }
        }
    }

    async fn closed(&mut self) {
        while self.link.receive().await.is_some() {}
    }

    /// Describes a connection that the visitor drops now, and that a steady cluster has kept until
    /// `kept`. During faults, the session may lose it at any time after its last request.
    fn broken(&self, kept: Duration) -> Departure {
        let ended = match self.is_steady {
            true => Window { earliest: kept, latest: elapsed() + NOTICE_LIMIT + self.link_delay },
            false => Window::starting(self.served),
        };
        let expiry = seconds(self.link.options.expiry_secs);
        Departure { ended, expiry: Window::between(expiry, expiry), keeps_will: Some(true) }
    }
}

fn seconds(secs: u32) -> Duration {
    Duration::from_secs(secs.into())
}
