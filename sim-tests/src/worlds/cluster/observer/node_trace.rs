//! The hooks through which one node reports the steps of its state machines.

use std::collections::BTreeSet;
use std::sync::Arc;

use sprawl_core::broker::Shard;
use sprawl_core::broker::command::{Command, CutCommand};
use sprawl_core::broker::event::{ShardEffect, ShardInput};
use sprawl_core::broker::request::Request;
use sprawl_core::cluster::Control;
use sprawl_core::cluster::event::{ControlEffect, ControlInput, Report};
use sprawl_core::cluster::gossip::{Gossip, GossipEffect, GossipInput};
use sprawl_core::cluster::message::ControlMessage;
use sprawl_core::cluster::metadata::View;
use sprawl_core::tasks::{TaskEffect, TaskHost, TaskInput};
use sprawl_core::time::Now;
use sprawl_io::raft;
use sprawl_io::storage::MetadataWrite;
use sprawl_io::trace::{Observer, TaskObserver, Trace, TraceRaft};

use super::{ClusterObserver, ObserverState};
use crate::coverage::Phase;
use crate::event_log::LineKind;
use crate::explain;
use crate::explain::{EventCategory, Lane, machine_at};
use crate::invariants::{BoundsHold, FeatureLevels, Findings};
use crate::time::elapsed;

/// Observes one machine.
#[derive(Clone)]
pub(crate) struct NodeTrace {
    pub(super) observer: ClusterObserver,
    pub(crate) machine: usize,
}

impl NodeTrace {
    /// Handles a write to the metadata log, before it is synced.
    pub(crate) fn on_write(&self, step: &MetadataWrite) {
        let mut state = self.observer.lock();
        if let Some((id, pending)) = raft::pending(step)
            && id.index > state.applied
            && (pending.creates || !pending.excluded.is_empty())
        {
            state.pending.insert(id.index, (id.term, pending));
        }
    }

    /// Handles the view with which a process starts to serve clients.
    pub(crate) fn on_first_view(&self, view: &View) {
        self.observer.lock().on_access_policy(self.machine, view);
    }

    /// Handles a synced write to the metadata log.
    pub(crate) fn on_sync(&self, step: &MetadataWrite) {
        let mut state = self.observer.lock();
        let member = state.members.get(&self.machine).copied();
        if let (Some(event), Some(node)) = (raft::synced(step), member) {
            state.on_raft_event(self.machine, node, &event);
        }
    }
}

impl NodeTrace {
    fn lane(&self) -> Lane {
        Lane::Machine(self.machine)
    }

    pub(crate) fn findings(&self) -> Findings {
        self.observer.lock().findings.clone()
    }
}

impl TraceRaft for NodeTrace {
    fn raft(&self) -> Observer {
        let Self { observer, machine } = self.clone();
        Observer::new(move |node, event| observer.lock().on_raft_event(machine, node, &event))
    }

    fn tasks(&self) -> TaskObserver {
        Some(Arc::new(self.clone()))
    }
}

impl Trace<Control> for NodeTrace {
    fn input(&self, _: &Control, now: Now, input: &ControlInput) {
        let mut state = self.observer.lock();
        state.event_log.record((self.machine, now, input));
        if state.event_log.prints_all() {
            state.event_log.print(
                LineKind::Step,
                &format!("control {}", self.machine),
                &format!("<- {input:?}"),
            );
        }
        if let ControlInput::Received { message, .. } = input {
            state.timeline.on_receive(self.lane(), message);
        }
    }

    fn handled(&self, control: &Control, effects: &[ControlEffect]) {
        let mut state = self.observer.lock();
        state.marks.on_step(self.machine);
        state.event_log.record(effects);
        for effect in effects {
            match effect {
                ControlEffect::PublishView(view) | ControlEffect::PublishNodes(view) => {
                    state.on_view(self.machine, view);
                }
                ControlEffect::Halt(_)
                | ControlEffect::Decide(_)
                | ControlEffect::Reconfigure(_)
                | ControlEffect::Joined(_) => {
                    if state.event_log.prints_all() {
                        state.event_log.print(
                            LineKind::Step,
                            &format!("control {}", self.machine),
                            &format!("{effect:?}"),
                        );
                    }
                }
                // Heartbeats, sent every 200 ms, would flood the timeline.
                ControlEffect::Send {
                    message: ControlMessage::Heartbeat(_) | ControlMessage::HeartbeatResponse(_),
                    ..
                } => {}
                ControlEffect::Send { to, message, .. } => {
                    let node = state.newest.0.nodes.get(to);
                    if let Some(to) = node.and_then(|node| machine_at(node.address)) {
                        state.timeline.on_send(
                            self.lane(),
                            to,
                            EventCategory::Control,
                            None,
                            message,
                        );
                    }
                }
                ControlEffect::Propose(_)
                | ControlEffect::AskShards { .. }
                | ControlEffect::PublishClock(_)
                | ControlEffect::ControllerLost(_)
                | ControlEffect::Reply { .. } => {}
            }
        }
        FeatureLevels::on_control_effects(effects, &state.findings);
        BoundsHold::on_step(control, &state.findings);
    }
}

impl Trace<Gossip> for NodeTrace {
    fn input(&self, _: &Gossip, now: Now, input: &GossipInput) {
        let mut state = self.observer.lock();
        state.event_log.record((self.machine, now, input));
        if state.event_log.prints_all() {
            state.event_log.print(
                LineKind::Step,
                &format!("gossip {}", self.machine),
                &format!("<- {input:?}"),
            );
        }
    }

    fn handled(&self, gossip: &Gossip, effects: &[GossipEffect]) {
        let mut state = self.observer.lock();
        state.event_log.record(effects);
        BoundsHold::on_step(gossip, &state.findings);
    }
}

impl Trace<Shard> for NodeTrace {
    fn input(&self, shard: &Shard, now: Now, input: &ShardInput) {
        let mut state = self.observer.lock();
        state.event_log.record((self.machine, now, input));
        state.event_log.print_shard_input(self.machine, shard.id(), input);
        let true_time = crate::env::clock::wall(elapsed().as_millis() as u64);
        state.findings.lock().skew.sample(shard.cluster_time(now), true_time);
        if let Some(phase) = Phase::of_input(input) {
            state.phases.on_phase(self.machine, phase);
        }
        if let ShardInput::Requested { request: Request::Command(asked), .. } = input
            && let Command::Cut(CutCommand::Hold { .. } | CutCommand::ReadState { .. }) =
                asked.command
        {
            state.cut_steps.notify_waiters();
        }
        explain::record_shard_input(&state.timeline, self.lane(), shard.id(), input);
        state.findings.on_shard_input(self.machine, shard, input);
    }

    fn handled(&self, shard: &Shard, effects: &[ShardEffect]) {
        let mut state = self.observer.lock();
        state.marks.on_step(self.machine);
        state.event_log.record(effects);
        state.event_log.print_shard_effects(self.machine, shard.id(), effects);
        let ObserverState { phases, newest, removals, leaders, findings, .. } = &mut *state;
        for effect in effects {
            if let ShardEffect::Tell { partition, message, .. } = effect {
                leaders.on_send(self.machine, *partition, message, findings);
            }
            if let ShardEffect::Report(Report::ChangeIsr(wanted)) = effect {
                let entry = removals.entry(wanted.partition).or_default();
                if entry.0 < wanted.version {
                    *entry = (wanted.version, BTreeSet::new());
                }
                entry.1.extend(&wanted.removed);
            }
            Phase::of_effect(effect, &newest.0, |phase| phases.on_phase(self.machine, phase));
        }
        explain::record_shard_effects(&state.timeline, self.lane(), shard.id(), effects);
        FeatureLevels::on_shard_effects(effects, &state.findings);
        state.findings.on_shard_step(self.machine, shard, effects);
        if let Some(groups) = &state.groups {
            groups.lock().on_shard_step(shard, effects, &state.findings);
        }
    }
}

impl Trace<TaskHost> for NodeTrace {
    fn input(&self, host: &TaskHost, now: Now, input: &TaskInput) {
        let mut state = self.observer.lock();
        state.event_log.record((self.machine, now, input));
        state.event_log.print_task_input(self.machine, input);
        state.findings.lock().claims.on_task_input(self.machine, host, input);
    }

    fn handled(&self, host: &TaskHost, effects: &[TaskEffect]) {
        let mut state = self.observer.lock();
        state.marks.on_step(self.machine);
        state.event_log.record(effects);
        state.event_log.print_task_effects(self.machine, effects);
        state.findings.lock().claims.on_task_effects(self.machine, effects);
        BoundsHold::on_step(host, &state.findings);
        if let Some(groups) = &state.groups {
            groups.lock().on_task_step(host, &state.findings);
        }
    }
}
