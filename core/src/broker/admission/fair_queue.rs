//! Start-time fair queueing (Goyal, Vin and Cheng, 1996).
//!
//! Each flow has a tag: the virtual time at which its next service starts. The flow with the lowest
//! tag is served next, and its tag advances by the amount served. A flow that rejoins starts at the
//! current virtual time, or at its old tag if that is later, so leaving and rejoining gains
//! nothing.

use std::collections::{BTreeMap, BTreeSet};

/// A scheduler that gives each key an equal share, measured in the unit passed to `charge`.
#[derive(Debug)]
pub(super) struct FairQueue<K> {
    /// The tag of each waiting key, and of each departed key whose tag is still in the future.
    tags: BTreeMap<K, u64>,
    waiting: BTreeSet<(u64, K)>,
    departed: BTreeSet<(u64, K)>,
    /// The virtual time: the start tag of the latest service.
    now: u64,
}

impl<K> Default for FairQueue<K> {
    fn default() -> Self {
        let gone = BTreeSet::new();
        Self { tags: BTreeMap::new(), waiting: BTreeSet::new(), departed: gone, now: 0 }
    }
}

impl<K: Copy + Ord> FairQueue<K> {
    /// Adds a key. Does nothing if the key is already waiting.
    pub(super) fn join(&mut self, key: K) {
        let tag = *self.tags.entry(key).or_insert(self.now);
        if self.departed.remove(&(tag, key)) || !self.waiting.contains(&(tag, key)) {
            let tag = tag.max(self.now);
            self.tags.insert(key, tag);
            self.waiting.insert((tag, key));
        }
    }

    /// Returns the waiting keys, beginning with the one to serve next.
    pub(super) fn in_order(&self) -> impl Iterator<Item = K> {
        self.waiting.iter().map(|&(_, key)| key)
    }

    /// Records that `key` was served `amount`.
    pub(super) fn charge(&mut self, key: K, amount: u64) {
        let Some(tag) = self.tags.get_mut(&key) else { return };
        if self.waiting.remove(&(*tag, key)) {
            self.now = self.now.max(*tag);
            // A key that was passed over saves up no credit.
            *tag = self.now + amount;
            self.waiting.insert((*tag, key));
        }
        // Forget departed keys whose tags have passed.
        while let Some(&(tag, key)) = self.departed.first().filter(|(tag, _)| *tag <= self.now) {
            self.departed.remove(&(tag, key));
            self.tags.remove(&key);
        }
    }

    /// Removes a key from the waiting set.
    pub(super) fn leave(&mut self, key: K) {
        if let Some(&tag) = self.tags.get(&key)
            && self.waiting.remove(&(tag, key))
        {
            self.departed.insert((tag, key));
        }
        if self.waiting.is_empty() {
            // No key is waiting, so the old tags no longer matter.
            self.tags = BTreeMap::new();
            self.departed = BTreeSet::new();
            self.now = 0;
        }
    }

    /// Returns the number of waiting keys.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serve(queue: &mut FairQueue<char>, amount: impl Fn(char) -> u64, count: usize) -> String {
        let mut order = String::new();
        for _ in 0..count {
            let key = queue.in_order().next().expect("a key is waiting");
            order.push(key);
            queue.charge(key, amount(key));
        }
        order
    }

    #[test]
    fn shares_are_equal_in_bytes_not_in_turns() {
        let mut queue = FairQueue::default();
        queue.join('a');
        queue.join('b');
        let order = serve(&mut queue, |key| if key == 'a' { 300 } else { 100 }, 16);
        let of_a = order.chars().filter(|&key| key == 'a').count();
        assert_eq!(of_a, 4, "{order}");
    }

    #[test]
    fn late_joiner_gets_no_credit_for_the_past() {
        let mut queue = FairQueue::default();
        queue.join('a');
        serve(&mut queue, |_| 100, 10);
        queue.join('b');
        assert_eq!(serve(&mut queue, |_| 100, 6), "bababa");
    }

    #[test]
    fn key_that_was_passed_over_gets_no_credit() {
        let mut queue = FairQueue::default();
        queue.join('a');
        queue.join('b');
        (0..10).for_each(|_| queue.charge('a', 100));
        assert_eq!(serve(&mut queue, |_| 100, 6), "bababa");
    }

    #[test]
    fn leaving_and_coming_back_gains_nothing() {
        let mut queue = FairQueue::default();
        queue.join('a');
        queue.join('b');
        let mut order = String::new();
        for _ in 0..12 {
            let key = queue.in_order().next().expect("a key is waiting");
            order.push(key);
            queue.charge(key, 100);
            if key == 'b' {
                queue.leave('b');
                queue.join('b');
            }
        }
        assert_eq!(order.matches('b').count(), 6, "{order}");
    }

    #[test]
    fn departed_keys_are_eventually_forgotten() {
        let mut queue = FairQueue::default();
        queue.join(0);
        for key in 1..1_000 {
            queue.join(key);
            queue.charge(key, 1);
            queue.leave(key);
            let next = queue.in_order().next().expect("key 0 is waiting");
            queue.charge(next, 10);
        }
        assert_eq!(queue.waiting(), 1);
        assert!(queue.tags.len() < 5, "{}", queue.tags.len());
    }
}
