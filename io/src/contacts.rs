//! The contacts file: the members' last known addresses, saved next to the database for the next
//! start.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::gossip::read_contacts;

use crate::membership::Membership;
use crate::storage::Files;
use crate::sync::watch::WatchReceiver;

/// The file name. The file holds up to core's `CONTACTS_MAX` addresses.
pub(crate) const CONTACTS_FILE: &str = "contacts";
/// Minimum time between two writes of the file.
const WRITE_INTERVAL: Duration = Duration::from_secs(5);

/// Reads the addresses saved by an earlier boot. They are optional, so an unreadable file only logs
/// a warning and yields no addresses.
pub(crate) async fn read<F: Files>(files: &F) -> Vec<SocketAddr> {
    match files.read(CONTACTS_FILE).await {
        Ok(None) => Vec::new(),
        Ok(Some(stored)) => read_contacts(&stored).unwrap_or_else(|error| {
            tracing::warn!(%error, "contacts file is corrupt; contacting only the seeds");
            Vec::new()
        }),
        Err(error) => {
            tracing::warn!(%error, "failed to read the contacts file; contacting only the seeds");
            Vec::new()
        }
    }
}

/// Rewrites the file whenever the members' addresses change. Runs for as long as it is polled.
pub(crate) async fn save_on_change<F: Files>(
    files: &F,
    mut membership: WatchReceiver<Arc<Membership>>,
) -> Infallible {
    let mut saved = Vec::new();
    loop {
        let contacts = membership.changed().await.members.contacts();
        // A node that has lost contact with all members keeps their last known addresses.
        let is_empty = read_contacts(&contacts).is_ok_and(|addresses| addresses.is_empty());
        if is_empty || contacts == saved {
            continue;
        }
        if let Err(error) = files.replace(CONTACTS_FILE, &contacts).await {
            tracing::warn!(%error, "failed to write the contacts file");
        }
        saved = contacts;
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}
