//! The driver loop of one shard.
//!
//! Each turn waits for one input, adds those that are already queued, and passes them all to the
//! [`Shard`] state machine, with the single publishes merged into batches. Only then does it
//! perform the effects, so that a busy shard makes few large writes and sends few large frames.
//!
//! The loop never waits for the result of an effect. Writes go to the node's writer, and reads and
//! calls run in their own tasks. Each result comes back as a [`Completion`] in a later turn.
//!
//! For example, a publish produces a `Store` effect, and `Tell` effects for the followers. The
//! writer sends [`Completion::Stored`] after its sync, and the followers' acknowledgements arrive
//! as replication messages. The state machine decides which of these the `Reply` must wait for.
//!
//! The state machine relies on two guarantees:
//!
//! - The writes and erases of a partition reach the writer in the order of their effects.
//! - A write is reported as stored only once it is durable.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::Shard;
use sprawl_core::broker::dead_letter_gate::{Allowances, UsageByTopic};
use sprawl_core::broker::event::{
    ArchiveDone, ArchiveWork, Message, RemoteRead, ShardEffect, ShardInput, TaskOutcome,
};
use sprawl_core::broker::log::{Record, WriteBatch};
use sprawl_core::broker::replication::frame;
use sprawl_core::broker::replication::message::ReplicaMessage;
use sprawl_core::broker::request::{AckToken, Request, Response, Settlement};
use sprawl_core::broker::routing::merge::{Receivers, merge_publishes};
use sprawl_core::broker::routing::wire;
use sprawl_core::broker::rpc::{CallFailed, PeerRequest, PeerResponse};
use sprawl_core::cluster::event::Report;
use sprawl_core::cluster::gossip::PeerLatency;
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::{
    ClusterId, DiskId, EntryIndex, Offset, PartitionId, ReadId, RequestId, ShardId, SubscriptionId,
};
use sprawl_core::time::WallTime;
use tokio::sync::{mpsc, oneshot};

use super::control::ControlUpdate;
use super::inbound::{PeerCall, ReplicaBatch};
use super::read_turn::ReadTurn;
use super::shared_reads::SharedReads;
use super::tasks::TaskLink;
use super::{INPUTS_MAX, MachineRunner, Responders, scan};
use crate::archive::{ArchiveClient, SegmentLocation};
use crate::call::{Call, ExitReason};
use crate::clock::Clock;
use crate::inspect::Inspection;
use crate::load::Gauge;
use crate::memory::READS;
use crate::peer::{CallError, Counters, Lane, Network, Responder};
use crate::storage::{ReadError, ReadRange, Storage};
use crate::sync::watch::WatchReceiver;
use crate::trace::Trace;
use crate::transport::Transport;
use crate::writer::{Job, WriterHandle};

/// The error for work that needs the object store on a node that has none.
const NO_OBJECT_STORE: &str = "the data is in the object store, but this node has none configured";

/// The most times that a turn lets other tasks run before it begins.
const GATHER_ROUNDS_MAX: usize = 4;
/// The size from which a write gains too little from further inputs to wait for them.
const GATHERED_BYTES_MAX: usize = 64 << 10;

/// The address of another node, and the disk that is expected there.
type Destination = (SocketAddr, DiskId);

/// The result of an asynchronous effect. There is at most one per effect in flight.
pub(crate) enum Completion {
    /// Each partition's writes are durable up to the given write number.
    Stored(Vec<(PartitionId, u64)>),
    /// A read finished.
    Read(ReadId, Result<Vec<Record>, ReadFailure>),
    /// A seek by time finished.
    Seek(ReadId, Result<Option<Offset>, ReadFailure>),
    /// A request to another node finished or failed.
    Called(RequestId, Result<PeerResponse, CallFailed>),
    /// A partition's object store operation, identified by its number, finished.
    Archived(PartitionId, u64, Result<ArchiveDone, String>),
    /// Messages were leased for a pull whose client had stopped waiting.
    Undelivered(SubscriptionId, Vec<AckToken>),
    /// The service layer renews the allowances of dead letters, and asks for their usage.
    Allowances(Allowances, oneshot::Sender<UsageByTopic>),
    /// The scrubber or the service layer has work for the shard.
    Inspect(Inspection<Shard>),
    /// A call to a task finished.
    Task(RequestId, TaskOutcome),
}

/// The clients that are waiting for the response to a request.
struct WaitingClient {
    receivers: Receivers<oneshot::Sender<Response>>,
    /// The subscription, if the request is a pull.
    pulled_subscription: Option<SubscriptionId>,
}

/// The input channels of a shard loop.
pub(crate) struct Inbox {
    pub(crate) control: mpsc::UnboundedReceiver<ControlUpdate>,
    pub(crate) completions: mpsc::UnboundedReceiver<Completion>,
    pub(crate) local_messages: mpsc::UnboundedReceiver<(ShardId, Message)>,
    pub(crate) requests: mpsc::Receiver<Call<Request, Response>>,
    /// Requests from other nodes.
    pub(crate) peers: mpsc::Receiver<PeerCall>,
    /// Replication messages from other nodes.
    pub(crate) replicas: mpsc::UnboundedReceiver<ReplicaBatch>,
    pub(crate) stopped: WatchReceiver<Option<ExitReason>>,
}

impl Inbox {
    /// Lets the tasks that are ready run first, for as long as they add inputs. A woken task runs
    /// next, so each input would otherwise get its own turn, write and frames. An idle node has no
    /// such tasks, and so delays nothing.
    async fn gather(&self) {
        let mut queued = 0;
        for _ in 0..GATHER_ROUNDS_MAX {
            tokio::task::yield_now().await;
            let now_queued = self.requests.len() + self.peers.len() + self.replicas.len();
            if now_queued == std::mem::replace(&mut queued, now_queued) {
                return;
            }
        }
    }
}

/// The output channels of a shard loop.
pub(crate) struct Outbox {
    pub(crate) reports: mpsc::UnboundedSender<(ShardId, Report)>,
    /// The sender for the shard's own `completions` channel, cloned into its I/O tasks.
    pub(crate) completions: mpsc::UnboundedSender<Completion>,
    pub(crate) gauge: Arc<Gauge>,
    pub(crate) tasks: TaskLink,
}

/// A shard's links to other shards, on this node and on others.
#[derive(Clone)]
pub(crate) struct ShardLinks<P> {
    pub(crate) transport: Transport,
    pub(crate) network: P,
    /// Counters, used here for responses that fail to decode.
    pub(crate) traffic: Arc<Counters>,
    /// The latencies to other nodes, and whether the shard uses them.
    pub(crate) latencies: WatchReceiver<Arc<[PeerLatency]>>,
    pub(crate) uses_latencies: bool,
}

/// The storage, the clock, the tracer and the links of a shard loop.
pub(crate) struct ShardIo<S, C, T, P> {
    pub(crate) storage: S,
    pub(crate) clock: C,
    pub(crate) trace: T,
    pub(crate) links: ShardLinks<P>,
}

/// Drives one shard's state machine.
pub(crate) struct ShardLoop<S, C, T, P> {
    runner: MachineRunner<Shard, C, T>,
    me: ShardId,
    inbox: Inbox,
    storage: S,
    archive_client: Option<ArchiveClient>,
    writer: WriterHandle,
    links: ShardLinks<P>,
    outbox: Outbox,
    clients: Responders<WaitingClient>,
    peer_responders: Responders<Responder>,
    reads: SharedReads,
    /// The writes of this turn, which become one job for each stripe.
    stores: Vec<WriteBatch>,
    /// Whether the latest write was below [`GATHERED_BYTES_MAX`].
    has_small_writes: bool,
    /// The partitions to erase after those writes.
    erased: Vec<PartitionId>,
    /// Buffered replication messages, by destination node.
    outgoing: BTreeMap<Destination, OutgoingBatch>,
}

/// Buffered replication messages for one node, with their approximate size.
#[derive(Default)]
struct OutgoingBatch {
    messages: Vec<(PartitionId, ReplicaMessage)>,
    bytes: usize,
}

impl<S, C, T, P> ShardLoop<S, C, T, P>
where
    S: Storage,
    C: Clock,
    T: Trace<Shard>,
    P: Network,
{
    pub(crate) fn new(
        shard: Shard,
        me: ShardId,
        inbox: Inbox,
        ShardIo { storage, clock, trace, links }: ShardIo<S, C, T, P>,
        archive_client: Option<ArchiveClient>,
        writer: WriterHandle,
        outbox: Outbox,
    ) -> Self {
        let runner = MachineRunner::new(shard, clock, trace);
        let clients = Responders::new();
        Self {
            runner,
            me,
            inbox,
            storage,
            archive_client,
            writer,
            links,
            outbox,
            clients,
            peer_responders: Responders::new(),
            reads: SharedReads::default(),
            stores: Vec::new(),
            has_small_writes: true,
            erased: Vec::new(),
            outgoing: BTreeMap::new(),
        }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        let mut completions = Vec::new();
        let mut requests = Vec::new();
        loop {
            self.runner.update_deadline();
            let mut peers = Vec::new();
            let inputs_max = INPUTS_MAX.get();

            // Completions come before requests, so that a flood of new work cannot hold up the
            // work in flight. `handle_inputs` polls the later channels, so they do not starve.
            tokio::select! {
                biased;
                reason = self.inbox.stopped.wait_for(Option::is_some) => {
                    return self.on_stop(reason);
                }
                Some(update) = self.inbox.control.recv() => self.handle(match update {
                    ControlUpdate::View(view) => ShardInput::NewView(view),
                    ControlUpdate::Time(clock) => {
                        self.outbox.tasks.set_time(clock);
                        ShardInput::Timed(clock)
                    }
                    ControlUpdate::ControllerLost(since) => ShardInput::ControllerLost(since),
                    ControlUpdate::LogEndsRequest { by, ask } => {
                        ShardInput::LogEndsAsked { by, ask }
                    }
                }),
                _ = self.inbox.completions.recv_many(&mut completions, inputs_max) => {}
                Some((from, message)) = self.inbox.local_messages.recv() => {
                    self.handle(ShardInput::Received { from, message });
                }
                room = self.writer.room.changed() => {
                    self.runner.machine.set_reserve(room.has_reserve);
                    self.runner.machine.set_nearly_full(room.is_nearly_full);
                    self.handle(ShardInput::DiskSpace(room.space));
                }
                all = self.links.latencies.changed(), if self.links.uses_latencies => {
                    self.handle(ShardInput::Latencies(all));
                }
                count = self.inbox.requests.recv_many(&mut requests, inputs_max) => {
                    if count == 0 {
                        return;
                    }
                }
                Some(batch) = self.inbox.replicas.recv() => self.on_replica_batch(batch),
                Some(pending) = self.inbox.peers.recv() => peers.push(pending),
                () = &mut self.runner.deadline => {}
            }

            if self.has_small_writes && self.storage.is_blocking() {
                self.inbox.gather().await;
            }

            let started_at = self.runner.clock.now().since_start;
            self.handle_inputs(&mut completions, &mut requests, peers);
            self.runner.wake_if_due(ShardInput::Woke);
            self.perform_effects().await;
            let worked = self.runner.clock.now().since_start.since(started_at);
            self.outbox.gauge.record(worked, self.runner.machine.waiting_bytes() as u64);
        }
    }

    /// Handles the received inputs, and also the queued ones, so that their effects share a batch.
    fn handle_inputs(
        &mut self,
        completions: &mut Vec<Completion>,
        requests: &mut Vec<Call<Request, Response>>,
        mut peers: Vec<PeerCall>,
    ) {
        while !INPUTS_MAX.is_reached(requests.len())
            && let Ok(pending) = self.inbox.requests.try_recv()
        {
            requests.push(pending);
        }

        completions.drain(..).for_each(|completion| self.on_completion(completion));
        while let Ok((from, message)) = self.inbox.local_messages.try_recv() {
            self.handle(ShardInput::Received { from, message });
        }

        // Other tasks keep filling the channel. Without a limit, the turn might never get to its
        // effects.
        for _ in 0..INPUTS_MAX.get() {
            let Ok(batch) = self.inbox.replicas.try_recv() else { break };
            self.on_replica_batch(batch);
        }

        if !requests.is_empty() {
            let view = self.runner.machine.view().clone();
            let calls = requests.drain(..).map(|Call { request, reply }| (request, reply));
            let limits = self.runner.machine.merge_limits();
            merge_publishes(calls, &view, limits, |request, to| self.on_request(request, to));
        }

        while !INPUTS_MAX.is_reached(peers.len())
            && let Ok(pending) = self.inbox.peers.try_recv()
        {
            peers.push(pending);
        }
        for PeerCall { from, request: ask, responder: reply } in peers {
            let id = self.peer_responders.insert(reply);
            self.handle(ShardInput::Asked { id, from, ask });
        }
    }

    fn on_request(&mut self, request: Request, receivers: Receivers<oneshot::Sender<Response>>) {
        let mut pulled_subscription = None;
        if let Request::Pull { subscription, .. } = &request {
            pulled_subscription = Some(subscription.clone());
        }
        let id = self.clients.insert(WaitingClient { receivers, pulled_subscription });
        self.handle(ShardInput::Requested { id, request });
    }

    /// Sends a response to a client. If the client has gone, its pulled messages are released.
    fn reply(&mut self, id: RequestId, response: Response) {
        let WaitingClient { receivers, mut pulled_subscription } = self.clients.take(id);
        receivers.respond(response, |reply, response| {
            if let Err(Response::Pulled(undelivered)) = reply.send(response)
                && let Some(subscription) = pulled_subscription.take()
                && !undelivered.is_empty()
            {
                let tokens = undelivered.into_iter().map(|message| message.token).collect();
                // This loop holds the receiver.
                let _ = self.outbox.completions.send(Completion::Undelivered(subscription, tokens));
            }
        });
    }

    fn handle(&mut self, input: ShardInput) {
        let now = self.runner.clock.now();
        self.runner.handle(now, input);
    }

    fn on_completion(&mut self, completion: Completion) {
        match completion {
            Completion::Stored(parts) => self.handle(ShardInput::Stored(parts)),
            Completion::Read(read, result) => self.on_read_done(read, result),
            Completion::Seek(read, result) => {
                self.handle(ShardInput::Sought { read, result });
            }
            Completion::Called(call, result) => self.handle(ShardInput::Called { call, result }),
            Completion::Archived(partition, number, result) => {
                self.handle(ShardInput::Archived { partition, number, result });
            }
            Completion::Undelivered(subscription, tokens) => {
                let (discarded_reply, _) = oneshot::channel();
                self.on_request(
                    Request::Settle { subscription, tokens, settlement: Settlement::Release },
                    Receivers::One(discarded_reply),
                );
            }
            Completion::Task(id, outcome) => self.handle(ShardInput::TaskDone { id, outcome }),
            Completion::Allowances(allowances, reply) => {
                let has_work = !allowances.is_empty();
                // The service layer stops waiting only at shutdown.
                let _ = reply.send(self.runner.machine.renew_dead_letter_allowances(allowances));
                if has_work {
                    self.handle(ShardInput::Woke);
                }
            }
            Completion::Inspect(work) => work(&mut self.runner.machine, self.runner.clock.now()),
        }
    }

    /// Completes a read, and those that have waited for it. Without messages to share, each of them
    /// reads for itself.
    fn on_read_done(&mut self, read: ReadId, result: Result<Vec<Record>, ReadFailure>) {
        for (read, range) in self.reads.end(read) {
            match &result {
                Ok(records) if !records.is_empty() => {
                    self.handle(ShardInput::ReadDone { read, result: Ok(records.clone()) })
                }
                Ok(_) | Err(_) => self.read(read, range),
            }
        }
        self.handle(ShardInput::ReadDone { read, result });
    }

    /// Reports a disk failure to the state machine when the node stops. No further effects are
    /// performed.
    fn on_stop(mut self, reason: Option<ExitReason>) {
        if let Some(ExitReason::DiskFailed(_)) = reason {
            self.handle(ShardInput::DiskFailed);
        }
    }

    /// Performs the effects of a turn. Writes and replication messages are collected, and leave
    /// together at the end.
    async fn perform_effects(&mut self) {
        let effects = std::mem::take(&mut self.runner.effects);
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
                    self.send_replica_message((address, to), partition, message);
                }
                ShardEffect::Scan { read, partition, from, bytes_max } => {
                    self.scan(read, partition, from, bytes_max);
                }
                ShardEffect::Read { read, partition, from, first, below, count_max, bytes_max } => {
                    let range = ReadRange { partition, from, first, below, count_max, bytes_max };
                    if self.reads.begin(read, range) {
                        self.read(read, range);
                    }
                }
                ShardEffect::Seek { read, partition, at, first, below } => {
                    self.seek(read, partition, at, first, below);
                }
                ShardEffect::Archive { partition, number, cluster, work } => {
                    self.archive(cluster, partition, number, work);
                }
                ShardEffect::Recall { read, partition, home, segment, wanted } => {
                    self.read_remote(read, partition, SegmentLocation { home, segment }, wanted);
                }
                ShardEffect::Erase { partition } => self.erased.push(partition),
                ShardEffect::Send { to, message } => {
                    self.links.transport.send(self.me, to, message);
                }
                ShardEffect::Reply { id, response } => self.reply(id, response),
                ShardEffect::Answer { id, answer: reply } => {
                    let reply = wire::encode_response(self.runner.machine.feature_level(), &reply);
                    self.peer_responders.take(id).answer(reply);
                }
                ShardEffect::Call { call, to, address, ask, wait } => {
                    self.call(call, (address, to), &ask, wait);
                }
                ShardEffect::Task(message) => self.outbox.tasks.send(self.me, message),
                ShardEffect::Report(report) => {
                    // The control loop stops only when the node does.
                    let _ = self.outbox.reports.send((self.me, report));
                }
            }
        }

        // Send before writing: `flush` waits if the writer's queue is full, and the followers can
        // write their copies meanwhile.
        for (to, batch) in std::mem::take(&mut self.outgoing) {
            self.links.network.tell(to, Lane::Replica, frame::encode(batch.messages));
        }
        self.flush().await;
    }

    /// Submits the buffered writes to the writer, followed by the buffered erases.
    async fn flush(&mut self) {
        let level = self.runner.machine.feature_level();
        while let Some((stripe, stores)) =
            self.writer.placement.take_group(&mut self.stores, level, |store| store.partition)
        {
            self.store(stripe, stores).await;
        }
        while let Some((stripe, erased)) =
            self.writer.placement.take_group(&mut self.erased, level, |partition| *partition)
        {
            self.writer.submit(stripe, Job::erases(erased)).await;
        }
    }

    fn on_replica_batch(&mut self, batch: ReplicaBatch) {
        let ReplicaBatch { from, messages, .. } = batch;
        self.handle(ShardInput::Replicated { from, messages });
    }

    /// Buffers a replication message, and sends the node's buffer once it fills a frame.
    fn send_replica_message(
        &mut self,
        to: Destination,
        partition: PartitionId,
        message: ReplicaMessage,
    ) {
        let batch = self.outgoing.entry(to).or_default();
        batch.bytes += frame::bytes_about(&message);
        batch.messages.push((partition, message));
        if batch.bytes >= frame::FRAME_BYTES {
            let OutgoingBatch { messages, .. } = std::mem::take(batch);
            self.links.network.tell(to, Lane::Replica, frame::encode(messages));
        }
    }

    async fn store(&mut self, stripe: usize, mut stores: Vec<WriteBatch>) {
        stores.iter_mut().for_each(|store| self.storage.prepare(store));
        // The map keeps the last number of each partition. Its writes become durable in order, so
        // that number stands for the earlier ones too.
        let numbers: BTreeMap<PartitionId, u64> =
            stores.iter().map(|store| (store.partition, store.number)).collect();
        let completions = self.outbox.completions.clone();
        let done = Box::new(move || {
            // The shard stops only when the node does.
            let _ = completions.send(Completion::Stored(numbers.into_iter().collect()));
        });
        let job = Job::stores(stores, done);
        self.has_small_writes = job.bytes < GATHERED_BYTES_MAX;
        // The writer stops only after a disk failure. Nothing is acknowledged then.
        self.writer.submit(stripe, job).await;
    }

    /// Sends a request to another node.
    fn call(&self, call: RequestId, to: Destination, ask: &PeerRequest, wait: Duration) {
        let traffic = self.links.traffic.clone();
        let completions = self.outbox.completions.clone();
        let body = wire::encode_request(self.runner.machine.feature_level(), ask);
        // Enqueue the request here to preserve order: spawned tasks run in any order.
        let pending = self.links.network.call(to, Lane::Data, body, wait);
        tokio::spawn(async move {
            let result = match pending.await {
                Ok(reply) => wire::decode_response(reply).map_err(|error| {
                    traffic.not_understood.increment();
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
        let storage = self.storage.clone();
        let completions = self.outbox.completions.clone();
        tokio::spawn(async move {
            let turn = ReadTurn::take().await;
            let grant = READS.grant(range.bytes_max);
            let result = storage.read(ReadRange { bytes_max: grant.bytes(), ..range }).await;
            let result = result.map_err(|error| read_failure(range.partition, error));
            let bytes: usize = result.iter().flatten().map(|record| record.len()).sum();
            // The shard stops only when the node does.
            let _ = completions.send(Completion::Read(read, result));
            turn.end(bytes).await;
        });
    }

    /// Runs an object store operation in the background.
    fn archive(&self, cluster: ClusterId, partition: PartitionId, number: u64, work: ArchiveWork) {
        let storage = self.storage.clone();
        let completions = self.outbox.completions.clone();
        let archive_client = self.archive_client.clone();
        tokio::spawn(async move {
            let result = match archive_client {
                Some(archive_client) => {
                    let done =
                        archive_client.execute(&storage, cluster, partition, number, work).await;
                    done.map_err(|error| error.to_string())
                }
                None => Err(NO_OBJECT_STORE.to_owned()),
            };
            if let Err(error) = &result {
                tracing::warn!(
                    %error,
                    %partition,
                    "object store operation failed; will retry"
                );
            }
            // The shard stops only when the node does.
            let _ = completions.send(Completion::Archived(partition, number, result));
        });
    }

    /// Reads evicted messages from the object store.
    fn read_remote(
        &self,
        read: ReadId,
        partition: PartitionId,
        place: SegmentLocation,
        wanted: RemoteRead,
    ) {
        let archive_client = self.archive_client.clone();
        let completions = self.outbox.completions.clone();
        tokio::spawn(async move {
            let failure = |reason| ReadFailure { partition, index: EntryIndex(0), reason };
            let none = || Err(failure(NO_OBJECT_STORE.to_owned()));
            let done = match (wanted, archive_client) {
                (RemoteRead::Messages { from, count_max, bytes_max }, Some(archive_client)) => {
                    let grant = READS.grant(bytes_max);
                    let found =
                        archive_client.read_messages(&place, from, count_max, grant.bytes()).await;
                    // A restored partition reads the segments of its source. The checksum of an
                    // entry covers its partition, so those entries must be sealed again.
                    let is_own = place.home.partition == partition;
                    let found = found.map(|records| match is_own {
                        true => records,
                        false => records.iter().map(|one| one.moved_to(partition)).collect(),
                    });
                    Completion::Read(read, found.map_err(|error| failure(error.to_string())))
                }
                (RemoteRead::Since(at), Some(archive_client)) => {
                    let found = archive_client.seek_time(&place, at).await;
                    Completion::Seek(read, found.map_err(|error| failure(error.to_string())))
                }
                (RemoteRead::Messages { .. }, None) => Completion::Read(read, none()),
                (RemoteRead::Since(_), None) => {
                    Completion::Seek(read, Err(failure(NO_OBJECT_STORE.to_owned())))
                }
            };
            // The shard stops only when the node does.
            let _ = completions.send(done);
        });
    }

    /// Reads entries for a follower.
    fn scan(&self, read: ReadId, partition: PartitionId, from: EntryIndex, bytes_max: usize) {
        let storage = self.storage.clone();
        let completions = self.outbox.completions.clone();
        tokio::spawn(async move {
            let result = scan::whole_batches(&storage, partition, from, bytes_max).await;
            let result = result.map_err(|error| read_failure(partition, error));
            // The shard stops only when the node does.
            let _ = completions.send(Completion::Read(read, result));
        });
    }

    fn seek(
        &self,
        read: ReadId,
        partition: PartitionId,
        at: WallTime,
        first: EntryIndex,
        below: EntryIndex,
    ) {
        let storage = self.storage.clone();
        let completions = self.outbox.completions.clone();
        tokio::spawn(async move {
            let result = storage.seek(partition, at, first, below).await;
            let result = result.map_err(|error| read_failure(partition, error));
            // The shard stops only when the node does.
            let _ = completions.send(Completion::Seek(read, result));
        });
    }
}

/// Converts a read error for the core, which treats an I/O failure like corruption.
fn read_failure(partition: PartitionId, error: ReadError) -> ReadFailure {
    match error {
        ReadError::Unreadable(unreadable, _) => unreadable,
        ReadError::Failed(reason) => ReadFailure { partition, index: EntryIndex(0), reason },
    }
}
