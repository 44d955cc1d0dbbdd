//! Recovers the replicas on disk from their checkpoints and logs.
//!
//! The storage has already removed any torn write when it was opened. For each partition, this
//! module reads the checkpoint, and then feeds the entries that the core's [`Recovery`] asks for,
//! until the log ends. It writes nothing, so a crash during recovery changes nothing.
//!
//! A corrupt checkpoint or entry affects only its replica, which is told of the damage. Any other
//! read error fails the start: it may be temporary, and must not pass for the end of the log.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::broker::log::{Recovery, Replica};
use sprawl_core::ids::{Epoch, PartitionId, ShardId, shard_of};
use sprawl_core::small_limits::Limit;

use crate::storage::{DamagedPart, ReadError, Storage};

/// Approximate number of log bytes that recovery reads at a time. They stay in the processor's
/// cache until they are verified.
const RECOVERY_READ_BYTES: Limit<usize> = Limit::new(1 << 20, "recovery-read-bytes", &[300, 2_000]);
/// The number of partitions per shard that are recovered at once.
const CONCURRENCY_PER_SHARD: usize = 2;

/// The replicas on disk, each with the highest epoch that it has accepted, by shard.
pub(super) type RecoveredReplicas = BTreeMap<ShardId, Vec<(Replica, Epoch)>>;

/// Recovers the replicas of `partitions`, and groups them by shard.
pub(super) async fn recover<S: Storage>(
    storage: &S,
    partitions: Vec<PartitionId>,
    shards: u16,
) -> Result<RecoveredReplicas, ReadError> {
    let mut recovered = Vec::new();
    if storage.is_blocking() {
        // Each partition gets its own task, so that reads and replays run in parallel.
        let tasks = partitions.into_iter().map(|id| (storage.clone(), id)).collect::<Vec<_>>();
        let spawn = |(storage, id)| async move {
            let done = tokio::spawn(recover_replica::<S>(storage, id)).await;
            done.unwrap_or_else(|error| Err(ReadError::Failed(error.to_string())))
        };
        let concurrency = CONCURRENCY_PER_SHARD * usize::from(shards);
        recovered =
            stream::iter(tasks).map(spawn).buffer_unordered(concurrency).try_collect().await?;
    } else {
        for id in partitions {
            recovered.push(recover_replica(storage.clone(), id).await?);
        }
    }

    let mut replicas = RecoveredReplicas::new();
    for (replica, accepted) in recovered {
        replicas.entry(shard_of(replica.id(), shards)).or_default().push((replica, accepted));
    }
    Ok(replicas)
}

/// Recovers one replica, with the highest epoch that it has accepted.
pub async fn recover_replica<S: Storage>(
    storage: S,
    partition: PartitionId,
) -> Result<(Replica, Epoch), ReadError> {
    let (checkpoint, unreadable) = match storage.checkpoint(partition).await {
        Ok(checkpoint) => (checkpoint, None),
        // A corrupt checkpoint disables only this partition, not the node.
        Err(ReadError::Unreadable(unreadable, _)) => (None, Some(unreadable)),
        Err(error) => return Err(error),
    };
    let mut recovery = Recovery::begin(partition, checkpoint.as_deref());
    if let Some(unreadable) = unreadable {
        recovery.damage(unreadable);
    }

    while let Some(from) = recovery.unread() {
        if let Some(list) = recovery.wanted_list() {
            // After an error, the replay reads the same entry, and handles it.
            let found = storage.scan(partition, list, 1).await.unwrap_or_default();
            recovery.feed_list(found.into_iter().next().map(|(_, bytes)| bytes));
            continue;
        }

        let bytes_max = RECOVERY_READ_BYTES.get();
        match storage.scan(partition, from, bytes_max).await {
            Ok(part) if part.is_empty() => break,
            Ok(part) => {
                for (index, bytes) in part {
                    recovery.feed(index, bytes);
                }
            }
            // Without the index, the end of the log is unknown.
            Err(ReadError::Unreadable(at, DamagedPart::Index)) => recovery.damage(at),
            Err(ReadError::Unreadable(at, DamagedPart::Entry)) => recovery.skip(at),
            Err(error) => return Err(error),
        }
    }

    let replica = recovery.finish();
    if let Some(unreadable) = replica.damaged() {
        tracing::error!(
            %unreadable,
            "stored data is corrupt; the replica waits for its repair"
        );
    }

    // The epoch is stored apart from the log, because a replica may accept a leader before it has
    // any entry of that leader.
    let accepted = storage.accepted(partition).await?.unwrap_or_default();
    Ok((replica, accepted))
}
