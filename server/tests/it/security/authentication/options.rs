//! The options of authentication.

use super::{ADMIN_TOKEN, expect};
use crate::process::{Node, SPRAWL, command, run};
use crate::security::request_as;

#[test]
fn unusable_options_stop_the_start_without_showing_the_token() {
    let folder = tempfile::tempdir().expect("create temp dir");
    std::fs::write(folder.path().join("two"), format!("{ADMIN_TOKEN}\n{ADMIN_TOKEN}\n"))
        .expect("write the file");
    for (flags, cause) in [
        (&["--admin-token", &ADMIN_TOKEN[..15]][..], "16 to 1024 characters"),
        (&["--admin-token", ""], "must not be empty"),
        (&["--admin-token", ADMIN_TOKEN, "--no-authentication"], "together"),
        (&["--admin-token", &format!("{ADMIN_TOKEN}\n")], "without a line break"),
        (&["--admin-token-file", "none"], "cannot read the file"),
        (&["--admin-token-file", "two"], "one word"),
        (&["--admin-token-file", "two", "--admin-token", ADMIN_TOKEN], "together"),
        (&["--session-ttl", "1h"], "without --admin-token"),
        (&["--session-ttl", "0", "--admin-token", ADMIN_TOKEN], "from 1s to 365d"),
    ] {
        let output = run(command(SPRAWL).current_dir(folder.path()).args(flags));
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.code(), error.lines().count()), (Some(1), 1), "{error}");
        assert!(error.contains(cause) && !error.contains(&ADMIN_TOKEN[..15]), "{error}");
    }
}

#[test]
fn token_file_may_come_from_any_editor() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let file = folder.path().join("token");
    std::fs::write(&file, format!("\u{feff}{ADMIN_TOKEN} \r\n\r\n")).expect("write the file");
    let flags = ["--admin-token-file", file.to_str().expect("a UTF-8 path")];
    let node = Node::start_with(&folder.path().join("data"), &flags);
    expect(200, request_as(&node.address, ADMIN_TOKEN, "GET", "/topics", ""));
    expect(401, request_as(&node.address, "wrong", "GET", "/topics", ""));
}
