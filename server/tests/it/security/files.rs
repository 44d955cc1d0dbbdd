//! The files of a node are private to its user.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::http::request;
use crate::process::{Node, SPRAWL, command, eventually};

/// Starts a node with an archive, under a umask that leaves every file open.
fn start(folder: &Path) -> Node {
    let mut sprawl = command("sh");
    sprawl.current_dir(folder).args(["-c", "umask 0; exec \"$0\" \"$@\"", SPRAWL]);
    sprawl.args(["--http-port=0", "--data-dir=data", "--storage-type=folder"]);
    sprawl.args(["--archive-folder=objects", "--segment-age=1s"]);
    Node::spawn(sprawl, folder.join("node.log"))
}

fn is_private(path: &Path) -> bool {
    fs::metadata(path).expect("the path exists").permissions().mode().trailing_zeros() >= 6
}

fn open_to_all(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("the path is the test's own");
}

/// Lists the files and directories below a directory.
fn content(folder: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(folder).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            paths.extend(content(&path));
        }
        paths.push(path);
    }
    paths
}

#[test]
fn data_and_archive_are_private_whatever_the_umask() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let objects = folder.path().join("objects");
    fs::create_dir(&objects).expect("create the archive's folder");
    let node = start(folder.path());
    let message = r#"{"topic":"salaries","payload":"private"}"#;
    assert_eq!(request(&node.address, "POST", "/publish", message).status, 200);
    eventually("an object", || content(&objects).iter().any(|path| path.is_dir()).then_some(()));
    assert_eq!(node.stop().code(), Some(0));
    for path in [vec![data.clone()], content(&data), content(&objects)].concat() {
        assert!(is_private(&path), "{}", path.display());
    }

    open_to_all(&data, 0o755);
    start(folder.path()).kill();
    assert!(is_private(&data), "an existing directory is closed");

    open_to_all(&data, 0o1777);
    open_to_all(&data.join("db"), 0o755);
    start(folder.path()).kill();
    assert!(!is_private(&data), "a directory like /tmp stays open to its other users");
    assert!(is_private(&data.join("db")));
}
