//! Clients with wills. They subscribe now and then, which shows whether they still own the session.

use std::num::NonZeroU16;

use rmqtt_codec::types::QoS;

use super::client::{Client, Link};
use super::connection::{Incoming, Outgoing, SessionOptions};
use crate::time::elapsed;

/// The choices for the delay of a will, in seconds.
const WILL_DELAYS: [u32; 3] = [0, 0, 1];

impl Client {
    /// Competes with other clients for one client id, with sessions of every kind.
    pub(super) async fn run_rival(mut self) {
        while self.next_round().await {
            let is_persistent = self.rng.percent(75);
            let will_delay = Some(self.rng.pick(&WILL_DELAYS));
            let options = SessionOptions { will_delay, ..self.options(is_persistent) };
            // A rival may take the session over, which publishes the will, before the CONNACK.
            let is_due = will_delay == Some(0) && self.shared.is_set_up();
            let mut link = self.connect(options).await;
            if self.operate(&mut link).await.is_some() && self.rng.percent(50) {
                _ = link.send(Outgoing::LEAVE).await;
            } else if is_due {
                self.shared.state().connections.on_failed(link.index);
            }
            self.pause(self.shared.plan.pause_ms * 2).await;
        }
    }

    /// Has a client id to itself. Its DISCONNECT also ends the session, so that the next CONNACK
    /// shows whether it took effect.
    pub(super) async fn run_device(mut self) {
        let mut disconnected = None;
        loop {
            let will_delay = Some(self.rng.pick(&WILL_DELAYS));
            let options = SessionOptions { will_delay, ..SessionOptions::new(true, true) };
            let is_due = will_delay == Some(0) && self.shared.is_set_up();
            let mut link = self.connect(options).await;
            if let Some(index) = disconnected.take()
                && !link.is_resumed
            {
                self.shared.state().connections.on_disconnected(index, &self.shared.findings);
                self.shared.count("normal disconnects", 1);
            }
            let is_open = self.operate(&mut link).await.is_some();
            if self.shared.is_stopped() {
                return self.end_without_faults().await;
            } else if is_open && self.rng.percent(50) {
                _ = link.send(Outgoing::END).await;
                disconnected = Some(link.index);
                drop(link);
                self.next_round().await;
            } else {
                if is_due {
                    self.shared.state().connections.on_failed(link.index);
                }
                self.abandon(link);
            }
        }
    }

    /// Ends one connection normally, and breaks another. The cluster is healed, and their client
    /// ids are not used again, so nothing can prevent the DISCONNECT or the delayed will.
    async fn end_without_faults(mut self) {
        for (id, is_normal) in [("leaves", true), ("fails", false)] {
            self.id = id.to_owned();
            let is_persistent = self.rng.percent(50);
            let will_delay = self.rng.pick(&[0, 1]);
            let options =
                SessionOptions { will_delay: Some(will_delay), ..self.options(is_persistent) };
            let mut link = self.connect(options).await;
            if !is_normal {
                self.shared.state().connections.on_failed(link.index);
            } else if link.send(Outgoing::LEAVE).await.is_some() {
                self.shared.state().connections.on_disconnected(link.index, &self.shared.findings);
            }
        }
    }

    /// Subscribes a few times. Returns `None` if the connection is lost.
    async fn operate(&mut self, link: &mut Link) -> Option<()> {
        for _ in 0..self.rng.range(0, 3) {
            self.next_round().await;
            let filter = self.rng.pick(&["commands/a", "commands/b"]);
            let sent = elapsed();
            link.send(Outgoing::Subscribe(vec![filter], QoS::AtLeastOnce, NonZeroU16::MIN)).await?;
            if let Incoming::SubAck { is_granted: true, .. } = link.response().await? {
                link.on_acted(sent);
            }
        }
        Some(())
    }
}
