//! Reads the packets of all clients, compares each with the model, and acknowledges deliveries.

use std::mem::discriminant;
use std::num::NonZeroU16;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::select_all;
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::{Packet, PublishAck, PublishAck2, PublishAckReason};
use tokio::time::{Instant, sleep, timeout};

use super::model::{Attempt, Delivery, InFlight, LAG, Progress, Source};
use super::subscribing::PLAIN_SHARE;
use super::wire::{Reply, size_of_publish};
use super::{Client, Link, describe_publish};

/// The time within which the broker must send what it owes.
pub(super) const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// The silence after which a step is over. A packet that comes later fails the next step.
const SILENCE: Duration = Duration::from_millis(120);

/// The acknowledgements that a client holds back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hold {
    Nothing,
    /// It sends PUBREC, but neither PUBACK nor PUBCOMP.
    Completions,
    Everything,
}

impl Client {
    /// Reads until the broker owes nothing, and stays silent.
    pub(super) async fn settle(&mut self) -> Result<()> {
        let began = Instant::now();
        loop {
            let missing = self.missing(began + LAG);
            let wait = if missing.is_some() { ANSWER_LIMIT } else { SILENCE };
            if !self.read_within(wait).await? {
                missing.map_or(Ok(()), |missing| Err(anyhow::anyhow!(missing)))?;
                break;
            }
        }
        for (client, link) in &self.links {
            let is_stalled = self.is_stalled(client);
            let session = self.model.sessions.get_mut(client).expect("the client has a session");
            self.stage.count_if(is_stalled && !session.owed.is_empty(), "MQTT full windows");
            // The broker has dropped what is left, unless that still waits for the window.
            for owed in &mut session.owed {
                let is_oversized = link.is_oversized(owed);
                owed.is_optional |= is_oversized;
                self.stage.count_if(is_oversized && !is_stalled, "MQTT oversized messages");
                let has_expired = owed.message.has_expired(began) && !is_stalled;
                self.stage.count_if(has_expired, "MQTT expired messages");
            }
            if !is_stalled {
                session.owed.clear();
            }
        }
        Ok(())
    }

    /// Reads until a time, before which the broker must not act on a timer.
    pub(super) async fn read_until(&mut self, time: Instant) -> Result<()> {
        while self.read_within(time.saturating_duration_since(Instant::now())).await? {}
        Ok(())
    }

    /// Draws what a client holds back from now on.
    pub(super) fn draw_hold(&mut self, client: &str, percent: u64) -> Hold {
        let session = &self.model.sessions[client];
        // The model could not tell which of two equal copies is in flight.
        match !session.subscriptions.contains_key(PLAIN_SHARE) && self.rng.percent(percent) {
            true => self.rng.pick(&[Hold::Completions, Hold::Everything, Hold::Everything]),
            false => Hold::Nothing,
        }
    }

    pub(super) async fn change_hold(&mut self, client: &'static str) -> Result<()> {
        self.catch_up(client).await?;
        self.link(client).hold = self.draw_hold(client, 70);
        Ok(())
    }

    /// Acknowledges all that is in flight and all that waits. The client then holds back again.
    pub(super) async fn catch_up(&mut self, client: &'static str) -> Result<()> {
        let hold = std::mem::replace(&mut self.link(client).hold, Hold::Nothing);
        if hold != Hold::Nothing {
            self.acknowledge(client).await?;
            self.settle().await?;
        }
        self.link(client).hold = hold;
        Ok(())
    }

    /// Whether a client's window is full, and stays so.
    fn is_stalled(&self, client: &str) -> bool {
        let link = &self.links[client];
        link.hold != Hold::Nothing && self.model.sessions[client].in_flight.len() >= link.window
    }

    /// Describes something that the broker must still send, if there is anything. Messages that
    /// expire before `time` do not count.
    fn missing(&self, time: Instant) -> Option<String> {
        for (client, link) in &self.links {
            if let Some(answer) = link.awaited.first() {
                return Some(format!("{client} does not get {answer:?}"));
            }
            if self.is_stalled(client) {
                continue;
            }
            let session = &self.model.sessions[client];
            if let Some(owed) = session.owed.iter().find(|owed| link.needs(owed, time)) {
                return Some(format!("{client} does not get {owed:?}"));
            }
            if let Some(it) = session.in_flight.iter().find(|it| it.progress == Progress::Received)
            {
                return Some(format!("{client} does not get PUBREL for {it:?}"));
            }
        }
        self.model.shares.iter().find_map(|(filter, backlog)| {
            let waiting = backlog.iter().find(|message| !message.may_have_expired(time))?;
            let is_member =
                |client: &str| self.model.sessions[client].subscriptions.contains_key(filter);
            let members = Vec::from_iter(self.links.iter().filter(|(client, _)| is_member(client)));
            // A member that is slow may have taken the message.
            let are_ready = members.iter().all(|(_, link)| link.hold == Hold::Nothing);
            (are_ready && !members.is_empty())
                .then(|| format!("no member of {filter} gets {waiting:?}"))
        })
    }

    /// Handles the next packet of any client. Returns `false` if none comes in time.
    async fn read_within(&mut self, wait: Duration) -> Result<bool> {
        if self.links.is_empty() {
            sleep(wait).await;
            return Ok(false);
        }
        let mut reads = Vec::new();
        for (client, link) in &mut self.links {
            reads.push(Box::pin(async move { (*client, link.connection.receive_packet().await) }));
        }
        let first = timeout(wait, select_all(reads)).await.ok().map(|(first, ..)| first);
        let Some((client, packet)) = first else { return Ok(false) };
        let packet = packet.with_context(|| format!("the connection of {client} is closed"))?;
        let shown = format!("{packet:?}");
        let handled = match Reply::of(packet) {
            Reply::Publish(publish) => {
                self.stage.log(|| format!("{client} gets {}", describe_publish(&publish)));
                self.on_publish(client, &publish).with_context(|| describe_publish(&publish))
            }
            other => {
                self.stage.log(|| format!("{client} gets {shown}"));
                self.on_reply(client, other).context(shown)
            }
        };
        handled.with_context(|| format!("{client} gets"))?;
        self.acknowledge(client).await?;
        Ok(true)
    }

    fn on_reply(&mut self, client: &str, reply: Reply) -> Result<()> {
        match reply {
            Reply::Answer(answer) => {
                // Answers of one kind keep the order of their requests.
                let awaited = &mut self.link(client).awaited;
                let first = awaited.iter().position(|it| discriminant(it) == discriminant(&answer));
                let expected = first.map(|at| awaited.remove(at));
                ensure!(expected == Some(answer), "the model has {expected:?}");
                Ok(())
            }
            Reply::Release(id) => self.on_release(client, id),
            _ => bail!("the model has no such packet"),
        }
    }

    fn on_release(&mut self, client: &str, id: NonZeroU16) -> Result<()> {
        let session = self.model.session(client);
        // In place of a QoS 2 message that has expired since its first attempt, the broker frees
        // the packet id, which the client may have stored.
        let expired = session.owed.iter().position(|owed| {
            (owed.attempt, owed.qos) == (Attempt::Repeat(id), QoS::ExactlyOnce)
                && owed.message.may_have_expired(Instant::now())
        });
        if let Some(delivery) = expired.map(|at| session.owed.remove(at)) {
            let progress = Progress::Received;
            session.in_flight.push(InFlight { id, delivery, progress, is_recent: false });
        }
        let mut received =
            session.in_flight.iter_mut().filter(|it| it.progress == Progress::Received);
        received.find(|it| it.id == id).context("no PUBREC has this id")?.progress =
            Progress::Released;
        Ok(())
    }

    fn on_publish(&mut self, client: &str, publish: &Publish) -> Result<()> {
        let delivery = match self.take_owed(client, publish) {
            Some(delivery) => delivery,
            None => self.take_shared(client, publish).with_context(|| {
                format!("it is not next among {:?}", self.model.sessions[client].owed)
            })?,
        };
        let link = &self.links[client];
        ensure!(!link.is_oversized(&delivery), "it exceeds {:?} bytes", link.bytes_max);
        self.stage.count(match (delivery.source, delivery.attempt) {
            (Source::Retained, _) => "MQTT retained deliveries",
            (Source::Share(_), _) => "MQTT shared deliveries",
            (Source::Published, Attempt::Repeat(_)) => "MQTT redeliveries",
            (Source::Published, Attempt::First | Attempt::Unknown) => "MQTT deliveries",
        });
        let Some(id) = publish.packet_id else { return Ok(()) };
        let in_flight = &mut self.model.session(client).in_flight;
        ensure!(in_flight.iter().all(|other| other.id != id), "its packet id is in use");
        let recent = in_flight.iter().filter(|other| other.is_recent).count();
        ensure!(recent < link.window, "{recent} deliveries are in flight already");
        in_flight.push(InFlight { id, delivery, progress: Progress::Unanswered, is_recent: true });
        Ok(())
    }

    /// Removes the session's delivery that a packet is, if no other has to precede it.
    fn take_owed(&mut self, client: &str, publish: &Publish) -> Option<Delivery> {
        let link = &self.links[client];
        let owed = &mut self.model.session(client).owed;
        let is_next = |one: &Delivery| {
            one.is(publish, link.is_v5)
                && !owed.iter().any(|it| it.precedes(one) && link.needs(it, Instant::now()))
        };
        // Of two equal messages without a payload, the broker may have dropped an optional one.
        let needed = owed.iter().position(|one| is_next(one) && link.needs(one, Instant::now()));
        let at = needed.or_else(|| owed.iter().position(is_next))?;
        Some(owed.remove(at))
    }

    /// Removes the message that a packet is from the backlog of one of the session's shares.
    fn take_shared(&mut self, client: &str, publish: &Publish) -> Option<Delivery> {
        let session = &self.model.sessions[client];
        self.model.shares.iter_mut().find_map(|(filter, backlog)| {
            let subscription = *session.subscriptions.get(filter)?;
            let copies =
                backlog.iter().map(|it| Delivery::new(it, subscription, Source::Share(filter)));
            let (at, delivery) =
                copies.enumerate().find(|(_, it)| it.is(publish, session.is_v5))?;
            backlog.remove(at);
            Some(delivery)
        })
    }

    /// Sends the acknowledgements that the client does not hold back.
    async fn acknowledge(&mut self, client: &'static str) -> Result<()> {
        let Link { hold, is_v5, .. } = *self.link(client);
        let rng = &mut self.rng;
        let mut packets = Vec::new();
        self.model.session(client).in_flight.retain_mut(|sent| {
            let packet_id = sent.id;
            // A client of MQTT 5 may refuse a message, which ends its delivery too.
            let refuses = is_v5 && hold == Hold::Nothing && rng.percent(5);
            let reason_code = match refuses {
                true => PublishAckReason::UnspecifiedError,
                false => PublishAckReason::Success,
            };
            let first = PublishAck { packet_id, reason_code, ..PublishAck::default() };
            match (sent.progress, sent.delivery.qos, hold) {
                (Progress::Unanswered, QoS::ExactlyOnce, Hold::Nothing | Hold::Completions) => {
                    packets.push(Packet::PublishReceived(first));
                    sent.progress = Progress::Received;
                    !refuses
                }
                (Progress::Unanswered, _, Hold::Nothing) => {
                    packets.push(Packet::PublishAck(first));
                    false
                }
                (Progress::Released, _, Hold::Nothing) => {
                    let second = PublishAck2 { packet_id, ..PublishAck2::default() };
                    packets.push(Packet::PublishComplete(second));
                    false
                }
                _ => true,
            }
        });
        for packet in packets {
            self.send(client, packet).await?;
        }
        Ok(())
    }
}

impl Link {
    fn is_oversized(&self, delivery: &Delivery) -> bool {
        self.bytes_max.is_some_and(|limit| size_of_publish(delivery.packet()) > limit)
    }

    /// Whether the broker must send a delivery on this connection, if it gets to it by `time`.
    fn needs(&self, delivery: &Delivery, time: Instant) -> bool {
        !delivery.is_optional
            && !delivery.message.may_have_expired(time)
            && !self.is_oversized(delivery)
    }
}
