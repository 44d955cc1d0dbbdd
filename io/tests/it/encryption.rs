//! Tests of encryption at rest on RocksDB and on a folder.

mod archive;
mod disk;
mod key_source;

use std::path::Path;

use sprawl_io::clock::SystemClock;
use sprawl_io::data_dir::DataDir;
use sprawl_io::encryption::{EncryptedDisk, EncryptionError, RootKeys};
use sprawl_io::storage::rocks::RocksOptions;

/// Returns root keys that each repeat one byte.
fn roots(bytes: &[u8]) -> RootKeys {
    RootKeys::new(&bytes.iter().map(|byte| [*byte; 32]).collect::<Vec<_>>()).expect("valid keys")
}

fn open_dir(path: &Path) -> DataDir {
    DataDir::open(path, RocksOptions::default()).expect("directory is not locked")
}

async fn unlock(path: &Path, keys: &[u8]) -> Result<EncryptedDisk<DataDir>, EncryptionError> {
    EncryptedDisk::unlock(open_dir(path), roots(keys), rand::random(), SystemClock::start()).await
}
