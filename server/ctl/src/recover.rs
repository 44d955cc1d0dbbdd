//! `sprawlctl cluster recover`: offline, unsafe recovery from one node's data directory after a
//! majority of the voters is lost.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use serde_json::json;
use sprawl_io::data_dir::{DataDir, IDENTITY_FILE, REFUSED_FILE, format_of, is_encrypted};
use sprawl_io::encryption::{EncryptedDisk, KeySource};
use sprawl_io::raft::recover::{RecoveryReport, recover, survey};
use sprawl_io::storage::rocks::RocksOptions;
use sprawl_io::storage::{Disk as _, Files as _};

use crate::output;
use crate::output::Format;

/// The arguments of `cluster recover`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The data directory of the surviving node, which must be stopped
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Another surviving node to keep as a member; all nodes not listed are decommissioned
    #[arg(long, value_name = "NODE")]
    keep: Vec<String>,
    /// Apply the recovery. This bypasses consensus, and loses anything that only the lost nodes had
    #[arg(long = "unsafe")]
    is_unsafe: bool,
    /// The root keys of an encrypted data directory
    #[arg(long, value_name = "FILE", env = "SPRAWL_ENCRYPTION_KEY_FILE")]
    encryption_key_file: Option<PathBuf>,
    /// A shell command that prints the root keys
    #[arg(
        long,
        value_name = "COMMAND",
        env = "SPRAWL_ENCRYPTION_KEY_COMMAND",
        hide_env_values = true,
        conflicts_with = "encryption_key_file"
    )]
    encryption_key_command: Option<String>,
}

/// Prints the consequences of a recovery, and applies it if `--unsafe` is given. Returns whether it
/// was applied.
pub(crate) async fn run(arguments: Arguments, format: Format) -> anyhow::Result<bool> {
    let Arguments { data_dir, keep, is_unsafe, encryption_key_file, encryption_key_command } =
        arguments;
    let at = data_dir.display();
    ensure!(data_dir.join(IDENTITY_FILE).is_file(), "{at} is not a node's data directory");
    if let Ok(why) = std::fs::read_to_string(data_dir.join(REFUSED_FILE)) {
        bail!(
            "the node in {at} was permanently refused by its cluster and cannot start: {}",
            why.trim()
        );
    }
    let disk = DataDir::open(&data_dir, RocksOptions::default())?;
    let source = encryption_key_command.map(KeySource::Command);
    let source = source.or(encryption_key_file.map(KeySource::File));
    let needs_key = is_encrypted(disk.files()).await?;
    ensure!(
        source.is_some() || !needs_key,
        "{at} is encrypted; give its root key with --encryption-key-file or \
         --encryption-key-command"
    );
    let identity = disk.files().read(IDENTITY_FILE).await?;
    if identity.and_then(|file| format_of(&file)).is_some_and(|old| old < DataDir::FORMAT_MIN) {
        eprintln!(
            "{at} is first migrated to format {}, which older versions cannot open",
            DataDir::FORMAT_MIN
        );
    }
    // Only a node's start may turn encryption on.
    let source = if needs_key { source } else { None };
    let disk = EncryptedDisk::with_source(disk, source).await?;
    let report = survey(&disk, &keep).await?;
    if is_unsafe {
        recover(&disk, &keep).await?;
    }
    match format {
        Format::Json => output::line(&as_json(&report, is_unsafe).to_string())?,
        Format::Text => output::line(&as_text(&report, &data_dir, is_unsafe))?,
    }
    Ok(is_unsafe)
}

fn as_json(report: &RecoveryReport, done: bool) -> serde_json::Value {
    let RecoveryReport { node, cluster, end, lost, kept, topics } = report;
    let topics: serde_json::Map<String, serde_json::Value> =
        topics.iter().map(|(name, count)| (name.as_str().to_owned(), json!(count))).collect();
    json!({
        "done": done, "node_id": node, "cluster_id": cluster.to_string(),
        "term": end.0, "index": end.1, "retired": lost, "kept": kept, "lost_partitions": topics,
    })
}

fn as_text(report: &RecoveryReport, data: &Path, done: bool) -> String {
    let RecoveryReport { node, cluster, end: (term, index), lost, kept, topics } = report;
    let mut lines =
        vec![
        format!("node {node} recovers cluster {cluster} from term {term}, entry {index}"),
        format!("WARNING: these nodes are decommissioned permanently, and data that only they hold \
             is lost: {}", lost.join(", ")),
        "WARNING: committed metadata that this node never received is lost. If several nodes \
         survive, recover only the one with the highest term, then the highest entry; otherwise \
         the metadata of the kept nodes diverges from this node's"
            .to_owned(),
        "WARNING: a lost node that is still running forms a second cluster; make sure that all \
         of them are stopped"
            .to_owned(),
    ];
    if topics.is_empty() {
        lines.push("every partition has a replica on a surviving node".to_owned());
    }
    for (topic, count) in topics {
        lines
            .push(format!("WARNING: {count} partitions of topic {topic} exist only on lost nodes"));
    }
    if !kept.is_empty() {
        let kept = kept.join(", ");
        lines.push(format!("these nodes remain members; start them after this node: {kept}"));
    }
    let data = data.display();
    lines.push(if done {
        format!("done: start the node with --data-dir {data}")
    } else {
        "nothing was changed; add --unsafe to apply the recovery".to_owned()
    });
    lines.join("\n")
}
