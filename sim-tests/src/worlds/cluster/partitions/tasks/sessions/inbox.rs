//! The model of the deliveries to one session, across its connections (rules H4, H6 and H10).

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::ids::{Offset, PartitionId};
use sprawl_core::tasks::mqtt::{QUEUE_PACKET_ID_MAX, Qos, QueuedDelivery, TopicFilter};

use super::ledger::{Entry, MessageNumber};

/// The progress of a delivery.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Sent,
    /// The client has sent PUBREC.
    Received,
    Finished,
}

/// A broken invariant, with words that complete "the client got the message ...".
pub(super) type Breach = (&'static str, String);

/// The copy of a message for the subscription with one filter.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CopyId {
    pub(super) number: MessageNumber,
    pub(super) filter: TopicFilter,
}

#[derive(Default)]
pub(super) struct Inbox {
    deliveries: BTreeMap<CopyId, Delivery>,
    /// The copies that a cursor has passed with QoS 0. A broken connection may lose them.
    pub(super) passed: BTreeSet<CopyId>,
    /// The newest offset of each partition, separately for the queue and the cursors.
    newest: BTreeMap<(PartitionId, bool), Offset>,
}

struct Delivery {
    first: QueuedDelivery,
    /// The number of the connection that has sent it last.
    connection: u64,
    /// The stage that the client has reached, and the one that the task has confirmed.
    attempted: Stage,
    confirmed: Stage,
}

impl Inbox {
    pub(super) fn has(&self, copy: &CopyId) -> bool {
        self.deliveries.contains_key(copy)
    }

    /// Returns the deliveries that the session must still hold.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = &CopyId> {
        let open = self.deliveries.iter().filter(|(_, it)| it.attempted < Stage::Finished);
        open.map(|(copy, _)| copy)
    }

    pub(super) fn on_first_delivery(
        &mut self,
        entry: &Entry,
        copy: &CopyId,
        new: &QueuedDelivery,
        connection: u64,
    ) -> Result<(), Breach> {
        let rival =
            self.unfinished().find(|it| self.deliveries[*it].first.packet_id == new.packet_id);
        let rival = rival.map(|it| it.number);
        let stage = if new.options.qos == Qos::AtMostOnce { Stage::Finished } else { Stage::Sent };
        let delivery =
            Delivery { first: new.clone(), connection, attempted: stage, confirmed: stage };
        self.deliveries.insert(copy.clone(), delivery);
        if let Some(rival) = rival {
            return Err(("MqttExactlyOnce", format!("with the packet id of message {rival}")));
        }
        if new.is_received {
            return Err(("MqttAtLeastOnce", "only as a PUBREL".to_owned()));
        }
        if entry.delay.is_zero() {
            let source = (new.message.partition, is_queued(new));
            if self.newest.insert(source, new.message.offset) > Some(new.message.offset) {
                return Err(("MqttKeepsOrder", "after a later one of its partition".to_owned()));
            }
        }
        Ok(())
    }

    pub(super) fn on_repeat(
        &mut self,
        copy: &CopyId,
        new: &QueuedDelivery,
        connection: u64,
    ) -> Result<(), Breach> {
        let known = self.delivery(copy);
        let problem = if std::mem::replace(&mut known.connection, connection) == connection {
            "twice on one connection"
        } else if known.confirmed == Stage::Finished {
            "again after the end of its delivery"
        } else if known.confirmed == Stage::Received && !new.is_received {
            "again after its PUBREL"
        } else if known.attempted == Stage::Sent && new.is_received {
            "as a PUBREL before it had sent PUBREC"
        } else if known.first.packet_id != new.packet_id || known.first.options != new.options {
            "again with another packet id or form"
        } else if !new.is_duplicate {
            "again without the DUP flag"
        } else {
            known.confirmed = if new.is_received { Stage::Received } else { Stage::Sent };
            known.attempted = known.confirmed;
            return Ok(());
        };
        Err(("MqttExactlyOnce", problem.to_owned()))
    }

    pub(super) fn on_attempted(&mut self, copy: &CopyId, stage: Stage) {
        self.delivery(copy).attempted = stage;
    }

    pub(super) fn on_confirmed(&mut self, copy: &CopyId) {
        let delivery = self.delivery(copy);
        delivery.confirmed = delivery.attempted;
    }

    fn delivery(&mut self, copy: &CopyId) -> &mut Delivery {
        self.deliveries.get_mut(copy).expect("the message was delivered")
    }
}

/// Whether a delivery comes from the session's queue, and not from its cursors.
pub(super) fn is_queued(delivery: &QueuedDelivery) -> bool {
    (1..=QUEUE_PACKET_ID_MAX).contains(&delivery.packet_id)
}
