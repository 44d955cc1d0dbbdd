//! Reading the newest version of an object, while its writer adds versions and deletes older ones.

use std::fmt::Display;

use super::objects::ObjectError;
use super::{ArchiveClient, ArchiveReadError};

/// Maximum number of listings for one read.
const LISTINGS_MAX: u32 = 8;

impl ArchiveClient {
    /// Returns the first version under `prefix` that decodes, or `None` if there are no versions.
    /// `versions` selects them from the ascending names, newest first. If all are corrupt, the
    /// error names the first one and includes `description`.
    pub(super) async fn newest_valid<K, T, E: Display>(
        &self,
        prefix: &str,
        versions: impl Fn(Vec<String>) -> Vec<(String, K)>,
        bytes_max: u64,
        description: &str,
        read: impl Fn(K, &[u8]) -> Result<T, E>,
    ) -> Result<Option<T>, ArchiveReadError> {
        let mut listings = 0;
        let mut vanished = None::<String>;
        'list: loop {
            listings += 1;
            let names = self.list_all(prefix).await.map_err(|error| {
                ArchiveReadError::Away(format!("object store request failed: {error}"))
            })?;
            let mut first_error = None;
            for (name, key) in versions(names) {
                // Only a newer version replaces one that was listed: an older one would lose data.
                if let Some(vanished) = vanished.take().filter(|vanished| name < *vanished) {
                    return Err(unreadable(&vanished, &ObjectError::Absent));
                }
                let bytes = match self.download(&name, bytes_max).await {
                    Ok(bytes) => bytes,
                    Err(ObjectError::Absent) if listings < LISTINGS_MAX => {
                        vanished = Some(name);
                        continue 'list;
                    }
                    Err(error) => return Err(unreadable(&name, &error)),
                };
                match read(key, &bytes) {
                    Ok(found) => return Ok(Some(found)),
                    Err(error) => {
                        tracing::warn!(name, %error, "skipping corrupt object");
                        let message =
                            || format!("the object {name} ({description}) is corrupt: {error}");
                        first_error.get_or_insert_with(message);
                    }
                }
            }
            let vanished = vanished.map(|name| unreadable(&name, &ObjectError::Absent));
            return vanished.or(first_error.map(ArchiveReadError::Damaged)).map_or(Ok(None), Err);
        }
    }
}

fn unreadable(name: &str, error: &ObjectError) -> ArchiveReadError {
    ArchiveReadError::of_request("read the object", name, error)
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::cell::RefCell;
    use std::fs;
    use std::sync::Arc;

    use sprawl_core::broker::ArchiveOptions;

    use super::*;
    use crate::archive::Archive;
    use crate::archive::folder::Folder;

    /// Starts with the version `b`. After each listing, replaces it with the next of `successors`.
    async fn read_while_replaced(
        successors: &[Option<&str>],
    ) -> Result<Option<String>, ArchiveReadError> {
        let bucket = tempfile::tempdir().expect("create temp dir");
        let write = |name: &str| fs::write(bucket.path().join(name), name).expect("write");
        let objects = Arc::new(Folder::open(bucket.path()).expect("open folder"));
        let archive = Archive { objects, options: ArchiveOptions::default() };
        let client = ArchiveClient::new(archive, None, Arc::default());
        write("b");
        let successors = RefCell::new(successors.iter().copied());
        let versions = |names: Vec<String>| {
            if let Some(successor) = successors.borrow_mut().next() {
                successor.into_iter().for_each(write);
                fs::remove_file(bucket.path().join(&names[0])).expect("remove");
            }
            names.into_iter().map(|name| (name, ())).collect()
        };
        let read = |(), bytes: &[u8]| String::from_utf8(bytes.to_vec());
        client.newest_valid("", versions, 100, "a test object", read).await
    }

    #[tokio::test]
    async fn version_that_is_replaced_after_the_listing_gives_way_to_its_successor() {
        let found = read_while_replaced(&[Some("c"), Some("d")]).await;
        assert_eq!(found.expect("the read succeeds").as_deref(), Some("d"));
    }

    #[tokio::test]
    async fn version_that_vanishes_without_a_newer_one_is_an_error() {
        for successor in [None, Some("a")] {
            let found = read_while_replaced(&[successor]).await;
            assert!(matches!(found, Err(ArchiveReadError::Away(_))), "{found:?}");
        }
    }
}
