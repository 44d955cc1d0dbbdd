//! A transactional producer, with or without an epoch for each transaction (KIP-890).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use sprawl_core::broker::command::CommandResponse;
use sprawl_core::broker::log::{MarkerKind, Message, TransactionMarker};
use sprawl_core::broker::request::{LocalRequest, ProducerBatch, Response};
use sprawl_core::error::{AppendError, Refused};
use sprawl_core::ids::{KafkaProducer, Offset, PartitionId, Source, SubscriptionId};
use sprawl_core::tasks::transactions::{
    InitProducer, Outcome, Participant, TransactionAction, TransactionError, TransactionReply,
    TransactionRequest,
};

use super::{ClientContext, coordinated_name, forgets_idle_ids, outsider, pick_recent};
use crate::invariants::wording;
use crate::plan::SimRng;

pub(crate) struct ProducerClient<'a> {
    context: &'a ClientContext,
    rng: SimRng,
    id: SubscriptionId,
    /// The share of transactions that end together with their epoch.
    epoch_percent: u64,
    /// Every identity that the client has had. The last one is current, unless it `needs_init`.
    identities: Vec<KafkaProducer>,
    needs_init: bool,
    /// The participants of the open transaction.
    added: Vec<Participant>,
    /// The `Begin` of the transaction that has stored the client's latest record.
    written: Option<TransactionMarker>,
    sequences: BTreeMap<(KafkaProducer, PartitionId), u32>,
    sent: Vec<TransactionAction>,
}

/// A partition's verdict on a batch.
#[derive(PartialEq)]
enum Write {
    Stored,
    /// The producer has no open transaction there.
    Rejected,
}

impl<'a> ProducerClient<'a> {
    pub(crate) fn new(context: &'a ClientContext, id: usize) -> Self {
        let mut rng = context.cluster.rng();
        Self {
            context,
            id: coordinated_name(&format!("t{id}")),
            epoch_percent: rng.pick(&[0, 50, 100, 100]),
            identities: Vec::new(),
            needs_init: true,
            added: Vec::new(),
            written: None,
            sequences: BTreeMap::new(),
            sent: Vec::new(),
            rng,
        }
    }

    pub(crate) async fn run(mut self) {
        while self.context.next_turn(&mut self.rng).await {
            let identity = if self.needs_init { None } else { self.identities.last().copied() };
            let Some(producer) = identity else {
                self.init().await;
                continue;
            };
            if self.rng.percent(self.context.plan.mischief_percent) {
                self.misbehave(producer).await;
            } else if self.added.is_empty() && self.rng.chance(self.context.plan.early_end_percent)
            {
                self.end_early(producer).await;
            } else if self.added.is_empty() || self.rng.percent(20) {
                self.add(producer).await;
            } else if self.rng.percent(40)
                && let Some(participant) = pick_recent(&self.added, &mut self.rng)
            {
                self.write_to(producer, &participant).await;
            } else {
                self.end(producer).await;
                // Transactions cause most of the writes, and so most of the cost of a run.
                if self.rng.percent(40) {
                    self.context.fall_silent(&mut self.rng).await;
                }
            }
        }
    }

    async fn misbehave(&mut self, own: KafkaProducer) {
        let mut claimed = pick_recent(&self.identities, &mut self.rng).unwrap_or(own);
        match self.rng.range(0, 9) {
            0 => claimed.epoch += 1,
            1 => claimed.id = u64::from(u32::MAX),
            _ => {}
        }
        match self.rng.range(0, 11) {
            0 => self.context.fall_silent(&mut self.rng).await,
            1 => self.init().await,
            2 => self.add(claimed).await,
            3..=4 => self.end(claimed).await,
            5..=6 => {
                let partition = self.context.some_partitions(&mut self.rng)[0].id;
                self.produce(claimed, partition).await;
            }
            7 => self.commit_offsets(claimed).await,
            8..=9 if forgets_idle_ids() => {
                for _ in 0..6 {
                    let id = coordinated_name(&format!("once{}", self.context.next_number()));
                    let request = TransactionRequest { id, action: self.draw_init(None) };
                    self.context
                        .call::<TransactionReply>(
                            request.to_request(self.context.cluster.view().level),
                        )
                        .await;
                }
            }
            _ => {
                let Some(mut action) = pick_recent(&self.sent, &mut self.rng) else { return };
                // A producer id is random, so it never comes back after its row was forgotten.
                if let TransactionAction::Init(init) = &mut action {
                    init.fresh_id = self.context.next_number();
                }
                self.send(action).await;
            }
        }
    }

    async fn init(&mut self) {
        let recent = pick_recent(&self.identities, &mut self.rng);
        let current = if recent.is_some() && self.rng.percent(50) { recent } else { None };
        let init = self.draw_init(current);
        self.request(init).await;
    }

    fn draw_init(&mut self, current: Option<KafkaProducer>) -> TransactionAction {
        let timeout_ms = if self.rng.percent(3) { 0 } else { self.rng.range(400, 2_000) };
        let nonce = self.context.next_number();
        let timeout = Duration::from_millis(timeout_ms);
        TransactionAction::Init(InitProducer { timeout, current, fresh_id: nonce, nonce })
    }

    fn draw_partitions(&mut self) -> BTreeSet<Participant> {
        let mut added = BTreeSet::new();
        for it in self.context.some_partitions(&mut self.rng) {
            added.insert(Participant::Partition { id: it.id, topic: it.topic, number: it.number });
        }
        added
    }

    async fn add(&mut self, producer: KafkaProducer) {
        let mut added = self.draw_partitions();
        added.extend(
            self.context.group_id(0).map(|(id, created)| Participant::Group { id, created }),
        );
        added.retain(|_| self.rng.percent(70));
        if !self.request(TransactionAction::Add(producer, added.clone())).await {
            return;
        }
        self.added.extend(added.iter().cloned());
        let open = self
            .newest_marker(producer)
            .filter(|marker| marker.kind == MarkerKind::Begin && marker.producer == producer);
        for participant in added {
            let is_rejected = self.write_to(producer, &participant).await == Some(Write::Rejected);
            if is_rejected && open.is_some() && open == self.newest_marker(producer) {
                let detail = format!(
                    "id '{}' has added {}, which rejects it",
                    self.id,
                    wording::in_words(&participant)
                );
                self.context.cluster.violated("TransactionFollowsProtocol", detail);
            }
        }
    }

    /// Adds partitions, and ends the transaction while their `Begin` may still be on its way.
    async fn end_early(&mut self, producer: KafkaProducer) {
        let context = self.context;
        let action = TransactionAction::Add(producer, self.draw_partitions());
        let add = TransactionRequest { id: self.id.clone(), action };
        let delay = Duration::from_millis(self.rng.log_range(2, 60));
        // Either request may arrive first, so it is unknown which transaction ends.
        self.written = None;
        let end = async {
            context.cluster.sleep(delay).await;
            self.end(producer).await;
        };
        let (reply, ()) = join(
            context.call::<TransactionReply>(add.to_request(context.cluster.view().level)),
            end,
        )
        .await;
        context.cluster.log(|| format!("{}: {:?} gets {reply:?}", add.id, add.action));
    }

    async fn end(&mut self, producer: KafkaProducer) {
        let outcome = self.rng.pick(&[Outcome::Commit, Outcome::Commit, Outcome::Abort]);
        let action = if self.rng.percent(self.epoch_percent) {
            TransactionAction::EndEpoch(producer, outcome, self.context.next_number())
        } else {
            TransactionAction::End(producer, outcome)
        };
        // If the transaction has ended already, the request may be about another one.
        let open = self.newest_marker(producer).filter(|marker| marker.producer == producer);
        let written = self.written.take().filter(|begin| Some(*begin) == open);
        self.added.clear();
        if self.request(action).await
            && let Some(begin) = written
        {
            self.context.records.borrow_mut().ended.push((begin, outcome));
        }
    }

    async fn write_to(
        &mut self,
        producer: KafkaProducer,
        participant: &Participant,
    ) -> Option<Write> {
        if let Participant::Partition { id, .. } = participant {
            return self.produce(producer, *id).await;
        }
        self.commit_offsets(producer).await;
        None
    }

    async fn commit_offsets(&mut self, producer: KafkaProducer) {
        let is_member = self.rng.percent(40);
        let committer =
            if is_member { self.context.borrow_identity(&mut self.rng) } else { outsider() };
        self.context
            .ask_group(0, self.context.commit(committer, Some(producer), &mut self.rng))
            .await;
    }

    async fn produce(&mut self, producer: KafkaProducer, partition: PartitionId) -> Option<Write> {
        let count: u32 = self.rng.pick(&[1, 1, 3]);
        let sequence = self.sequences.get(&(producer, partition)).copied().unwrap_or(0);
        let payload = Some(Bytes::from_static(b"record"));
        let batch = ProducerBatch {
            source: Source(1),
            messages: vec![Message { payload, ..Message::default() }; count as usize],
            producer: Some((producer, sequence)),
            is_transactional: true,
            needs_replicas: true,
            pack: None,
            resumes: false,
        };
        let before = self.newest_marker(producer);
        let response = self
            .context
            .ask_leader(partition, LocalRequest::Produce(partition, Box::new(batch)))
            .await?;
        self.context
            .cluster
            .log(|| format!("{}: {producer:?} writes to {partition}: {response:?}", self.id));
        if matches!(response, Response::Refused(Refused::Append(AppendError::TransactionState))) {
            return Some(Write::Rejected);
        }
        if let Response::Refused(Refused::Append(error)) = &response
            && let AppendError::OutOfSequence { next, .. } | AppendError::SequencePassed { next } =
                error
        {
            self.sequences.insert((producer, partition), *next as u32);
        }
        let Response::Command(response) = response else { return None };
        let CommandResponse::Appended(appended) = *response else { return None };
        self.sequences.insert((producer, partition), sequence + count);
        // A transaction begins only once its predecessor has ended everywhere. If none has begun
        // meanwhile, the batch is therefore in the newest one.
        let number = before.map_or(0, |marker| marker.number);
        let is_known = number == self.newest_marker(producer).map_or(0, |marker| marker.number);
        if is_known && !appended.duplicate {
            let begin = TransactionMarker { producer, number, kind: MarkerKind::Begin };
            self.written = Some(begin);
            for offset in appended.first.0..appended.first.0 + u64::from(count) {
                self.context.records.borrow_mut().stored.insert((partition, Offset(offset)), begin);
            }
        }
        Some(Write::Stored)
    }

    /// Sends a request, and follows the reply. Returns whether the request has succeeded.
    async fn request(&mut self, action: TransactionAction) -> bool {
        self.sent.push(action.clone());
        let mut reply = self.send(action.clone()).await;
        // A client also repeats a request whose response was lost on the way.
        if reply.is_none() || self.rng.percent(10) {
            reply = self.send(action).await;
        }
        match reply {
            Some(TransactionReply::Producer(producer)) => {
                self.identities.push(producer);
                self.needs_init = false;
                self.added.clear();
                true
            }
            Some(TransactionReply::Done) => true,
            Some(TransactionReply::Refused(error)) => {
                self.needs_init |=
                    matches!(error, TransactionError::Fenced | TransactionError::UnknownProducer);
                false
            }
            None => false,
        }
    }

    async fn send(&self, action: TransactionAction) -> Option<TransactionReply> {
        let request = TransactionRequest { id: self.id.clone(), action };
        let reply: Option<TransactionReply> =
            self.context.call(request.to_request(self.context.cluster.view().level)).await;
        self.context.cluster.log(|| format!("{}: {:?} gets {reply:?}", self.id, request.action));
        reply
    }

    fn newest_marker(&self, producer: KafkaProducer) -> Option<TransactionMarker> {
        self.context.recorder.borrow().newest_marker(producer.id)
    }
}
