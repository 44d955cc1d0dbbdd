//! Publishers with persistent sessions. After a reconnect they resend, in order, all that was not
//! acknowledged.

use std::num::NonZeroU16;
use std::time::Duration;

use rmqtt_codec::types::QoS;

use super::client::{Client, Link};
use super::connection::{Ack, Incoming, Message, Outgoing};
use super::{DATA, STATE};
use crate::invariants::memory::{Work, check_accepted};
use crate::time::elapsed;

/// Most unacknowledged messages of a publisher.
const IN_FLIGHT_MAX: u64 = 5;
/// Percentage of messages that are retained, and of those that delete the value.
const RETAINED_PERCENT: u64 = 30;
const DELETIONS_PERCENT: u64 = 25;

/// A message whose exchange has not finished.
struct InFlight {
    id: NonZeroU16,
    message: Message,
    /// The number of the message in its history.
    number: usize,
    sent: Duration,
    is_resent: bool,
    /// Whether the PUBREC has arrived.
    is_received: bool,
}

impl Client {
    /// Publishes until the workload stops and every message has been acknowledged.
    pub(super) async fn run_publisher(mut self) {
        let options = self.options(true);
        let mut window = Vec::new();
        loop {
            let mut link = self.resume(options).await;
            if self.publish_on(&mut link, &mut window).await.is_some() {
                _ = link.send(Outgoing::LEAVE).await;
                return;
            }
            self.abandon(link);
        }
    }

    async fn publish_on(&mut self, link: &mut Link, window: &mut Vec<InFlight>) -> Option<()> {
        for flight in window.iter_mut() {
            flight.is_resent = true;
            self.shared.count("resent packets", 1);
            link.send(flight.packet()).await?;
        }
        loop {
            if window.is_empty() {
                if !self.next_round().await {
                    return Some(());
                }
                for _ in 0..self.rng.range(1, IN_FLIGHT_MAX) {
                    self.publish_next(link, window).await?;
                }
            }
            let Incoming::Ack { kind, id, is_success } = link.response().await? else { continue };
            if self.loses_connection() {
                return None;
            }
            let at = window.iter().position(|flight| flight.id == id && flight.awaits() == kind);
            let at = at.unwrap_or_else(|| {
                panic!("{} did not await this ack of packet {id}: {kind:?}", self.id)
            });
            if kind != Ack::Complete {
                self.on_answered(link, &window[at], is_success);
            }
            if kind == Ack::Received && is_success {
                window[at].is_received = true;
                link.send(window[at].packet()).await?;
                continue;
            }
            window.remove(at);
            // The next message reuses the packet id at once.
            if self.rng.percent(20) && !self.shared.is_stopped() {
                self.publish_next(link, window).await?;
            }
        }
    }

    async fn publish_next(&mut self, link: &mut Link, window: &mut Vec<InFlight>) -> Option<()> {
        let is_free = |id: &NonZeroU16| window.iter().all(|flight| flight.id != *id);
        let id = (1..).filter_map(NonZeroU16::new).find(is_free).expect("a packet id is free");
        let qos = self.rng.pick(&[QoS::AtLeastOnce, QoS::ExactlyOnce]);
        let retain = self.rng.percent(RETAINED_PERCENT);
        let sent = elapsed();
        let is_deletion = retain && self.rng.percent(DELETIONS_PERCENT);
        let topic = format!("{}{}/{}", if retain { STATE } else { DATA }, self.id, qos as u8);
        let number = match retain {
            true => self.shared.state().retained.add_write(&topic, qos, is_deletion),
            false => self.shared.state().deliveries.add_message(&topic, qos, sent),
        };
        let message =
            Message { retain, ..Message::new(topic, qos, (!is_deletion).then_some(number)) };
        let flight = InFlight { id, message, number, sent, is_resent: false, is_received: false };
        let packet = flight.packet();
        window.push(flight);
        link.send(packet).await
    }

    fn on_answered(&self, link: &Link, flight: &InFlight, is_success: bool) {
        let InFlight { number, is_resent, ref message, .. } = *flight;
        // A message that is sent again may be stored already.
        if is_success && !is_resent {
            let pressure =
                self.shared.endpoints.all()[link.machine].memory.steady_since(flight.sent);
            let request = format!("a publish of {} to {}", self.id, message.topic);
            check_accepted(&request, Work::Publish, pressure, &self.shared.findings);
        }
        if is_success {
            self.shared.observer.claims(|claims| {
                claims.check_mqtt_message(&message.topic, &message.payload(), flight.sent);
            });
        }
        if !message.retain {
            self.shared.state().deliveries.on_answered(number, is_success);
        } else if is_success {
            self.shared.state().retained.on_accepted(number, is_resent, elapsed());
        }
        if is_success && message.qos == QoS::ExactlyOnce {
            link.on_acted(flight.sent);
            self.shared.count("QoS 2 messages", 1);
        } else if is_success {
            self.shared.count("QoS 1 messages", 1);
        }
    }
}

impl InFlight {
    /// Returns the packet that continues the exchange.
    fn packet(&self) -> Outgoing {
        let id = self.id;
        let is_duplicate = self.is_resent;
        match self.is_received {
            true => Outgoing::Ack(Ack::Release, id),
            false => Outgoing::Publish(Message { is_duplicate, ..self.message.clone() }, id),
        }
    }

    fn awaits(&self) -> Ack {
        match self.message.qos {
            QoS::ExactlyOnce if self.is_received => Ack::Complete,
            QoS::ExactlyOnce => Ack::Received,
            QoS::AtLeastOnce | QoS::AtMostOnce => Ack::Accepted,
        }
    }
}
