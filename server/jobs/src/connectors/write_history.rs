//! The earlier checkpoints of a sink, to which it goes back if its destination has lost writes.
//!
//! # F7g. A sink writes again what its destination has lost
//!
//! The checkpoint keeps the receipts of a few writes, each with the positions before it. The sink
//! has them audited on every new connection, before it writes, and goes back to the first lost one.
//!
//! *Without it:* a standby is promoted while it is behind, and the table lacks rows for good.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The number of periods, and the size of their checkpoints, above which neighbours are merged.
const PERIODS_MAX: usize = 12;
const HISTORY_BYTES_MAX: usize = 32 << 10;

/// The periods of a sink's writes, oldest first. This is a stored form: add no fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WriteHistory(Vec<Period>);

/// Consecutive writes. This is a stored form: add no fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Period {
    /// The checkpoint before the first write, and its version.
    checkpoint: Bytes,
    version: u64,
    /// The receipt of the last write.
    receipt: Bytes,
}

impl WriteHistory {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn receipts(&self) -> Vec<Bytes> {
        self.0.iter().map(|period| period.receipt.clone()).collect()
    }

    /// Returns the checkpoint that precedes all writes which a receipt stands for.
    pub(super) fn checkpoint_before(&self, receipt: usize) -> Bytes {
        self.0[receipt].checkpoint.clone()
    }

    /// Adds a write that followed the checkpoint with this version.
    pub(super) fn record(&mut self, checkpoint: Bytes, version: u64, receipt: Bytes) {
        self.0.push(Period { checkpoint, version, receipt });
        while self.0.len() > PERIODS_MAX || (self.0.len() > 1 && self.bytes() > HISTORY_BYTES_MAX) {
            self.merge_shortest(version + 1);
        }
    }

    fn bytes(&self) -> usize {
        self.0.iter().map(|period| period.checkpoint.len()).sum()
    }

    /// Merges the two neighbours that are shortest for their age. A sink that goes back then
    /// repeats only a few times as many writes as were lost.
    fn merge_shortest(&mut self, now: u64) {
        let relative_length = |index: usize| {
            let end = self.0.get(index + 1).map_or(now, |next| next.version);
            let length = end.saturating_sub(self.0[index - 1].version);
            length as f64 / (now.saturating_sub(end) + 1) as f64
        };
        let shortest = (1..self.0.len())
            .min_by(|left, right| relative_length(*left).total_cmp(&relative_length(*right)));
        let index = shortest.expect("there are two periods");
        let later = self.0.remove(index);
        self.0[index - 1].receipt = later.receipt;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sink_goes_back_before_any_lost_write_but_not_much_further() {
        const WRITES: u64 = 10_000;
        let encode = |number: u64| Bytes::copy_from_slice(&number.to_be_bytes());
        let mut history = WriteHistory::default();
        for write in 0..WRITES {
            history.record(encode(write), write, encode(write));
        }
        let receipts = history.receipts();
        assert_eq!(receipts.len(), PERIODS_MAX);
        for lost in 1..=WRITES {
            let first_lost = encode(WRITES - lost);
            let index = receipts.iter().position(|receipt| *receipt >= first_lost);
            let checkpoint = history.checkpoint_before(index.expect("the last write is lost"));
            assert!(checkpoint <= first_lost);
            assert!(checkpoint >= encode(WRITES.saturating_sub(10 * lost)), "{lost} are lost");
        }
    }

    #[test]
    fn large_checkpoints_leave_the_oldest_with_the_newest_receipt() {
        let mut history = WriteHistory::default();
        for write in 0..3 {
            history.record(vec![write; HISTORY_BYTES_MAX].into(), write.into(), vec![write].into());
        }
        assert_eq!(history.receipts(), [Bytes::from(vec![2])]);
        assert_eq!(history.checkpoint_before(0)[0], 0);
    }
}
