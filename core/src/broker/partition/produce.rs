//! The leader's rules for Kafka producers' batches, and its path of transaction markers
//! (rules Q1, Y2, Y3).

use std::collections::VecDeque;

use super::Partition;
use super::partition_log::PartitionLog;
use crate::broker::append::KafkaSender;
use crate::broker::command::CommandResponse;
use crate::broker::context::Context;
use crate::broker::log::{
    ActiveProducer, ControlRecord, LatestTransaction, MarkerKind, OPEN_TRANSACTIONS_MAX,
    TRANSACTION_RANGES_MAX, TransactionMarker, WriterSequence,
};
use crate::broker::request::{ReplyTo, Response};
use crate::error::{AppendError, Refused};
use crate::ids::{EntryIndex, KafkaProducer, Offset, PartitionId, ProducerId};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::is_planted;

/// The modulus of the sequence numbers of Kafka producers.
const SEQUENCE_MODULUS: u64 = 1 << 31;

/// The maximum markers per partition whose senders wait for a commit.
const MARKERS_MAX: Limit<usize> = Limit::new(4_096, "waiting-markers", &[1, 2]);

/// The leader's uncommitted control records that concern producers.
#[derive(Debug, Default)]
pub(super) struct ProducerRecords {
    /// The uncommitted markers, in log order, each as the state that it leads to.
    markers: VecDeque<(EntryIndex, ProducerId, LatestTransaction)>,
    /// The senders of markers, each with the entry that it waits for and its deadline.
    waiting: VecDeque<(EntryIndex, ReplyTo, Time)>,
    /// Whether this leader has appended the record that starts the index of create times.
    has_started_index: bool,
}

impl ProducerRecords {
    /// Responds to the senders of committed markers.
    pub(super) fn on_commit(&mut self, commit: EntryIndex, ctx: &mut Context<'_>) {
        while self.markers.pop_front_if(|(index, ..)| *index <= commit).is_some() {}
        while let Some((_, reply, _)) = self.waiting.pop_front_if(|(index, ..)| *index <= commit) {
            ctx.respond(reply, Response::Command(Box::new(CommandResponse::Marked)));
        }
    }

    /// Responds with an unknown outcome to the senders whose deadline is `until` or earlier.
    pub(super) fn expire(&mut self, until: Time, ctx: &mut Context<'_>) {
        while let Some((_, reply, _)) = self.waiting.pop_front_if(|(.., at)| *at <= until) {
            ctx.respond(reply, Response::Unknown);
        }
    }

    /// Ends all requests, because this node no longer leads the partition.
    pub(super) fn abandon(&mut self, ctx: &mut Context<'_>) {
        std::mem::take(self).expire(Time(u64::MAX), ctx);
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        self.waiting.front().map(|(.., deadline)| *deadline)
    }

    /// Starts the index of create times before the partition's first Kafka record. The index also
    /// shows that a producer may have put a key into another partition than its own (rule V13).
    pub(super) fn start_create_time_index(
        &mut self,
        log: &mut PartitionLog,
        ctx: &mut Context<'_>,
    ) {
        if log.replica.state.create_times.is_none()
            && ctx.may_write()
            && !std::mem::replace(&mut self.has_started_index, true)
        {
            log.write_control_records(vec![ControlRecord::IndexCreateTimes], ctx);
        }
    }

    /// A full disk still takes the end of a transaction, which would otherwise block readers.
    fn check_marker(
        &self,
        marker: &TransactionMarker,
        log: &PartitionLog,
        ctx: &Context<'_>,
    ) -> Result<(), Refused> {
        let is_begin = marker.kind == MarkerKind::Begin;
        let open = log.replica.state.transactions.open() + self.markers.len();
        if !log.replica.serving() {
            Err(log.not_serving())
        } else if log.view.frozen {
            Err(Refused::Frozen)
        } else if is_begin && !ctx.may_write() {
            Err(Refused::DiskFull)
        } else if MARKERS_MAX.is_reached(self.waiting.len().max(self.markers.len()))
            || is_begin && OPEN_TRANSACTIONS_MAX.is_reached(open)
        {
            Err(Refused::Overloaded("the partition has too many transactions; retry later"))
        } else {
            Ok(())
        }
    }

    /// The latest transaction of a writer, with uncommitted markers included.
    fn latest_transaction(&self, writer: &ProducerId, log: &PartitionLog) -> LatestTransaction {
        let uncommitted = self.markers.iter().rfind(|(_, id, _)| id == writer);
        uncommitted.map_or_else(|| log.replica.state.transactions.latest(writer), |one| one.2)
    }

    /// Returns the reason why the writer may not append a new batch, if there is one.
    fn check_transaction(
        &self,
        writer: &WriterSequence,
        is_transactional: bool,
        log: &PartitionLog,
    ) -> Option<Refused> {
        let latest = self.latest_transaction(&writer.id, log);
        let epoch = writer.epoch;
        let current = u64::from(latest.epoch);
        let error = if is_planted("write-outside-transaction") {
            return None;
        } else if epoch < current {
            AppendError::WriterFenced { epoch, current }
        } else if is_transactional != latest.is_open || is_transactional && epoch != current {
            AppendError::TransactionState
        } else if is_transactional
            && log.replica.state.transactions.ranges() >= TRANSACTION_RANGES_MAX
        {
            AppendError::TooManyAborted(TRANSACTION_RANGES_MAX as u64)
        } else {
            return None;
        };
        Some(Refused::Append(error))
    }
}

impl Partition {
    /// Prepares the partition for a producer's batch, and returns its writer if it has one.
    pub(super) fn writer_of_producer(
        &mut self,
        sender: &KafkaSender,
        ctx: &mut Context<'_>,
    ) -> Result<Option<WriterSequence>, Refused> {
        // The state lacks the markers of earlier epochs until this epoch's first entry commits.
        if !self.log.replica.serving() {
            return Err(self.log.not_serving());
        }
        self.producer_records.start_create_time_index(&mut self.log, ctx);
        let is_ignored = !sender.is_transactional && is_planted("producer-id-ignored");
        let producer = sender.producer.filter(|_| !is_ignored);
        Ok(producer.map(|(producer, sequence)| writer_of(producer, sequence, &self.log)))
    }

    /// Adds Kafka's rules to the result of the search for a batch's original. The retry of a stored
    /// batch succeeds even if its transaction has ended.
    pub(super) fn check_producer(
        &self,
        sender: &KafkaSender,
        writer: Option<&WriterSequence>,
        original: Result<Option<Offset>, Refused>,
    ) -> Result<Option<Offset>, Refused> {
        let original = match original {
            Ok(Some(last)) => return Ok(Some(last)),
            Err(Refused::Append(AppendError::UnknownWriter)) if sender.resumes => Ok(None),
            other => other,
        };
        let records = &self.producer_records;
        let rejection =
            writer.and_then(|it| records.check_transaction(it, sender.is_transactional, &self.log));
        rejection.map_or(original, Err)
    }

    /// Appends a marker unless it is late or a repeat, and responds once the log is committed.
    pub(in crate::broker) fn on_marker(
        &mut self,
        reply: ReplyTo,
        marker: TransactionMarker,
        peer: Option<PartitionId>,
        ctx: &mut Context<'_>,
    ) {
        if peer.is_some() && ctx.resources.view.level < SAFE_DEFAULTS_LEVEL {
            return ctx.refuse(reply, Refused::NotReady);
        }
        if let Err(refused) = self.producer_records.check_marker(&marker, &self.log, ctx) {
            return ctx.refuse(reply, refused);
        }
        let id = marker.producer.writer_id();
        if let Some(latest) =
            self.producer_records.latest_transaction(&id, &self.log).after(&marker)
        {
            // The peer comes first, so that no state has the commit without it.
            let TransactionMarker { producer, number, .. } = marker;
            let mut records = Vec::new();
            if let Some(peer) = peer {
                records.push(ControlRecord::TransactionPeer { producer, number, peer });
            }
            records.push(ControlRecord::Transaction(marker));
            self.log.write_control_records(records, ctx);
            self.producer_records.markers.push_back((self.log.replica.last(), id, latest));
        }
        let deadline = ctx.now.since_start + super::PUBLISH_WAIT;
        let replica = &self.log.replica;
        let awaited =
            if is_planted("marker-confirmed-early") { replica.commit() } else { replica.last() };
        self.producer_records.waiting.push_back((awaited, reply, deadline));
        self.producer_records.on_commit(self.log.replica.commit(), ctx);
    }
}

impl PartitionLog {
    /// Describes the Kafka producers, as far as this replica knows them. A leader waits until it
    /// serves the partition.
    pub(in crate::broker) fn producers(&self) -> Option<Vec<ActiveProducer>> {
        let is_ready = self.replica.serving() || !self.replication.leads();
        is_ready.then(|| self.replica.state.active_producers())
    }
}

/// Converts a producer and its wrapping sequence number to a writer.
fn writer_of(producer: KafkaProducer, sequence: u32, log: &PartitionLog) -> WriterSequence {
    let id = producer.writer_id();
    let epoch = producer.epoch.into();
    let sequence = unwrap_sequence(sequence, log.replica.next_sequence(&id, epoch));
    WriterSequence { id, epoch, sequence }
}

/// Returns the number nearest to `next` that equals `sequence` modulo [`SEQUENCE_MODULUS`].
fn unwrap_sequence(sequence: u32, next: u64) -> u64 {
    let lowest = next.saturating_sub(SEQUENCE_MODULUS / 2);
    lowest + u64::from(sequence).wrapping_sub(lowest) % SEQUENCE_MODULUS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_continue_across_the_wrap() {
        let last = (SEQUENCE_MODULUS - 1) as u32;
        assert_eq!(unwrap_sequence(0, 0), 0);
        assert_eq!(unwrap_sequence(last, 0), SEQUENCE_MODULUS - 1);
        assert_eq!(unwrap_sequence(0, SEQUENCE_MODULUS), SEQUENCE_MODULUS);
        assert_eq!(unwrap_sequence(last, SEQUENCE_MODULUS + 3), SEQUENCE_MODULUS - 1);
        assert_eq!(unwrap_sequence(7, 3 * SEQUENCE_MODULUS + 7), 3 * SEQUENCE_MODULUS + 7);
    }
}
