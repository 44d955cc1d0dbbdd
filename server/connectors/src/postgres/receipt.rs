//! The receipts of a sink's transactions, and the decision whether a server has them (rule F7g).
//!
//! In mode `insert`, the table of progress has the exact answer. Otherwise the sink compares
//! positions in the log. It cannot read the history of timelines, which needs a replication
//! connection, but a promoted standby knows the end of its replay until it restarts.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio_postgres::types::PgLsn;

use super::session::Session;
use super::sink_progress::InsertProgress;
use crate::connector::WriteAudit;
use crate::error::ConnectorError;

/// The lag, in seconds, that a promoted standby is assumed to have had if it no longer knows.
const ASSUMED_LAG_SECONDS: i64 = 300;

const SERVER: &str = "SELECT (pg_control_system()).system_identifier, \
    ('x' || left(pg_walfile_name(lsn), 8))::bit(32)::int8, lsn, extract(epoch FROM now())::int8, \
    pg_last_wal_replay_lsn(), pg_last_wal_receive_lsn() IS NOT NULL \
    FROM pg_current_wal_flush_lsn() lsn";

/// A committed transaction. The node stores it, as JSON.
#[derive(Serialize, Deserialize)]
pub(super) struct Receipt {
    /// Present in mode `insert`.
    pub(super) progress: Option<StoredProgress>,
    /// The end of the log after the commit, if the server shows it.
    pub(super) log_end: Option<LogEnd>,
}

/// The table of progress in which a transaction has stored its id.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredProgress {
    pub(super) table: String,
    pub(super) xid: i64,
}

/// The end of a server's log at some time.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct LogEnd {
    system: i64,
    timeline: i64,
    lsn: u64,
    /// The seconds since the Unix epoch.
    time: i64,
}

/// What a server tells about its history.
pub(super) struct ServerHistory {
    pub(super) end: LogEnd,
    /// The end of its latest recovery, if there was one since it started.
    replayed: Option<u64>,
    /// Whether that was the recovery of a standby, which a promotion ended.
    was_standby: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Kept,
    Lost,
    Unknown,
}

impl Receipt {
    pub(super) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("it can be serialized").into()
    }

    fn decode(bytes: &Bytes) -> Result<Self, ConnectorError> {
        serde_json::from_slice(bytes)
            .map_err(|_| ConnectorError::fatal("the checkpoint has an unknown format"))
    }

    fn xid_in(&self, table: &str) -> Option<i64> {
        self.progress.as_ref().filter(|stored| stored.table == table).map(|stored| stored.xid)
    }
}

impl ServerHistory {
    pub(super) async fn read(session: &Session) -> Result<Self, ConnectorError> {
        let row = session.query_one(SERVER, &[]).await?;
        let end = LogEnd {
            system: row.try_get(0)?,
            timeline: row.try_get(1)?,
            lsn: row.try_get::<_, PgLsn>(2)?.into(),
            time: row.try_get(3)?,
        };
        let replayed = row.try_get::<_, Option<PgLsn>>(4)?.map(u64::from);
        Ok(Self { end, replayed, was_standby: row.try_get(5)? })
    }

    fn audit(&self, receipts: &[Receipt]) -> WriteAudit {
        let Some(last) = receipts.last().and_then(|one| one.log_end) else {
            return WriteAudit::Kept;
        };
        // An operator has upgraded the database, or has given the sink another one.
        if last.system != self.end.system {
            return WriteAudit::Inherited;
        }
        if self.fate(last) == Fate::Kept {
            let is_promoted = last.timeline != self.end.timeline;
            return if is_promoted { WriteAudit::Inherited } else { WriteAudit::Kept };
        }
        let is_kept = |write: LogEnd| match self.fate(write) {
            Fate::Kept => true,
            Fate::Lost => false,
            Fate::Unknown => write.time + ASSUMED_LAG_SECONDS <= last.time,
        };
        let kept = receipts.iter().rposition(|one| one.log_end.is_none_or(is_kept));
        let first = kept.map_or(0, |index| index + 1);
        if receipts[first].log_end.is_some_and(|write| self.fate(write) == Fate::Lost) {
            return WriteAudit::Lost(first);
        }
        WriteAudit::InDoubt(first)
    }

    fn fate(&self, write: LogEnd) -> Fate {
        let now = self.end;
        if write.system != now.system {
            Fate::Kept
        } else if write.timeline > now.timeline || write.lsn > now.lsn {
            Fate::Lost
        } else if write.timeline == now.timeline {
            Fate::Kept
        } else if self.replayed.is_some_and(|lsn| write.lsn > lsn) {
            Fate::Lost
        } else if self.was_standby && write.timeline + 1 == now.timeline {
            Fate::Kept
        } else {
            Fate::Unknown
        }
    }
}

/// Finds out what has become of the transactions with these receipts.
pub(super) async fn audit(
    session: &Session,
    server: Option<ServerHistory>,
    inserted: Option<&InsertProgress>,
    receipts: &[Bytes],
) -> Result<WriteAudit, ConnectorError> {
    let receipts = receipts.iter().map(Receipt::decode).collect::<Result<Vec<_>, _>>()?;
    let by_log = server.map_or(WriteAudit::Kept, |server| server.audit(&receipts));
    let Some(inserted) = inserted else { return Ok(by_log) };
    let ids: Vec<Option<i64>> = receipts.iter().map(|one| one.xid_in(inserted.table())).collect();
    // The latest write had another mode or another schema.
    if ids.last().copied().flatten().is_none() {
        return Ok(by_log);
    }
    let Some((xid, checkpoint)) = inserted.read_checkpoint(session).await? else {
        // Unless the log shows a loss too, someone has emptied the table of progress.
        if matches!(by_log, WriteAudit::Kept | WriteAudit::Inherited) {
            return Ok(by_log);
        }
        return Ok(WriteAudit::Lost(ids.iter().position(Option::is_some).unwrap_or_default()));
    };
    Ok(WriteAudit::by_latest_write(&ids, xid, checkpoint))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Audits writes on timeline 1 that end at 10, 20 and 30, with 200 s between them.
    fn audit_at(timeline: i64, lsn: u64, replayed: Option<u64>, was_standby: bool) -> WriteAudit {
        let receipts = [(10, 0), (20, 200), (30, 400)].map(|(lsn, time)| Receipt {
            progress: None,
            log_end: Some(LogEnd { system: 1, timeline: 1, lsn, time }),
        });
        let end = LogEnd { system: 1, timeline, lsn, time: 900 };
        ServerHistory { end, replayed, was_standby }.audit(&receipts)
    }

    #[test]
    fn promotion_loses_the_writes_after_the_end_of_its_replay() {
        assert_eq!(audit_at(2, 99, Some(30), true), WriteAudit::Inherited);
        assert_eq!(audit_at(2, 99, Some(29), true), WriteAudit::Lost(2));
        assert_eq!(audit_at(2, 99, Some(5), true), WriteAudit::Lost(0));
    }

    #[test]
    fn restart_loses_nothing_unless_the_log_is_shorter() {
        assert_eq!(audit_at(1, 30, Some(5), false), WriteAudit::Kept);
        assert_eq!(audit_at(1, 15, None, false), WriteAudit::Lost(1));
    }

    #[test]
    fn recent_writes_are_in_doubt_if_the_fork_is_unknown() {
        assert_eq!(audit_at(2, 99, None, false), WriteAudit::InDoubt(1));
        assert_eq!(audit_at(2, 99, Some(50), false), WriteAudit::InDoubt(1));
        assert_eq!(audit_at(3, 99, Some(50), true), WriteAudit::InDoubt(1));
    }
}
