//! The modes of `sprawl` that start no node, and its exit codes.

use std::fs;
use std::path::Path;
use std::process::Output;

use crate::process::{SPRAWL, command, run};
use crate::sprawlctl::{lines, stderr_of};
use crate::sprawlctl_admin::start;

fn sprawl(folder: &Path, arguments: &str) -> Output {
    run(command(SPRAWL).current_dir(folder).args(arguments.split(' ')))
}

#[test]
fn short_help_is_grouped_and_fits_a_screen() {
    let help = lines(&run(command(SPRAWL).arg("-h").env("COLUMNS", "80")));
    assert!(help.len() < 60 && help.iter().any(|line| line == "Cluster:"), "{help:#?}");
}

#[test]
fn check_finds_problems_and_writes_nothing() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let valid = sprawl(folder.path(), "--check-config --audit-file audit");
    assert_eq!(lines(&valid), ["the configuration is valid"], "{valid:?}");
    let long_zone = format!("--zone {}", "z".repeat(65));
    for (flags, cause) in [
        ("--shards 0", "--shards"),
        ("--tls-cert absent --tls-key absent", "absent"),
        ("--cluster-key-file absent", "absent"),
        ("--encryption-key-file absent", "absent"),
        ("--audit-file absent/audit", "absent"),
        ("--http-port 9 --kafka-port 9", "both use port 9"),
        ("--bind-addr 0.0.0.0 --seeds 127.0.0.1:9", "--advertise-addr"),
        (long_zone.as_str(), "1 to 64 bytes"),
        ("--bind-addr 0.0.0.0 --kafka-listeners OUTER://:9", "advertise=HOST"),
        ("--storage-type folder --archive-folder absent", "archive folder absent"),
        ("--data-dir /dev/null/data", "not a directory"),
        ("--data-dir", "needs a value"),
    ] {
        let output = sprawl(folder.path(), &format!("{flags} --check-config"));
        assert_eq!(output.status.code(), Some(1), "{flags}");
        assert!(output.stdout.is_empty() && stderr_of(&output).contains(cause), "{output:?}");
    }
    assert_eq!(fs::read_dir(folder.path()).expect("a folder").count(), 0);
}

#[test]
fn shown_configuration_names_sources_hides_secrets_and_can_be_read_back() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let file = folder.path().join("node.toml");
    fs::write(&file, "zone = 'a'\ncluster_key = 's3cret'\n").expect("write the file");
    let shown = lines(&sprawl(folder.path(), "--config node.toml --zone b --show-config"));
    let shown = shown.join("\n");
    assert!(shown.contains("zone = \"b\"  # flag --zone"), "{shown}");
    assert!(shown.contains("# http_port: by default 9070"), "{shown}");
    assert!(shown.contains("# cluster_key: hidden") && !shown.contains("s3cret"), "{shown}");
    fs::write(&file, shown).expect("write the file");
    assert!(sprawl(folder.path(), "--config node.toml --check-config").status.success());
}

#[test]
fn only_permanent_failures_have_their_own_exit_code() {
    let (folder, node) = start();
    let code = |flags: &str| {
        sprawl(folder.path(), &format!("--detailed-exit-codes --http-port 0 {flags}")).status.code()
    };
    for passing in ["--data-dir data", "--config absent", "--admin-token-file absent"] {
        assert_eq!(code(passing), Some(1), "{passing}");
    }
    assert!(node.stop().success());
    for permanent in ["--colour", "--shards 0", "--data-dir data --node-id other"] {
        assert_eq!(code(permanent), Some(78), "{permanent}");
    }
}
