//! Performs the effects of the state machines, in batches as their drivers do.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::event::{ShardEffect, ShardInput};
use sprawl_core::cluster::event::{ControlEffect, ControlInput};
use sprawl_core::cluster::gossip::{EXCHANGE_WAIT, GossipEffect, GossipInput, Member, MemberState};
use sprawl_core::cluster::liveness::{Liveness, LivenessMap};
use sprawl_core::ids::{DiskId, RequestId, ShardId};
use sprawl_io::storage::{Batch, ReadRange, Storage as _};

use super::node::Input;
use super::{Event, World};
use crate::worlds::cluster::partitions::{read_now, scan, succeed};

impl World {
    pub(super) fn perform_gossip_effects(&mut self, machine: usize, effects: Vec<GossipEffect>) {
        self.work(effects.len());
        for effect in effects {
            match effect {
                GossipEffect::Send { to, datagram } => {
                    let from = self.nodes[machine].registration.address;
                    let input = Input::Gossip(GossipInput::Received { from, datagram });
                    self.send_datagram(self.address_at(to), input);
                }
                GossipEffect::Exchange { exchange, to, request } => {
                    self.process(machine).exchanges.insert(exchange);
                    let timeout = GossipInput::Answered { exchange, answer: None };
                    self.post(machine, EXCHANGE_WAIT, Input::Gossip(timeout));
                    let to = self.address_at(to);
                    if self.is_running(to) {
                        let id = RequestId(self.next_number());
                        let asker = self.nodes[machine].address();
                        self.process(to.machine).askers.insert(id, (asker, exchange));
                        self.transmit(
                            machine,
                            to,
                            Input::Gossip(GossipInput::Asked { id, request }),
                        );
                    }
                }
                GossipEffect::Answer { id, answer } => {
                    let asked = self.process(machine).askers.remove(&id);
                    let (asker, exchange) = asked.expect("an exchange has one response");
                    let input = GossipInput::Answered { exchange, answer: Some(answer) };
                    self.transmit(machine, asker, Input::Gossip(input));
                }
                GossipEffect::Show(members) => {
                    let all = Arc::new(LivenessMap(members.all.iter().map(liveness).collect()));
                    self.post(machine, Duration::ZERO, Input::Control(ControlInput::Liveness(all)));
                }
                GossipEffect::Event(_) | GossipEffect::Departed => {}
            }
        }
    }

    pub(super) fn perform_control_effects(&mut self, machine: usize, effects: Vec<ControlEffect>) {
        self.work(effects.len());
        for effect in effects {
            match effect {
                ControlEffect::PublishView(view) => {
                    self.nodes[machine].view = view.clone();
                    self.tell_shard(machine, ShardInput::NewView(view));
                }
                ControlEffect::PublishClock(clock) => {
                    self.tell_shard(machine, ShardInput::Timed(clock))
                }
                ControlEffect::ControllerLost(since) => {
                    self.tell_shard(machine, ShardInput::ControllerLost(since));
                }
                ControlEffect::AskShards { asker, ask } => {
                    self.tell_shard(machine, ShardInput::LogEndsAsked { by: asker, ask });
                }
                ControlEffect::Propose(change) => self.propose(change, None),
                ControlEffect::Decide(change) => {
                    let term = self.process(machine).term;
                    self.propose(change, Some(term));
                }
                ControlEffect::Reconfigure(change) => self.metadata.reconfigure(machine, change),
                ControlEffect::Send { to, run, message } => {
                    let to = self.address_of(to);
                    if run.is_none_or(|boot| boot == to.boot) {
                        let from = self.nodes[machine].identity();
                        let heard = ControlInput::Received { from, message };
                        self.transmit(machine, to, Input::Control(heard));
                    }
                }
                ControlEffect::Halt(reason) => {
                    let detail = format!("machine {machine} halted: {reason}");
                    self.findings.violated("NodesGoOn", detail);
                }
                ControlEffect::Reply { .. }
                | ControlEffect::Joined(_)
                | ControlEffect::PublishNodes(_) => {}
            }
        }
    }

    pub(super) fn perform_shard_effects(&mut self, machine: usize, effects: Vec<ShardEffect>) {
        self.work(effects.len());
        let mut frames: BTreeMap<DiskId, Vec<_>> = BTreeMap::new();
        for effect in effects {
            match effect {
                ShardEffect::Tell { to, partition, message, .. } => {
                    frames.entry(to).or_default().push((partition, message));
                }
                ShardEffect::Store(store) => {
                    let batch = Batch { stores: vec![store], ..Batch::default() };
                    self.process(machine).writes.push(batch);
                }
                ShardEffect::Erase { partition } => {
                    let batch = Batch { erased: vec![partition], ..Batch::default() };
                    self.process(machine).writes.push(batch);
                }
                ShardEffect::Read { read, partition, from, first, below, count_max, bytes_max } => {
                    let range = ReadRange { partition, from, first, below, count_max, bytes_max };
                    let result = read_now(self.process(machine).storage.read(range));
                    self.after_read(machine, ShardInput::ReadDone { read, result });
                }
                ShardEffect::Scan { read, partition, from, bytes_max } => {
                    let result = scan(&self.process(machine).storage, partition, from, bytes_max);
                    self.after_read(machine, ShardInput::ReadDone { read, result });
                }
                ShardEffect::Reply { id, response } => {
                    self.schedule(Duration::ZERO, Event::Response(id, response));
                }
                ShardEffect::Call { call, to, ask, wait, .. } => {
                    self.call(machine, call, to, ask, wait);
                }
                ShardEffect::Answer { id, answer } => {
                    let caller = self.process(machine).callers.remove(&id);
                    let caller = caller.expect("a call has one response");
                    self.transmit(machine, caller, Input::CallEnded { id, result: Ok(answer) });
                }
                ShardEffect::Send { message, .. } => {
                    self.tell_shard(machine, ShardInput::Received { from: ShardId(0), message });
                }
                ShardEffect::Report(report) => {
                    let input = ControlInput::Reported { from: ShardId(0), report };
                    self.post(machine, Duration::ZERO, Input::Control(input));
                }
                ShardEffect::Archive { .. }
                | ShardEffect::Recall { .. }
                | ShardEffect::Seek { .. }
                | ShardEffect::Task(_) => panic!("no client of this world causes {effect:?}"),
            }
        }
        let from = self.nodes[machine].identity();
        for (to, messages) in frames {
            let input = Input::Shard(ShardInput::Replicated { from, messages });
            self.transmit(machine, self.address_of(to), input);
        }
        self.start_sync(machine);
    }

    pub(super) fn sync_latency(&mut self) -> Duration {
        let disk = &self.plan.cluster.disk;
        Duration::from_micros(self.rng.range(disk.sync_us_min, disk.sync_us_max))
    }

    pub(super) fn tell_shard(&mut self, machine: usize, input: ShardInput) {
        self.post(machine, Duration::ZERO, Input::Shard(input));
    }

    fn after_read(&mut self, machine: usize, result: ShardInput) {
        let latency = Duration::from_micros(self.rng.range(0, self.plan.cluster.disk.read_us_max));
        self.post(machine, latency, Input::Shard(result));
    }

    /// Syncs all waiting writes as one group, unless a sync is in progress.
    fn start_sync(&mut self, machine: usize) {
        let process = self.process(machine);
        if process.is_syncing || process.writes.is_empty() {
            return;
        }
        process.is_syncing = true;
        let mut numbers = BTreeMap::new();
        for batch in std::mem::take(&mut process.writes) {
            succeed(process.storage.write(&batch));
            numbers.extend(batch.stores.iter().map(|store| (store.partition, store.number)));
        }
        let latency = self.sync_latency();
        self.post(machine, latency, Input::Synced(numbers));
    }
}

fn liveness(member: &Member) -> (DiskId, Liveness) {
    let liveness = match member.state() {
        MemberState::Healthy => Liveness::Live,
        MemberState::Suspect => Liveness::Suspect,
        MemberState::Failed | MemberState::Left => Liveness::Failed,
    };
    (member.disk, liveness)
}
