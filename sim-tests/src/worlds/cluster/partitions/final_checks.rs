//! The checks after healing. Each returns `None` if the run cannot go on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::broker::request::Response;
use sprawl_core::ids::{Offset, TopicName};

use super::World;
use super::clients::{Operation, subscription};
use super::faults::Damage;
use super::node::Process;
use crate::invariants::{OffsetsById, add_record};

/// The time limits, as in the cluster world.
const WRITABLE_LIMIT: Duration = Duration::from_secs(15);
const RESPONSE_LIMIT: Duration = Duration::from_secs(20);
const COPIES_LIMIT: Duration = Duration::from_secs(60);
const HEAL_LIMIT: Duration = Duration::from_secs(90);
const DRAIN_LIMIT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const SCRUB_INTERVAL: Duration = Duration::from_secs(2);

impl World {
    pub(super) fn final_checks(&mut self) -> Option<()> {
        if !self.damage.is_empty() {
            self.await_repairs()?;
        }
        self.await_writes()?;
        self.wait_until("CopiesAreMade", COPIES_LIMIT, |world| world.check_replica_counts())?;
        self.send_postponed_appends();
        self.send_late_parts(Duration::MAX);
        self.await_responses()?;
        self.read_back()?;
        self.drain_subscription()?;
        self.inspect_replicas();
        Some(())
    }

    /// Lets time pass until `check` succeeds. After `limit`, its error violates `invariant`.
    fn wait_until(
        &mut self,
        invariant: &'static str,
        limit: Duration,
        mut check: impl FnMut(&mut Self) -> Result<(), String>,
    ) -> Option<()> {
        let deadline = self.now + limit;
        while let Err(problem) = check(self) {
            if self.now >= deadline {
                self.findings.violated(invariant, format!("after {limit:?}, {problem}"));
                return None;
            }
            self.advance(POLL_INTERVAL)?;
        }
        Some(())
    }

    fn await_repairs(&mut self) -> Option<()> {
        let mut scrub_at = self.now;
        self.wait_until("ReplicasHeal", HEAL_LIMIT, |world| {
            if world.now >= scrub_at {
                scrub_at = world.now + SCRUB_INTERVAL;
                world.scrub();
            }
            for damage @ Damage { partition, index, .. } in &world.damage {
                let mut holders = world.holders(*partition).into_iter();
                if let Some(node) = holders.find(|node| {
                    !damage.is_intact_on(node) && node.disk.must_repair(*partition, *index)
                }) {
                    let machine = node.machine;
                    return Err(format!(
                        "machine {machine} lacks entry {index} of partition {partition}"
                    ));
                }
            }
            world.check_replica_counts()
        })
    }

    /// Publishes new messages until each topic has acknowledged one.
    fn await_writes(&mut self) -> Option<()> {
        let started = self.now;
        let mut round = 0;
        self.wait_until("WritableWithin", WRITABLE_LIMIT, |world| {
            let mut topics = BTreeSet::from_iter(world.plan.topic_names());
            let stored = world.clients.history.stored.iter();
            for (_, ((topic, ..), _)) in stored.filter(|(id, _)| id.starts_with("probe-")) {
                topics.remove(topic);
            }
            let Some(first) = topics.first().cloned() else { return Ok(()) };
            for topic in topics {
                round += 1;
                let messages = vec![(format!("probe-{round}"), topic)];
                world.send_request(Operation::Publish { messages, attempts_left: 0 });
            }
            Err(format!("'{first}' accepts no message"))
        })?;
        self.outcome.writable_after = self.now - started;
        Some(())
    }

    /// Checks that every node serves, and that each partition has all of its replicas in sync.
    fn check_replica_counts(&self) -> Result<(), String> {
        let view = self.metadata.view();
        for node in &self.nodes {
            let process = node.process.as_ref().filter(|process| process.shutdown.is_none());
            if !process.is_some_and(|process| node.is_registered_in(&process.view)) {
                return Err(format!("machine {} is not registered", node.machine));
            }
        }
        for partition in view.partitions.values() {
            let id = partition.id;
            if view.is_leaderless(partition) {
                return Err(format!("partition {id} has no leader"));
            }
            if view.is_under_replicated(partition) {
                return Err(format!("partition {id} has too few replicas in sync"));
            }
            if partition.replicas.len() > view.replicas_wanted(&partition.config) {
                return Err(format!("partition {id} still has a surplus replica"));
            }
        }
        Ok(())
    }

    fn await_responses(&mut self) -> Option<()> {
        self.wait_until("EveryRequestResolves", RESPONSE_LIMIT, |world| {
            let Some(request) = world.clients.pending.values().next() else { return Ok(()) };
            Err(format!(
                "machine {} has not responded to a request that it got at {:?}",
                request.machine, request.sent
            ))
        })
    }

    /// Reads every topic, and checks it against all responses and reads.
    fn read_back(&mut self) -> Option<()> {
        // Retries that were waiting at the time of healing are sent, and messages that were
        // acknowledged before their sync are committed.
        self.advance(Duration::from_millis(500))?;
        self.await_responses()?;
        self.wait_until("WritableWithin", WRITABLE_LIMIT, |world| world.check_all_committed())?;
        let mut found = BTreeMap::new();
        let mut trusted = BTreeMap::new();
        let view = self.metadata.view();
        for partition in view.partitions.values().filter(|it| !it.topic.is_internal()) {
            let key = (partition.topic.clone(), partition.number);
            found.insert(key.clone(), self.read_topic(&partition.topic)?);
            trusted.extend(self.observer.trusted_at(partition.id).map(|at| (key, at)));
        }
        let history = &mut self.clients.history;
        history.outcomes = history.compare(&found, &trusted, &BTreeSet::new(), &self.findings);
        history.found = found;
        Some(())
    }

    fn check_all_committed(&self) -> Result<(), String> {
        let view = self.metadata.view();
        for partition in view.partitions.values().filter(|it| !it.topic.is_internal()) {
            let id = partition.id;
            let has_committed_all = |process: &Process| {
                let is_syncing = process.unsynced.as_ref().is_some_and(|all| all.contains_key(&id));
                let replicas = process.shard.status().partitions;
                let led = replicas.iter().find(|replica| {
                    replica.partition == id && replica.serving && replica.epoch == partition.epoch
                });
                !is_syncing && led.is_some_and(|led| led.commit == led.persisted)
            };
            if !self.nodes.iter().filter_map(|node| node.process.as_ref()).any(has_committed_all) {
                return Err(format!("no leader of partition {id} has committed its whole log"));
            }
        }
        Ok(())
    }

    fn read_topic(&mut self, topic: &TopicName) -> Option<OffsetsById> {
        let mut all = OffsetsById::new();
        let mut from = Offset(0);
        self.wait_until("EveryRequestResolves", DRAIN_LIMIT, |world| {
            if let Some(Response::Fetched { records, next, start, end, .. }) =
                world.clients.page.take()
            {
                records.iter().for_each(|record| add_record(record, &mut all, &world.findings));
                all.retain(|_, offset| *offset >= start);
                from = next;
                if next >= end {
                    return Ok(());
                }
            }
            if world.clients.pending.is_empty() {
                world.send_request(Operation::ReadBack { topic: topic.clone(), from });
            }
            Err(format!("'{topic}' cannot be read from offset {from}"))
        })?;
        let purged = self.clients.purged_below.get(topic).copied().unwrap_or_default();
        if let Some(first) = all.values().min().filter(|first| **first > purged) {
            let detail = format!("'{topic}' starts at {first}, but was purged only below {purged}");
            self.findings.violated("NothingAckedIsLost", detail);
        }
        self.clients.history.finish_read(topic, 0, &mut all, &self.findings);
        Some(all)
    }

    fn drain_subscription(&mut self) -> Option<()> {
        self.wait_until("AtLeastOnce", DRAIN_LIMIT, |world| {
            let drained = world.check_drained();
            if drained.is_err() && world.clients.pending.is_empty() {
                world.send_request(Operation::Pull);
            }
            drained
        })
    }

    fn check_drained(&self) -> Result<(), String> {
        for ((topic, number), messages) in &self.clients.history.found {
            for (id, offset) in messages {
                let position = (topic.clone(), *number, *offset);
                let is_logged =
                    || self.findings.lock().watched.is_settled(subscription().as_str(), &position);
                if self.clients.subscription.outstanding(&position, id, is_logged).is_some() {
                    return Err(format!("{id} of '{topic}' at {offset} is not acknowledged"));
                }
            }
        }
        Ok(())
    }
}
