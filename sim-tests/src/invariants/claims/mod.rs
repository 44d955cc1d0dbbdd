//! Checks each claim that something is received, durable or committed, when a node makes it.
//!
//! A false claim does harm only if one particular crash follows, so a checker that waits for the
//! harm seldom fires. These checkers compare the claim with the truth in the step that makes it.
//!
//! Each layer's claims are checked against the layer below, and the lowest is the simulated disk:
//!
//! ```text
//! `synced`    what each disk has synced
//! `replicas`  the writer's notices, a replica's reports, ISR proposals, and each commit
//! `log`       the entries that leaders have appended, and those whose commit was found true
//! `responses` a shard's responses, at every hop of a request
//! `tasks`     the replies of the coordinators and of the MQTT sessions
//! `clients`   what the front ends tell their clients
//! ```
//!
//! `objects` compares uploads and backups with the object store. The votes, appends and commits of
//! Raft have their own checker, the Raft model, which sees the same disks.
//!
//! A response may be checked long after the leader has given it, when a paused node passes it on.
//! So each rule asks for something that stays true: that an entry *was* committed or received.

mod clients;
mod log;
mod objects;
mod replicas;
mod responses;
mod synced;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sprawl_core::broker::Shard;
use sprawl_core::broker::event::{Message, ShardEffect, ShardInput};
use sprawl_core::broker::replication::message::EntryId;
use sprawl_core::cluster::event::Report;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::remote::Origin;
use sprawl_core::ids::{ChangeIndex, DiskId, EntryIndex, PartitionId, RequestId, ShardId};

pub(crate) use clients::Confirmation;
use clients::Confirmations;
use log::Logs;
use objects::Backups;
pub(crate) use objects::{StoreProbe, StoredObjects};
use responses::{Caller, Promise};
pub(crate) use synced::{DiskProbe, SyncedLog, SyncedLogs};
use tasks::{Cursor, TaskPromise, TaskRequests};

use super::{TierChecker, Violations};

/// The checker of one cluster's claims.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// The newest view of any shard.
    view: Arc<View>,
    /// For the highest partition id of each view that added partitions, a version without them.
    versions_before: BTreeMap<PartitionId, ChangeIndex>,
    machines: BTreeMap<usize, Machine>,
    /// The machine that has each disk.
    locations: BTreeMap<DiskId, usize>,
    /// The machines with a cloned or rolled-back disk, which is not the one that its id stands for.
    copies: BTreeSet<usize>,
    logs: Logs,
    task_requests: TaskRequests,
    confirmations: Confirmations,
    pub(crate) backups: Backups,
    violations: Violations,
}

#[derive(Debug)]
struct Machine {
    disk: DiskProbe,
    /// The newest entry of each partition that any process on this machine has received.
    received: BTreeMap<PartitionId, EntryId>,
    process: Process,
}

/// The work in progress of a machine's running process.
#[derive(Debug, Default)]
struct Process {
    /// The end that each log has once the writes of this process are synced.
    written_ends: BTreeMap<PartitionId, EntryIndex>,
    requests: BTreeMap<(ShardId, Caller), Promise>,
    /// The request of the current step, if its promise is an entry that this step may append.
    command: Option<(Caller, responses::Change)>,
    task_calls: BTreeMap<(ShardId, RequestId), TaskPromise>,
    /// The cursors whose offsets a group coordinator is reading.
    offset_reads: BTreeMap<RequestId, Cursor>,
    /// The checkpoints that are being uploaded, by partition and operation.
    uploads: BTreeMap<(PartitionId, u64), Origin>,
}

impl Claims {
    pub(super) fn new(violations: Violations) -> Self {
        Self { violations, ..Self::default() }
    }

    /// Notes the start of a process. Its machine's claims are checked from now on.
    pub(crate) fn on_start(&mut self, machine: usize, disk: DiskProbe) {
        let received = self.machines.remove(&machine).map(|old| old.received).unwrap_or_default();
        self.machines.insert(machine, Machine { disk, received, process: Process::default() });
    }

    /// Notes that a machine has another disk: an empty one, or else a copy.
    pub(crate) fn on_disk_replaced(&mut self, machine: usize, is_copy: bool) {
        self.machines.remove(&machine);
        self.locations.retain(|_, location| *location != machine);
        if is_copy {
            self.copies.insert(machine);
        } else {
            self.copies.remove(&machine);
        }
    }

    /// Notes that the metadata starts again from an earlier version.
    pub(crate) fn on_unsafe_recovery(&mut self) {
        self.view = Arc::default();
        self.versions_before.clear();
    }

    /// Checks the claims in a shard's input, and notes what its response will promise.
    pub(super) fn on_shard_input(
        &mut self,
        machine: usize,
        shard: &Shard,
        input: &ShardInput,
        tiers: Option<&TierChecker>,
    ) {
        match input {
            ShardInput::NewView(view) if !self.copies.contains(&machine) => {
                self.locations.insert(shard.node().0, machine);
                if view.version > self.view.version {
                    let last_id = view.partitions.last_id();
                    if last_id > self.view.partitions.last_id() {
                        self.versions_before.insert(last_id, self.view.version);
                    }
                    self.view = view.clone();
                    self.check_backup(view);
                }
            }
            ShardInput::Stored(writes) => self.check_stored(machine, writes),
            ShardInput::Archived { partition, number, result } => {
                self.check_upload(machine, (*partition, *number), result, tiers);
            }
            ShardInput::Requested { id, request } => {
                self.on_request(machine, shard, Caller::Client(*id), request);
            }
            ShardInput::Asked { id, ask, .. } => {
                self.on_request(machine, shard, Caller::Peer(*id), &ask.request);
            }
            ShardInput::Received { from, message: Message::Forward { id, request } } => {
                self.on_request(machine, shard, Caller::Sibling(*from, *id), request);
            }
            ShardInput::NewView(_)
            | ShardInput::Timed(_)
            | ShardInput::ControllerLost(_)
            | ShardInput::Received { .. }
            | ShardInput::Called { .. }
            | ShardInput::Replicated { .. }
            | ShardInput::LogEndsAsked { .. }
            | ShardInput::ReadDone { .. }
            | ShardInput::Sought { .. }
            | ShardInput::DiskSpace(_)
            | ShardInput::DiskFailed
            | ShardInput::Woke
            | ShardInput::Latencies(_)
            | ShardInput::TaskDone { .. } => {}
        }
    }

    /// Checks the claims of a shard's step, before any of its effects is performed.
    pub(super) fn on_shard_effects(
        &mut self,
        machine: usize,
        shard: &Shard,
        effects: &[ShardEffect],
    ) {
        // A follower's report concerns its log at that point of the step.
        for effect in effects {
            if let ShardEffect::Store(store) = effect {
                self.on_store(machine, shard, store);
            } else if let ShardEffect::Tell { partition, message, .. } = effect {
                self.on_replica_message(machine, *partition, message);
            }
        }
        self.bind_command(machine, shard, effects);

        // The commits come next, because the responses of the same step rely on them.
        for replica in shard.touched() {
            self.check_commit(machine, shard, replica);
        }
        for effect in effects {
            match effect {
                ShardEffect::Reply { id, response } => {
                    self.check_response(machine, shard, Caller::Client(*id), response);
                }
                ShardEffect::Answer { id, answer } => {
                    self.check_response(machine, shard, Caller::Peer(*id), &answer.response);
                }
                ShardEffect::Send { to, message: Message::Answer { id, response } } => {
                    self.check_response(machine, shard, Caller::Sibling(*to, *id), response);
                }
                ShardEffect::Report(Report::ChangeIsr(change)) => {
                    self.check_proposal(machine, shard, change);
                }
                ShardEffect::Report(Report::LogEnds { ends, .. }) => {
                    self.check_log_ends(machine, &ends.ends);
                }
                ShardEffect::Archive { partition, number, work, .. } => {
                    self.on_archive_work(machine, (*partition, *number), work);
                }
                ShardEffect::Store(_)
                | ShardEffect::Tell { .. }
                | ShardEffect::Read { .. }
                | ShardEffect::Scan { .. }
                | ShardEffect::Seek { .. }
                | ShardEffect::Recall { .. }
                | ShardEffect::Erase { .. }
                | ShardEffect::Send { .. }
                | ShardEffect::Call { .. }
                | ShardEffect::Report(_)
                | ShardEffect::Task(_) => {}
            }
        }
    }

    fn process(&mut self, machine: usize) -> Option<&mut Process> {
        self.machines.get_mut(&machine).map(|machine| &mut machine.process)
    }

    /// Returns the number and the record of the machine that has a disk, unless that disk is gone.
    fn machine_of(&self, disk: DiskId) -> Option<(usize, &Machine)> {
        let number = *self.locations.get(&disk)?;
        Some((number, self.machines.get(&number)?))
    }

    fn violated(&self, invariant: &'static str, detail: String) {
        self.violations.record(invariant, detail);
    }
}

fn in_partition(partition: PartitionId, detail: &str) -> String {
    format!("partition {partition}: {detail}")
}
