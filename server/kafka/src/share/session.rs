//! The share session of a connection: its partitions, and the leases of its records (rule Q13).
//!
//! A record of a share group is a lease of a plain subscription. Kafka clients acknowledge offsets,
//! whereas a subscription takes ack tokens, so the session maps each offset to its token.
//!
//! Only an acceptance acknowledges a record. A release and the end of the session are nacks, a
//! rejection makes a dead letter, and a renewal restarts the lock. An offset that the session does
//! not hold gets `INVALID_RECORD_STATE`.
//!
//! # Q13. Only an acceptance acknowledges a record
//!
//! *Without it:* a consumer that stops takes its unprocessed records with it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_protocol::ResponseError;
use sprawl_core::broker::request::{AckToken, Delivered, Settlement};
use sprawl_core::ids::{Offset, SubscriptionId};
use sprawl_core::small_limits::Limit;
use sprawl_core::zoo::is_planted;
use tokio::time::Instant;
use uuid::Uuid;

use crate::Kafka;
use crate::service::share_records::SharePartition;

/// The epochs of the requests that open and close a session.
pub(super) const INITIAL_EPOCH: i32 = 0;
pub(super) const FINAL_EPOCH: i32 = -1;
/// The maximum number of records that a session holds. It then acquires no more.
const HELD_MAX: Limit<usize> = Limit::new(10_000, "kafka-held-records", &[16, 64]);

/// A release counts as an attempt, and a rejected record becomes a dead letter.
const RELEASE: Settlement = Settlement::Nack { delay: None, dead_letter: false };
const REJECT: Settlement = Settlement::Nack { delay: None, dead_letter: true };
const RENEW: Settlement = Settlement::Extend { by: None };

/// A topic id and a partition number.
pub(super) type PartitionKey = (Uuid, i32);
/// A first and a last offset, and one type for all of them or one for each.
pub(super) type Acknowledgement = (i64, i64, Vec<i8>);

/// The session of one member at one broker.
pub(crate) struct ShareSession {
    pub(super) group: SubscriptionId,
    member: String,
    /// The epoch of the latest request.
    pub(super) epoch: i32,
    pub(super) partitions: BTreeSet<PartitionKey>,
    /// The shortest lock duration in the latest fetch.
    pub(crate) lock_duration: Duration,
    held: BTreeMap<(PartitionKey, Offset), Lease>,
}

struct Lease {
    subscription: SubscriptionId,
    token: AckToken,
    expires: Instant,
}

impl ShareSession {
    pub(super) fn new(group: SubscriptionId, member: &str) -> Self {
        Self {
            group,
            member: member.to_owned(),
            epoch: INITIAL_EPOCH,
            partitions: Default::default(),
            lock_duration: Default::default(),
            held: Default::default(),
        }
    }

    /// Checks that a request is the session's next one.
    pub(super) fn advance(
        &mut self,
        group: &SubscriptionId,
        member: &str,
        epoch: i32,
    ) -> Result<(), ResponseError> {
        if self.group != *group || self.member != member {
            return Err(ResponseError::ShareSessionNotFound);
        }
        if epoch != FINAL_EPOCH && epoch != self.epoch.checked_add(1).unwrap_or(1) {
            return Err(ResponseError::InvalidShareSessionEpoch);
        }
        let now = Instant::now();
        self.held.retain(|_, lease| now < lease.expires);
        self.epoch = epoch;
        Ok(())
    }

    /// Returns the number of further records that the session may hold.
    pub(super) fn room(&self) -> usize {
        let held = self.held.len();
        HELD_MAX.applied_to(held).saturating_sub(held)
    }

    pub(super) fn hold(
        &mut self,
        key: PartitionKey,
        partition: &SharePartition,
        messages: &[Delivered],
    ) {
        let expires = Instant::now() + partition.lock_duration;
        for &Delivered { token, .. } in messages {
            let subscription = partition.subscription.clone();
            self.held.insert((key, token.offset), Lease { subscription, token, expires });
        }
    }

    /// Takes the leases of acknowledged offsets, by settlement. Renewed ones stay. Takes none if
    /// one is not held.
    pub(super) fn take(
        &mut self,
        key: PartitionKey,
        batches: &[Acknowledgement],
    ) -> Result<[(Settlement, Vec<AckToken>); 4], ResponseError> {
        let release =
            if is_planted("share-release-acknowledges") { Settlement::Ack } else { RELEASE };
        // These are in the order of Kafka's acknowledgement types 1 to 4.
        let mut settlements = [Settlement::Ack, release, REJECT, RENEW].map(|it| (it, Vec::new()));
        let mut before = -1;
        for (first, last, types) in batches {
            let is_valid = before < *first
                && first <= last
                && (types.len() == 1 || types.len() as i64 - 1 == last - first)
                && types.iter().all(|kind| (0..=4).contains(kind));
            if !is_valid {
                return Err(ResponseError::InvalidRequest);
            }
            before = *last;
            // Type 0 marks a gap, and no gap is ever acquired.
            let offsets = (*first..=*last).zip(types.iter().cycle()).take(if types[..] == [0] {
                0
            } else {
                usize::MAX
            });
            for (offset, kind) in offsets.filter(|(_, kind)| **kind > 0) {
                let lease = self.held.get(&(key, Offset(offset.cast_unsigned())));
                settlements[*kind as usize - 1]
                    .1
                    .push(lease.ok_or(ResponseError::InvalidRecordState)?.token);
            }
        }
        let [ended @ .., (_, renewed)] = &settlements;
        for token in renewed {
            let expires = Instant::now() + self.lock_duration;
            if !is_planted("share-renewal-keeps-expiry") {
                self.held.entry((key, token.offset)).and_modify(|lease| lease.expires = expires);
            }
        }
        for token in ended.iter().flat_map(|(_, tokens)| tokens) {
            self.held.remove(&(key, token.offset));
        }
        Ok(settlements)
    }

    /// Releases the records that the session holds. If that fails, their leases expire.
    pub(crate) async fn close(self, kafka: Kafka) {
        let settlement =
            if is_planted("share-session-end-acknowledges") { Settlement::Ack } else { RELEASE };
        let mut by_subscription: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for lease in self.held.into_values() {
            by_subscription.entry(lease.subscription).or_default().push(lease.token);
        }
        for (subscription, tokens) in by_subscription {
            kafka.end_shared_leases(subscription, tokens, settlement).await;
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use sprawl_core::ids::PartitionId;

    use super::*;

    const KEY: PartitionKey = (Uuid::nil(), 0);
    const MEMBER: &str = "member";
    /// A lock that has expired by the next request, and one that outlasts the test.
    const EXPIRED: Duration = Duration::ZERO;
    const LOCKED: Duration = Duration::from_secs(86_400);
    /// Kafka's acknowledgement types. Those between these two release and reject a record.
    const ACCEPT_TYPE: i8 = 1;
    const RENEW_TYPE: i8 = 4;

    fn token(offset: u64) -> AckToken {
        AckToken { partition: PartitionId(1), offset: Offset(offset), attempt: 1 }
    }

    /// Returns a session that has acquired a record for each lock duration, from offset 0 on, and
    /// has then received its next request.
    fn session_with(locks: &[Duration]) -> ShareSession {
        let group: SubscriptionId = "group".parse().expect("the name is valid");
        let mut session = ShareSession::new(group.clone(), MEMBER);
        for (offset, lock) in (0_u64..).zip(locks) {
            let expires = Instant::now() + *lock;
            let lease = Lease { subscription: group.clone(), token: token(offset), expires };
            session.held.insert((KEY, Offset(offset)), lease);
        }
        session.advance(&group, MEMBER, INITIAL_EPOCH + 1).expect("the epoch is the next one");
        session
    }

    #[test]
    fn record_whose_lock_expired_cannot_be_acknowledged() {
        for kind in ACCEPT_TYPE..=RENEW_TYPE {
            let batches = [(0, 0, vec![kind])];
            assert!(session_with(&[LOCKED]).take(KEY, &batches).is_ok(), "type {kind}");
            let refusal = session_with(&[EXPIRED]).take(KEY, &batches).err();
            assert_eq!(refusal, Some(ResponseError::InvalidRecordState), "type {kind}");
        }
    }

    #[test]
    fn acknowledgement_with_one_expired_lock_settles_no_record() {
        let mut session = session_with(&[LOCKED, EXPIRED]);
        let refusal = session.take(KEY, &[(0, 1, vec![ACCEPT_TYPE])]).err();
        assert_eq!(refusal, Some(ResponseError::InvalidRecordState));

        let settlements = session.take(KEY, &[(0, 0, vec![ACCEPT_TYPE])]);
        let [accepted, ..] = settlements.expect("the first record is still locked");
        assert_eq!(accepted, (Settlement::Ack, vec![token(0)]));
    }
}
