//! The invariants of a replica, which the simulator checks after every step.

use super::{Cursor, Replica};

impl Replica {
    pub(crate) fn check(&self) -> Result<(), String> {
        if let Some(backfill) = &self.backfill {
            backfill.check().map_err(|kind| format!("(5) {kind}"))?;
        }
        if self.commit() > self.persisted {
            return Err(format!(
                "commit index {} exceeds the last persisted index {}",
                self.commit(),
                self.persisted
            ));
        }
        let above = self.last().0 - self.commit().0;
        if self.uncommitted.len() as u64 != above {
            return Err(format!(
                "expected one state delta per uncommitted entry, but found {} for {above} entries",
                self.uncommitted.len()
            ));
        }
        if self.uncommitted.front().is_some_and(|delta| delta.index != self.commit().next()) {
            return Err(format!(
                "the first uncommitted entry must directly follow commit index {}",
                self.commit()
            ));
        }
        self.uncommitted_ids.check()?;
        self.state.dedup.check()?;
        self.state.producers.check()?;
        self.state.ranges.check(self.state.end)?;
        self.state.writers.check()?;
        self.state.time_index.check()?;
        self.state.check_carried()?;
        self.state.survivors.check(self.commit(), self.state.end)?;
        self.state.cursors.values().try_for_each(Cursor::check)
    }
}
