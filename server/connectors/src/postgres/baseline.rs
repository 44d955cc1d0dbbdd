//! The state in which a source without snapshots finds a table, before it starts to follow it.

use super::checkpoint::SnapshotOverlap;
use super::cursor::Origin;
use super::fingerprint::Fingerprint;
use super::published_table::PublishedTable;
use super::row_id::RowId;
use super::selection::PublishedPart;
use super::session::Session;
use super::snapshot::visible_transactions;
use crate::error::ConnectorError;

/// Empty if a snapshot follows, which has the effect of every migration before the first check.
#[derive(Default)]
pub(super) struct Baseline {
    /// Lets the first check notice a migration.
    pub(super) fingerprint: Option<Fingerprint>,
    /// Ends a stream that began before an attach which the fingerprint includes (rule F6i).
    pub(super) overlap: Option<SnapshotOverlap>,
}

impl Baseline {
    /// Reads the baseline of each table. The publication must already include them.
    pub(super) async fn read_all(
        origin: &Origin,
        session: &Session,
        tables: &[PublishedTable],
    ) -> Result<Vec<Self>, ConnectorError> {
        // The planner would compile the recursive catalog queries for each table.
        session.run("SET jit = off").await?;
        let mut baselines = Vec::new();
        for published in tables {
            if origin.takes_snapshots || published.is_insert_only {
                baselines.push(Self::default());
            } else {
                baselines.push(Self::read(session, origin.slot.publication(), published).await?);
            }
        }
        Ok(baselines)
    }

    async fn read(
        session: &Session,
        publication: &str,
        published: &PublishedTable,
    ) -> Result<Self, ConnectorError> {
        let table = &published.table;
        // The table may have been described before it entered the publication.
        let part = PublishedPart::read(session, publication, table).await?.unwrap_or_default();
        let mut fingerprint: Option<Fingerprint> = None;
        Fingerprint::refresh(&mut fingerprint, session, table, &part).await?;
        if published.row_id == Some(RowId::Content)
            && let Some(fingerprint) = &mut fingerprint
        {
            fingerprint.condense();
        }
        if !table.stream_ignores_attach {
            return Ok(Self { fingerprint, overlap: None });
        }
        let (visible, _) = visible_transactions(session).await?;
        Ok(Self { fingerprint, overlap: Some(visible.without_snapshot()) })
    }
}
