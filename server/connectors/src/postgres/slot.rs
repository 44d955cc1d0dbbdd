//! The replication slot of a source, and the lifetime of the publication that it reads.

use std::time::Duration;

use sprawl_core::tasks::connectors::Gap;
use tokio_postgres::types::PgLsn;

use super::publication::Publication;
use super::published_table::{PublishedTable, identify};
use super::replication::Replication;
use super::session::{Session, timed_for};
use super::split_table::{add_new_partitions, drop_anchors};
use super::table::{IDENTIFIER_BYTES_MAX, Identifier, quote};
use crate::connector::ConnectorIdentity;
use crate::error::ConnectorError;

/// The attempts to drop a slot that a session still uses, and the wait between them.
const DROP_ATTEMPTS_MAX: u32 = 50;
const DROP_BACKOFF: Duration = Duration::from_millis(100);
const DROP_TIMEOUT: Duration = Duration::from_secs(20);

/// The wait for another session to release the slot, before the status says so.
const RELEASE_WAIT: Duration = Duration::from_secs(2);

/// `to_jsonb` reads the columns that older versions lack.
const STATUS: &str = "SELECT pg_current_wal_flush_lsn(), s.slot_name IS NOT NULL, \
    s.confirmed_flush_lsn, coalesce(to_jsonb(s) ->> 'invalidation_reason', \
        CASE s.wal_status WHEN 'lost' THEN 'wal_removed' END), \
    EXISTS (SELECT FROM pg_publication WHERE pubname = $2::name), \
    coalesce(to_jsonb(s) ->> 'failover' = 'false', false), \
    strpos(current_setting('synchronous_standby_names'), '*') > 0 \
    FROM (SELECT) one LEFT JOIN pg_replication_slots s ON s.slot_name = $1::name";

/// Since version 17, standbys can keep a copy of a slot.
const IS_VERSION_17: &str = "SELECT current_setting('server_version_num')::int >= 170000";

const IS_SUITABLE: &str = "SELECT EXISTS (SELECT FROM pg_replication_slots \
    WHERE slot_name = $1::name AND plugin = 'pgoutput' AND database = current_database() \
    AND NOT temporary AND to_jsonb(pg_replication_slots) ->> 'two_phase' IS DISTINCT FROM 'true')";

const CREATE_TEMPORARY: &str = "SELECT slot_name::text, lsn FROM \
    pg_create_logical_replication_slot(('sprawl_' || pg_backend_pid())::name, 'pgoutput', true)";

/// Ends the stream of an earlier instance of the source, whose node may be gone.
const EVICT: &str = "SELECT pg_terminate_backend(a.pid) FROM pg_replication_slots s \
    JOIN pg_stat_activity a ON a.pid = s.active_pid WHERE s.slot_name = $1::name \
    AND a.application_name = current_setting('application_name') AND a.usename = session_user";

const IS_RELEASED: &str =
    "SELECT NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1::name AND active)";

const IS_DECODING: &str = "SELECT EXISTS (SELECT FROM pg_replication_slots s \
    JOIN pg_stat_activity a ON a.pid = s.active_pid WHERE s.slot_name = $1::name \
    AND coalesce(a.wait_event_type, '') NOT IN ('Client', 'Activity'))";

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

#[derive(Clone)]
pub(super) struct Slot {
    name: String,
    /// Whether the user named the slot. It may then be another client's, so it is never dropped.
    is_given: bool,
    /// The name of the publication that the source creates, unless it is given one.
    own_publication: String,
    /// The publication that the user manages, if the source has none of its own.
    given_publication: Option<Identifier>,
    /// Whether every node that may run the source can read a split table (rule F6k).
    pub(super) may_split: bool,
}

/// The facts about a server and its slot that a reader acts on.
#[derive(Clone, Copy)]
pub(super) struct ServerState {
    pub(super) log_end: u64,
    /// The slot's position, or zero until its creation is complete.
    pub(super) confirmed: u64,
    /// Whether any replication client that reports a position counts as a synchronous standby.
    pub(super) awaits_any_standby: bool,
    /// Whether the slot could be a failover slot, but is none.
    lacks_failover: bool,
}

struct SlotStatus {
    server: ServerState,
    exists: bool,
    invalidation: Option<String>,
    has_publication: bool,
}

impl Slot {
    /// Both names default to `sprawl_NAME_ID`, with the characters that PostgreSQL allows.
    pub(super) fn new(
        identity: &ConnectorIdentity,
        given_name: Option<String>,
        given_publication: Option<Identifier>,
    ) -> Self {
        let allowed =
            |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '_' };
        let suffix = format!("_{:016x}", identity.id);
        let mut name: String =
            "sprawl_".chars().chain(identity.name.chars().map(allowed)).collect();
        name.truncate(IDENTIFIER_BYTES_MAX - suffix.len());
        name.push_str(&suffix);
        let is_given = given_name.is_some();
        let own_publication = name.clone();
        let name = given_name.unwrap_or(name);
        Self { name, is_given, own_publication, given_publication, may_split: false }
    }

    pub(super) fn publication(&self) -> &str {
        self.given_publication.as_ref().map_or(self.own_publication.as_str(), Identifier::as_str)
    }

    pub(super) fn owns_publication(&self) -> bool {
        self.given_publication.is_none()
    }

    /// Checks the slot, and creates the source's own publication unless an earlier attempt did.
    pub(super) async fn prepare(
        &self,
        session: &Session,
        tables: &[PublishedTable],
    ) -> Result<(), ConnectorError> {
        let status = self.status(session).await?;
        if self.is_given && status.exists {
            self.check_given(session, &status).await?;
        }
        let exists = status.has_publication;
        if !self.owns_publication() {
            let missing = format!("publication \"{}\" does not exist", self.publication());
            return if exists { Ok(()) } else { Err(ConnectorError::fatal(missing)) };
        }
        // The slot can only decode changes that were made while the publication existed. An earlier
        // attempt may have had other columns or rows.
        if !exists
            || tables.iter().any(PublishedTable::is_partial)
            || identify(session, &self.own_publication, tables).await?.contains(&None)
        {
            self.drop_all(session).await?;
            Publication(&self.own_publication).include(session, tables, self.may_split).await?;
        }
        Ok(())
    }

    /// Creates the slot unless it exists. Returns the position of the source's first change.
    ///
    /// PostgreSQL waits for the running transactions, and then for those that began meanwhile.
    pub(super) async fn create(&self, session: &Session) -> Result<u64, ConnectorError> {
        let status = self.status(session).await?;
        if status.server.confirmed > 0 && self.is_given {
            return find_start(session).await;
        } else if status.server.confirmed > 0 {
            return Ok(status.server.confirmed);
        } else if status.exists {
            return Err(ConnectorError::retryable("the replication slot is still being created"));
        }
        let has_failover: bool = session.query_value(IS_VERSION_17, &[]).await?;
        let create = format!(
            "SELECT lsn FROM pg_create_logical_replication_slot($1::name, 'pgoutput'{})",
            if has_failover { ", failover => true" } else { "" }
        );
        let created = session.query_without_timeout(&create, &[&self.name]).await;
        if matches!(created, Err(ConnectorError::Fatal { .. }))
            && !self.status(session).await?.exists
        {
            self.drop_publication(session).await?;
        }
        Ok(created?.try_get::<_, PgLsn>(0)?.into())
    }

    /// Keeps tables writable, and drops a slot that can never be read again: it would retain the
    /// log until the server's disk is full. Fails if the publication had to be turned off.
    pub(super) async fn protect(&self, session: &Session) -> Result<(), ConnectorError> {
        if !self.owns_publication() {
            return Ok(());
        }
        let ended = Publication(&self.own_publication).repair(session, self.may_split).await?;
        if self.is_given {
            let Some(reason) = ended else { return Ok(()) };
            let cause = format!(
                "stopped publishing: {reason}; replication slot \"{}\" still retains the log",
                self.name
            );
            return Err(ConnectorError::gap(Gap::AllTables, &cause));
        }
        if ended.is_some() || session.query_value::<bool>(IS_ORPHAN, &[&self.name]).await? {
            self.drop_slot(session).await?;
        }
        let Some(reason) = ended else { return Ok(()) };
        Err(ConnectorError::gap(
            Gap::AllTables,
            &format!("stopped publishing and dropped the replication slot: {reason}"),
        ))
    }

    /// Adds the new partitions of split tables to the source's own publication.
    pub(super) async fn add_new_partitions(&self, session: &Session) -> Result<(), ConnectorError> {
        if !self.owns_publication() {
            return Ok(());
        }
        add_new_partitions(session, &self.own_publication).await
    }

    /// Checks that the slot and its publication can still be read.
    pub(super) async fn verify_exists(
        &self,
        session: &Session,
    ) -> Result<ServerState, ConnectorError> {
        let status = self.status(session).await?;
        match status.invalidation.as_deref() {
            _ if !status.has_publication => Err(self.gap("has no publication any more")),
            _ if !status.exists => Err(self.gap("does not exist")),
            Some("wal_removed") => Err(self.gap("has exceeded max_slot_wal_keep_size")),
            Some(reason) => Err(self.gap(&format!("was invalidated ({reason})"))),
            None => Ok(status.server),
        }
    }

    /// Checks that the slot still has every change after `lsn`.
    pub(super) async fn verify(
        &self,
        session: &Session,
        lsn: u64,
    ) -> Result<ServerState, ConnectorError> {
        let server = self.verify_exists(session).await?;
        if !(1..=lsn).contains(&server.confirmed) {
            Err(self.gap("was advanced or created again by another client"))
        } else if server.log_end < lsn {
            Err(self.gap("belongs to a database that was restored to an earlier time"))
        } else {
            Ok(server)
        }
    }

    /// Frees the slot from an earlier instance of this source. Other clients are left alone.
    pub(super) async fn evict_predecessor(&self, session: &Session) -> Result<(), ConnectorError> {
        session.query(EVICT, &[&self.name]).await?;
        match session.wait_until(IS_RELEASED, &self.name, RELEASE_WAIT).await? {
            true => Ok(()),
            false => Err(self.in_use()),
        }
    }

    /// Starts the stream of the transactions that commit at or after `lsn`.
    pub(super) async fn start(
        &self,
        replication: &mut Replication,
        server: ServerState,
        lsn: u64,
    ) -> Result<(), ConnectorError> {
        let name = quote(&self.name);
        let lsn = PgLsn::from(lsn);
        // An earlier release created the slot.
        if server.lacks_failover && !self.is_given {
            replication.command(&format!("ALTER_REPLICATION_SLOT {name} (FAILOVER true)")).await?;
        }
        let publication = quote(self.publication()).replace('\'', "''");
        let options = format!("proto_version '1', publication_names '{publication}'");
        let start = format!("START_REPLICATION SLOT {name} LOGICAL {lsn} ({options})");
        replication.command(&start).await.map(drop)
    }

    /// Returns whether the process that streams the slot is at work, and not waiting.
    pub(super) async fn is_decoding(&self, session: &Session) -> Result<bool, ConnectorError> {
        session.query_value(IS_DECODING, &[&self.name]).await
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

    /// Drops the source's own slot and its own publication, if they exist.
    pub(super) async fn drop_all(&self, session: &Session) -> Result<(), ConnectorError> {
        if !self.is_given {
            self.drop_slot(session).await?;
        }
        self.drop_publication(session).await
    }

    /// Checks that a new source can take over an existing slot.
    async fn check_given(
        &self,
        session: &Session,
        status: &SlotStatus,
    ) -> Result<(), ConnectorError> {
        let name = &self.name;
        if !session.query_value::<bool>(IS_SUITABLE, &[&self.name]).await? {
            return Err(ConnectorError::fatal(format!(
                "replication slot \"{name}\" must be a permanent logical slot of this database, \
                 with the plugin pgoutput and without two_phase"
            )));
        }
        if let Some(reason) = &status.invalidation {
            return Err(ConnectorError::fatal(format!(
                "replication slot \"{name}\" was invalidated ({reason}); drop it, and resume the \
                 connector"
            )));
        }
        if !session.wait_until(IS_RELEASED, name, RELEASE_WAIT).await? {
            return Err(self.in_use());
        }
        Ok(())
    }

    async fn drop_publication(&self, session: &Session) -> Result<(), ConnectorError> {
        timed_for(DROP_TIMEOUT, drop_anchors(session, &self.own_publication)).await??;
        let sql = format!("DROP PUBLICATION IF EXISTS {}", quote(&self.own_publication));
        timed_for(DROP_TIMEOUT, session.run_ddl(&sql)).await?
    }

    async fn drop_slot(&self, session: &Session) -> Result<(), ConnectorError> {
        let attempts = async {
            for _ in 0..DROP_ATTEMPTS_MAX {
                if session.query(DROP, &[&self.name]).await?.is_empty() {
                    return Ok(());
                }
                tokio::time::sleep(DROP_BACKOFF).await;
            }
            Err(self.in_use())
        };
        timed_for(DROP_TIMEOUT, attempts).await?
    }

    async fn status(&self, session: &Session) -> Result<SlotStatus, ConnectorError> {
        let row = session.query_one(STATUS, &[&self.name, self.publication()]).await?;
        let server = ServerState {
            log_end: row.try_get::<_, PgLsn>(0)?.into(),
            confirmed: row.try_get::<_, Option<PgLsn>>(2)?.map_or(0, u64::from),
            awaits_any_standby: row.try_get(6)?,
            lacks_failover: row.try_get(5)?,
        };
        Ok(SlotStatus {
            server,
            exists: row.try_get(1)?,
            invalidation: row.try_get(3)?,
            has_publication: row.try_get(4)?,
        })
    }

    fn in_use(&self) -> ConnectorError {
        ConnectorError::retryable(format!("replication slot \"{}\" is in use", self.name))
    }

    fn gap(&self, problem: &str) -> ConnectorError {
        ConnectorError::gap(
            Gap::AllTables,
            &format!("replication slot \"{}\" {problem}, so changes may be missing", self.name),
        )
    }
}

pub(super) async fn check_wal_level(session: &Session) -> Result<(), ConnectorError> {
    let level: String = session.query_value("SELECT current_setting('wal_level')", &[]).await?;
    if level != "logical" {
        let reason = format!("PostgreSQL has wal_level = {level}; set it to logical");
        return Err(ConnectorError::fatal(reason));
    }
    Ok(())
}

/// Returns the position at which a new slot would start. An existing slot may hold transactions
/// that began before the publication existed, and PostgreSQL cannot decode those.
async fn find_start(session: &Session) -> Result<u64, ConnectorError> {
    let row = session.query_without_timeout(CREATE_TEMPORARY, &[]).await?;
    let name: String = row.try_get(0)?;
    let lsn: PgLsn = row.try_get(1)?;
    session.query("SELECT pg_drop_replication_slot($1::name)::text", &[&name]).await?;
    Ok(lsn.into())
}
