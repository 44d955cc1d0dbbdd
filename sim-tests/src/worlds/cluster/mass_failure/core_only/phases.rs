//! The phases of a run, and their checks. Each returns `None` if the run cannot go on.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::cluster::metadata::{Change, View};
use sprawl_core::cluster::risk::ClusterDescription;
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::{DiskId, TopicName};
use sprawl_core::state_machine::Machine as _;

use super::clients::Goal;
use super::{Event, World};
use crate::worlds::cluster::mass_failure::placement::{self, COORDINATOR_TOPICS};
use crate::worlds::cluster::mass_failure::survivors::{Damage, Outlook};
use crate::worlds::cluster::mass_failure::writers::RESPONSE_TIMEOUT;
use crate::worlds::cluster::mass_failure::{
    CONVERGE_LIMIT, MassFailureStats, OUTAGE_LIMIT, REREPLICATE_LIMIT, WAIT_MAX, check_writers,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time over which the clients spread their first write, and their final read.
const SPREAD: Duration = Duration::from_secs(1);
/// The most partitions whose return to the copysets is awaited after the repair. No node of this
/// world reports sizes, so the controller moves only 16 partitions at a time.
const GATHERED_PARTITIONS_MAX: u64 = 300;

impl World {
    pub(super) fn run(&mut self, stats: &mut MassFailureStats) -> Option<()> {
        self.set_up()?;
        stats.placement = Some(self.check_placement());
        let struck = self.now;
        let damage = self.inject_failure();
        let all = self.clients.all.iter();
        let outlooks: Vec<Outlook> =
            all.map(|client| damage.partitions[&(client.topic.clone(), 0)].1).collect();
        self.await_writers(&outlooks)?;
        stats.acknowledged = self.clients.acknowledged();
        let outage = |number: u64| {
            let gap = self.clients.all[number as usize].gap;
            (gap, gap.unwrap_or(self.now - struck))
        };
        check_writers(&self.findings, &self.plan, outage, &damage, stats);
        self.check_bounds();
        self.clients.give_up();
        self.advance(RESPONSE_TIMEOUT)?;
        self.await_second_copies(&damage, struck)?;
        self.await_clear("Converges", CONVERGE_LIMIT, Self::divergence)?;
        let wanted = self.metadata.view.replicas_wanted(&self.topic_config());
        let has_room = self.plan.remaining() >= wanted;
        if !self.plan.is_permanent() || damage.has_quorum && has_room {
            let limit = REREPLICATE_LIMIT.saturating_sub(self.now - struck);
            self.await_clear("CopiesAreMade", limit, |world| world.lacks_replicas(&outlooks))?;
            stats.restored_after = self.plan.is_permanent().then(|| self.now - struck);
            if self.plan.partitions <= GATHERED_PARTITIONS_MAX {
                self.await_strays(&damage)?;
            }
        }
        self.read_back(&outlooks)
    }

    /// Starts the cluster and the writers, and returns when the failure is due.
    fn set_up(&mut self) -> Option<()> {
        for machine in 0..self.nodes.len() {
            self.nodes[machine].view = self.metadata.view.clone();
            // The nodes' heartbeats are not to be in step.
            let delay = Duration::from_micros(self.rng.range(0, 200_000));
            self.schedule(delay, Event::Restart(machine));
        }
        self.schedule(Duration::ZERO, Event::RaftHeartbeat);
        self.advance(SPREAD)?;
        self.await_clear("Converges", CONVERGE_LIMIT, Self::divergence)?;
        self.await_clear("ReplicasKeepToCopysets", CONVERGE_LIMIT, Self::unsettled_placement)?;
        self.observer.log_world("the topics are created");
        let config = self.topic_config();
        let names = self.clients.all.iter().map(|client| client.topic.clone());
        self.metadata.install(names.map(|name| Change::create_topic(name, config.clone())));
        self.advance(SPREAD)?;
        for number in 0..self.clients.all.len() {
            self.set_goal(number, Goal::WriteOne, SPREAD);
        }
        self.await_clear("WritableWithin", CONVERGE_LIMIT, Self::waiting_client)?;
        let outlooks = vec![Outlook::FailsOver; self.clients.all.len()];
        self.await_clear("CopiesAreMade", CONVERGE_LIMIT, |world| world.lacks_replicas(&outlooks))?;
        self.advance(Duration::from_millis(self.plan.before_ms))?;
        self.await_clear("ReplicasKeepToCopysets", CONVERGE_LIMIT, Self::unsettled_placement)?;
        // Some of these messages are in flight at the failure, and leave logs of different lengths.
        let pause = Duration::from_millis(self.plan.pause_ms);
        for number in 0..self.clients.all.len() {
            self.set_goal(number, Goal::OutlastFailure, pause);
        }
        self.advance(pause)
    }

    fn topic_config(&self) -> TopicConfig {
        let default = TopicConfig::default();
        let replication = self.plan.replication.unwrap_or(default.replication);
        TopicConfig { replication, min_in_sync: self.plan.min_in_sync, ..default }
    }

    /// Checks the placement that the failure will meet, and describes it.
    fn check_placement(&self) -> ClusterDescription {
        // No coordinator runs here, but the risks depend on where they would be.
        let mut view = View::clone(&self.metadata.view);
        for (name, partitions) in COORDINATOR_TOPICS {
            let name = name.parse().expect("the topic name is valid");
            let config = TopicConfig { partitions, ..TopicConfig::default() };
            view.apply(view.version.next(), &Change::create_topic(name, config));
        }
        placement::check_coordinators(&self.findings, &view);
        ClusterDescription::of(&view, &self.metadata.voters, None)
    }

    fn inject_failure(&mut self) -> Damage {
        self.clients.failed_at = Some(self.now);
        let mut disks: BTreeSet<DiskId> = BTreeSet::new();
        for (machine, down_ms) in self.plan.struck.clone() {
            disks.insert(self.nodes[machine].registration.disk);
            self.stop(machine);
            if !self.plan.is_permanent() {
                self.schedule(Duration::from_millis(down_ms), Event::Restart(machine));
            }
        }
        let voters = self.metadata.voter_machines();
        let dead = voters.iter().filter(|voter| self.nodes[**voter].process.is_none()).count();
        let count = disks.len();
        self.observer.log_world(&format!("{count} machines lose power, among them {dead} voters"));
        Damage::in_view(&self.metadata.view, &self.plan, &disks, dead * 2 < voters.len())
    }

    /// Lets the clients go on until all that must resume have done so.
    fn await_writers(&mut self, outlooks: &[Outlook]) -> Option<()> {
        let struck = self.now;
        while self.now < struck + WAIT_MAX {
            self.advance(POLL_INTERVAL)?;
            let all = self.clients.all.iter().zip(outlooks);
            let mut waiting =
                all.filter(|(client, outlook)| client.gap.is_none() && outlook.limit().is_some());
            if let Some((first, _)) = waiting.next() {
                let count = waiting.count() + 1;
                let example = self.describe(&first.topic);
                self.observer.log_world(&format!("{count} writers wait, such as for {example}"));
            } else if self.now >= struck + OUTAGE_LIMIT {
                break;
            }
        }
        Some(())
    }

    /// Checks LastCopyIsRepaired.
    fn await_second_copies(&mut self, damage: &Damage, struck: Duration) -> Option<()> {
        let deadline = struck + placement::LAST_COPY_LIMIT;
        while self.now < deadline && placement::last_copy(&self.metadata.view, damage).is_some() {
            self.advance(POLL_INTERVAL)?;
        }
        placement::check_last_copies(&self.findings, &self.metadata.view, damage);
        Some(())
    }

    /// Checks ReplicasKeepToCopysets after the repair.
    fn await_strays(&mut self, damage: &Damage) -> Option<()> {
        let deadline = self.now + placement::GATHER_LIMIT;
        while self.now < deadline && placement::stray(&self.metadata.view, damage).is_some() {
            self.advance(POLL_INTERVAL)?;
        }
        placement::check_strays(&self.findings, &self.metadata.view, damage);
        Some(())
    }

    fn read_back(&mut self, outlooks: &[Outlook]) -> Option<()> {
        self.observer.log_world("the clients read their messages back");
        for (number, outlook) in outlooks.iter().enumerate() {
            match outlook {
                Outlook::FailsOver | Outlook::AwaitsRestart(_) => {
                    self.set_goal(number, Goal::ReadBack, SPREAD);
                }
                Outlook::Lost => self.set_goal(number, Goal::BeRefused, SPREAD),
                // Only whole nodes can go through the operator's recovery.
                Outlook::Blocked => {}
            }
        }
        self.await_clear("EveryRequestResolves", CONVERGE_LIMIT, Self::waiting_client)
    }

    /// Waits until `obstacle` describes nothing. If it still does after `limit`, reports that.
    fn await_clear(
        &mut self,
        invariant: &'static str,
        limit: Duration,
        obstacle: impl Fn(&Self) -> Option<String>,
    ) -> Option<()> {
        let deadline = self.now + limit;
        while let Some(what) = obstacle(self) {
            if self.now >= deadline {
                self.findings.violated(invariant, format!("after {limit:?}, {what}"));
                return None;
            }
            self.advance(POLL_INTERVAL)?;
        }
        Some(())
    }

    /// Describes a node whose gossip does not show exactly the running nodes as live.
    fn divergence(&self) -> Option<String> {
        let running = || self.nodes.iter().filter(|node| node.process.is_some());
        let expected: BTreeSet<DiskId> = running().map(|node| node.registration.disk).collect();
        running().find_map(|node| {
            let members = node.process.as_ref()?.gossip.members();
            let live = members.filter(|member| member.state().is_live());
            let live: BTreeSet<DiskId> = live.map(|member| member.disk).collect();
            let wrong = live.symmetric_difference(&expected).count();
            let name = &node.registration.name;
            (wrong > 0).then(|| format!("the gossip of {name} is wrong about {wrong} nodes"))
        })
    }

    fn unsettled_placement(&self) -> Option<String> {
        placement::unsettled(&self.metadata.view)
    }

    fn waiting_client(&self) -> Option<String> {
        let client = self.clients.all.iter().find(|client| client.goal.is_some())?;
        Some(format!("a client still waits for {}", self.describe(&client.topic)))
    }

    fn lacks_replicas(&self, outlooks: &[Outlook]) -> Option<String> {
        let view = &self.metadata.view;
        // The partitions were created in the order of their clients.
        let mut all = view.partitions.values().zip(outlooks);
        let (partition, _) =
            all.find(|(one, outlook)| **outlook != Outlook::Lost && view.is_under_replicated(one))?;
        Some(format!("too few replicas are in sync for {}", self.describe(&partition.topic)))
    }

    fn check_bounds(&self) {
        for process in self.nodes.iter().filter_map(|node| node.process.as_ref()) {
            let results = [process.gossip.check(), process.control.check(), process.shard.check()];
            for violation in results.into_iter().filter_map(Result::err) {
                self.findings.violated(violation.invariant, violation.detail);
            }
        }
    }

    fn describe(&self, topic: &TopicName) -> String {
        let partition = self.metadata.view.partition_number(topic, 0).expect("the topic exists");
        let replicas = partition.replicas.iter().map(|disk| {
            let node = &self.nodes[self.network.by_disk[disk]];
            let role = match partition.member(*disk) {
                Some(_) if partition.leader == *disk => "leader",
                Some(_) => "in the ISR",
                None => "not in the ISR",
            };
            let state = if node.process.is_some() { "" } else { ", dead" };
            format!("{} ({role}{state})", node.registration.name)
        });
        format!("'{topic}' in epoch {} on {}", partition.epoch, Vec::from_iter(replicas).join(", "))
    }
}
