//! Continues a source on the server that `pg_upgrade` has made of its earlier one (rule F6j).
//!
//! # F6j. A source continues from a slot that `pg_upgrade` has kept
//!
//! From version 17 on, `pg_upgrade` keeps a logical slot, and refuses to run while that holds a
//! change. The source confirms only what it has published, so the new slot has exactly the rest.
//! The new server is another system. The source recognizes it by a higher version, a log that
//! continues the old one, and the object ids of the tables.
//!
//! *Without it:* the source fails, and resuming it drops the slot with the events of an outbox.

use super::checkpoint::Checkpoint;
use super::published_table::{PublishedTable, identify};
use super::session::Session;
use super::slot::Slot;
use super::source_config::WantedTable;
use crate::error::ConnectorError;

const MAJOR_VERSION: &str = "SELECT current_setting('server_version_num')::int / 10000";
/// The oldest version whose slots `pg_upgrade` keeps.
const FIRST_TO_KEEP_SLOTS: i32 = 17;

/// Records the server's version, and moves the checkpoint to an upgraded server. For any other
/// system it leaves the old timeline, whose check then reports the gap.
pub(super) async fn follow_upgrade(
    session: &Session,
    slot: &Slot,
    wanted: &[WantedTable],
    position: &mut Checkpoint,
) -> Result<(), ConnectorError> {
    let version: i32 = session.query_value(MAJOR_VERSION, &[]).await?;
    let earlier = position.server_version.replace(version);
    if !earlier.is_some_and(|earlier| (FIRST_TO_KEEP_SLOTS..version).contains(&earlier)) {
        return Ok(());
    }
    let start = slot.verify_exists(session).await?.confirmed;
    if start < position.log.lsn {
        return Ok(());
    }
    let tables = PublishedTable::describe_all(session, slot.publication(), wanted).await?;
    let identities = identify(session, slot.publication(), &tables).await?;
    let mut has_kept_table = false;
    for (published, identity) in tables.iter().zip(identities) {
        let progress = position.table_mut(&published.id);
        // The publication and its entries are new rows of the catalog.
        progress.publication = None;
        if progress.identity.is_some_and(|known| known.oid == published.table.oid) {
            progress.identity = identity.or(progress.identity);
            has_kept_table = true;
        }
    }
    if has_kept_table {
        position.log.timeline = None;
        position.advance(start);
    }
    Ok(())
}
