//! The state that the workload must reach after healing, and the final read-back.

use std::collections::BTreeSet;

use sprawl_core::broker::command::CursorAction;
use sprawl_core::cluster::group::GROUPS_TOPIC;
use sprawl_core::ids::Offset;
use sprawl_core::tasks::groups::{GroupAction, GroupReply};

use super::client::{BACKOFF_MS, Client};
use super::{Consumer, FIRST_STREAM, GroupWorkload, ORDERED, PLAIN, SEEKING, TAILING, name};
use crate::invariants::groups::{BATCH_TOPIC, KEYED_TOPIC, TABLE_TOPIC, newest_offsets};
use crate::invariants::wording;
use crate::plan::SimRng;

/// Size of a fetch in the read-back.
const PAGE: usize = 500;
/// Number of failed fetches after which the read-back of a partition fails.
const FAILURES_MAX: u32 = 100;

impl GroupWorkload {
    fn checking_client(&self, seed: u64) -> Client {
        let number = FIRST_STREAM - 1;
        Client { shared: self.clone(), number, rng: SimRng::new(seed, number) }
    }

    /// Describes a key range move that has not finished.
    pub(crate) fn pending_move(&self) -> Option<String> {
        let moves = self.observer.newest_view().settings.range_moves(&name(KEYED_TOPIC));
        moves.first().map(|one| {
            format!(
                "the move of slots {:#x}..={:#x} from partition {} to {} is pending",
                one.first, one.last, one.from, one.to
            )
        })
    }

    /// Names a producer whose last request has not succeeded.
    pub(crate) fn stuck_producer(&self) -> Option<String> {
        let progress = self.progress();
        progress.producers.first_key_value().map(|(number, name)| format!("{name}, {number}"))
    }

    /// Describes a committed message that a consumer has yet to acknowledge. Of the compacted
    /// topic, only the newest value of each key counts.
    /// Also returns how many there are.
    pub(crate) fn outstanding_messages(&self) -> Option<(String, usize)> {
        let keyed = self.partitions(KEYED_TOPIC);
        let table = self.partitions(TABLE_TOPIC).pop()?.id;
        let history = self.checks.lock();
        let offsets = |id| (0..history.logs.end(id).0).map(move |offset| (id, Offset(offset)));
        let messages = keyed.iter().flat_map(|partition| offsets(partition.id));
        let values = newest_offsets(history.logs.messages(table)).into_values();
        let values = values.filter(|(_, deletes)| !deletes).map(|(at, _)| (TAILING, (table, at)));
        let owed = messages.flat_map(|at| [ORDERED, PLAIN, SEEKING].map(|one| (one, at)));
        let mut outstanding = owed.chain(values).filter(|&(consumer, position)| {
            let acked = history.consumers.get(consumer.name).and_then(|one| one.last_ack(position));
            if consumer == SEEKING {
                !history.moves.is_done(position, acked)
            } else {
                acked.is_none()
            }
        });
        let (consumer, position) = outstanding.next()?;
        let first =
            format!("{} has not acknowledged {}", consumer.name, wording::position(position));
        Some((first, 1 + outstanding.count()))
    }

    /// Describes how a group differs from a stable one: its members are the live clients, they have
    /// even shares of all partitions, and each partition serves its member and has no lag.
    pub(crate) async fn unsettled_group(&self, seed: u64) -> Option<String> {
        let mut client = self.checking_client(seed);
        for group in [ORDERED, SEEKING] {
            if let Some(difference) = client.compare_group(group).await {
                return Some(format!("{}: {difference}", group.name));
            }
        }
        None
    }

    /// Reads every partition of the workload and of the coordinators, and checks each page.
    pub(crate) async fn read_back(&self, seed: u64) {
        let mut client = self.checking_client(seed);
        let topics = [KEYED_TOPIC, BATCH_TOPIC, TABLE_TOPIC, GROUPS_TOPIC];
        for partition in topics.into_iter().flat_map(|topic| self.partitions(topic)) {
            let end = self.checks.lock().logs.end(partition.id);
            let mut from = Offset(0);
            let mut failures = 0;
            while from < end && failures < FAILURES_MAX {
                let page = client.read_page(&partition, from, PAGE).await;
                if let Some((next, removed)) = page.filter(|(next, _)| *next > from) {
                    self.count("messages compacted", removed as usize);
                    from = next;
                } else {
                    failures += 1;
                    client.pause(BACKOFF_MS * 3).await;
                }
            }
            if from < end {
                let topic = &partition.topic;
                let number = partition.number;
                let detail = format!("failed to read {topic}/{number} from {from} up to {end}");
                self.findings.violated("EveryRequestResolves", detail);
            }
        }
    }
}

impl Client {
    async fn compare_group(&mut self, group: Consumer) -> Option<String> {
        let (reply, _) = self.call(group, GroupAction::Describe).await;
        let Some(reply) = reply else {
            return Some("the request to describe the group got no reply".to_owned());
        };
        let GroupReply::Group(state) = reply else {
            return Some(format!(
                "the coordinator did not describe the group: {}",
                wording::in_words(&reply)
            ));
        };
        let live: BTreeSet<_> = {
            let progress = self.shared.progress();
            progress.members.values().filter(|one| one.0 == group).map(|one| one.1).collect()
        };
        let partitions = self.shared.partitions(KEYED_TOPIC);
        let shares = Vec::from_iter(state.members.iter().map(|member| member.partitions.len()));
        let is_even = shares.iter().all(|share| shares.iter().all(|other| *share <= other + 1));
        if state.is_rebalancing
            || live != state.members.iter().map(|member| member.id).collect()
            || shares.iter().sum::<usize>() != partitions.len()
            || !is_even
        {
            return Some(format!(
                "the live members ({}) should have stable and even shares of all partitions, but \
                 the group is: {}",
                wording::list(&live),
                wording::in_words(&state)
            ));
        }
        for partition in partitions {
            let key = (partition.topic.clone(), partition.number);
            let owner = state.members.iter().find(|one| one.partitions.contains(&key));
            let (cursor, _) = self.cursor(group, &partition, CursorAction::Read).await;
            let owner = owner.map(|member| member.id);
            if !cursor
                .as_ref()
                .is_ok_and(|one| owner.is_some() && (one.owner, one.lag) == (owner, 0))
            {
                let member = owner.map(|id| format!("member {id}"));
                return Some(format!(
                    "{} is assigned to {}; its cursor should have its member as the owner and no \
                     lag, but a read returned: {}",
                    wording::topic_partition(key),
                    wording::optional(member, "no member"),
                    wording::in_words(&cursor)
                ));
            }
        }
        None
    }
}
