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
        "The address for other nodes; the HTTP API listens there too, unless told otherwise \
         [default: 127.0.0.1]",
    ),
    choice(
        Key::BindPort,
        "bind-port",
        "SPRAWL_BIND_PORT",
        "bind_port",
        "PORT",
        "The port for other nodes, TCP and UDP; it names the default data directory; 0 takes a \
         free one [default: 7946]",
    ),
    choice(
        Key::AdvertiseAddr,
        "advertise-addr",
        "SPRAWL_ADVERTISE_ADDR",
        "advertise_addr",
        "HOST",
        "The address that the node tells others [default: the bind address]",
    ),
    choice(
        Key::AdvertisePort,
        "advertise-port",
        "SPRAWL_ADVERTISE_PORT",
        "advertise_port",
        "PORT",
        "The port that the node tells others [default: the bind port]",
    ),
    choice(
        Key::HttpAddr,
        "http-addr",
        "SPRAWL_HTTP_ADDR",
        "http_addr",
        "IP",
        "Where the HTTP API listens [default: the bind address]",
    ),
    choice(
        Key::HttpPort,
        "http-port",
        "SPRAWL_HTTP_PORT",
        "http_port",
        "PORT",
        "The port of the HTTP API; 0 takes a free one [default: 9070]",
    ),
    choice(
        Key::HealthPort,
        "health-port",
        "SPRAWL_HEALTH_PORT",
        "health_port",
        "PORT",
        "A port for the health pages alone, beside the API; 0 takes a free one [default: none]",
    ),
    Choice {
        alias: Some("disk-storage-path"),
        ..choice(
            Key::DataDir,
            "data-dir",
            "SPRAWL_DATA_DIR",
            "data_dir",
            "FOLDER",
            "Where the node keeps everything [default: ./data/node-<bind port>]",
        )
    },
    choice(
        Key::NodeId,
        "node-id",
        "SPRAWL_NODE_ID",
        "node_id",
        "NAME",
        "The node's name; a data directory of another name is refused [default: the advertised \
         address at the first start]",
    ),
    choice(
        Key::Seeds,
        "seeds",
        "SPRAWL_CLUSTER_SEEDS",
        "seeds",
        "HOST:PORT,...",
        "Nodes of the cluster, this one among them or not: a node without a cluster joins theirs, \
         or founds one with them; all nodes name the same ones [default: none, which founds]",
    ),
    Choice {
        bare: true,
        ..choice(
            Key::Found,
            "found",
            "SPRAWL_FOUND",
            "found",
            "",
            "Found a cluster though seeds are silent; only for the one node that is to begin",
        )
    },
    choice(
        Key::Secret,
        "cluster-key",
        "SPRAWL_CLUSTER_KEY",
        "cluster_key",
        "SECRET",
        "The secret that the nodes of a cluster share; the variable keeps it out of the list of \
         processes [default: none]",
    ),
    Choice {
        bare: true,
        ..choice(
            Key::CompressPeers,
            "compress-peers",
            "SPRAWL_COMPRESS_PEERS",
            "compress_peers",
            "",
            "Compress what the node sends to others: for links that are narrow, or cost by the \
             byte",
        )
    },
    choice(
        Key::Zone,
        "zone",
        "SPRAWL_ZONE",
        "zone",
        "NAME",
        "What the node shares a fate with: a rack, a room; voters and copies are spread over \
         zones [default: none]",
    ),
    choice(
        Key::Capacity,
        "capacity",
        "SPRAWL_CAPACITY",
        "capacity",
        "NUMBER",
        "How much the node is to hold beside others: one of 200 holds twice what one of 100 holds \
         [default: 100]",
    ),
    choice(
        Key::Config,
        "config",
        "SPRAWL_CONFIG",
        "config",
        "FILE",
        "A TOML file with these options, in snake case",
    ),
    choice(
        Key::StorageType,
        "storage-type",
        "SPRAWL_STORAGE_TYPE",
        "storage_type",
        "TYPE",
        "Where messages are kept: on this disk alone, or old ones in an object store too, which \
         all nodes of the cluster share: s3 or folder; memory: gone when the node ends [default: \
         disk]",
    ),
    choice(
        Key::S3Bucket,
        "s3-bucket",
        "SPRAWL_STORAGE_S3_BUCKET",
        "s3_bucket",
        "NAME",
        "The bucket of the storage type s3; it must exist",
    ),
    choice(
        Key::S3Endpoint,
        "s3-endpoint",
        "MINIO_ENDPOINT",
        "s3_endpoint",
        "URL",
        "Where its service is reached, such as http://127.0.0.1:9000 [default: Amazon's]",
    ),
    choice(
        Key::S3User,
        "s3-access-key",
        "MINIO_ACCESS_KEY",
        "s3_access_key",
        "KEY",
        "Who the node is there [default: what Amazon's tools find: AWS_ACCESS_KEY_ID, a profile, \
         the role of the machine]",
    ),
    choice(
        Key::S3Secret,
        "s3-secret-key",
        "MINIO_SECRET_KEY",
        "s3_secret_key",
        "SECRET",
        "What proves it; the variable keeps it out of the list of processes",
    ),
    choice(
        Key::S3Region,
        "s3-region",
        "MINIO_REGION",
        "s3_region",
        "NAME",
        "The region of the bucket [default: AWS_REGION, AWS_DEFAULT_REGION, or us-east-1]",
    ),
    choice(
        Key::ArchiveFolder,
        "archive-folder",
        "SPRAWL_STORAGE_ARCHIVE_FOLDER",
        "archive_folder",
        "FOLDER",
        "The folder of the storage type folder, on a disk that all nodes share",
    ),
    choice(
        Key::DiskToCloudAge,
        "disk-to-cloud-age",
        "SPRAWL_STORAGE_DISK_TO_CLOUD_AGE",
        "disk_to_cloud_age",
        "SPAN",
        "How old messages leave the disks that the object store has; a full disk keeps none of \
         them [default: 24h]",
    ),
    choice(
        Key::SegmentSize,
        "segment-size",
        "SPRAWL_STORAGE_SEGMENT_SIZE",
        "segment_size",
        "SIZE",
        "How many bytes of a partition's messages make an object [default: 32MiB]",
    ),
    choice(
        Key::SegmentAge,
        "segment-age",
        "SPRAWL_STORAGE_SEGMENT_AGE",
        "segment_age",
        "SPAN",
        "After what time fewer do [default: 10m]",
    ),
    choice(
        Key::DiskMaxSize,
        "disk-max-size",
        "SPRAWL_STORAGE_DISK_MAX_SIZE",
        "disk_max_size",
        "SIZE",
        "The bound of the database, such as 20GiB; near it publishes are refused \
         [default: the whole disk]",
    ),
    choice(
        Key::MemoryMaxSize,
        "memory-max-size",
        "SPRAWL_STORAGE_MEMORY_MAX_SIZE",
        "memory_max_size",
        "SIZE",
        "Memory for the newest messages, from which readers are served [default: 64MiB]",
    ),
    choice(
        Key::MemoryToDiskAge,
        "memory-to-disk-age",
        "SPRAWL_STORAGE_MEMORY_TO_DISK_AGE",
        "memory_to_disk_age",
        "SPAN",
        "How old messages leave memory, which the disk has too [default: when room is needed]",
    ),
    choice(
        Key::ArchiveRate,
        "archive-rate",
        "SPRAWL_STORAGE_ARCHIVE_RATE",
        "archive_rate",
        "SIZE",
        "Bytes a second that go to the object store at most, at least 64KiB, or 0 for no bound \
         [default: 0]",
    ),
    choice(
        Key::CopyRate,
        "copy-rate",
        "SPRAWL_STORAGE_COPY_RATE",
        "copy_rate",
        "SIZE",
        "Bytes a second of old messages that new copies take; 0 for as many as come \
         [default: 64MiB]",
    ),
    choice(
        Key::BodyMaxSize,
        "body-max-size",
        "SPRAWL_BODY_MAX_SIZE",
        "body_max_size",
        "SIZE",
        "The largest body of a request [default: 10MiB]",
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
        "Refuse to create topics once the cluster has this many [default: 1000000]",
    ),
    choice(
        Key::MaxSubscriptions,
        "max-subscriptions",
        "SPRAWL_MAX_SUBSCRIPTIONS",
        "max_subscriptions",
        "N",
        "Refuse to create subscriptions once the cluster has this many [default: 1000000]",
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
        "How many shards divide the partitions [default: one for each processor]",
    ),
    choice(
        Key::LogLevel,
        "log-level",
        "SPRAWL_LOG_LEVEL",
        "log_level",
        "LEVEL",
        "off, error, warn, info, debug, trace, or directives of tracing [default: info]",
    ),
    choice(
        Key::LogFormat,
        "log-format",
        "SPRAWL_LOG_FORMAT",
        "log_format",
        "FORMAT",
        "text or json, on standard error [default: text]",
    ),
];
