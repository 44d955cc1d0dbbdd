//! OneOwner, StaleAckIsRefused and StaleCommitIsRefused, checked on the responses that the members
//! of one group get.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::broker::request::AckToken;
use sprawl_core::ids::{Generation, MemberId, PartitionId, TopicName};

use super::consumption::Exchange;
use crate::invariants::{Findings, wording};

/// The generations, cursor epochs and owners that a group's clients have seen.
#[derive(Debug, Default)]
pub(crate) struct Fences {
    /// The member that each generation assigns each partition to.
    assigned: BTreeMap<(Generation, TopicName, u32), MemberId>,
    /// The time at which a client first saw each generation of the group, and of each partition.
    generations: BTreeMap<(Option<PartitionId>, Generation), Duration>,
    /// The member that first got a message in each cursor epoch, and the time.
    epochs: BTreeMap<(PartitionId, u32), (MemberId, Duration)>,
    /// Per partition, a pull whose leases its member certainly still holds, and until when.
    held: BTreeMap<PartitionId, (MemberId, Exchange, Duration)>,
}

/// Returns the epoch of a token's cursor, which is in the top 12 bits of its attempt.
fn cursor_epoch(token: &AckToken) -> u32 {
    token.attempt >> 20
}

impl Fences {
    /// Checks a member's assignment, as the coordinator reported it at `time`.
    pub(crate) fn on_assignment(
        &mut self,
        generation: Generation,
        time: Duration,
        member: MemberId,
        partitions: &[(TopicName, u32)],
        findings: &Findings,
    ) {
        self.on_generation(None, generation, time);
        for (topic, number) in partitions {
            let first =
                *self.assigned.entry((generation, topic.clone(), *number)).or_insert(member);
            if first != member {
                let detail = format!(
                    "generation {generation} assigns {topic}/{number} to {first} and to {member}"
                );
                findings.violated("OneOwner", detail);
            }
        }
    }

    /// Records that a partition, or else the coordinator, reported a generation.
    pub(crate) fn on_generation(&mut self, of: Option<PartitionId>, new: Generation, at: Duration) {
        self.generations.entry((of, new)).or_insert(at);
    }

    /// Checks that a partition, or else the coordinator, was right to accept a generation.
    pub(crate) fn on_commit_accepted(
        &self,
        of: Option<PartitionId>,
        given: Generation,
        sent: Duration,
        findings: &Findings,
    ) {
        let mut later = self.generations.range((of, given.next())..=(of, Generation(u64::MAX)));
        if let Some(((_, known), _)) = later.find(|(_, seen)| **seen < sent) {
            let partition = of.map(|id| format!("partition {id}"));
            let acceptor = wording::optional(partition, "the coordinator");
            let detail =
                format!("{acceptor} accepted generation {given} after it reported {known}");
            findings.violated("StaleCommitIsRefused", detail);
        }
    }

    /// Whether the partition's current leader knew of a later cursor epoch than the token's.
    pub(crate) fn is_stale(&self, token: &AckToken, exchange: &Exchange) -> bool {
        let partition = token.partition;
        let mut later =
            self.epochs.range((partition, cursor_epoch(token) + 1)..=(partition, u32::MAX));
        exchange.leader(partition).is_some() && later.any(|(_, (_, seen))| *seen < exchange.sent)
    }

    pub(crate) fn on_delivery(
        &mut self,
        member: MemberId,
        token: &AckToken,
        pull: &Exchange,
        findings: &Findings,
    ) {
        let key = (token.partition, cursor_epoch(token));
        let (first, _) = *self.epochs.entry(key).or_insert((member, pull.answered));
        let holder = self.held.get(&token.partition).filter(|(holder, earlier, until)| {
            let has_same_leader = earlier.leader(key.0) == pull.leader(key.0);
            let is_during = earlier.answered < pull.sent && pull.answered < *until;
            *holder != member && has_same_leader && is_during
        });
        let wrong = if first != member {
            format!("{first} owns that cursor epoch")
        } else if self.is_stale(token, pull) {
            "that cursor epoch has ended".to_owned()
        } else if let Some((holder, _, until)) = holder {
            format!("{holder} has leases until {until:?}")
        } else {
            return;
        };
        findings.violated("OneOwner", format!("{member} got {token}, but {wrong}"));
    }

    /// Records that a member has a lease from `pull` that neither expires nor loses its session
    /// before `until`.
    pub(crate) fn on_lease(
        &mut self,
        member: MemberId,
        of: PartitionId,
        pull: &Exchange,
        until: Duration,
    ) {
        if pull.leader(of).is_some() {
            self.held.insert(of, (member, pull.clone(), until));
        }
    }

    /// Records that a member is about to settle messages or leave.
    pub(crate) fn on_release(&mut self, member: MemberId) {
        self.held.retain(|_, (holder, ..)| *holder != member);
    }

    /// Checks an acknowledgement that was not reported as expired.
    pub(crate) fn on_ack_accepted(&self, token: &AckToken, ack: &Exchange, findings: &Findings) {
        if self.is_stale(token, ack) {
            let detail = format!("{token} was accepted after its cursor epoch had ended");
            findings.violated("StaleAckIsRefused", detail);
        }
    }

    /// Returns the newest generation that the coordinator has reported.
    pub(crate) fn generation(&self) -> Generation {
        let of_group = self.generations.keys().filter(|(of, _)| of.is_none());
        of_group.map(|(_, generation)| *generation).max().unwrap_or_default()
    }

    /// Returns the number of cursor epochs in which messages were delivered.
    pub(crate) fn cursor_epochs(&self) -> u64 {
        self.epochs.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::ids::{Epoch, Offset};

    use super::*;
    use crate::invariants::fixtures::{HOLDS, P, violations_of};

    fn at(second: u64) -> Exchange {
        let time = Duration::from_secs(second);
        Exchange { sent: time, answered: time, leaders: [(P, Epoch(1))].into() }
    }

    fn token(epoch: u32) -> AckToken {
        AckToken { partition: P, offset: Offset(0), attempt: epoch << 20 | 1 }
    }

    /// Runs `then` after member 1 got a lease in cursor epoch 2, from second 1 to 5.
    fn after_lease(then: impl FnOnce(&mut Fences, &Findings)) -> Vec<&'static str> {
        violations_of(|findings| {
            let mut fences = Fences::default();
            fences.on_delivery(MemberId(1), &token(2), &at(1), findings);
            fences.on_lease(MemberId(1), P, &at(1), at(5).sent);
            fences.on_generation(Some(P), Generation(2), at(1).sent);
            then(&mut fences, findings);
        })
    }

    #[test]
    fn next_owner_needs_a_later_epoch_and_the_end_of_the_leases() {
        let other_gets = |epoch, second| {
            after_lease(|it, found| it.on_delivery(MemberId(2), &token(epoch), &at(second), found))
        };
        assert_eq!(other_gets(3, 6), HOLDS);
        assert_eq!([other_gets(2, 6), other_gets(1, 6), other_gets(3, 4)], [["OneOwner"]; 3]);
    }

    #[test]
    fn only_the_newest_fence_is_accepted() {
        let ack = |epoch| after_lease(|it, found| it.on_ack_accepted(&token(epoch), &at(2), found));
        assert_eq!([ack(2), ack(1)], [vec![], vec!["StaleAckIsRefused"]]);
        let commit = |given| {
            after_lease(|fences, findings| {
                fences.on_commit_accepted(Some(P), Generation(given), at(2).sent, findings)
            })
        };
        assert_eq!([commit(2), commit(1)], [vec![], vec!["StaleCommitIsRefused"]]);
    }
}
