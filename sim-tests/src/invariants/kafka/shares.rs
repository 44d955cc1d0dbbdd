//! UnacceptedRecordStays, SettledRecordStaysAway and ShareDeliveriesAreLimited: compares the
//! acknowledgements of a share group with its deliveries and its positions.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::ids::Epoch;

use super::TopicPartition;
use crate::invariants::Findings;
use crate::invariants::wording::topic_position;

/// The lock duration of the group.
pub(crate) const SHARE_LOCK: Duration = Duration::from_secs(3);
/// The deliveries after which a record becomes a dead letter.
const DELIVERIES_MAX: usize = 5;
/// The time for which a fetch without a response may still acquire records.
const LATE_FETCH: Duration = Duration::from_secs(10);
/// A node releases the records that do not fit into a response. If that fails, their locks expire,
/// which costs a delivery. This is the most such failures in a row that are excused.
const FAILED_RELEASES_MAX: usize = 2;

type Position = (TopicPartition, i64);

/// The delivery of a record to a member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShareDelivery {
    pub(crate) count: usize,
    /// The time at which the fetch was sent.
    pub(crate) sent: Duration,
    /// The leader epoch, if the node knew the newest one throughout the fetch.
    pub(crate) epoch: Option<Epoch>,
}

#[derive(Clone, Copy, Debug, Default)]
struct RecordState {
    /// The highest delivery count, and the time of the first fetch that reported it.
    count: usize,
    fetched: Duration,
    /// Whether an acceptance or a rejection was sent.
    may_be_settled: bool,
    /// The time at which one was first confirmed.
    settled: Option<Duration>,
}

/// What the members of a share group have sent and received.
#[derive(Debug, Default)]
pub(crate) struct ShareHistory {
    records: BTreeMap<Position, RecordState>,
    /// The times of the fetches whose results no member knows.
    unanswered: BTreeMap<TopicPartition, Vec<Duration>>,
}

impl ShareHistory {
    pub(crate) fn on_fetch_sent(&mut self, partition: TopicPartition, sent: Duration) {
        self.unanswered.entry(partition).or_default().push(sent);
    }

    pub(crate) fn on_fetch_answered(&mut self, partition: TopicPartition, sent: Duration) {
        let unanswered = self.unanswered.entry(partition).or_default();
        if let Some(index) = unanswered.iter().position(|time| *time == sent) {
            unanswered.swap_remove(index);
        }
    }

    pub(crate) fn on_delivered(
        &mut self,
        at: Position,
        delivery: ShareDelivery,
        findings: &Findings,
    ) {
        let ShareDelivery { count, sent, epoch } = delivery;
        if !(1..=DELIVERIES_MAX).contains(&count) {
            let detail = format!("{} has the delivery count {count}", topic_position(at));
            findings.violated("ShareDeliveriesAreLimited", detail);
        }
        let record = self.records.entry(at).or_default();
        // A deposed leader does not know what its successor has confirmed.
        if epoch.is_some() && record.settled.is_some_and(|time| time < sent) {
            let detail = format!("{} was accepted or rejected, but came again", topic_position(at));
            findings.violated("SettledRecordStaysAway", detail);
        }
        if count > record.count {
            record.count = count;
            record.fetched = sent;
        }
    }

    /// Records that an acceptance or a rejection is about to be sent.
    pub(crate) fn on_settlement_sent(&mut self, at: Position) {
        self.records.entry(at).or_default().may_be_settled = true;
    }

    /// Records the confirmed acceptance or rejection of a record.
    pub(crate) fn on_settled(&mut self, at: Position, now: Duration) {
        self.records.entry(at).or_default().settled.get_or_insert(now);
    }

    /// Checks a committed record that the group's position has passed.
    pub(crate) fn check_passed(&self, at: Position, now: Duration, findings: &Findings) {
        let record = self.records.get(&at).copied().unwrap_or_default();
        if record.may_be_settled {
            return;
        }
        let unanswered = self.unanswered.get(&at.0).into_iter().flatten();
        let lost = unanswered.filter(|sent| **sent + LATE_FETCH >= record.fetched).count();
        let locks = now.saturating_sub(record.fetched).as_millis() / SHARE_LOCK.as_millis();
        if record.count + lost + FAILED_RELEASES_MAX.min(locks as usize) < DELIVERIES_MAX {
            let detail = format!(
                "the share group has passed {} unaccepted, after {} deliveries",
                topic_position(at),
                record.count
            );
            findings.violated("UnacceptedRecordStays", detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};
    use crate::invariants::kafka::EVENTS;

    const AT: Position = ((EVENTS, 0), 7);

    fn delivery(count: usize, second: u64, epoch: Epoch) -> ShareDelivery {
        ShareDelivery { count, sent: Duration::from_secs(second), epoch: Some(epoch) }
    }

    #[test]
    fn settled_record_returns_only_in_an_earlier_fetch_or_from_a_deposed_leader() {
        let mut history = ShareHistory::default();
        history.on_settled(AT, Duration::from_secs(2));
        let mut deliver = |one| violations_of(|findings| history.on_delivered(AT, one, findings));
        assert_eq!(deliver(delivery(2, 1, Epoch(1))), HOLDS);
        assert_eq!(deliver(delivery(2, 3, Epoch(1))), ["SettledRecordStaysAway"]);
        assert_eq!(deliver(delivery(5, 3, Epoch(2))), ["SettledRecordStaysAway"]);
        assert_eq!(deliver(ShareDelivery { epoch: None, ..delivery(5, 3, Epoch(1)) }), HOLDS);
        assert_eq!(deliver(delivery(6, 1, Epoch(2))), ["ShareDeliveriesAreLimited"]);
    }

    #[test]
    fn position_passes_only_records_that_may_be_settled_or_out_of_deliveries() {
        let pass = |history: &ShareHistory, now: Duration| {
            violations_of(|findings| history.check_passed(AT, now, findings))
        };
        let mut history = ShareHistory::default();
        assert_eq!(pass(&history, SHARE_LOCK * 9), ["UnacceptedRecordStays"]);
        history.on_delivered(AT, delivery(4, 0, Epoch(1)), &Findings::default());
        history.on_fetch_sent(AT.0, Duration::ZERO);
        assert_eq!(pass(&history, Duration::ZERO), HOLDS);
        history.on_fetch_answered(AT.0, Duration::ZERO);
        assert_eq!(pass(&history, Duration::ZERO), ["UnacceptedRecordStays"]);
        assert_eq!(pass(&history, SHARE_LOCK), HOLDS);
        history.on_settlement_sent(AT);
        assert_eq!(pass(&history, Duration::ZERO), HOLDS);
    }
}
