//! The database of the reminders' ledger, whose standby may be behind at a failover (rule F7g).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sprawl_connectors::WriteAudit;

/// A primary and its asynchronous standby.
#[derive(Default)]
pub(super) struct LedgerServer {
    pub(super) primary: LedgerData,
    standby: LedgerData,
}

/// The committed data of the primary or the standby.
#[derive(Clone, Default)]
pub(super) struct LedgerData {
    pub(super) rows: BTreeSet<u64>,
    pub(super) insert_records: BTreeMap<i64, Vec<i64>>,
    /// The id of the latest transaction, and the checkpoint that it stored.
    latest: Option<(i64, Bytes)>,
}

impl LedgerServer {
    /// Ends a transaction, and returns its receipt. Like PostgreSQL, a promoted standby uses the
    /// ids of lost transactions again.
    pub(super) fn commit(&mut self, checkpoint: Bytes) -> Bytes {
        let id = self.primary.latest.as_ref().map_or(0, |(id, _)| id + 1);
        self.primary.latest = Some((id, checkpoint));
        Bytes::copy_from_slice(&id.to_be_bytes())
    }

    /// Lets the standby catch up.
    pub(super) fn replicate(&mut self) {
        self.standby = self.primary.clone();
    }

    /// Promotes the standby, which gets a copy of itself as its own standby.
    pub(super) fn fail_over(&mut self) {
        self.primary = self.standby.clone();
    }

    pub(super) fn audit(&self, receipts: &[Bytes]) -> WriteAudit {
        let id_of =
            |receipt: &Bytes| <[u8; 8]>::try_from(&receipt[..]).ok().map(i64::from_be_bytes);
        let ids: Vec<Option<i64>> = receipts.iter().map(id_of).collect();
        match self.primary.latest.clone() {
            Some((latest, checkpoint)) => WriteAudit::by_latest_write(&ids, latest, checkpoint),
            None if ids.is_empty() => WriteAudit::Kept,
            None => WriteAudit::Lost(0),
        }
    }
}
