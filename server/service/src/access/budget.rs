//! A node's budget of bytes for one kind of buffer, which its clients share.
//!
//! A client's room is the free part of the budget, less what the client holds already. So one with
//! many connections stops at half of the budget, and leaves the rest to others.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use sprawl_core::ids::{PartitionId, Source};
use sprawl_core::small_limits::Limit;

use crate::Service;
use crate::quotas::lock;

/// The size of a read that is allowed however full the budget is. Readers never wait for room,
/// because one that is slow, or that waits for an object store, would then stop the others.
const GRANT_BYTES_MIN: Limit<usize> = Limit::new(256 << 10, "read-grant-bytes", &[1_000, 4_000]);
/// One read gets at most this fraction of its client's room, so that reads shrink gradually.
const GRANT_DIVISOR: usize = 8;
/// The budgets of all shards for Kafka batches, unless memory is short.
const PRODUCE_BYTES: Limit<usize> =
    Limit::new(64 << 20, "admission-window-bytes", &[4_000, 16_000]);
/// The least budget of a shard for Kafka batches: half of the smallest admission queue.
const PRODUCE_BYTES_MIN: usize = 16 << 20;

/// A budget of bytes. Clones share their state.
#[derive(Clone, Debug)]
pub struct ByteBudget(Arc<Mutex<State>>);

/// The bytes of one buffer in a [`ByteBudget`]. Dropping it releases them.
#[derive(Debug)]
pub struct BudgetShare {
    budget: ByteBudget,
    client: Source,
    bytes: usize,
}

#[derive(Debug)]
struct State {
    capacity: usize,
    used: usize,
    held: BTreeMap<Source, usize>,
}

struct ChargedBuffer {
    buffer: Bytes,
    _share: BudgetShare,
}

impl Service {
    /// Returns the budget of the messages that fetches have read and not yet sent.
    pub fn read_budget(&self) -> &ByteBudget {
        &self.0.read_budget
    }

    /// Returns the budget of the requests that wait for room before they are read.
    pub fn frame_budget(&self) -> &ByteBudget {
        &self.0.frame_budget
    }

    /// Returns the budget of the requests that exceed the size limit of bodies.
    pub fn large_request_budget(&self) -> &ByteBudget {
        &self.0.large_request_budget
    }

    /// Returns the budget of the unanswered Kafka batches in the shard of a partition.
    pub fn produce_budget(&self, partition: PartitionId) -> &ByteBudget {
        &self.0.produce_budgets[usize::from(self.node().shard_of(partition).0)]
    }
}

/// Creates the budget of Kafka batches for each shard. It is at most half of the shard's admission
/// queue, so that a connection waits for it before the queue rejects anything.
pub(crate) fn produce_budgets(bodies_bytes_max: usize, shards: u16) -> Vec<ByteBudget> {
    let total = PRODUCE_BYTES.get().min(bodies_bytes_max / 4);
    let capacity = (total / usize::from(shards)).max(PRODUCE_BYTES_MIN.min(total));
    (0..shards).map(|_| ByteBudget::new(capacity)).collect()
}

impl ByteBudget {
    /// Creates a budget of `capacity` bytes.
    pub fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(State { capacity, used: 0, held: BTreeMap::new() })))
    }

    /// Returns the bytes of all shares.
    pub(crate) fn used(&self) -> usize {
        lock(&self.0).used
    }

    /// Returns an empty share for a client.
    pub fn share(&self, client: Source) -> BudgetShare {
        BudgetShare { budget: self.clone(), client, bytes: 0 }
    }
}

impl BudgetShare {
    /// Adds `bytes` if the client has room for all of them, and returns whether it did.
    pub fn try_grow(&mut self, bytes: usize) -> bool {
        self.grow_by(|room| if bytes <= room { bytes } else { 0 }) == bytes
    }

    /// Adds as much of `wanted` as one read may have, and returns that amount.
    pub fn grow_up_to(&mut self, wanted: usize) -> usize {
        let grant_min = GRANT_BYTES_MIN.get();
        self.grow_by(|room| wanted.min(grant_min.max(room / GRANT_DIVISOR)))
    }

    /// Sets the share to the size of a buffer that exists, even if that exceeds the budget.
    pub fn resize(&mut self, bytes: usize) {
        if bytes != self.bytes {
            lock(&self.budget.0).replace(self.client, self.bytes, bytes);
            self.bytes = bytes;
        }
    }

    /// Makes the share cover a buffer until the last slice of the result is dropped.
    pub fn attach_to(mut self, buffer: Bytes) -> Bytes {
        self.resize(buffer.len());
        Bytes::from_owner(ChargedBuffer { buffer, _share: self })
    }

    fn grow_by(&mut self, choose: impl FnOnce(usize) -> usize) -> usize {
        let mut state = lock(&self.budget.0);
        let added = choose(state.room(self.client));
        state.replace(self.client, 0, added);
        self.bytes += added;
        added
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl State {
    fn room(&self, client: Source) -> usize {
        let own = self.held.get(&client).copied().unwrap_or_default();
        self.capacity.saturating_sub(self.used + own)
    }

    fn replace(&mut self, client: Source, old: usize, new: usize) {
        self.used = self.used - old + new;
        let own = self.held.entry(client).or_default();
        *own = *own - old + new;
        if *own == 0 {
            self.held.remove(&client);
        }
    }
}

impl AsRef<[u8]> for ChargedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn reads_of_one_client_shrink_and_leave_room_for_another() {
        let budget = ByteBudget::new(128 * MIB);
        let mut shares: Vec<_> = (0..100).map(|_| budget.share(Source(1))).collect();
        let grants: Vec<_> = shares.iter_mut().map(|share| share.grow_up_to(50 * MIB)).collect();
        assert_eq!(grants[0], 16 * MIB);
        assert_eq!(grants[99], GRANT_BYTES_MIN.normal());
        assert!(grants.iter().sum::<usize>() <= 64 * MIB + 100 * GRANT_BYTES_MIN.normal());
        assert_eq!(budget.share(Source(2)).grow_up_to(4 * MIB), 4 * MIB);
        drop(shares);
        assert!(lock(&budget.0).held.is_empty());
    }

    #[test]
    fn attached_share_lasts_as_long_as_any_slice() {
        let budget = ByteBudget::new(100);
        let slice = budget.share(Source(1)).attach_to(vec![0; 60].into()).slice(..1);
        assert!(!budget.share(Source(2)).try_grow(41));
        drop(slice);
        assert!(budget.share(Source(2)).try_grow(100));
    }
}
