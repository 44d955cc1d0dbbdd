//! Reads the cluster key file, and applies its changes to a running node.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{KeyRing, KeyRingError, PeerSecurity};
use crate::reload::Requests;

/// Maximum size of a key file in bytes.
const FILE_BYTES_MAX: usize = 64 << 10;
/// The interval between reads of the file.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// An unreadable or invalid cluster key file. It never contains a key.
#[derive(Debug, thiserror::Error)]
#[error("cannot use cluster key file {}: {why}", path.display())]
pub struct KeyFileError {
    path: PathBuf,
    why: String,
}

impl KeyFileError {
    fn new(path: &Path, why: &dyn std::fmt::Display) -> Self {
        Self { path: path.to_owned(), why: why.to_string() }
    }
}

/// Returns the content of a key file, and its keys.
///
/// # Errors
///
/// Fails if the file is unreadable or invalid.
pub fn read(path: &Path) -> Result<(Vec<u8>, KeyRing), KeyFileError> {
    let content = read_bounded(path).map_err(|why| KeyFileError::new(path, &why))?;
    let keys = KeyRing::parse(&content).map_err(|why| KeyFileError::new(path, &why))?;
    Ok((content, keys))
}

/// Sets the keys of `security` from a file, now and whenever the file changes, for as long as the
/// current runtime runs. An invalid change is logged and ignored.
///
/// # Errors
///
/// Fails if the file is unreadable or invalid now.
pub fn load_and_watch(path: &Path, security: &PeerSecurity) -> Result<(), KeyFileError> {
    let (_, keys) = read(path)?;
    apply(security, keys.clone()).map_err(|why| KeyFileError::new(path, &why))?;
    tokio::spawn(watch(path.to_owned(), security.clone(), keys));
    Ok(())
}

fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut content)?;
    if content.len() > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it is larger than {FILE_BYTES_MAX} bytes")));
    }
    Ok(content)
}

fn apply(security: &PeerSecurity, keys: KeyRing) -> Result<(), KeyRingError> {
    if security.set_keys(keys.clone())? {
        let fingerprints: Vec<String> = keys.fingerprints().map(|one| one.to_string()).collect();
        tracing::info!(fingerprints = fingerprints.join(","), "loaded the cluster keys");
        if keys.accepts_no_key() {
            tracing::warn!("nodes without a cluster key are accepted; finish the key rotation");
        }
    }
    Ok(())
}

/// Polls the file. A change counts once two reads in a row agree, because a file that is being
/// written may end in half a key. After a reload request it counts at once.
async fn watch(path: PathBuf, security: PeerSecurity, first: KeyRing) {
    let mut previous = Ok(first.clone());
    let mut handled = Ok(first);
    let mut requests = Requests::subscribe();
    loop {
        let is_requested = requests.next_within(POLL_INTERVAL).await;
        let file = path.clone();
        let reading = move || read(&file).map(|(_, keys)| keys).map_err(|error| error.why);
        let Ok(current) = tokio::task::spawn_blocking(reading).await else { return };
        if (is_requested || current == previous) && current != handled {
            handled.clone_from(&current);
            let applied = match current.clone() {
                Ok(keys) => apply(&security, keys).map_err(|error| error.to_string()),
                Err(why) => Err(why),
            };
            if let Err(why) = applied {
                security.counters().key_reload_failures.increment();
                let path = path.display();
                tracing::warn!(%path, why, "cannot reload the cluster key file; keeping the keys");
            }
        }
        previous = current;
    }
}
