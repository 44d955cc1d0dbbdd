//! Runs the examples in the README and the manual against a real node, and compares their output
//! with the documented output.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use crate::http::get;
use crate::process::{Node, SPRAWLCTL, command, run};
use crate::security::{ADMIN_TOKEN, SecureNode};
use crate::tiering::create_store_dir;

const README: &str = include_str!("../../../README.md");
const TLS: &str = include_str!("../../../docs/operating/security/tls.md");
/// The pages on the HTTP API, whose examples build on each other.
const GUIDE: &str = concat!(
    include_str!("../../../docs/guide/http.md"),
    include_str!("../../../docs/guide/subscriptions.md"),
    include_str!("../../../docs/guide/dead-letters.md"),
    include_str!("../../../docs/guide/topics.md"),
);
const AUTHENTICATION: &str = include_str!("../../../docs/operating/security/authentication.md");
const AUDIT: &str = include_str!("../../../docs/operating/security/audit.md");
const ENCRYPTION: &str = include_str!("../../../docs/operating/security/encryption.md");
const BACKUP: &str = concat!(
    include_str!("../../../docs/operating/backup.md"),
    include_str!("../../../docs/operating/restore-archive.md")
);
const GROUPS: &str = include_str!("../../../docs/guide/groups.md");
const SQL: &str = include_str!("../../../docs/guide/sql.md");
const CONNECTORS: &str = include_str!("../../../docs/guide/connectors.md");
const PREDICTION: &str = include_str!("../../../docs/operating/prediction.md");
const QUOTAS: &str = include_str!("../../../docs/operating/security/quotas.md");
const PARTITIONS: &str = include_str!("../../../docs/guide/partitions.md");
const SCHEMAS: &str = concat!(
    include_str!("../../../docs/guide/schemas.md"),
    include_str!("../../../docs/guide/schema-management.md")
);
// These check the routes and cases that the guide leaves out.
const HTTP_CHECKS: &str = include_str!("api_checks/http.md");
const GROUP_CHECKS: &str = include_str!("api_checks/groups.md");
const PARTITION_CHECKS: &str = include_str!("api_checks/partitions.md");
const SCHEMA_CHECKS: &str = include_str!("api_checks/schemas.md");
const SQL_CHECKS: &str = include_str!("api_checks/sql.md");
const CONNECTOR_CHECKS: &str = include_str!("api_checks/connectors.md");
/// Requests that the manual describes without an example.
const CHECKS: &str = include_str!("doc_examples.md");
/// The first section of `CHECKS` that needs more than one new node.
const AFTER_GUIDE: &str = "After the HTTP guide";
/// The node address that the documents use.
const DOCUMENTED_ADDRESS: &str = "127.0.0.1:9070";
/// The destination of the guide's connector.
const DOCUMENTED_WEBHOOK: &str = "127.0.0.1:9999";
/// The node of the other cluster in the examples of mirrors.
const DOCUMENTED_SOURCE: &str = "127.0.0.1:9170";
/// Matches any text in documented output.
const WILDCARD: char = '…';

/// A block of commands and its documented output.
#[derive(Debug)]
struct Example {
    commands: String,
    expected: ExpectedOutput,
}

#[derive(Debug)]
enum ExpectedOutput {
    /// Compared without regard to line breaks and indentation.
    Json(String),
    Text(String),
}

/// Extracts each `sh` block, with the block that follows it as the expected output.
fn examples(document: &str) -> Vec<Example> {
    let mut blocks = Vec::new();
    let mut rest = document;
    while let Some((_, from)) = rest.split_once("```") {
        let (kind, from) = from.split_once('\n').expect("a block has lines");
        let (block, after) = from.split_once("\n```").expect("a block ends");
        blocks.push((kind, block));
        rest = after;
    }
    let examples = blocks.iter().zip(blocks.iter().skip(1)).filter(|((kind, _), _)| *kind == "sh");
    examples
        .map(|((_, commands), (kind, answer))| Example {
            commands: (*commands).to_owned(),
            expected: match *kind {
                "json" => ExpectedOutput::Json((*answer).to_owned()),
                "text" => ExpectedOutput::Text((*answer).to_owned()),
                other => {
                    panic!("{commands}: expected a json or text output block, found '{other}'")
                }
            },
        })
        .collect()
}

/// Returns the text under a second-level heading.
fn section<'a>(document: &'a str, heading: &str) -> &'a str {
    let (_, rest) = document.split_once(&format!("\n## {heading}\n")).expect("the section exists");
    rest.split_once("\n## ").map_or(rest, |(section, _)| section)
}

/// Removes insignificant white space from JSON.
fn minify_json(json: &str) -> String {
    let mut quoted = false;
    let mut escaped = false;
    let kept = json.chars().filter(|&c| {
        let keep = quoted || !c.is_whitespace();
        quoted ^= c == '"' && !escaped;
        escaped = quoted && c == '\\' && !escaped;
        keep
    });
    kept.collect()
}

/// Removes trailing white space from each line and from the whole text.
fn trimmed(text: &str) -> String {
    let lines: Vec<&str> = text.trim_end().lines().map(str::trim_end).collect();
    lines.join("\n")
}

/// Whether `text` matches a pattern with wildcards.
fn matches(pattern: &str, text: &str) -> bool {
    let (first, rest) = pattern.split_once(WILDCARD).unwrap_or((pattern, ""));
    let Some(mut text) = text.strip_prefix(first) else { return false };
    if !pattern.contains(WILDCARD) {
        return text.is_empty();
    }
    let (middle, last) = rest.rsplit_once(WILDCARD).unwrap_or(("", rest));
    for part in middle.split(WILDCARD) {
        let Some((_, after)) = text.split_once(part) else { return false };
        text = after;
    }
    text.ends_with(last)
}

impl ExpectedOutput {
    fn accepts(&self, actual: &str) -> bool {
        match self {
            Self::Json(printed) => matches(&minify_json(printed), &minify_json(actual)),
            Self::Text(printed) => matches(&trimmed(printed), &trimmed(actual)),
        }
    }
}

/// Starts the node that the examples run against.
fn start(folder: &Path) -> Node {
    start_with(folder, &[])
}

fn start_with(folder: &Path, more_flags: &[&str]) -> Node {
    let objects = create_store_dir(folder);
    let store = ["--storage-type", "folder", "--archive-folder", &objects];
    // Advertise the documented port, whichever port is bound.
    let flags = [&["--advertise-port", "7946"], &store[..], more_flags].concat();
    Node::start_with(&folder.join("data"), &flags)
}

/// Runs a document's examples in order, in one directory, against a new node.
#[track_caller]
fn run_examples(document: &str, at_least: usize) {
    let folder = tempfile::tempdir().expect("create temp dir");
    run_examples_on(&start(folder.path()), folder.path(), "", document, at_least);
}

/// Like `run_examples`, against a node that requires authentication, with its admin token.
#[track_caller]
fn run_secure_examples(document: &str, at_least: usize) {
    let node = SecureNode::start();
    run_examples_on(&node, node.folder.path(), ADMIN_TOKEN, document, at_least);
}

#[track_caller]
fn run_examples_on(node: &Node, folder: &Path, token: &str, document: &str, at_least: usize) {
    let examples = examples(&document.replace(DOCUMENTED_ADDRESS, &node.address));
    assert!(examples.len() >= at_least, "{examples:?}");
    for Example { commands, expected: answer } in &examples {
        let mut shell = command("sh");
        shell.args(["-euc", commands]).current_dir(folder);
        if !token.is_empty() {
            shell.env("SPRAWL_TOKEN", token);
        }
        shell.env("PATH", search_path()).env("SPRAWL_NODES", url(node));
        let output = run(&mut shell);
        let actual = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{commands}: {output:?}");
        assert!(
            answer.accepts(&actual),
            "{commands}\nprinted\n{actual}\nbut expected\n{answer:?}\n{}",
            node.log()
        );
    }
}

fn url(node: &Node) -> String {
    format!("http://{}", node.address)
}

fn binaries() -> &'static Path {
    Path::new(SPRAWLCTL).parent().expect("the binary is in a folder")
}

/// Returns a `PATH` that includes `sprawlctl`.
fn search_path() -> OsString {
    let mut folders = vec![binaries().to_owned()];
    let path = std::env::var_os("PATH").unwrap_or_default();
    folders.extend(std::env::split_paths(&path));
    std::env::join_paths(folders).expect("no folder has a colon in its name")
}

/// The examples of the manual and the further checks must cover every command and endpoint.
#[test]
fn examples_cover_every_command_and_endpoint() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = start(folder.path());
    let output = run(Command::new(env!("CARGO_BIN_EXE_sprawlctl")).arg("--help"));
    let help = String::from_utf8(output.stdout).expect("valid text");
    let commands = help.lines().skip_while(|line| !line.ends_with(" commands:"));
    let commands = commands.take_while(|line| *line != "Options:");
    let names = commands.filter(|line| line.starts_with("  ") && !line.starts_with("  help "));
    let mut uncovered: Vec<String> = names
        .filter_map(|line| line.split_whitespace().next())
        .map(|name| format!("…sprawlctl {name}…"))
        .collect();
    assert!(uncovered.len() > 40, "{help}");
    let document = get(&node.address, "/openapi.json").json();
    for path in document["paths"].as_object().expect("paths").keys() {
        let levels = path.split('/').map(|level| if level.starts_with('{') { "…" } else { level });
        uncovered.push(format!("…{DOCUMENTED_ADDRESS}{}…", levels.collect::<Vec<_>>().join("/")));
    }
    let pages = [
        AUDIT,
        BACKUP,
        ENCRYPTION,
        GUIDE,
        HTTP_CHECKS,
        QUOTAS,
        GROUPS,
        GROUP_CHECKS,
        AUTHENTICATION,
        CHECKS,
        CONNECTORS,
        CONNECTOR_CHECKS,
        SQL,
        SQL_CHECKS,
        PARTITIONS,
        PARTITION_CHECKS,
        PREDICTION,
        SCHEMAS,
        SCHEMA_CHECKS,
        TLS,
    ];
    let examples: Vec<_> = pages.into_iter().flat_map(examples).collect();
    uncovered.retain(|pattern| !examples.iter().any(|example| matches(pattern, &example.commands)));
    assert!(uncovered.is_empty(), "the docs have no example for {uncovered:?}");
}

#[test]
fn output_matching_handles_wildcards_and_white_space() {
    let json = |printed: &str, actual| ExpectedOutput::Json(printed.to_owned()).accepts(actual);
    assert!(json("{\"a\": [1,\n 2]}", "{\"a\":[1,2]}\n"));
    assert!(!json("{\"a\": \"b c\"}", "{\"a\":\"bc\"}"));
    assert!(json("{\"a\":…,\"d\":\"x…z\"}", "{\"a\":7,\"b\":[],\"d\":\"xyz\"}"));
    assert!(!json("{\"a\":…,\"d\":1}", "{\"a\":7,\"d\":2}"));
    assert!(!json("{\"a\":1}", "{\"a\":1,\"b\":2}"));
    assert!(json(r#"{"a":"\" b", "c":1}"#, r#"{"a":"\" b","c":1}"#));
    let text = |printed: &str, actual| ExpectedOutput::Text(printed.to_owned()).accepts(actual);
    assert!(text("ok …\nend", "ok  1 s \nend\n") && !text("ok\nend", "ok end"));
}

/// The examples need curl, and one of them Python with `websockets`.
mod interop {
    use std::net::TcpListener;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn readme_quick_start_works_in_order() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let target = folder.path().join("target");
        std::fs::create_dir(&target).expect("create the folder");
        symlink(binaries(), target.join("debug")).expect("link the binaries");
        // Like the node of `make run`, this one has no object store.
        let node = Node::start(&folder.path().join("data"));
        run_examples_on(&node, folder.path(), "", section(README, "Quick start"), 5);
    }

    #[test]
    fn tls_examples_work() {
        run_examples(TLS, 3);
    }

    #[test]
    fn guide_examples_work() {
        run_examples(GUIDE, 11);
        run_examples(&format!("{HTTP_CHECKS}{}", section(CHECKS, AFTER_GUIDE)), 60);
    }

    #[test]
    fn sql_examples_work() {
        run_examples(&format!("{SQL}{SQL_CHECKS}"), 10);
    }

    #[test]
    fn connector_examples_work() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let secrets = folder.path().join("secrets");
        std::fs::create_dir(&secrets).expect("create the folder for secrets");
        let webhook = TcpListener::bind("127.0.0.1:0").expect("bind a port");
        let webhook_address = webhook.local_addr().expect("a bound address").to_string();
        let secrets = secrets.to_str().expect("a UTF-8 path");
        let flags = ["--connector-allow", &webhook_address, "--connector-secrets-dir", secrets];
        let page = format!("{CONNECTORS}{CONNECTOR_CHECKS}");
        let page = page.replace(DOCUMENTED_WEBHOOK, &webhook_address);
        run_examples_on(&start_with(folder.path(), &flags), folder.path(), "", &page, 3);
    }

    #[test]
    fn authentication_examples_work() {
        run_secure_examples(AUTHENTICATION, 6);
    }

    #[test]
    fn audit_examples_work() {
        run_secure_examples(AUDIT, 2);
    }

    #[test]
    fn encryption_examples_work() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let node = crate::security::encryption::start_encrypted(folder.path());
        run_examples_on(&node, folder.path(), "", ENCRYPTION, 4);
    }

    #[test]
    fn backup_examples_work() {
        run_examples(BACKUP, 5);
        run_examples(section(CHECKS, "Backups"), 1);
    }

    #[test]
    fn mirror_examples_work() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let source = Node::start(&folder.path().join("source"));
        run_examples(&section(CHECKS, "Mirrors").replace(DOCUMENTED_SOURCE, &source.address), 4);
    }

    #[test]
    fn group_examples_work() {
        run_examples(GROUPS, 3);
        run_examples(GROUP_CHECKS, 14);
    }

    #[test]
    fn requests_without_an_example_work() {
        let (checks, _) = CHECKS.split_once(AFTER_GUIDE).expect("the section exists");
        run_examples(checks, 50);
    }

    #[test]
    fn partition_examples_work() {
        run_examples(PARTITIONS, 2);
        run_examples(PARTITION_CHECKS, 9);
    }

    #[test]
    fn schema_examples_work() {
        run_examples(SCHEMAS, 5);
        run_examples(SCHEMA_CHECKS, 10);
    }

    #[test]
    fn quota_examples_work() {
        run_examples(QUOTAS, 3);
    }

    #[test]
    fn prediction_examples_work() {
        run_examples(PREDICTION, 4);
    }
}
