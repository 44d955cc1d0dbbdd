//! Sets the memory limit of the process, and derives the sizes that the options leave open.

use anyhow::Context as _;
use sprawl_core::broker::ShardOptions;
use sprawl_io::memory;
use sprawl_server::config::Config;
use sprawl_server_service::host;

/// The default budget of one shard's dedup windows, if the limit has room for it.
const SHARD_DEDUP_BYTES: u64 = 64 << 20;
/// All dedup windows get at most this fraction of the limit by default.
const DEDUP_DIVISOR: u64 = 8;
/// The part of the limit that allows one HTTP, Kafka or gRPC connection: four times its own size.
const BYTES_PER_CONNECTION: usize = 96 << 10;

/// Starts to enforce the limit. Must run before the database is opened, which sizes its buffers.
pub(super) fn start(config: &mut Config) -> anyhow::Result<()> {
    let available = host::available_memory();
    let Some(limit) = config.memory_limit.or(available) else { return Ok(()) };
    if available.is_some_and(|available| available < limit) {
        tracing::warn!(limit, available, "--memory-limit exceeds the memory of the cgroup or host");
    }
    if config.fixed_bytes() > limit / 2 {
        tracing::warn!(
            limit,
            "--memory-max-size, --dedup-max-size and --metrics-history-size take more than half \
             of the memory; the node may reject work once they are full"
        );
    }
    if config.body_max_bytes as u64 > limit / 4 {
        tracing::warn!(
            limit,
            "--body-max-size exceeds a quarter of the memory; larger Kafka batches are rejected, \
             and larger bodies may be; lower it, or raise --memory-limit"
        );
    }
    memory::set_limit(limit as usize);
    let cache_bytes = memory::scaled(ShardOptions::default().cache_bytes);
    config.cache_max_bytes.get_or_insert(cache_bytes as u64);
    let dedup_bytes = SHARD_DEDUP_BYTES * u64::from(config.shards);
    config.dedup_max_bytes.get_or_insert(dedup_bytes.min(limit / DEDUP_DIVISOR));
    host::watch_memory().context("cannot start the thread that measures memory")
}

/// Returns the number of HTTP, Kafka and gRPC connections for which the limit has room.
pub(super) fn connections_max() -> usize {
    memory::limit() / BYTES_PER_CONNECTION
}

/// Scales a budget for requests down to fit the limit. Does not scale it below three times the
/// largest body, because one client may use only half of the budget.
pub(super) fn request_budget(default_bytes: usize, config: &Config) -> usize {
    memory::scaled(default_bytes).max(3 * config.body_max_bytes).min(default_bytes)
}
