//! AckMeansDurable, AckBindsContent and ReplyFollowsCommit, for the responses of shards.
//!
//! Every protocol's writes are requests to a shard, and so are the commits of tasks, dead letters
//! and the results of jobs. A request is noted at each shard that it passes, with the promise that
//! a successful response makes.

use sprawl_core::broker::Shard;
use sprawl_core::broker::command::{
    AppendBatch, Command, CommandResponse, CursorAction, MirrorCommand, PartitionCommand,
};
use sprawl_core::broker::event::ShardEffect;
use sprawl_core::broker::log::{ControlRecord, Pack, PublishRequest, Record, TransactionMarker};
use sprawl_core::broker::replication::message::EntryId;
use sprawl_core::broker::request::{
    AckToken, LocalRequest, ProducerBatch, Request, Response, Settlement,
};
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::topic::Durability;
use sprawl_core::ids::{
    Offset, PartitionId, RequestId, ShardId, Source, SubscriptionId, TopicName,
};

use super::log::{Content, Entry, control_record, id_of, strength};
use super::{Claims, Confirmation, in_partition};

/// The sender of a request, with the id that the response carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Caller {
    Client(RequestId),
    Peer(RequestId),
    Sibling(ShardId, RequestId),
}

/// The meaning of a successful response.
#[derive(Debug)]
pub(super) enum Promise {
    /// Each message is stored at its topic's durability level.
    Published(Vec<(TopicName, Content)>),
    Appended(Batch),
    /// This control record is committed.
    Recorded(PartitionId, EntryId),
    /// The acknowledgements of these messages are committed.
    Accepted(SubscriptionId, Vec<AckToken>),
    /// The partition is archived as far as the response says.
    Archived(PartitionId),
}

/// An atomic batch.
#[derive(Debug)]
pub(super) struct Batch {
    topic: TopicName,
    number: u32,
    count: u64,
    /// The last message, unless the batch arrived as a pack.
    last: Option<Content>,
    /// The level that the batch needs even if its topic has a weaker one.
    durability: Durability,
    /// Whether the original of a duplicate may be in the partition that had the key before.
    follows_moves: bool,
}

/// A request whose response waits for the commit of the control record that it causes.
#[derive(Debug)]
pub(super) struct Change {
    partition: PartitionId,
    kind: ChangeKind,
}

#[derive(Debug)]
enum ChangeKind {
    Trim,
    Marker(TransactionMarker),
    Cursor(SubscriptionId),
}

/// The claim that a message is stored.
pub(super) struct Acknowledgement<'a> {
    pub(super) topic: &'a TopicName,
    pub(super) number: u32,
    pub(super) offset: Offset,
    pub(super) content: Option<&'a Content>,
    pub(super) is_duplicate: bool,
    /// The level that the message needs even if its topic has a weaker one.
    pub(super) durability: Durability,
}

/// The reason why an acknowledgement is false.
enum Untruth {
    NotStored(String),
    OtherContent(String),
}

impl Claims {
    /// Notes what the response to a request will promise.
    pub(super) fn on_request(
        &mut self,
        machine: usize,
        shard: &Shard,
        caller: Caller,
        request: &Request,
    ) {
        let Some(process) = self.process(machine) else { return };
        if let Some(promise) = Promise::of(request, shard.view()) {
            process.requests.insert((shard.id(), caller), promise);
        } else {
            process.command = Change::of(request, shard.view()).map(|change| (caller, change));
        }
    }

    /// Finds the control record that the request of this step has appended, if any.
    pub(super) fn bind_command(&mut self, machine: usize, shard: &Shard, effects: &[ShardEffect]) {
        let Some(process) = self.process(machine) else { return };
        let Some((caller, change)) = process.command.take() else { return };
        let stores = effects.iter().filter_map(|effect| {
            let ShardEffect::Store(store) = effect else { return None };
            (store.partition == change.partition).then_some(store)
        });
        let mut records = stores.flat_map(|store| &store.records);
        let found = records.find(|it| control_record(it).is_some_and(|it| change.kind.causes(&it)));
        if let Some(record) = found {
            let promise = Promise::Recorded(change.partition, id_of(record));
            process.requests.insert((shard.id(), caller), promise);
        }
    }

    pub(super) fn check_response(
        &mut self,
        machine: usize,
        shard: &Shard,
        caller: Caller,
        response: &Response,
    ) {
        if let Response::Fetched { of, records, end, .. } = response {
            return self.check_fetched(machine, *of, records, *end);
        }
        let key = (shard.id(), caller);
        let Some(promise) = self.process(machine).and_then(|it| it.requests.remove(&key)) else {
            return;
        };
        let sender = Sender { machine: Some(machine), view: shard.view() };
        match (promise, response) {
            (Promise::Published(messages), Response::Batch(responses)) => {
                self.check_published(sender, &messages, responses);
            }
            (Promise::Published(messages), response) => {
                self.check_published(sender, &messages, std::slice::from_ref(response));
            }
            (Promise::Appended(batch), Response::Command(response)) => {
                self.check_appended(sender, &batch, response);
            }
            (Promise::Recorded(partition, entry), response) => {
                if matches!(response, Response::Command(_) | Response::Trimmed { .. }) {
                    self.check_recorded(machine, partition, entry);
                }
            }
            (Promise::Archived(partition), Response::Command(response)) => {
                if let CommandResponse::Backup(progress) = &**response
                    && shard.replica(partition).is_some()
                {
                    self.check_archived(machine, partition, progress);
                }
            }
            (Promise::Accepted(subscription, tokens), Response::Settled { expired, .. }) => {
                for token in tokens.iter().filter(|token| !expired.contains(token)) {
                    self.check_accepted(machine, shard, &subscription, *token);
                }
            }
            _ => {}
        }
    }

    fn check_published(
        &mut self,
        sender: Sender<'_>,
        messages: &[(TopicName, Content)],
        responses: &[Response],
    ) {
        for ((topic, content), response) in messages.iter().zip(responses) {
            if let Response::Published { partition, offset, duplicate } = *response {
                let acknowledgement = Acknowledgement {
                    topic,
                    number: partition,
                    offset,
                    content: Some(content),
                    is_duplicate: duplicate,
                    durability: Durability::Leader,
                };
                self.check_acknowledgement(sender, &acknowledgement);
            }
        }
    }

    fn check_appended(&mut self, sender: Sender<'_>, batch: &Batch, response: &CommandResponse) {
        let CommandResponse::Appended(appended) = *response else { return };
        if appended.duplicate && batch.follows_moves {
            return;
        }
        let acknowledgement = Acknowledgement {
            topic: &batch.topic,
            number: batch.number,
            offset: Offset(appended.first.0 + batch.count.saturating_sub(1)),
            // A writer's retry is recognized by its sequence number alone.
            content: batch.last.as_ref().filter(|_| !appended.duplicate),
            is_duplicate: appended.duplicate,
            durability: batch.durability,
        };
        self.check_acknowledgement(sender, &acknowledgement);
    }

    /// Checks that some partition of that name has the message at the promised level.
    pub(super) fn check_acknowledgement(&mut self, sender: Sender<'_>, ack: &Acknowledgement<'_>) {
        let mut untruth = None;
        for partition in self.logs.named(ack.topic, ack.number) {
            match self.find_stored(partition, ack, sender.view) {
                Ok(on_receipt) => {
                    if let Some((log, entry)) = self.logs.by_id.get_mut(&partition).zip(on_receipt)
                    {
                        log.acknowledged_on_receipt = log.acknowledged_on_receipt.max(entry);
                    }
                    return;
                }
                Err(found) => _ = untruth.get_or_insert(found),
            }
        }
        let (invariant, reason) = match untruth {
            Some(Untruth::OtherContent(other)) => ("AckBindsContent", format!("{other} is there")),
            Some(Untruth::NotStored(reason)) => ("AckMeansDurable", reason),
            None => ("AckMeansDurable", "the partition has never had a leader".to_owned()),
        };
        let Acknowledgement { topic, number, offset, content, .. } = ack;
        let name = content.map_or_else(|| "a message".to_owned(), Content::name);
        let sender = match sender.machine {
            Some(machine) => format!("machine {machine}"),
            None => "a front end".to_owned(),
        };
        let detail =
            format!("{sender} acknowledges {name} at {topic}/{number}/{offset}, but {reason}");
        self.violated(invariant, detail);
    }

    /// Looks for an acknowledged message. Returns its entry if only its receipt justifies that.
    fn find_stored(
        &self,
        partition: PartitionId,
        ack: &Acknowledgement<'_>,
        view: &View,
    ) -> Result<Option<EntryId>, Untruth> {
        let log = &self.logs.by_id[&partition];
        // A duplicate waits for the commit of its original at every level.
        let durability = if ack.is_duplicate { Durability::Fsync } else { ack.durability };
        let mut untruth = Untruth::NotStored("no leader has appended it".to_owned());
        for (id, entry) in log.entries.iter().rev().filter(|(_, entry)| entry.covers(ack.offset)) {
            if let Some(reason) = self.lack_of(partition, entry, durability, view) {
                if matches!(untruth, Untruth::NotStored(_)) {
                    untruth = Untruth::NotStored(reason);
                }
                continue;
            }
            if let Some(content) = ack.content
                && let Some(stored) = entry.message(partition, ack.offset)
                && !content.is_stored_as(stored, ack.is_duplicate)
            {
                untruth = Untruth::OtherContent(stored.name());
                continue;
            }
            let is_on_receipt = !entry.is_committed && entry.durability == Durability::Replicated;
            return Ok(is_on_receipt.then_some(*id));
        }
        match untruth {
            // The entry is forgotten here, or a restore has brought it.
            Untruth::NotStored(_) if ack.offset < log.committed_end => Ok(None),
            untruth => Err(untruth),
        }
    }

    /// Says what an entry lacks for an acknowledgement at its own level and at `durability`.
    pub(super) fn lack_of(
        &self,
        partition: PartitionId,
        entry: &Entry,
        durability: Durability,
        view: &View,
    ) -> Option<String> {
        if entry.is_committed {
            return None;
        }
        match std::cmp::max_by_key(entry.durability, durability, |it| strength(*it)) {
            Durability::Fsync => Some("it is not committed on the disks of the ISR".to_owned()),
            Durability::Replicated => {
                let member = self.member_without(partition, id_of(&entry.record), view)?;
                Some(format!("machine {member} is in the ISR and has not received it"))
            }
            Durability::Leader => None,
        }
    }

    fn check_recorded(&self, machine: usize, partition: PartitionId, id: EntryId) {
        let entry = self.logs.by_id.get(&partition).and_then(|log| log.entries.get(&id));
        if let Some(entry) = entry.filter(|entry| !entry.is_committed)
            && let Some(record) = control_record(&entry.record)
        {
            let detail = format!(
                "machine {machine} confirms a request, but its entry {} is not committed: \
                 {record:?}",
                id.index
            );
            self.violated("ReplyFollowsCommit", in_partition(partition, &detail));
        }
    }

    fn check_accepted(
        &mut self,
        machine: usize,
        shard: &Shard,
        subscription: &SubscriptionId,
        token: AckToken,
    ) {
        let AckToken { partition, offset, .. } = token;
        let Some(replica) = shard.replica(partition) else { return };
        self.confirmations.add(Confirmation::Accepted(offset));
        // A rewind may have committed together with the acknowledgement.
        let acknowledges = |entry: &Entry| {
            let record = control_record(&entry.record);
            let Some(ControlRecord::Progress { subscription: other, acked }) = record else {
                return false;
            };
            other == *subscription
                && acked.iter().any(|(first, end)| (*first..*end).contains(&offset))
        };
        let mut entries = self.logs.by_id.get(&partition).into_iter().flat_map(|it| &it.entries);
        if replica.is_acknowledged(subscription, offset) == Some(false)
            && !entries.any(|(_, entry)| entry.is_committed && acknowledges(entry))
        {
            let detail = format!(
                "machine {machine} confirms that {subscription} has accepted offset {offset}, but \
                 no committed entry says so"
            );
            self.violated("ReplyFollowsCommit", in_partition(partition, &detail));
        }
    }

    /// Checks a read's claim that its messages, and all below `end`, are committed.
    fn check_fetched(&self, machine: usize, partition: PartitionId, found: &[Record], end: Offset) {
        // The messages of a restored partition were committed in its source.
        let is_own = self.view.partitions.get(&partition).is_some_and(|it| it.origin.is_none());
        let Some(log) = self.logs.by_id.get(&partition).filter(|_| is_own) else { return };
        // A corrupt replica adds one to its end, so that the reader goes on and gets the error.
        let end = Offset(end.0.saturating_sub(log.was_damaged.into()));
        let end = found.last().map_or(end, |last| last.end().max(end));
        if log.committed_end < end {
            let detail = format!(
                "machine {machine} answers a read with the end {end}, but the committed messages \
                 end at {}",
                log.committed_end
            );
            self.violated("ReplyFollowsCommit", in_partition(partition, &detail));
        }
    }
}

/// The sender of an acknowledgement, and its view.
#[derive(Clone, Copy)]
pub(super) struct Sender<'a> {
    /// `None` for a front end, whose response is checked at the client.
    pub(super) machine: Option<usize>,
    pub(super) view: &'a View,
}

impl Promise {
    fn of(request: &Request, view: &View) -> Option<Self> {
        let message = |one: &PublishRequest| (one.topic.clone(), Content::of_message(&one.message));
        match request {
            Request::Publish(one) => Some(Self::Published(vec![message(one)])),
            Request::PublishBatch(all, _) => {
                Some(Self::Published(all.iter().map(message).collect()))
            }
            Request::Command(command) => match &command.command {
                Command::Append(batch) => Some(Self::Appended(Batch::of_append(command, batch))),
                Command::Mirror(MirrorCommand::Copy(copy)) => Some(Self::Appended(Batch {
                    topic: command.topic.clone(),
                    number: command.partition,
                    count: copy.until.0.saturating_sub(copy.from.0),
                    last: None,
                    durability: Durability::Fsync,
                    follows_moves: false,
                })),
                Command::Backup(_) => {
                    let partition = view.partition_number(&command.topic, command.partition)?;
                    Some(Self::Archived(partition.id))
                }
                _ => None,
            },
            Request::Local(local) => match &**local {
                LocalRequest::Produce(partition, batch) => {
                    Batch::of_producer(view, *partition, batch).map(Self::Appended)
                }
                LocalRequest::Settle(_, subscription, settlements) => {
                    let acks = settlements.iter().filter(|(_, it)| *it == Settlement::Ack);
                    let tokens = acks.map(|(token, _)| *token).collect();
                    Some(Self::Accepted(subscription.clone(), tokens))
                }
                _ => None,
            },
            Request::Fetch { .. }
            | Request::Trim { .. }
            | Request::Pull { .. }
            | Request::Settle { .. }
            | Request::Await { .. }
            | Request::Describe => None,
        }
    }
}

impl Batch {
    fn of_append(command: &PartitionCommand, batch: &AppendBatch) -> Self {
        // A task takes the response for the commit of its batch.
        let is_task_commit = batch.source == Source::TASKS && batch.leader_epoch.is_some();
        Self {
            topic: command.topic.clone(),
            number: command.partition,
            count: batch.messages.len() as u64,
            last: batch.messages.last().map(Content::of_message),
            durability: if is_task_commit { Durability::Fsync } else { Durability::Leader },
            follows_moves: batch.source == Source::NODE,
        }
    }

    fn of_producer(view: &View, partition: PartitionId, batch: &ProducerBatch) -> Option<Self> {
        let partition = view.partitions.get(&partition)?;
        let packed = batch.pack.as_ref().map(Pack::count);
        let durability = match (batch.is_transactional, batch.needs_replicas) {
            (true, _) => Durability::Fsync,
            (false, true) => Durability::Replicated,
            (false, false) => Durability::Leader,
        };
        Some(Self {
            topic: partition.topic.clone(),
            number: partition.number,
            count: packed.map_or(batch.messages.len() as u64, u64::from),
            last: batch.messages.last().map(Content::of_message),
            durability,
            follows_moves: false,
        })
    }
}

impl Change {
    fn of(request: &Request, view: &View) -> Option<Self> {
        if let Request::Trim { topic, partition, .. } = request {
            let partition = view.partition_number(topic, *partition)?.id;
            return Some(Self { partition, kind: ChangeKind::Trim });
        }
        let Request::Command(request) = request else { return None };
        let kind = match &request.command {
            Command::Marker { marker, .. } => ChangeKind::Marker(*marker),
            Command::Cursor(command) | Command::Mirror(MirrorCommand::Cursor { command, .. })
                if command.action != CursorAction::Report =>
            {
                ChangeKind::Cursor(command.subscription.clone())
            }
            _ => return None,
        };
        Some(Self { partition: view.partition_number(&request.topic, request.partition)?.id, kind })
    }
}

impl ChangeKind {
    fn causes(&self, record: &ControlRecord) -> bool {
        match (self, record) {
            // A trim below offset 0 is the record that does nothing.
            (Self::Trim, ControlRecord::Trim { below }) => *below > Offset(0),
            (Self::Marker(sent), ControlRecord::Transaction(stored)) => sent == stored,
            (Self::Cursor(id), ControlRecord::Progress { subscription, .. }) => id == subscription,
            (Self::Cursor(id), ControlRecord::CursorChanged(change)) => *id == change.subscription,
            (Self::Cursor(id), ControlRecord::OffsetCommitted(commit)) => {
                *id == commit.subscription
            }
            _ => false,
        }
    }
}
