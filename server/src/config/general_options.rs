//! The table of the node options, except those for listeners, S3 and security.

use sprawl_core::insight::thresholds::Threshold;

use super::options::{OptionId, OptionSpec, option};

const fn threshold(
    key: Threshold,
    flag: &'static str,
    variable: &'static str,
    help: &'static str,
) -> OptionSpec {
    let value = if key.is_switch() { "true|false" } else { "NUMBER" };
    option(OptionId::Threshold(key), flag, variable, value, help)
}

/// The options, in the order of `--help`.
pub(super) const OPTIONS: &[OptionSpec] = &[
    OptionSpec {
        alias: Some("disk-storage-path"),
        ..option(
            OptionId::DataDir,
            "data-dir",
            "SPRAWL_DATA_DIR",
            "DIR",
            "Directory for all of the node's data [default: ./data/node-<bind port>]",
        )
    },
    option(
        OptionId::NodeId,
        "node-id",
        "SPRAWL_NODE_ID",
        "NAME",
        "Node name; must match the name stored in an existing data directory [default: the \
         advertised address at the first start]",
    ),
    option(
        OptionId::Seeds,
        "seeds",
        "SPRAWL_CLUSTER_SEEDS",
        "HOST:PORT,...",
        "Seed nodes, which may include this one. A new node joins their cluster, or bootstraps \
         one with them. Use the same list on all nodes [default: none, which bootstraps a new \
         cluster]",
    ),
    OptionSpec {
        is_switch: true,
        ..option(
            OptionId::Bootstrap,
            "found",
            "SPRAWL_FOUND",
            "",
            "Bootstrap a new cluster even if the seeds do not respond. Set this on one node only",
        )
    },
    option(
        OptionId::ClusterKey,
        "cluster-key",
        "SPRAWL_CLUSTER_KEY",
        "SECRET",
        "Secret shared by all nodes of the cluster. Prefer the environment variable, which does \
         not appear in the process list [default: none]",
    ),
    OptionSpec {
        is_switch: true,
        ..option(
            OptionId::CompressPeers,
            "compress-peers",
            "SPRAWL_COMPRESS_PEERS",
            "",
            "Compress traffic to other nodes; useful on slow or metered links",
        )
    },
    option(
        OptionId::Zone,
        "zone",
        "SPRAWL_ZONE",
        "NAME",
        "Failure domain of this node, such as a rack or availability zone. Raft voters and \
         replicas are spread across zones [default: none]",
    ),
    option(
        OptionId::Capacity,
        "capacity",
        "SPRAWL_CAPACITY",
        "NUMBER",
        "Placement weight: a node with 200 gets twice as many replicas as a node with 100 \
         [default: 100]",
    ),
    option(
        OptionId::Config,
        "config",
        "SPRAWL_CONFIG",
        "FILE",
        "TOML configuration file; its keys are these options in snake_case",
    ),
    option(
        OptionId::StorageType,
        "storage-type",
        "SPRAWL_STORAGE_TYPE",
        "TYPE",
        "Storage for messages: disk (local disk only), s3 or folder (also archive to an object \
         store that all nodes share), or memory (lost when the node stops) [default: disk]",
    ),
    option(
        OptionId::ArchiveFolder,
        "archive-folder",
        "SPRAWL_STORAGE_ARCHIVE_FOLDER",
        "DIR",
        "Directory for --storage-type folder, on a file system that all nodes share",
    ),
    option(
        OptionId::DiskToCloudAge,
        "disk-to-cloud-age",
        "SPRAWL_STORAGE_DISK_TO_CLOUD_AGE",
        "DURATION",
        "Age at which archived messages are evicted from the local disk; a full disk evicts them \
         immediately [default: 24h]",
    ),
    option(
        OptionId::SegmentSize,
        "segment-size",
        "SPRAWL_STORAGE_SEGMENT_SIZE",
        "SIZE",
        "Size at which a partition's messages are uploaded to the object store as one segment \
         [default: 32MiB]",
    ),
    option(
        OptionId::SegmentAge,
        "segment-age",
        "SPRAWL_STORAGE_SEGMENT_AGE",
        "DURATION",
        "Age at which a partly filled segment is uploaded [default: 10m]",
    ),
    option(
        OptionId::DiskMaxSize,
        "disk-max-size",
        "SPRAWL_STORAGE_DISK_MAX_SIZE",
        "SIZE",
        "Size limit of the database, such as 20GiB; publishes are rejected near the limit \
         [default: the whole disk]",
    ),
    option(
        OptionId::MemoryMaxSize,
        "memory-max-size",
        "SPRAWL_STORAGE_MEMORY_MAX_SIZE",
        "SIZE",
        "Size of the read cache for the newest messages [default: 64MiB]",
    ),
    option(
        OptionId::MemoryToDiskAge,
        "memory-to-disk-age",
        "SPRAWL_STORAGE_MEMORY_TO_DISK_AGE",
        "DURATION",
        "Age at which messages are evicted from the read cache; they stay on disk [default: only \
         when the cache is full]",
    ),
    option(
        OptionId::ArchiveRate,
        "archive-rate",
        "SPRAWL_STORAGE_ARCHIVE_RATE",
        "SIZE",
        "Rate limit for uploads to the object store, in bytes per second: at least 64KiB, or 0 \
         for no limit [default: 0]",
    ),
    option(
        OptionId::CopyRate,
        "copy-rate",
        "SPRAWL_STORAGE_COPY_RATE",
        "SIZE",
        "Rate limit for backfilling new replicas, in bytes per second: at least 64KiB, or 0 for \
         no limit [default: 64MiB]",
    ),
    option(
        OptionId::ScrubRate,
        "scrub-rate",
        "SPRAWL_STORAGE_SCRUB_RATE",
        "SIZE",
        "Rate at which stored entries are verified, in bytes per second: at least 64KiB, or 0 to \
         verify only on request [default: 8MiB]",
    ),
    option(
        OptionId::MemoryLimit,
        "memory-limit",
        "SPRAWL_MEMORY_LIMIT",
        "SIZE",
        "Memory that the node stays within, by sizing its buffers and rejecting work: at least \
         128MiB [default: the cgroup limit or the machine's memory]",
    ),
    option(
        OptionId::DedupMaxSize,
        "dedup-max-size",
        "SPRAWL_STORAGE_DEDUP_MAX_SIZE",
        "SIZE",
        "Memory for the message ids that detect duplicates [default: 64MiB per shard, and at \
         most an eighth of --memory-limit]",
    ),
    OptionSpec {
        is_switch: true,
        ..option(
            OptionId::AdaptivePlacement,
            "adaptive-placement",
            "SPRAWL_STORAGE_ADAPTIVE_PLACEMENT",
            "",
            "Copy from the nearest replica, bypass congested links, place messages in tiers by \
             access, and read ahead for sequential readers [default: true]",
        )
    },
    option(
        OptionId::BodyMaxSize,
        "body-max-size",
        "SPRAWL_BODY_MAX_SIZE",
        "SIZE",
        "Maximum size of a request body [default: 10MiB]",
    ),
    option(
        OptionId::TrustedProxies,
        "trusted-proxies",
        "SPRAWL_TRUSTED_PROXIES",
        "NETWORK,...",
        "Addresses or CIDR networks of the proxies that may report a client's address, in \
         X-Forwarded-For or a PROXY header [default: none]",
    ),
    option(
        OptionId::ProxyProtocol,
        "proxy-protocol",
        "SPRAWL_PROXY_PROTOCOL",
        "PORT,...",
        "Ports for clients on which trusted proxies must send a PROXY header [default: none]",
    ),
    option(
        OptionId::CorsOrigins,
        "cors-origins",
        "SPRAWL_CORS_ORIGINS",
        "ORIGIN,...",
        "Web origins whose pages may use the API from a browser, such as https://app.example; * \
         allows all [default: none]",
    ),
    option(
        OptionId::AllowedHosts,
        "allowed-hosts",
        "SPRAWL_ALLOWED_HOSTS",
        "NAME,...",
        "Host names that requests without TLS may use besides localhost, IP addresses and \
         --advertise-addr, such as that of a proxy; * allows all [default: none on loopback \
         without authentication, and otherwise all]",
    ),
    option(
        OptionId::MaxTopics,
        "max-topics",
        "SPRAWL_MAX_TOPICS",
        "N",
        "Maximum number of topics in the cluster [default: 1000000]",
    ),
    option(
        OptionId::MaxSubscriptions,
        "max-subscriptions",
        "SPRAWL_MAX_SUBSCRIPTIONS",
        "N",
        "Maximum number of subscriptions in the cluster [default: 1000000]",
    ),
    option(
        OptionId::AutoCreateTopics,
        "auto-create-topics",
        "SPRAWL_AUTO_CREATE_TOPICS",
        "true|false",
        "Create a missing topic when a client publishes or subscribes to it [default: true]",
    ),
    option(
        OptionId::HistorySize,
        "metrics-history-size",
        "SPRAWL_METRICS_HISTORY_SIZE",
        "SIZE",
        "Memory for the history of metrics, 1MiB to 512MiB [default: 32MiB]",
    ),
    option(
        OptionId::Interfaces,
        "metrics-interfaces",
        "SPRAWL_METRICS_INTERFACES",
        "NAME,...",
        "Network interfaces that are measured [default: all]",
    ),
    option(
        OptionId::CpuAllowance,
        "cpu-allowance",
        "SPRAWL_CPU_ALLOWANCE",
        "CORES",
        "Cores against which CPU use is measured, such as 4 or 500m [default: all usable]",
    ),
    option(
        OptionId::TopicSeries,
        "metrics-topic-limit",
        "SPRAWL_METRICS_TOPIC_LIMIT",
        "N",
        "Maximum number of topics with their own Prometheus series [default: 100]",
    ),
    option(
        OptionId::BalanceBy,
        "balance-by",
        "SPRAWL_BALANCE_BY",
        "load|count",
        "Balance partitions by traffic and stored bytes, or only by count [default: load]",
    ),
    option(
        OptionId::NodePrice,
        "node-price",
        "SPRAWL_NODE_PRICE",
        "NUMBER",
        "Monthly price of one node, for the cost of advice [default: none]",
    ),
    option(
        OptionId::AdviceWebhook,
        "advice-webhook",
        "SPRAWL_ADVICE_WEBHOOK",
        "URL",
        "HTTP or HTTPS URL to which advice is posted [default: none]",
    ),
    threshold(
        Threshold::CpuUp,
        "cpu-scale-up-threshold",
        "SPRAWL_CPU_SCALE_UP_THRESHOLD",
        "Mean CPU use, in percent, above which more nodes are advised [default: 80]",
    ),
    threshold(
        Threshold::CpuDown,
        "cpu-scale-down-threshold",
        "SPRAWL_CPU_SCALE_DOWN_THRESHOLD",
        "Mean CPU use, in percent, below which fewer nodes are advised [default: 20]",
    ),
    threshold(
        Threshold::MemoryUp,
        "mem-scale-up-threshold",
        "SPRAWL_MEM_SCALE_UP_THRESHOLD",
        "Mean memory use, in percent, above which more nodes are advised [default: 85]",
    ),
    threshold(
        Threshold::MemoryDown,
        "mem-scale-down-threshold",
        "SPRAWL_MEM_SCALE_DOWN_THRESHOLD",
        "Mean memory use, in percent, below which fewer nodes are advised [default: 30]",
    ),
    threshold(
        Threshold::RateUp,
        "msg-rate-scale-up-threshold",
        "SPRAWL_MSG_RATE_SCALE_UP_THRESHOLD",
        "Messages per second and node above which more nodes are advised [default: 5000]",
    ),
    threshold(
        Threshold::RateDown,
        "msg-rate-scale-down-threshold",
        "SPRAWL_MSG_RATE_SCALE_DOWN_THRESHOLD",
        "Messages per second and node below which fewer nodes are advised [default: 500]",
    ),
    threshold(
        Threshold::MinConfidence,
        "min-confidence-threshold",
        "SPRAWL_MIN_CONFIDENCE_THRESHOLD",
        "Confidence that advice needs, from 0 to 1 [default: 0.7]",
    ),
    threshold(
        Threshold::DynamicAdjustment,
        "enable-dynamic-adjustment",
        "SPRAWL_ENABLE_DYNAMIC_ADJUSTMENT",
        "Lower the scale-up thresholds when load exceeds its forecasts [default: true]",
    ),
    threshold(
        Threshold::AdjustmentFactor,
        "adjustment-factor",
        "SPRAWL_ADJUSTMENT_FACTOR",
        "Strength of the dynamic adjustment, from 0 to 1 [default: 0.5]",
    ),
    threshold(
        Threshold::LearningRate,
        "learning-rate",
        "SPRAWL_LEARNING_RATE",
        "Weight of the latest minute in the dynamic adjustment, from 0 to 1 [default: 0.1]",
    ),
    threshold(
        Threshold::HysteresisPercent,
        "hysteresis-percent",
        "SPRAWL_HYSTERESIS_PERCENT",
        "Margin by which load must recede before advice clears, from 0 to 50 [default: 10]",
    ),
    threshold(
        Threshold::BadDetection,
        "bad-threshold-detection",
        "SPRAWL_BAD_THRESHOLD_DETECTION",
        "Correct thresholds that cause repeated false alarms [default: true]",
    ),
    threshold(
        Threshold::BadAdjustmentFactor,
        "bad-threshold-adjustment-factor",
        "SPRAWL_BAD_THRESHOLD_ADJUSTMENT_FACTOR",
        "Size of one correction of a bad threshold, from 0 to 1 [default: 0.3]",
    ),
    option(
        OptionId::Shards,
        "shards",
        "SPRAWL_SHARDS",
        "N",
        "Number of shards over which the node's partitions are spread [default: one per CPU]",
    ),
    option(
        OptionId::LogLevel,
        "log-level",
        "SPRAWL_LOG_LEVEL",
        "LEVEL",
        "Log level (off, error, warn, info, debug or trace), or tracing filter directives \
         [default: info]",
    ),
    option(
        OptionId::LogFormat,
        "log-format",
        "SPRAWL_LOG_FORMAT",
        "FORMAT",
        "Format of the log on standard error: text or json [default: text]",
    ),
];
