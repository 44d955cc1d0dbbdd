//! The driver loop of one shard.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::Shard;
use sprawl_core::broker::event::{
    ArchiveDone, ArchiveWork, Message, Recalled, ShardEffect, ShardInput,
};
use sprawl_core::broker::log::{Record, Store};
use sprawl_core::broker::replication::frame;
use sprawl_core::broker::replication::message::ReplicaMessage;
use sprawl_core::broker::request::{AckToken, Request, Response, Verdict};
use sprawl_core::broker::routing::wire;
use sprawl_core::broker::rpc::{Answer, Ask, CallFailed};
use sprawl_core::cluster::event::Report;
use sprawl_core::error::Unreadable;
use sprawl_core::ids::{
    ClusterId, DiskId, EntryIndex, Offset, PartitionId, ReadId, RequestId, ShardId, SubscriptionId,
};
use sprawl_core::time::WallTime;
use tokio::sync::{mpsc, oneshot};

use super::control::Told;
use super::data::{FromPeer, FromReplicas};
use super::{Awaited, Driven, INPUTS_MAX};
use crate::archive::{Archivist, Place};
use crate::call::{Asked, Ended};
use crate::clock::Clock;
use crate::load::Gauge;
use crate::peer::{Answerer, CallError, Counters, Lane, Network};
use crate::storage::{ReadError, ReadRange, Storage};
use crate::sync::watch::Follower;
use crate::trace::Trace;
use crate::transport::Transport;
use crate::writer::{Job, WriterHandle};

/// The error for work that needs the object store on a node that has none.
const NO_OBJECTS: &str = "the data is in the object store, but this node has none configured";

/// The result of an asynchronous effect. There is at most one per effect in flight.
pub(crate) enum Completion {
    /// Each partition's writes are durable up to the given write number.
    Stored(Vec<(PartitionId, u64)>),
    /// A read finished.
    Read(ReadId, Result<Vec<Record>, Unreadable>),
    /// A seek by time finished.
    Sought(ReadId, Result<Option<Offset>, Unreadable>),
    /// A request to another node finished or failed.
    Called(RequestId, Result<Answer, CallFailed>),
    /// A partition's object store operation, identified by its number, finished.
    Archived(PartitionId, u64, Result<ArchiveDone, String>),
    /// Messages were leased for a pull whose client had stopped waiting.
    Unheard(SubscriptionId, Vec<AckToken>),
}

/// A client that is waiting for a response.
struct Asker {
    answer: oneshot::Sender<Response>,
    /// The subscription, if the request is a pull.
    pulls: Option<SubscriptionId>,
}

/// The input channels of a shard loop.
pub(crate) struct Inbox {
    pub(crate) told: mpsc::UnboundedReceiver<Told>,
    pub(crate) completions: mpsc::UnboundedReceiver<Completion>,
    pub(crate) neighbours: mpsc::UnboundedReceiver<(ShardId, Message)>,
    pub(crate) requests: mpsc::Receiver<Asked<Request, Response>>,
    /// Requests from other nodes.
    pub(crate) peers: mpsc::Receiver<FromPeer>,
    /// Replication messages from other nodes.
    pub(crate) replicas: mpsc::UnboundedReceiver<FromReplicas>,
    pub(crate) stopped: Follower<Option<Ended>>,
}

/// The output channels of a shard loop.
pub(crate) struct Outbox {
    pub(crate) reports: mpsc::UnboundedSender<(ShardId, Report)>,
    /// The sender for the shard's own `completions` channel, cloned into its I/O tasks.
    pub(crate) completions: mpsc::UnboundedSender<Completion>,
    pub(crate) gauge: Arc<Gauge>,
}

/// A shard's links to other shards, on this node and on others.
#[derive(Clone)]
pub(crate) struct Reach<N, P> {
    pub(crate) transport: N,
    pub(crate) network: P,
    /// Counters, used here for responses that fail to decode.
    pub(crate) traffic: Arc<Counters>,
}

/// Drives one shard's state machine.
pub(crate) struct ShardLoop<S, C, T, N, P> {
    driven: Driven<Shard, C, T>,
    me: ShardId,
    inbox: Inbox,
    storage: S,
    archivist: Option<Archivist>,
    writer: WriterHandle,
    reach: Reach<N, P>,
    outbox: Outbox,
    awaited: Awaited<Asker>,
    awaited_by_peers: Awaited<Answerer>,
    stores: Vec<Store>,
    erased: Vec<PartitionId>,
    /// Buffered replication messages, by destination node.
    told: BTreeMap<(SocketAddr, DiskId), Words>,
}

/// Buffered replication messages for one node, with their approximate size.
#[derive(Default)]
struct Words {
    messages: Vec<(PartitionId, ReplicaMessage)>,
    bytes: usize,
}

impl<S, C, T, N, P> ShardLoop<S, C, T, N, P>
where
    S: Storage,
    C: Clock,
    T: Trace<Shard>,
    N: Transport,
    P: Network,
{
    pub(crate) fn new(
        shard: Shard,
        me: ShardId,
        inbox: Inbox,
        (storage, clock, trace, reach): (S, C, T, Reach<N, P>),
        archivist: Option<Archivist>,
        writer: WriterHandle,
        outbox: Outbox,
    ) -> Self {
        let driven = Driven::new(shard, clock, trace);
        let (awaited, stores) = (Awaited::new(), Vec::new());
        Self {
            driven,
            me,
            inbox,
            storage,
            archivist,
            writer,
            reach,
            outbox,
            awaited,
            awaited_by_peers: Awaited::new(),
            stores,
            erased: Vec::new(),
            told: BTreeMap::new(),
        }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        loop {
            self.driven.set_alarm();
            let mut completions = Vec::new();
            let (mut requests, mut peers) = (Vec::new(), Vec::new());
            tokio::select! {
                biased;
                reason = self.inbox.stopped.until(Option::is_some) => return self.end(reason),
                Some(told) = self.inbox.told.recv() => self.handle(match told {
                    Told::View(view) => ShardInput::Viewed(view),
                    Told::Time(clock) => ShardInput::Timed(clock),
                    Told::Asked { by, ask } => ShardInput::LogEndsAsked { by, ask },
                }),
                _ = self.inbox.completions.recv_many(&mut completions, INPUTS_MAX) => {}
                Some((from, message)) = self.inbox.neighbours.recv() => {
                    self.handle(ShardInput::Received { from, message });
                }
                space = self.writer.space.changed() => self.handle(ShardInput::DiskSpace(space)),
                count = self.inbox.requests.recv_many(&mut requests, INPUTS_MAX) => {
                    if count == 0 {
                        return;
                    }
                }
                Some(said) = self.inbox.replicas.recv() => self.replicated(said),
                Some(asked) = self.inbox.peers.recv() => peers.push(asked),
                () = &mut self.driven.alarm => {}
            }
            let began = self.driven.clock.now().since_start;
            // Also drain queued inputs, so that their effects share a batch.
            while requests.len() < INPUTS_MAX
                && let Ok(asked) = self.inbox.requests.try_recv()
            {
                requests.push(asked);
            }
            completions.into_iter().for_each(|completion| self.complete(completion));
            while let Ok((from, message)) = self.inbox.neighbours.try_recv() {
                self.handle(ShardInput::Received { from, message });
            }
            for _ in 0..INPUTS_MAX {
                let Ok(said) = self.inbox.replicas.try_recv() else { break };
                self.replicated(said);
            }
            for Asked { request, answer } in requests {
                self.requested(request, answer);
            }
            while peers.len() < INPUTS_MAX
                && let Ok(asked) = self.inbox.peers.try_recv()
            {
                peers.push(asked);
            }
            for FromPeer { from, ask, answer } in peers {
                let id = self.awaited_by_peers.insert(answer);
                self.handle(ShardInput::Asked { id, from, ask });
            }
            self.driven.wake_if_due(ShardInput::Woke);
            self.perform().await;
            let worked = self.driven.clock.now().since_start.since(began);
            self.outbox.gauge.note(worked, self.driven.machine.waiting_bytes() as u64);
        }
    }

    fn requested(&mut self, request: Request, answer: oneshot::Sender<Response>) {
        let mut pulls = None;
        if let Request::Pull { subscription, .. } = &request {
            pulls = Some(subscription.clone());
        }
        let id = self.awaited.insert(Asker { answer, pulls });
        self.handle(ShardInput::Requested { id, request });
    }

    /// Sends a response to a client. If the client has gone, its pulled messages are released.
    fn reply(&mut self, id: RequestId, response: Response) {
        let Asker { answer, pulls } = self.awaited.take(id);
        if let Err(Response::Pulled(unheard)) = answer.send(response)
            && let Some(subscription) = pulls.filter(|_| !unheard.is_empty())
        {
            let tokens = unheard.into_iter().map(|message| message.token).collect();
            // This loop holds the receiver.
            let _ = self.outbox.completions.send(Completion::Unheard(subscription, tokens));
        }
    }

    fn handle(&mut self, input: ShardInput) {
        let now = self.driven.clock.now();
        self.driven.handle(now, input);
    }

    fn complete(&mut self, completion: Completion) {
        match completion {
            Completion::Stored(parts) => self.handle(ShardInput::Stored(parts)),
            Completion::Read(read, result) => {
                self.handle(ShardInput::ReadDone { read, result });
            }
            Completion::Sought(read, result) => {
                self.handle(ShardInput::Sought { read, result });
            }
            Completion::Called(call, result) => self.handle(ShardInput::Called { call, result }),
            Completion::Archived(partition, number, result) => {
                self.handle(ShardInput::Archived { partition, number, result });
            }
            Completion::Unheard(subscription, tokens) => {
                let (verdict, (nobody, _)) = (Verdict::Release, oneshot::channel());
                self.requested(Request::Settle { subscription, tokens, verdict }, nobody);
            }
        }
    }

    /// Reports a disk failure to the state machine when the node stops. No further effects are
    /// performed.
    fn end(mut self, reason: Option<Ended>) {
        if let Some(Ended::DiskFailed(_)) = reason {
            self.handle(ShardInput::DiskFailed);
        }
    }

    async fn perform(&mut self) {
        let effects = std::mem::take(&mut self.driven.effects);
        for effect in effects {
            match effect {
                ShardEffect::Store(store) => {
                    if self.erased.contains(&store.partition) {
                        // The partition was erased and then recreated. The erase must be written
                        // first.
                        self.flush().await;
                    }
                    self.stores.push(store);
                }
                ShardEffect::Tell { to, address, partition, message } => {
                    self.tell((address, to), partition, message);
                }
                ShardEffect::Scan { read, partition, from, bytes_max } => {
                    self.scan(read, partition, from, bytes_max);
                }
                ShardEffect::Read { read, partition, from, first, below, count_max, bytes_max } => {
                    let range = ReadRange { partition, from, first, below, count_max, bytes_max };
                    self.read(read, range);
                }
                ShardEffect::Seek { read, partition, at, first, below } => {
                    self.seek(read, partition, at, (first, below));
                }
                ShardEffect::Archive { partition, number, cluster, work } => {
                    self.archive((cluster, partition), number, work);
                }
                ShardEffect::Recall { read, partition, home, segment, wanted } => {
                    self.recall((read, partition), Place { home, segment }, wanted);
                }
                ShardEffect::Erase { partition } => self.erased.push(partition),
                ShardEffect::Send { to, message } => {
                    self.reach.transport.send(self.me, to, message);
                }
                ShardEffect::Reply { id, response } => self.reply(id, response),
                ShardEffect::Answer { id, answer } => {
                    self.awaited_by_peers.take(id).answer(wire::encode_answer(&answer));
                }
                ShardEffect::Call { call, to, address, ask, wait } => {
                    self.call(call, (address, to), &ask, wait);
                }
                ShardEffect::Report(report) => {
                    // The control loop stops only when the node does.
                    let _ = self.outbox.reports.send((self.me, report));
                }
            }
        }
        for (to, words) in std::mem::take(&mut self.told) {
            self.reach.network.tell(to, Lane::Replica, frame::encode(words.messages));
        }
        self.flush().await;
    }

    /// Submits the buffered writes to the writer, followed by the buffered erases.
    async fn flush(&mut self) {
        if !self.stores.is_empty() {
            self.store().await;
        }
        if !self.erased.is_empty() {
            self.erase().await;
        }
    }

    fn replicated(&mut self, said: FromReplicas) {
        let FromReplicas { from, messages, .. } = said;
        self.handle(ShardInput::Replicated { from, messages });
    }

    /// Buffers a replication message, and sends the node's buffer once it fills a frame.
    fn tell(&mut self, to: (SocketAddr, DiskId), partition: PartitionId, message: ReplicaMessage) {
        let words = self.told.entry(to).or_default();
        words.bytes += frame::bytes_about(&message);
        words.messages.push((partition, message));
        if words.bytes >= frame::FRAME_BYTES {
            let Words { messages, .. } = std::mem::take(words);
            self.reach.network.tell(to, Lane::Replica, frame::encode(messages));
        }
    }

    async fn store(&mut self) {
        let stores = std::mem::take(&mut self.stores);
        let numbers: BTreeMap<PartitionId, u64> =
            stores.iter().map(|store| (store.partition, store.number)).collect();
        let completions = self.outbox.completions.clone();
        let done = Box::new(move || {
            // The shard stops only when the node does.
            let _ = completions.send(Completion::Stored(numbers.into_iter().collect()));
        });
        // The writer stops only after a disk failure. Nothing is acknowledged then.
        self.writer.take(Job::stores(stores, done)).await;
    }

    async fn erase(&mut self) {
        self.writer.take(Job::erases(std::mem::take(&mut self.erased))).await;
    }

    /// Sends a request to another node.
    fn call(&self, call: RequestId, to: (SocketAddr, DiskId), ask: &Ask, wait: Duration) {
        let (traffic, completions) = (self.reach.traffic.clone(), self.outbox.completions.clone());
        // Enqueue the request here to preserve order: spawned tasks run in any order.
        let asked = self.reach.network.call(to, Lane::Data, wire::encode_ask(ask), wait);
        tokio::spawn(async move {
            let result = match asked.await {
                Ok(answer) => wire::decode_answer(answer).map_err(|error| {
                    traffic.not_understood.more();
                    tracing::debug!(%error, node = %to.1, "failed to decode a peer response");
                    CallFailed::Unknown
                }),
                Err(CallError::NotDelivered(why)) => {
                    tracing::debug!(%why, node = %to.1, "peer request was not delivered");
                    Err(CallFailed::NotDelivered)
                }
                Err(CallError::Unknown(why)) => {
                    tracing::debug!(%why, node = %to.1, "outcome of peer request is unknown");
                    Err(CallFailed::Unknown)
                }
            };
            // The shard stops only when the node does.
            let _ = completions.send(Completion::Called(call, result));
        });
    }

    fn read(&self, read: ReadId, range: ReadRange) {
        let (storage, completions) = (self.storage.clone(), self.outbox.completions.clone());
        tokio::spawn(async move {
            let result = storage.read(range).await;
            let result = result.map_err(|error| unreadable(range.partition, error));
            // The shard stops only when the node does.
            let _ = completions.send(Completion::Read(read, result));
        });
    }

    /// Runs an object store operation in the background.
    fn archive(&self, place: (ClusterId, PartitionId), number: u64, work: ArchiveWork) {
        let (storage, completions) = (self.storage.clone(), self.outbox.completions.clone());
        let archivist = self.archivist.clone();
        tokio::spawn(async move {
            let result = match archivist {
                Some(archivist) => archivist.work(&storage, place, (number, work)).await,
                None => Err(NO_OBJECTS.to_owned()),
            };
            if let Err(error) = &result {
                tracing::warn!(%error, partition = %place.1, "object store operation failed; will retry");
            }
            // The shard stops only when the node does.
            let _ = completions.send(Completion::Archived(place.1, number, result));
        });
    }

    /// Reads evicted messages from the object store.
    fn recall(&self, (read, partition): (ReadId, PartitionId), place: Place, wanted: Recalled) {
        let (archivist, completions) = (self.archivist.clone(), self.outbox.completions.clone());
        tokio::spawn(async move {
            let unread = |reason| Unreadable { partition, index: EntryIndex(0), reason };
            let none = || Err(unread(NO_OBJECTS.to_owned()));
            let done = match (wanted, archivist) {
                (Recalled::Messages { from, count_max, bytes_max }, Some(archivist)) => {
                    let found = archivist.recall(&place, from, (count_max, bytes_max)).await;
                    let is_own = place.home.partition == partition;
                    let found = found.map(|records| match is_own {
                        true => records,
                        false => records.iter().map(|one| one.moved_to(partition)).collect(),
                    });
                    Completion::Read(read, found.map_err(unread))
                }
                (Recalled::Since(at), Some(archivist)) => {
                    let found = archivist.recall_since(&place, at).await;
                    Completion::Sought(read, found.map_err(unread))
                }
                (Recalled::Messages { .. }, None) => Completion::Read(read, none()),
                (Recalled::Since(_), None) => {
                    Completion::Sought(read, Err(unread(NO_OBJECTS.to_owned())))
                }
            };
            // The shard stops only when the node does.
            let _ = completions.send(done);
        });
    }

    /// Reads entries for a follower.
    fn scan(&self, read: ReadId, partition: PartitionId, from: EntryIndex, bytes_max: usize) {
        let (storage, completions) = (self.storage.clone(), self.outbox.completions.clone());
        tokio::spawn(async move {
            let result = storage.scan(partition, from, bytes_max).await;
            let result = result.map_err(|error| unreadable(partition, error));
            let result = result.and_then(|entries| whole(partition, entries));
            // The shard stops only when the node does.
            let _ = completions.send(Completion::Read(read, result));
        });
    }

    fn seek(
        &self,
        read: ReadId,
        partition: PartitionId,
        at: WallTime,
        (first, below): (EntryIndex, EntryIndex),
    ) {
        let (storage, completions) = (self.storage.clone(), self.outbox.completions.clone());
        tokio::spawn(async move {
            let result = storage.seek(partition, at, first, below).await;
            let result = result.map_err(|error| unreadable(partition, error));
            // The shard stops only when the node does.
            let _ = completions.send(Completion::Sought(read, result));
        });
    }
}

/// Decodes entries up to the first corrupt one. Fails only if the very first entry is corrupt.
fn whole(
    partition: PartitionId,
    entries: Vec<(EntryIndex, Bytes)>,
) -> Result<Vec<Record>, Unreadable> {
    let mut records = Vec::with_capacity(entries.len());
    for (index, bytes) in entries {
        let reason = match Record::open(partition, bytes) {
            Ok(record) if record.header().index == index => {
                records.push(record);
                continue;
            }
            Ok(record) => format!("found entry {} instead", record.header().index),
            Err(error) => error.to_string(),
        };
        return match records.is_empty() {
            true => Err(Unreadable { partition, index, reason }),
            false => Ok(records),
        };
    }
    Ok(records)
}

/// Converts a read error for the core, which treats an I/O failure like corruption.
fn unreadable(partition: PartitionId, error: ReadError) -> Unreadable {
    match error {
        ReadError::Unreadable(unreadable) => unreadable,
        ReadError::Failed(reason) => Unreadable { partition, index: EntryIndex(0), reason },
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::broker::log::{Body, Header, Note, Timing};
    use sprawl_core::ids::Epoch;

    use super::*;

    #[test]
    fn a_damaged_entry_ends_the_read_before_it() {
        let partition = PartitionId(1);
        let entry = |index: u64| {
            let (epoch, index, offset) = (Epoch(1), EntryIndex(index), Offset(0));
            let (time, timing) = (WallTime(1), Timing::default());
            let header = Header { epoch, index, offset, time, is_message: false, timing };
            let body = Body::Note(Note::Trim { below: Offset(0) });
            (index, Record::seal(partition, header, &body).bytes().clone())
        };
        let (first, misplaced) = (entry(1), (EntryIndex(2), entry(3).1));
        let read = |entries: Vec<(EntryIndex, Bytes)>| {
            whole(partition, entries).map(|records| records.len()).map_err(|damage| damage.index)
        };
        assert_eq!(read(vec![first.clone(), entry(2), entry(3)]), Ok(3));
        assert_eq!(read(vec![first.clone(), misplaced.clone(), entry(3)]), Ok(1));
        assert_eq!(read(vec![misplaced, entry(3)]), Err(EntryIndex(2)));
        assert_eq!(read(vec![(EntryIndex(1), first.1.slice(1..))]), Err(EntryIndex(1)));
    }
}
