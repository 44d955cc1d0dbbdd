//! The step of a sink: commits the range of a batch, writes it, and commits its completion
//! (rule F7).
//!
//! The batch whose range is committed is *pending*. After a crash, the next worker reads the same
//! range, so it repeats the same idempotency keys and object names.
//!
//! Messages that the destination rejects become dead letters, unless the sink is set to stop on an
//! error. They may need several commits, so `dead_below` records how far they are stored.
//!
//! If a foreign key or a unique value holds back some rows, the sink writes the others and *parks*
//! the batch (rule F7e). The checkpoint keeps its end, and other partitions get their turn. The
//! missing rows may also be later in the same partition, so further attempts read more, up to
//! `GROWTH_MAX` times the usual size.
//!
//! A batch leaves out the messages that are not due. They follow in batches of their own, called
//! releases (rule F7f), which are committed and parked in the same way.
//!
//! # F7e. A parked batch only grows
//!
//! *Without it:* a shorter repeat restores older rows, or drops inserts from the record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use sprawl_connectors::{Connector, ConnectorConfig, REASON_BYTES_MAX, WriteAudit};
use sprawl_core::broker::log::Message;
use sprawl_core::broker::origin_headers::connector_recipient;
use sprawl_core::cluster::access::{Action, Traffic};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{ChangeIndex, Offset, TopicName};
use sprawl_core::key_order::KeyOrder;
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_core::tasks::connectors::{COMMIT_BYTES_MAX, COMMIT_MESSAGES_MAX};
use sprawl_core::zoo::is_planted;
use sprawl_server_service::ServiceError;
use sprawl_server_service::memory::CONNECTORS;
use tokio::time::{Instant, sleep};

use super::checkpoint::{CheckpointStore, Output};
use super::dead_letter::dead_letter;
use super::definition::Definition;
use super::interruption::Interruption;
use super::positions::{InputLoss, PendingBatch, SinkPositions};
use super::redriven::RedriveCheck;
use super::sink_input::{InputBatch, ReadFailure, ReadScope};
use super::write_history::WriteHistory;
use crate::Connectors;
use crate::streams::former_writers::is_derived;
use crate::streams::{has_changes, key_fields, topic_columns, topic_notations};

/// The time for which a read waits for a message.
const FETCH_WAIT: Duration = Duration::from_secs(10);
/// The time after a write for which an idle sink reconnects, to notice its loss. Doing so for ever
/// would keep a serverless database awake.
const WATCH_TIME: Duration = Duration::from_secs(900);
/// The size to which a parked batch can grow, as a multiple of the usual size.
const GROWTH_MAX: usize = 16;
/// The number of messages in one sample of keys.
const SAMPLE_MESSAGES: usize = 500;

/// A running sink. It writes one batch at a time, and takes its partitions in turn.
pub(super) struct Sink<'a> {
    connectors: &'a Connectors,
    definition: &'a Definition,
    connector: Box<dyn Connector>,
    config: ConnectorConfig,
    /// The committed positions, apart from changes that can be derived again after a restart.
    positions: SinkPositions,
    /// The messages of the pending batch.
    input: Option<InputBatch>,
    /// The rejected offsets of the pending batch with their reasons, once it is written.
    rejections: Option<BTreeMap<u64, String>>,
    /// The waits for the next batch of a partition.
    waits: FuturesUnordered<BoxFuture<'a, (u32, Result<bool, ServiceError>)>>,
    /// The partitions in `waits`.
    awaited: BTreeSet<u32>,
    /// The offsets that the admitted partitions must reach before further ones are admitted, and
    /// the number that is admitted then.
    barrier: Option<(Vec<Offset>, u32)>,
    order: KeyOrder,
    /// The partitions whose next message waits for the donor of its key range (rule F7b).
    held: BTreeSet<u32>,
    /// The size of a parked batch at its next attempt, as a multiple of the usual size.
    growth: usize,
    /// Whether the latest step wrote a message.
    has_written: bool,
    /// The version of the view from which the connector knows the topic's keys.
    keys_version: Option<ChangeIndex>,
    /// The partitions of which the connector has seen samples of keys.
    sampled: BTreeSet<u32>,
    /// Whether the latest batch was a release, so that the positions have their turn now.
    has_released: bool,
    /// The partition whose due messages are next in turn.
    next_release: u32,
    /// The time until which the sink checks its writes while it is idle.
    watch_until: Option<Instant>,
}

/// The source of a sink's next batch.
#[derive(Clone, Copy)]
enum Turn {
    /// The messages at the position in this partition.
    Position(u32),
    /// The due messages that the sink has passed in this partition.
    Release(u32),
}

impl<'a> Sink<'a> {
    /// Continues from the committed checkpoint, or else from `start`.
    pub(super) async fn open(
        connectors: &'a Connectors,
        definition: &'a Definition,
        config: &ConnectorConfig,
        start: &SinkPositions,
        store: &mut CheckpointStore,
    ) -> Result<Self, Interruption> {
        let state = store.state();
        let mut positions = match state.checkpoint.is_empty() {
            true => start.clone(),
            false => SinkPositions::decode(&state.checkpoint).map_err(|error| {
                Interruption::fatal(format!("this version cannot read the checkpoint: {error}"))
            })?,
        };
        let view = connectors.service.view();
        let topic = &definition.settings.topic;
        if positions.has_lost_input
            && definition.accepted_version == Some(state.version)
            && view.topics.contains_key(topic)
        {
            positions.accept_loss(&view, topic);
            store.commit(positions.encode(), Output::default()).await?;
        }
        Ok(Self {
            connectors,
            definition,
            connector: definition.open(
                config,
                positions.generation,
                &connectors.service.security().connectors,
            ),
            config: config.clone(),
            positions,
            input: None,
            rejections: None,
            waits: FuturesUnordered::new(),
            awaited: BTreeSet::new(),
            barrier: None,
            order: KeyOrder::default(),
            held: BTreeSet::new(),
            growth: 1,
            has_written: false,
            keys_version: None,
            sampled: BTreeSet::new(),
            has_released: false,
            next_release: 0,
            watch_until: Some(Instant::now() + WATCH_TIME),
        })
    }

    /// Waits for a batch, or for a change of the view, and writes the batch.
    pub(super) async fn step(&mut self, store: &mut CheckpointStore) -> Result<(), Interruption> {
        self.has_written = false;
        let view = self.connectors.service.view();
        if !view.topics.contains_key(self.topic()) {
            let loss = format!("topic \"{}\" was deleted; create it again", self.topic());
            return Err(self.stop_for_loss(&loss, store).await);
        }
        let (number, end) = match self.positions.pending {
            Some(pending) => (pending.partition, Some(pending.end)),
            None => match self.next_turn(&view).await? {
                Some(turn) => (self.begin(turn, &view), None),
                None => return self.watch_writes(store).await,
            },
        };
        let mut input = match self.input.take() {
            Some(input) => input,
            None => self.read(number, end, store).await?,
        };
        self.held.extend(input.is_held.then_some(number));
        if input.originals.is_empty() && end.is_none() {
            // The offsets hold no message to write: they are delayed, expired, aborted, compacted
            // or meant for another consumer.
            self.positions = input.completed(&self.positions);
            return store.commit(self.positions.encode(), Output::default()).await;
        }
        let start = PendingBatch { partition: number, end: input.end, dead_below: Offset(0) };
        let pending = *self.positions.pending.get_or_insert(start);
        if !self.positions.is_releasing {
            self.positions.parked.entry(number).and_modify(|end| *end = pending.end);
        } else if self.positions.delays.is_parked(number) {
            self.positions.delays.park(number, pending.end);
        }
        let result = self.deliver(&mut input, pending, store).await;
        let partial = self.connector.take_partial_write();
        self.has_written = result.is_ok() || partial.is_some_and(|count| count > 0);
        // A parked batch has no mark for the dead letters that are already stored.
        let may_park = pending.dead_below == Offset(0);
        match partial.is_some() && may_park {
            true => self.park(pending),
            false => self.input = result.is_err().then_some(input),
        }
        result
    }

    /// Whether a batch waits for rows of other batches.
    pub(super) fn has_parked(&self) -> bool {
        !self.positions.parked.is_empty() || self.positions.delays.has_parked()
    }

    pub(super) fn has_written(&self) -> bool {
        self.has_written
    }

    /// Lets other partitions and later messages supply the rows that a batch lacks (rule F7e). The
    /// next commit stores this, and precedes the next write.
    fn park(&mut self, batch: PendingBatch) {
        self.growth = if self.has_parked() { (self.growth * 2).min(GROWTH_MAX) } else { 2 };
        if std::mem::take(&mut self.positions.is_releasing) {
            self.positions.delays.park(batch.partition, batch.end);
        } else {
            self.positions.parked.insert(batch.partition, batch.end);
        }
        self.positions.pending = None;
    }

    fn topic(&self) -> &'a TopicName {
        &self.definition.settings.topic
    }

    /// Sets the time by which the messages of a new batch must be due. Returns its partition.
    fn begin(&mut self, turn: Turn, view: &View) -> u32 {
        let now = self.connectors.service.cluster_time();
        let SinkPositions { partitions, parked, delays, is_releasing, .. } = &mut self.positions;
        let (Turn::Position(number) | Turn::Release(number)) = turn;
        // After a loss, a read at the position first finds out what the log still has.
        let must_release = delays.must_release(number) && !partitions[number as usize].may_skip;
        *is_releasing = must_release || matches!(turn, Turn::Release(_));
        self.has_released = *is_releasing;
        // A batch that was parked before the upgrade has all its messages, and only grows.
        let may_defer = delays.due_by(number).is_some() || !parked.contains_key(&number);
        if *is_releasing {
            delays.begin_release(number, now);
            self.next_release = number + 1;
        } else if view.level >= SAFE_DEFAULTS_LEVEL && may_defer {
            delays.begin_batch(number, now);
        }
        number
    }

    /// Returns the partition whose delayed messages are written next, and the time until then.
    fn upcoming_release(&self) -> Option<(u32, Duration)> {
        let now = self.connectors.service.cluster_time();
        let linger = self.config.batching().linger;
        let SinkPositions { partitions, delays, .. } = &self.positions;
        let waits = delays.earliest().filter(|(number, _)| !partitions[*number as usize].may_skip);
        let waits = waits.map(|(number, due)| {
            let age = Duration::from_millis(now.0.saturating_sub(due.0));
            let until_due = Duration::from_millis(due.0.saturating_sub(now.0));
            (number, until_due + linger.saturating_sub(age))
        });
        waits.min_by_key(|(number, wait)| (*wait, *number < self.next_release))
    }

    /// Returns the source of a batch, or `None` if a wait ends or the view changes first.
    async fn next_turn(&mut self, view: &View) -> Result<Option<Turn>, Interruption> {
        let mut known = self.positions.partitions.iter();
        if let Some(number) = known.position(|position| view.partitions.has_deleted(position.id)) {
            return Ok(Some(Turn::Position(number as u32)));
        }
        self.admit_partitions(view).await?;
        // A failed read may have left questions open, on which held partitions depend.
        self.connectors.service.sync_key_order(self.topic(), &mut self.order).await?;
        self.held.retain(|&number| {
            let done_below = |partition| self.positions.done_below(partition);
            self.order.limit(number, done_below) <= done_below(number)
        });
        (0..self.positions.admitted).for_each(|number| self.await_partition(number, FETCH_WAIT));
        let release = self.upcoming_release();
        let due = release.filter(|(_, wait)| wait.is_zero());
        let due = due.map(|(number, _)| Turn::Release(number));
        if due.is_some() && !self.has_released {
            return Ok(due);
        }
        // The clock may be corrected during a long wait.
        let wait = release.map_or(FETCH_WAIT, |(_, wait)| wait.min(FETCH_WAIT));
        let (number, result) = tokio::select! {
            biased;
            Some(ended) = self.waits.next() => ended,
            () = sleep(wait), if release.is_some() => return Ok(due),
            _ = self.connectors.service.node().view_after(view.version) => return Ok(None),
        };
        self.awaited.remove(&number);
        if result.is_err() {
            // Without a wait, so that the recovery of an idle partition shows at once.
            self.await_partition(number, Duration::ZERO);
        }
        Ok(result?.then_some(Turn::Position(number)))
    }

    /// Starts to wait for a partition's next batch, unless that is in progress or held.
    fn await_partition(&mut self, number: u32, wait: Duration) {
        if !self.held.contains(&number) && self.awaited.insert(number) {
            let topic = self.topic();
            let position = self.positions.partitions[number as usize];
            let batching = self.config.batching();
            let ready = self.connectors.await_sink_batch(topic, number, position, batching, wait);
            self.waits.push(ready.map(move |result| (number, result)).boxed());
        }
    }

    /// Starts to read added partitions once the older ones have reached the ends that they had
    /// after the keys moved (rule F7b). Where barriers give the exact order, all start at once.
    async fn admit_partitions(&mut self, view: &View) -> Result<(), Interruption> {
        let topic = self.topic();
        self.positions.add_partitions(view, topic);
        if KeyOrder::applies(view, topic) {
            self.positions.admitted = self.positions.partitions.len() as u32;
        }
        while (self.positions.admitted as usize) < self.positions.partitions.len() {
            if self.barrier.is_none() && view.settings.range_moves(topic).is_empty() {
                let pages = self.connectors.sink_bounds(topic, self.positions.admitted).await?;
                let ends = pages.iter().map(|page| page.end).collect();
                self.barrier = Some((ends, self.positions.next_admission(view)));
            }
            let positions = &self.positions.partitions;
            let passed = self.barrier.take_if(|(ends, _)| {
                positions.iter().zip(ends.iter()).all(|(position, end)| position.next >= *end)
            });
            let Some((_, admitted)) = passed else { break };
            self.positions.admitted = admitted;
        }
        Ok(())
    }

    async fn read(
        &mut self,
        number: u32,
        end: Option<Offset>,
        store: &mut CheckpointStore,
    ) -> Result<InputBatch, Interruption> {
        let connectors = self.connectors;
        let topic = self.topic();
        let actor = self.definition.actor();
        let mut batching = self.config.batching();
        let allowed =
            connectors.service.actors().admit(&actor).map_err(|_| Interruption::Suspended)?.read;
        let grant = CONNECTORS.grant(batching.bytes_max);
        let is_releasing = self.positions.is_releasing;
        let is_parked = match is_releasing {
            true => self.positions.delays.is_parked(number),
            false => self.positions.parked.contains_key(&number),
        };
        if is_parked {
            // The grant does not apply: a parked batch may need later messages to succeed.
            batching.messages_max *= self.growth;
            batching.bytes_max *= self.growth;
        } else {
            batching.bytes_max = grant.bytes();
        }
        batching.messages_max = allowed.messages.min(batching.messages_max as u64) as usize;
        batching.bytes_max = allowed.bytes.min(batching.bytes_max as u64) as usize;
        let mut position = self.positions.partitions[number as usize];
        let is_exact = self.config.writes_columns();
        let positions = &self.positions;
        let recipient = &connector_recipient(self.definition.name());
        let scope =
            ReadScope { end, batching, recipient, is_exact, order: &mut self.order, positions };
        let read = match connectors.service.view().partition_number(topic, number) {
            Some(_) if is_releasing => connectors.read_release(topic, number, scope).await,
            Some(_) => connectors.read_sink_batch(topic, number, &mut position, scope).await,
            None => Err(ReadFailure::Lost(InputLoss::Deleted)),
        };
        self.positions.partitions[number as usize] = position;
        self.positions.delays.truncate(number, position.next);
        match read {
            Ok(input) => {
                let used = Traffic::of(input.originals.values().map(Message::bytes));
                connectors.service.quotas().charge_actor(&actor, Action::Consume, topic, used);
                Ok(input)
            }
            Err(ReadFailure::Failed(error)) => Err(error.into()),
            Err(ReadFailure::Lost(loss)) => {
                let loss = format!("partition {number} of topic \"{topic}\" {loss}");
                Err(self.stop_for_loss(&loss, store).await)
            }
        }
    }

    /// Writes the pending batch unless that is done, and commits its completion.
    async fn deliver(
        &mut self,
        input: &mut InputBatch,
        mut pending: PendingBatch,
        store: &mut CheckpointStore,
    ) -> Result<(), Interruption> {
        // After the read, so that nothing that was published after a revocation leaves the node.
        let checked = self.connectors.service.actors().check_grants(&self.definition.actor());
        checked.map_err(|_| Interruption::Suspended)?;
        let rejections = match self.rejections.clone() {
            Some(rejections) => rejections,
            None => self.write(input, store).await?,
        };
        if let Some((offset, reason)) = rejections.first_key_value()
            && self.config.stops_on_error()
        {
            return Err(stop_at(pending.partition, *offset, reason));
        }
        let rejections = self.rejections.insert(rejections);
        let view = self.connectors.service.view();
        let mut output = Output::default();
        let mut bytes = 0;
        for (&offset, reason) in rejections.range(pending.dead_below.0..) {
            let Some(original) = input.originals.get(&offset) else { continue };
            let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
            let origin = Some((pending.partition, Offset(offset)));
            let letter = dead_letter(self.definition, original.clone(), reason, origin, &view)?;
            bytes += letter.bytes();
            if bytes > COMMIT_BYTES_MAX || output.messages.len() == COMMIT_MESSAGES_MAX {
                pending.dead_below = Offset(offset);
                let next = SinkPositions { pending: Some(pending), ..self.positions.clone() };
                store.commit(next.encode(), std::mem::take(&mut output)).await?;
                self.positions = next;
                bytes = letter.bytes();
            }
            output.messages.push(letter);
            output.dead_letters += 1;
        }
        let handled = input.batch.messages.len() + input.rejected.len();
        output.transferred = handled.saturating_sub(rejections.len()) as u64;
        let next = input.completed(&self.positions);
        store.commit(next.encode(), output).await?;
        let outdated = (input.originals.len() - handled) as u64;
        self.connectors.state.counters.outdated.fetch_add(outdated, Relaxed);
        self.positions = next;
        self.rejections = None;
        Ok(())
    }

    /// Writes a batch, and returns its rejected offsets. The commit between `connect` and `write`
    /// fails if another worker has taken over.
    async fn write(
        &mut self,
        input: &mut InputBatch,
        store: &mut CheckpointStore,
    ) -> Result<BTreeMap<u64, String>, Interruption> {
        if input.batch.messages.is_empty() {
            return Ok(input.rejected.clone());
        }
        let Self { connectors, definition, .. } = *self;
        self.connector.connect().await?;
        self.audit_writes(store).await?;
        if !is_planted("sink-range-uncommitted") {
            store.commit(self.positions.encode(), Output::default()).await?;
        }
        if self.config.writes_columns() {
            let service = &connectors.service;
            let columns = topic_columns(service, &service.view(), self.topic());
            self.connector.set_columns(columns);
            let notations =
                topic_notations(service.schemas().cache(), &service.view(), self.topic());
            self.connector.set_notations(notations.of_scalars());
            self.describe_keys(&service.view());
            if input.batch.messages.iter().any(|message| message.payload.is_none()) {
                self.connector.set_derived(is_derived(&service.view(), &definition.settings.topic));
                self.sample_keys(input.batch.partition, input.batch.first_offset).await?;
            }
        }
        if !input.is_checked {
            let check = RedriveCheck {
                connectors,
                definition,
                positions: &self.positions,
                effect: self.config.effect(),
            };
            check.apply(input, &mut *self.connector).await?;
            input.is_checked = true;
        }
        let checkpoint = self.positions.encode_without_history();
        self.connector.set_checkpoint(checkpoint.clone());
        let written = self.connector.write(&input.batch).await;
        if let Some(receipt) = self.connector.take_receipt()
            && connectors.service.view().level >= SAFE_DEFAULTS_LEVEL
        {
            self.positions.history.record(checkpoint, store.state().version, receipt);
            self.watch_until = Some(Instant::now() + WATCH_TIME);
        }
        let rejected = written?.into_iter();
        Ok(rejected.map(|one| (one.offset, one.reason)).chain(input.rejected.clone()).collect())
    }

    /// Notices the loss of the latest writes although no further message arrives.
    async fn watch_writes(&mut self, store: &mut CheckpointStore) -> Result<(), Interruption> {
        if self.positions.history.is_empty() || self.watch_until.is_none() {
            return Ok(());
        }
        let checked = self.connectors.service.actors().check_grants(&self.definition.actor());
        checked.map_err(|_| Interruption::Suspended)?;
        self.connector.connect().await?;
        self.audit_writes(store).await?;
        self.watch_until.take_if(|end| *end <= Instant::now());
        Ok(())
    }

    /// Goes back to an earlier checkpoint if the destination has lost writes (rule F7g). The worker
    /// then starts again from there.
    async fn audit_writes(&mut self, store: &mut CheckpointStore) -> Result<(), Interruption> {
        if is_planted("sink-ignores-lost-writes") {
            return Ok(());
        }
        let audit = self.connector.audit(&self.positions.history.receipts()).await?;
        let checkpoint = match &audit {
            WriteAudit::Kept => return Ok(()),
            WriteAudit::Inherited => {
                self.positions.history = WriteHistory::default();
                return store.commit(self.positions.encode(), Output::default()).await;
            }
            WriteAudit::Lost(first) | WriteAudit::InDoubt(first) => {
                self.positions.history.checkpoint_before(*first)
            }
            WriteAudit::LostAfter(checkpoint) => checkpoint.clone(),
        };
        let Some(mut earlier) = self.positions.decode_earlier(&checkpoint) else {
            return Err(Interruption::fatal(
                "the destination has lost rows, and its progress does not fit the topic; delete \
                 the connector and create it again",
            ));
        };
        if matches!(audit, WriteAudit::InDoubt(_)) {
            let count = earlier.partitions.len() as u32;
            let pages = self.connectors.sink_bounds(self.topic(), count).await?;
            earlier.skip_removed(&pages, &self.positions);
        }
        store.commit(earlier.encode(), Output::default()).await?;
        let connector = self.definition.name();
        tracing::warn!(connector, "writing again what the destination may have lost");
        Err(Interruption::Superseded)
    }

    /// Tells the connector what the topic's keys mean. Finding that out may decode every job.
    fn describe_keys(&mut self, view: &View) {
        if self.keys_version.replace(view.version) == Some(view.version) {
            return;
        }
        let topic = self.topic();
        // The unread rows of a dropped job still have its keys.
        if let Some(key) = key_fields(view, topic) {
            self.connector.set_key_fields(key);
        }
        self.connector.set_passing_conflicts(has_changes(view, topic));
    }

    /// Shows the connector a partition's oldest messages, and those just before `offset`. After a
    /// restart, it may have seen nothing but tombstones.
    async fn sample_keys(&mut self, number: u32, offset: u64) -> Result<(), Interruption> {
        if !self.connector.needs_key_samples() || self.sampled.contains(&number) {
            return Ok(());
        }
        let connectors = self.connectors;
        let topic = self.topic();
        for from in BTreeSet::from([0, offset.saturating_sub(SAMPLE_MESSAGES as u64)]) {
            let read =
                connectors.sink_page(topic, number, Offset(from), SAMPLE_MESSAGES, Duration::ZERO);
            let page = read.await?;
            let mut sample = InputBatch::new(topic, number, true);
            for record in &page.records {
                connectors.add_to_batch(&mut sample, record).await?;
            }
            self.connector.row_keys(&sample.batch.messages).await?;
        }
        self.sampled.insert(number);
        Ok(())
    }

    /// Records that input is gone, so that the next resume accepts it (rule F7a).
    async fn stop_for_loss(&mut self, loss: &str, store: &mut CheckpointStore) -> Interruption {
        let next = SinkPositions { has_lost_input: true, ..self.positions.clone() };
        let committed = store.commit(next.encode(), Output::default()).await;
        committed.err().unwrap_or_else(|| {
            Interruption::fatal(format!("{loss}; resume the connector to accept the loss"))
        })
    }
}

/// Fails a sink that makes no dead letters. What follows a colon in a reason may quote the message.
fn stop_at(partition: u32, offset: u64, reason: &str) -> Interruption {
    let cause = reason.split(':').next().unwrap_or_default();
    Interruption::fatal(format!(
        "offset {offset} of partition {partition} cannot be written ({cause}); correct the table \
         and resume, or change on_error"
    ))
}
