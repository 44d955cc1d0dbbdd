//! Limits the redeliveries in a fetch of a share group (rule Q17).
//!
//! # Q17. A record's last delivery is made alone
//!
//! Fetches shrink once a record has used half of its deliveries. The node releases the surplus
//! leases, which costs no delivery.
//!
//! *Without it:* a record that crashes its consumer makes dead letters of its whole fetch.

use crate::zoo::is_planted;

/// Returns how many of the records with these attempt numbers end a fetch; `None` if the fetch may
/// take all, and go on. `is_first` says that it has no other record yet.
///
/// A record that crashes its consumer costs every record of the fetch an attempt. So batches shrink
/// once half of the attempts are used, and the last attempt is made alone.
#[must_use]
pub fn redelivery_limit(attempts: &[u32], max_deliver: u32, is_first: bool) -> Option<usize> {
    // With a single attempt, every fetch would have one record.
    let last_attempt = max_deliver.max(2);
    match attempts.iter().position(|attempt| *attempt >= last_attempt) {
        Some(_) if is_planted("last-attempt-in-batch") => None,
        Some(0) => Some(usize::from(is_first)),
        Some(before) => Some(before),
        None => {
            let halvings = attempts.iter().max()?.saturating_sub(last_attempt.div_ceil(2));
            if halvings == 0 {
                return None;
            }
            Some(attempts.len().checked_shr(halvings).unwrap_or(0).max(1))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_record_that_crashes_its_consumer_uses_up_its_attempts() {
        const POISON: usize = 10;
        for max_deliver in [2, 3, 5, 10, 200] {
            // The offset and the next attempt of each record.
            let mut waiting: Vec<(usize, u32)> = (0..100).map(|offset| (offset, 1)).collect();
            let mut dead = Vec::new();
            while !waiting.is_empty() {
                let attempts: Vec<u32> = waiting.iter().map(|(_, attempt)| *attempt).collect();
                let count = redelivery_limit(&attempts, max_deliver, true).unwrap_or(waiting.len());
                if waiting[..count].iter().any(|(offset, _)| *offset == POISON) {
                    waiting[..count].iter_mut().for_each(|(_, attempt)| *attempt += 1);
                    dead.extend(waiting.extract_if(.., |(_, attempt)| *attempt > max_deliver));
                } else {
                    waiting.drain(..count);
                }
            }
            assert_eq!(dead, [(POISON, max_deliver + 1)]);
        }
    }

    #[test]
    fn last_attempt_shares_a_fetch_with_no_other_record() {
        assert_eq!(redelivery_limit(&[5, 1], 5, true), Some(1));
        assert_eq!(redelivery_limit(&[5, 1], 5, false), Some(0));
        assert_eq!(redelivery_limit(&[1, 1, 5], 5, true), Some(2));
    }

    #[test]
    fn early_attempts_are_not_limited() {
        assert_eq!(redelivery_limit(&[], 5, true), None);
        assert_eq!(redelivery_limit(&[3, 2, 1], 5, true), None);
        assert_eq!(redelivery_limit(&[1, 1], 1, true), None);
    }
}
