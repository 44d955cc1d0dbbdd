//! Functions to create, copy, inspect and corrupt test directories.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// Creates a temporary directory.
pub(crate) fn empty() -> TempDir {
    tempfile::tempdir().expect("create temp dir")
}

/// All files under a directory, with their content.
pub(crate) fn content(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(folder).expect("list directory") {
        let path = entry.expect("read directory entry").path();
        if path.is_dir() {
            found.extend(content(&path));
        } else {
            let bytes = fs::read(&path).expect("read file");
            found.insert(path, bytes);
        }
    }
    found
}

/// Copies a directory, which captures what a process killed now would leave behind.
pub(crate) fn snapshot(folder: &Path) -> TempDir {
    let copy = empty();
    for (path, bytes) in content(folder) {
        let inside = path.strip_prefix(folder).expect("path is in the directory");
        let to = copy.path().join(inside);
        fs::create_dir_all(to.parent().expect("file has a parent")).expect("create directory");
        fs::write(to, bytes).expect("write file");
    }
    copy
}

/// The largest file of the database with this extension.
pub(crate) fn largest(folder: &Path, extension: &str) -> PathBuf {
    let files = content(&folder.join("db"));
    let of_kind = files.iter().filter(|(path, _)| path.extension().is_some_and(|e| e == extension));
    let (path, _) =
        of_kind.max_by_key(|(_, bytes)| bytes.len()).expect("a file has that extension");
    path.clone()
}

/// Flips one bit of a file.
pub(crate) fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).expect("read file");
    bytes[at] ^= 1 << 2;
    fs::write(path, bytes).expect("write file");
}
