//! The table of all node options, with the flag, environment variable, file key and help text of
//! each.

/// Identifies an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    BindAddr,
    BindPort,
    AdvertiseAddr,
    AdvertisePort,
    HttpAddr,
    HttpPort,
    HealthPort,
    DataDir,
    NodeId,
    Seeds,
    Secret,
    CompressPeers,
    Found,
    Zone,
    Capacity,
    Config,
    StorageType,
    ArchiveFolder,
    S3Bucket,
    S3Endpoint,
    S3User,
    S3Secret,
    S3Region,
    DiskToCloudAge,
    SegmentSize,
    SegmentAge,
    DiskMaxSize,
    MemoryMaxSize,
    MemoryToDiskAge,
    ArchiveRate,
    CopyRate,
    BodyMaxSize,
    CorsOrigins,
    MaxTopics,
    MaxSubscriptions,
    AutoCreateTopics,
    Shards,
    LogLevel,
    LogFormat,
}

impl Key {
    /// Returns whether the value must never appear in an error or a log.
    pub(super) fn is_secret(self) -> bool {
        matches!(self, Self::Secret | Self::S3Secret)
    }

    /// Returns whether every character of the value counts, including white space around it.
    pub(super) fn is_verbatim(self) -> bool {
        let is_path = matches!(self, Self::DataDir | Self::ArchiveFolder | Self::Config);
        self.is_secret() || is_path || matches!(self, Self::NodeId | Self::Zone | Self::S3User)
    }
}

/// The names and help text of an option.
#[derive(Debug)]
pub(super) struct Choice {
    pub(super) key: Key,
    /// The long flag, without dashes. The Go-style form (`bindAddr`) is also accepted.
    pub(super) flag: &'static str,
    /// An alternative flag name.
    pub(super) alias: Option<&'static str>,
    /// The environment variable.
    pub(super) variable: &'static str,
    /// The key in the configuration file.
    pub(super) key_name: &'static str,
    /// The value placeholder in `--help`.
    pub(super) value: &'static str,
    /// The description in `--help`.
    pub(super) help: &'static str,
    /// Whether the flag is a boolean switch that needs no value.
    pub(super) bare: bool,
}

const fn choice(
    key: Key,
    flag: &'static str,
    variable: &'static str,
    key_name: &'static str,
    value: &'static str,
    help: &'static str,
) -> Choice {
    Choice { key, flag, alias: None, variable, key_name, value, help, bare: false }
}

/// All options, in the order of `--help`.
pub(super) const OPTIONS: &[Choice] = &[
    choice(
        Key::BindAddr,
        "bind-addr",
        "SPRAWL_BIND_ADDR",
        "bind_addr",
        "IP",
        "Address to listen on for other nodes, and for the HTTP API unless --http-addr is set [default: 127.0.0.1]",
    ),
    choice(
        Key::BindPort,
        "bind-port",
        "SPRAWL_BIND_PORT",
        "bind_port",
        "PORT",
        "TCP and UDP port for other nodes; 0 picks a free port. The default data directory is named after it [default: 7946]",
    ),
    choice(
        Key::AdvertiseAddr,
        "advertise-addr",
        "SPRAWL_ADVERTISE_ADDR",
        "advertise_addr",
        "HOST",
        "Address advertised to other nodes [default: the bind address]",
    ),
    choice(
        Key::AdvertisePort,
        "advertise-port",
        "SPRAWL_ADVERTISE_PORT",
        "advertise_port",
        "PORT",
        "Port advertised to other nodes [default: the bind port]",
    ),
    choice(
        Key::HttpAddr,
        "http-addr",
        "SPRAWL_HTTP_ADDR",
        "http_addr",
        "IP",
        "Address to listen on for the HTTP API [default: the bind address]",
    ),
    choice(
        Key::HttpPort,
        "http-port",
        "SPRAWL_HTTP_PORT",
        "http_port",
        "PORT",
        "Port of the HTTP API; 0 picks a free port [default: 9070]",
    ),
    choice(
        Key::HealthPort,
        "health-port",
        "SPRAWL_HEALTH_PORT",
        "health_port",
        "PORT",
        "Additional port that serves only the health endpoints; 0 picks a free port [default: none]",
    ),
    Choice {
        alias: Some("disk-storage-path"),
        ..choice(
            Key::DataDir,
            "data-dir",
            "SPRAWL_DATA_DIR",
            "data_dir",
            "DIR",
            "Directory for all of the node's data [default: ./data/node-<bind port>]",
        )
    },
    choice(
        Key::NodeId,
        "node-id",
        "SPRAWL_NODE_ID",
        "node_id",
        "NAME",
        "Node name; must match the name stored in an existing data directory [default: the advertised address at the first start]",
    ),
    choice(
        Key::Seeds,
        "seeds",
        "SPRAWL_CLUSTER_SEEDS",
        "seeds",
        "HOST:PORT,...",
        "Seed nodes, which may include this one. A new node joins their cluster, or bootstraps one with them. Use the same list on all nodes [default: none, which bootstraps a new cluster]",
    ),
    Choice {
        bare: true,
        ..choice(
            Key::Found,
            "found",
            "SPRAWL_FOUND",
            "found",
            "",
            "Bootstrap a new cluster even if the seeds do not respond. Set this on one node only",
        )
    },
    choice(
        Key::Secret,
        "cluster-key",
        "SPRAWL_CLUSTER_KEY",
        "cluster_key",
        "SECRET",
        "Secret shared by all nodes of the cluster. Prefer the environment variable, which does not appear in the process list [default: none]",
    ),
    Choice {
        bare: true,
        ..choice(
            Key::CompressPeers,
            "compress-peers",
            "SPRAWL_COMPRESS_PEERS",
            "compress_peers",
            "",
            "Compress traffic to other nodes; useful on slow or metered links",
        )
    },
    choice(
        Key::Zone,
        "zone",
        "SPRAWL_ZONE",
        "zone",
        "NAME",
        "Failure domain of this node, such as a rack or availability zone. Raft voters and replicas are spread across zones [default: none]",
    ),
    choice(
        Key::Capacity,
        "capacity",
        "SPRAWL_CAPACITY",
        "capacity",
        "NUMBER",
        "Placement weight: a node with 200 gets twice as many replicas as a node with 100 [default: 100]",
    ),
    choice(
        Key::Config,
        "config",
        "SPRAWL_CONFIG",
        "config",
        "FILE",
        "TOML configuration file; its keys are these options in snake_case",
    ),
    choice(
        Key::StorageType,
        "storage-type",
        "SPRAWL_STORAGE_TYPE",
        "storage_type",
        "TYPE",
        "Storage for messages: disk (local disk only), s3 or folder (also archive to an object store that all nodes share), or memory (lost when the node stops) [default: disk]",
    ),
    choice(
        Key::S3Bucket,
        "s3-bucket",
        "SPRAWL_STORAGE_S3_BUCKET",
        "s3_bucket",
        "NAME",
        "Bucket for --storage-type s3; it must already exist",
    ),
    choice(
        Key::S3Endpoint,
        "s3-endpoint",
        "MINIO_ENDPOINT",
        "s3_endpoint",
        "URL",
        "URL of the S3 service, such as http://127.0.0.1:9000 [default: Amazon S3]",
    ),
    choice(
        Key::S3User,
        "s3-access-key",
        "MINIO_ACCESS_KEY",
        "s3_access_key",
        "KEY",
        "S3 access key [default: the AWS credential chain: AWS_ACCESS_KEY_ID, a profile, or the instance role]",
    ),
    choice(
        Key::S3Secret,
        "s3-secret-key",
        "MINIO_SECRET_KEY",
        "s3_secret_key",
        "SECRET",
        "S3 secret key. Prefer the environment variable, which does not appear in the process list",
    ),
    choice(
        Key::S3Region,
        "s3-region",
        "MINIO_REGION",
        "s3_region",
        "NAME",
        "Region of the bucket [default: AWS_REGION, AWS_DEFAULT_REGION, or us-east-1]",
    ),
    choice(
        Key::ArchiveFolder,
        "archive-folder",
        "SPRAWL_STORAGE_ARCHIVE_FOLDER",
        "archive_folder",
        "DIR",
        "Directory for --storage-type folder, on a file system that all nodes share",
    ),
    choice(
        Key::DiskToCloudAge,
        "disk-to-cloud-age",
        "SPRAWL_STORAGE_DISK_TO_CLOUD_AGE",
        "disk_to_cloud_age",
        "DURATION",
        "Age at which archived messages are evicted from the local disk; a full disk evicts them immediately [default: 24h]",
    ),
    choice(
        Key::SegmentSize,
        "segment-size",
        "SPRAWL_STORAGE_SEGMENT_SIZE",
        "segment_size",
        "SIZE",
        "Size at which a partition's messages are uploaded to the object store as one segment [default: 32MiB]",
    ),
    choice(
        Key::SegmentAge,
        "segment-age",
        "SPRAWL_STORAGE_SEGMENT_AGE",
        "segment_age",
        "DURATION",
        "Age at which a partly filled segment is uploaded [default: 10m]",
    ),
    choice(
        Key::DiskMaxSize,
        "disk-max-size",
        "SPRAWL_STORAGE_DISK_MAX_SIZE",
        "disk_max_size",
        "SIZE",
        "Size limit of the database, such as 20GiB; publishes are rejected near the limit [default: the whole disk]",
    ),
    choice(
        Key::MemoryMaxSize,
        "memory-max-size",
        "SPRAWL_STORAGE_MEMORY_MAX_SIZE",
        "memory_max_size",
        "SIZE",
        "Size of the read cache for the newest messages [default: 64MiB]",
    ),
    choice(
        Key::MemoryToDiskAge,
        "memory-to-disk-age",
        "SPRAWL_STORAGE_MEMORY_TO_DISK_AGE",
        "memory_to_disk_age",
        "DURATION",
        "Age at which messages are evicted from the read cache; they stay on disk [default: only when the cache is full]",
    ),
    choice(
        Key::ArchiveRate,
        "archive-rate",
        "SPRAWL_STORAGE_ARCHIVE_RATE",
        "archive_rate",
        "SIZE",
        "Rate limit for uploads to the object store, in bytes per second: at least 64KiB, or 0 for no limit [default: 0]",
    ),
    choice(
        Key::CopyRate,
        "copy-rate",
        "SPRAWL_STORAGE_COPY_RATE",
        "copy_rate",
        "SIZE",
        "Rate limit for backfilling new replicas, in bytes per second: at least 64KiB, or 0 for no limit [default: 64MiB]",
    ),
    choice(
        Key::BodyMaxSize,
        "body-max-size",
        "SPRAWL_BODY_MAX_SIZE",
        "body_max_size",
        "SIZE",
        "Maximum size of a request body [default: 10MiB]",
    ),
    choice(
        Key::CorsOrigins,
        "cors-origins",
        "SPRAWL_CORS_ORIGINS",
        "cors_origins",
        "ORIGIN,...",
        "Web origins whose pages may use the API from a browser, such as https://app.example; * \
         allows all [default: none]",
    ),
    choice(
        Key::MaxTopics,
        "max-topics",
        "SPRAWL_MAX_TOPICS",
        "max_topics",
        "N",
        "Maximum number of topics in the cluster [default: 1000000]",
    ),
    choice(
        Key::MaxSubscriptions,
        "max-subscriptions",
        "SPRAWL_MAX_SUBSCRIPTIONS",
        "max_subscriptions",
        "N",
        "Maximum number of subscriptions in the cluster [default: 1000000]",
    ),
    choice(
        Key::AutoCreateTopics,
        "auto-create-topics",
        "SPRAWL_AUTO_CREATE_TOPICS",
        "auto_create_topics",
        "true|false",
        "Create a missing topic when a client publishes or subscribes to it [default: true]",
    ),
    choice(
        Key::Shards,
        "shards",
        "SPRAWL_SHARDS",
        "shards",
        "N",
        "Number of shards over which the node's partitions are spread [default: one per CPU]",
    ),
    choice(
        Key::LogLevel,
        "log-level",
        "SPRAWL_LOG_LEVEL",
        "log_level",
        "LEVEL",
        "Log level (off, error, warn, info, debug or trace), or tracing filter directives [default: info]",
    ),
    choice(
        Key::LogFormat,
        "log-format",
        "SPRAWL_LOG_FORMAT",
        "log_format",
        "FORMAT",
        "Format of the log on standard error: text or json [default: text]",
    ),
];
