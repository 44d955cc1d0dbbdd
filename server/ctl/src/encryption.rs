//! `sprawlctl encryption`: shows and rotates a node's keys for encryption at rest, and generates
//! root keys.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use clap::Subcommand;
use reqwest::Method;
use serde_json::json;
use sprawl_io::encryption::generate_root_key;

use crate::client::Client;
use crate::models;
use crate::output::{self, Format, row};

/// Extra time for a rotation, which may run the key command and update the object store.
const ROTATION_WAIT: Duration = Duration::from_secs(60);

/// The subcommands of `encryption`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Shows the ids of the node's keys
    Status,
    /// Makes the node reload its root keys, and use new data keys for later writes and uploads
    Rotate,
    /// Prints a new root key, or writes it to a file
    GenerateKey {
        /// The file to create, readable only by its owner; it must not exist
        file: Option<PathBuf>,
    },
}

/// Runs a subcommand, or shows the status.
pub(crate) async fn run(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    let status = match command {
        None | Some(Command::Status) => client.get("/store/encryption").await?,
        Some(Command::Rotate) => {
            // No retries: each request that succeeds creates keys.
            let client = client.with_retries(Duration::ZERO);
            client.request(Method::POST, "/store/encryption/rotate", None, ROTATION_WAIT).await?
        }
        Some(Command::GenerateKey { file }) => {
            return generate_key(file.as_deref(), format).map(|()| true);
        }
    };
    match format {
        Format::Json => output::line(&status.to_string())?,
        Format::Text => output::table(&rows(&models::Encryption::read(&status)))?,
    }
    Ok(true)
}

fn generate_key(file: Option<&Path>, format: Format) -> anyhow::Result<()> {
    let key = generate_root_key()?;
    let Some(path) = file else { return output::result(&json!({ "key": key }), &key, format) };
    let write = || {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        let written = writeln!(file, "{key}").and_then(|()| file.sync_all());
        let written = written.and_then(|()| sprawl_io::directory::sync_parent(path));
        written.inspect_err(|_| drop(std::fs::remove_file(path)))
    };
    let name = path.display().to_string();
    write().with_context(|| format!("cannot create {name}"))?;
    let text = format!(
        "wrote {}; back it up, because no data is readable without it",
        output::cell(&name)
    );
    output::result(&json!({ "file": name }), &text, format)
}

fn rows(status: &models::Encryption) -> Vec<Vec<String>> {
    let state = if status.enabled { "on" } else { "off" };
    let mut rows = vec![row!["node", status.node_id], row!["encryption", state]];
    if status.enabled {
        rows.extend([
            row!["root keys", status.root_key_ids.join(", ")],
            row!["data key", status.data_key_id],
            row!["data key created", status.data_key_created_at],
            row!["data keys", status.data_keys],
        ]);
    }
    if let Some(archive) = &status.archive {
        rows.extend([
            row!["archive key", archive.data_key_id],
            row!["archive root keys", archive.root_key_ids.join(", ")],
            row!["archive current", if archive.current { "yes" } else { "no" }],
        ]);
    }
    let archive_problem = status.archive.as_ref().and_then(|archive| archive.problem.as_ref());
    for problem in status.problem.iter().chain(archive_problem) {
        rows.push(row!["problem", problem]);
    }
    rows
}
