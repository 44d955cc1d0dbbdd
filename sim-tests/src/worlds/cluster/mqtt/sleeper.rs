//! The client of `--backups` plans that subscribes in a persistent session and leaves. It returns
//! only to the restored clusters.

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use rmqtt_codec::types::QoS;
use tokio::task::JoinHandle;

use super::MqttWorkload;
use super::client::{Client, Link};
use super::connection::{Ack, Incoming, Outgoing, SessionOptions};
use super::subscriber::DATA_FILTER;
use crate::invariants::backups::check_holds;
use crate::time::elapsed;
use crate::worlds::cluster::endpoints::RestoredCluster;

const ID: &str = "sleeper";
const STREAM: u64 = 72_900;
/// The number of silent response timeouts after which the queue counts as empty.
const SILENCES_MAX: u32 = 5;

impl MqttWorkload {
    pub(crate) fn start_sleeper(&self) {
        self.spawn_counted(Client::new(self, ID.to_owned(), STREAM), Client::fall_asleep);
    }

    /// Returns the messages that the sleeper's session must have, once it exists.
    pub(crate) fn queued(&self) -> Option<BTreeSet<usize>> {
        let state = self.state();
        Some(state.deliveries.accepted_since(state.sleeper_granted?))
    }

    /// Starts the sleeper against a restored cluster, from which it must receive `due`.
    pub(in crate::worlds::cluster) fn check_restored(
        &self,
        cluster: RestoredCluster<'_>,
        due: &BTreeSet<usize>,
    ) -> JoinHandle<()> {
        let RestoredCluster { endpoints, observer, clients } = cluster;
        let restored =
            Self { endpoints: endpoints.clone(), observer: observer.clone(), ..self.clone() };
        let machine = endpoints.all()[0].number;
        clients.spawn(Client::new(&restored, ID.to_owned(), STREAM).wake_up(machine, due.clone()))
    }
}

impl Client {
    async fn fall_asleep(mut self) {
        loop {
            let mut link = self.connect(SessionOptions::new(true, true)).await;
            if subscribe(&mut link).await.is_some() {
                self.shared.state().sleeper_granted = Some(elapsed());
                _ = link.send(Outgoing::LEAVE).await;
                return;
            }
        }
    }

    async fn wake_up(mut self, machine: usize, due: BTreeSet<usize>) {
        let mut received = BTreeSet::new();
        let mut silences = 0;
        let mut link = loop {
            self.next_round().await;
            if let Some(link) = self.connect_to(machine, SessionOptions::new(true, true)).await {
                break link;
            }
        };
        let findings = &self.shared.findings;
        if !link.is_resumed {
            let detail = "a backup lacks a persistent MQTT session".to_owned();
            return findings.violated("BackupHoldsAcknowledged", detail);
        }
        while silences < SILENCES_MAX && !due.is_subset(&received) {
            let Some(Incoming::Publish(message, Some(id))) = link.response().await else {
                silences += 1;
                continue;
            };
            received.extend(message.number);
            _ = link.send(Outgoing::Ack(Ack::Accepted, id)).await;
        }
        check_holds("the queued MQTT message", &due, &received, findings);
    }
}

async fn subscribe(link: &mut Link) -> Option<()> {
    link.send(Outgoing::Subscribe(vec![DATA_FILTER], QoS::AtLeastOnce, NonZeroU16::MIN)).await?;
    loop {
        if let Incoming::SubAck { is_granted, .. } = link.response().await? {
            return is_granted.then_some(());
        }
    }
}
