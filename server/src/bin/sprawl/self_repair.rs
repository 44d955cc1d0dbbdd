//! Repairs the data directory before the node starts, and keeps the files that this needs.
//!
//! A directory that has lost synced writes may have forgotten a vote or an acknowledgement, so it
//! must not return as the same member. If other nodes have all its data, its content is set aside,
//! and the node joins as a replacement (rule X8).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context, ensure};
use futures_util::future::join_all;
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::ids::{DiskId, EntryIndex, PartitionId};
use sprawl_io::data_dir::{DataDir, IDENTITY_FILE, REFUSED_FILE};
use sprawl_io::handle::NodeHandle;
use sprawl_io::storage::rocks::RocksOptions;
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// The addresses of the other nodes, or nothing unless those have a copy of all data here.
const REJOIN_FILE: &str = "rejoin";
/// The scrubber's position.
const SCRUB_FILE: &str = "scrub";
/// The folder with the content that was set aside, and its name while that is in progress.
const DAMAGED: &str = "damaged";
const DAMAGED_NEXT: &str = "damaged.next";
/// The files that belong to a member's identity.
const MEMBER_FILES: [&str; 7] =
    ["db", "db.synced", "db.copy", "db.rebuild", "keys", IDENTITY_FILE, REJOIN_FILE];
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// The scrubber's position is saved at every so many updates.
const POSITION_UPDATES: u64 = 60;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Repairs the directory if necessary. Must run before the node listens for peers, so that two
/// damaged nodes do not count on each other.
pub(super) async fn prepare(data: &Path, options: RocksOptions) -> anyhow::Result<()> {
    let is_interrupted = data.join(DAMAGED_NEXT).exists();
    if !is_interrupted && (!data.join(IDENTITY_FILE).exists() || data.join(REFUSED_FILE).exists()) {
        return Ok(());
    }
    // The start reports a directory that is in use.
    let Ok(directory) = DataDir::open(data, options) else { return Ok(()) };
    if !is_interrupted {
        let (problem, remedy) = match directory.plan_salvage() {
            Ok(None) => return Ok(()),
            Ok(Some(plan)) if plan.lost_writes == Some(0) => {
                let files = &plan.damaged_files;
                let rebuilds_index = plan.rebuilds_index();
                tracing::warn!(plan.problem, ?files, rebuilds_index, "repairing the database");
                return Ok(plan.apply()?);
            }
            Ok(Some(plan)) => {
                (plan.problem, "run `sprawlctl store salvage --dry-run --data-dir DIR`")
            }
            Err(error) => (error.to_string(), "restore from a backup"),
        };
        ensure!(
            !data.join(DAMAGED).exists() && are_running(&read_peers(data)).await,
            "{problem}; if other nodes have this node's data, start them first; otherwise {remedy}"
        );
        tracing::error!(problem, "moving the database to `damaged`, and joining as a replacement");
    }
    set_aside(data).context("cannot set the damaged database aside")
}

/// Returns the nodes through which a node rejoins after its content was set aside.
pub(super) fn former_peers(data: &Path) -> BTreeSet<SocketAddr> {
    read_peers(&data.join(DAMAGED))
}

fn read_peers(folder: &Path) -> BTreeSet<SocketAddr> {
    let text = fs::read_to_string(folder.join(REJOIN_FILE)).unwrap_or_default();
    text.lines().map(str::parse).collect::<Result<_, _>>().unwrap_or_default()
}

async fn are_running(peers: &BTreeSet<SocketAddr>) -> bool {
    let attempts = peers.iter().map(|peer| timeout(CONNECT_TIMEOUT, TcpStream::connect(peer)));
    !peers.is_empty() && join_all(attempts).await.iter().all(|it| matches!(it, Ok(Ok(_))))
}

fn set_aside(data: &Path) -> io::Result<()> {
    let next = data.join(DAMAGED_NEXT);
    fs::create_dir_all(&next)?;
    for name in MEMBER_FILES.into_iter().filter(|name| data.join(name).exists()) {
        fs::rename(data.join(name), next.join(name))?;
    }
    fs::File::open(&next)?.sync_all()?;
    fs::rename(next, data.join(DAMAGED))?;
    fs::File::open(data)?.sync_all()
}

/// Starts the scrubber where it had stopped, and the task that updates the files.
pub(super) fn start(node: &NodeHandle, data: PathBuf, scrub_rate: Option<NonZeroU64>) {
    let saved = fs::read_to_string(data.join(SCRUB_FILE)).unwrap_or_default();
    let position = saved.split_once(' ').and_then(|(partition, index)| {
        Some((PartitionId(partition.parse().ok()?), EntryIndex(index.parse().ok()?)))
    });
    node.scrubber().configure(scrub_rate, position);
    let node = node.clone();
    tokio::spawn(async move {
        let mut updated = None;
        for count in 1..=u64::MAX {
            sleep(UPDATE_INTERVAL).await;
            let version = Some(node.view().version);
            if updated != version || count.is_multiple_of(POSITION_UPDATES) {
                let node = node.clone();
                let data = data.clone();
                let position = restart_position(&node).await;
                let update = spawn_blocking(move || update_files(&node, &data, position));
                if let Ok(Err(error)) = update.await {
                    tracing::warn!(%error, "failed to update the files for self-repair");
                }
                updated = version;
            }
        }
    });
}

/// The scrubber's position after a restart. Holes are known only in memory, so it finds the first
/// loss again before anything else.
async fn restart_position(node: &NodeHandle) -> Option<(PartitionId, EntryIndex)> {
    let (damage, _) = node.damage().await.unwrap_or_default();
    let lost = damage.iter().filter_map(|it| Some((it.partition, it.lost.first()?.entries.start)));
    lost.min().or(node.scrubber().status().position)
}

fn update_files(
    node: &NodeHandle,
    data: &Path,
    position: Option<(PartitionId, EntryIndex)>,
) -> io::Result<()> {
    let view = node.view();
    let me = node.identity();
    if !view.nodes.has_registered(me.disk, me.boot) {
        return Ok(());
    }
    let others = view.nodes.iter().filter(|(disk, _)| **disk != me.disk);
    let peers: String = others.map(|(_, node)| node.address.to_string() + "\n").collect();
    save(&data.join(REJOIN_FILE), if is_replaceable(&view, me.disk) { &peers } else { "" })?;
    let position = position.map(|(id, index)| format!("{} {}", id.0, index.0));
    save(&data.join(SCRUB_FILE), &position.unwrap_or_default())?;
    let is_whole = |it: &Partition| !view.is_leaderless(it) && !view.is_under_replicated(it);
    if data.join(DAMAGED).exists() && view.partitions.values().all(|it| is_whole(it)) {
        tracing::info!("every partition is fully replicated again; deleting `damaged`");
        fs::remove_dir_all(data.join(DAMAGED))?;
    }
    Ok(())
}

/// Whether the other nodes are a majority, and have a complete replica of all that `me` holds.
fn is_replaceable(view: &View, me: DiskId) -> bool {
    let has_copy =
        |it: &Partition| it.in_sync.iter().any(|one| one.disk != me && one.is_electable());
    view.nodes.len() >= 3 && view.partitions.held_by(me).all(|partition| has_copy(partition))
}

/// Replaces a file if its content differs. A missing file counts as empty.
fn save(path: &Path, content: &str) -> io::Result<()> {
    if fs::read_to_string(path).unwrap_or_default() == content {
        return Ok(());
    }
    fs::write(path, content)?;
    fs::File::open(path)?.sync_all()
}
