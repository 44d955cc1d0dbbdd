//! The replication slot and the publication of a source. Both have the same name.

use std::time::Duration;

use tokio_postgres::types::PgLsn;

use super::publication::Publication;
use super::session::{Session, timed_for};
use super::table::{IDENTIFIER_BYTES_MAX, Table, quote};
use crate::connector::ConnectorIdentity;
use crate::error::ConnectorError;

/// The attempts to drop a slot that a session still uses, and the wait between them.
const DROP_ATTEMPTS_MAX: u32 = 50;
const DROP_BACKOFF: Duration = Duration::from_millis(100);
const DROP_TIMEOUT: Duration = Duration::from_secs(20);

const STATUS: &str = "SELECT pg_current_wal_flush_lsn(), s.slot_name IS NOT NULL, \
    s.confirmed_flush_lsn, coalesce(s.wal_status = 'lost', false), \
    EXISTS (SELECT FROM pg_publication p JOIN pg_publication_rel r ON r.prpubid = p.oid \
            WHERE p.pubname = $1::name AND r.prrelid = to_regclass($2) \
            AND (p.pubinsert OR p.pubupdate OR p.pubdelete)) \
    FROM (SELECT) one LEFT JOIN pg_replication_slots s ON s.slot_name = $1::name";

const ADVANCE: &str = "SELECT pg_replication_slot_advance(slot_name, $2::pg_lsn)::text \
    FROM pg_replication_slots WHERE slot_name = $1::name AND confirmed_flush_lsn < $2::pg_lsn";

/// Drops the slot if it is idle, and otherwise ends the session that uses it.
const DROP: &str = "SELECT CASE WHEN active_pid IS NULL \
    THEN pg_drop_replication_slot(slot_name)::text ELSE pg_terminate_backend(active_pid)::text END \
    FROM pg_replication_slots WHERE slot_name = $1::name";

const IS_ORPHAN: &str = "SELECT \
    EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1::name) \
    AND NOT EXISTS (SELECT FROM pg_publication WHERE pubname = $1::name)";

const LAG: &str = "SELECT (SELECT (pg_current_wal_flush_lsn() - confirmed_flush_lsn)::bigint \
    FROM pg_replication_slots WHERE slot_name = $1::name)";

pub(super) struct Slot {
    pub(super) name: String,
}

struct SlotStatus {
    log_end: u64,
    exists: bool,
    /// The slot's position, once its creation is complete.
    confirmed: Option<u64>,
    is_lost: bool,
    publishes_table: bool,
}

impl Slot {
    /// Names the slot `sprawl_NAME_ID`, with the characters that PostgreSQL allows.
    pub(super) fn new(identity: &ConnectorIdentity) -> Self {
        let allowed =
            |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '_' };
        let suffix = format!("_{:016x}", identity.id);
        let mut name: String =
            "sprawl_".chars().chain(identity.name.chars().map(allowed)).collect();
        name.truncate(IDENTIFIER_BYTES_MAX - suffix.len());
        Self { name: name + &suffix }
    }

    /// Creates the publication and the slot unless an earlier attempt did. Returns the position at
    /// which the slot's changes begin.
    pub(super) async fn create(
        &self,
        session: &Session,
        table: &Table,
    ) -> Result<u64, ConnectorError> {
        let level: String = session.query_value("SELECT current_setting('wal_level')", &[]).await?;
        if level != "logical" {
            let reason = format!("PostgreSQL has wal_level = {level}; set it to logical");
            return Err(ConnectorError::fatal(reason));
        }
        let status = self.status(session, table).await?;
        // The slot can only decode changes that were made while the publication existed.
        if !status.publishes_table {
            self.drop_all(session).await?;
            Publication(&self.name).create(session, table).await?;
        } else if let Some(confirmed) = status.confirmed {
            return Ok(confirmed);
        } else if status.exists {
            return Err(ConnectorError::retryable("the replication slot is still being created"));
        }
        let create = "SELECT lsn FROM pg_create_logical_replication_slot($1::name, 'pgoutput')";
        let created = session.query_value::<PgLsn>(create, &[&self.name]).await;
        if matches!(created, Err(ConnectorError::Fatal { .. }))
            && !self.status(session, table).await?.exists
        {
            self.drop_publication(session).await?;
        }
        Ok(created?.into())
    }

    /// Keeps the table writable, and drops a slot that can never be read again: it would retain the
    /// log until the server's disk is full. Fails if the publication had to be turned off.
    pub(super) async fn protect(&self, session: &Session) -> Result<(), ConnectorError> {
        let ended = Publication(&self.name).repair(session).await?;
        if ended.is_some() || session.query_value::<bool>(IS_ORPHAN, &[&self.name]).await? {
            self.drop_slot(session).await?;
        }
        let Some(reason) = ended else { return Ok(()) };
        Err(ConnectorError::fatal(format!(
            "stopped publishing and dropped the replication slot: {reason}; delete the connector \
             and create it again"
        )))
    }

    /// Checks that the slot still has every change after `lsn`. Returns the end of the log.
    pub(super) async fn verify(
        &self,
        session: &Session,
        table: &Table,
        lsn: u64,
    ) -> Result<u64, ConnectorError> {
        let status = self.status(session, table).await?;
        let problem = if !status.publishes_table {
            "has no publication of the table any more"
        } else if !status.exists {
            "does not exist"
        } else if status.is_lost {
            "has exceeded max_slot_wal_keep_size"
        } else if status.confirmed.is_none_or(|confirmed| confirmed > lsn) {
            "was advanced or created again by another client"
        } else if status.log_end < lsn {
            "belongs to a database that was restored to an earlier time"
        } else {
            return Ok(status.log_end);
        };
        Err(ConnectorError::fatal(format!(
            "replication slot \"{}\" {problem}, so changes may be missing; delete the connector \
             and create it again",
            self.name
        )))
    }

    /// Returns the size of the log after the slot's position, if the slot exists.
    pub(super) async fn lag(&self, session: &Session) -> Result<Option<u64>, ConnectorError> {
        let bytes: Option<i64> = session.query_value(LAG, &[&self.name]).await?;
        Ok(bytes.map(|bytes| u64::try_from(bytes).unwrap_or(0)))
    }

    /// Lets PostgreSQL discard the log before `lsn`.
    pub(super) async fn advance(&self, session: &Session, lsn: u64) -> Result<(), ConnectorError> {
        session.query(ADVANCE, &[&self.name, &PgLsn::from(lsn).to_string()]).await.map(drop)
    }

    /// Drops the slot and the publication, if they exist.
    pub(super) async fn drop_all(&self, session: &Session) -> Result<(), ConnectorError> {
        self.drop_slot(session).await?;
        self.drop_publication(session).await
    }

    async fn drop_publication(&self, session: &Session) -> Result<(), ConnectorError> {
        let sql = format!("DROP PUBLICATION IF EXISTS {}", quote(&self.name));
        timed_for(DROP_TIMEOUT, session.run(&sql)).await?
    }

    async fn drop_slot(&self, session: &Session) -> Result<(), ConnectorError> {
        let attempts = async {
            for _ in 0..DROP_ATTEMPTS_MAX {
                if session.query(DROP, &[&self.name]).await?.is_empty() {
                    return Ok(());
                }
                tokio::time::sleep(DROP_BACKOFF).await;
            }
            Err(ConnectorError::retryable(format!("replication slot \"{}\" is in use", self.name)))
        };
        timed_for(DROP_TIMEOUT, attempts).await?
    }

    async fn status(&self, session: &Session, table: &Table) -> Result<SlotStatus, ConnectorError> {
        let row = session.query_one(STATUS, &[&self.name, &table.quoted]).await?;
        Ok(SlotStatus {
            log_end: row.try_get::<_, PgLsn>(0)?.into(),
            exists: row.try_get(1)?,
            confirmed: row.try_get::<_, Option<PgLsn>>(2)?.map(u64::from),
            is_lost: row.try_get(3)?,
            publishes_table: row.try_get(4)?,
        })
    }
}
