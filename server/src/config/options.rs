//! The description of a node option: its flag, environment variable, file key and help text.

use sprawl_core::insight::thresholds::Threshold;

/// Identifies an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OptionId {
    BindAddr,
    BindPort,
    AdvertiseAddr,
    AdvertisePort,
    HttpAddr,
    HttpPort,
    HealthPort,
    KafkaPort,
    KafkaAdvertiseAddr,
    KafkaDefaultPartitions,
    KafkaListeners,
    KafkaMaxTransactionTimeout,
    KafkaMaxRequestSize,
    MqttPort,
    MqttAddr,
    MqttListeners,
    MqttMaxConnections,
    MqttTopic,
    MqttRules,
    MqttMaxPacketSize,
    MqttMaxKeepAlive,
    MqttMaxSessionExpiry,
    MqttMaxSessions,
    MqttMaxSubscriptions,
    MqttMaxInFlight,
    MqttMaxRetainedSize,
    GrpcPort,
    DataDir,
    NodeId,
    Seeds,
    ClusterKey,
    CompressPeers,
    Bootstrap,
    Zone,
    Capacity,
    Config,
    StorageType,
    ArchiveFolder,
    S3Bucket,
    S3Endpoint,
    S3AccessKey,
    S3SecretKey,
    S3Region,
    S3Prefix,
    S3Addressing,
    DiskToCloudAge,
    SegmentSize,
    SegmentAge,
    DiskMaxSize,
    MemoryMaxSize,
    MemoryToDiskAge,
    ArchiveRate,
    CopyRate,
    ScrubRate,
    DedupMaxSize,
    MemoryLimit,
    AdaptivePlacement,
    BodyMaxSize,
    CorsOrigins,
    AllowedHosts,
    TrustedProxies,
    ProxyProtocol,
    MaxTopics,
    MaxSubscriptions,
    AutoCreateTopics,
    Shards,
    LogLevel,
    LogFormat,
    HistorySize,
    Interfaces,
    CpuAllowance,
    TopicSeries,
    BalanceBy,
    NodePrice,
    AdviceWebhook,
    Threshold(Threshold),
    /// A security option, by its flag.
    Security(&'static str, ValueKind),
}

/// The treatment of a security option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ValueKind {
    /// The value is trimmed.
    Text,
    /// The value is trimmed. Its flag may be repeated, which joins the values by commas.
    List,
    /// The value is used exactly as given, except that a leading `~` is expanded.
    Path,
    /// The value is used exactly as given, and is never shown.
    Secret,
}

impl OptionId {
    /// Returns whether the value must never appear in an error or a log.
    pub(super) fn is_secret(self) -> bool {
        matches!(
            self,
            Self::ClusterKey
                | Self::S3SecretKey
                | Self::AdviceWebhook
                | Self::Security(_, ValueKind::Secret)
        )
    }

    /// Returns whether the value is a secret or a key, or the file of a security feature. An empty
    /// one is the usual result of a failed lookup, and must not turn the feature off.
    pub(super) fn must_not_be_empty(self) -> bool {
        matches!(
            self,
            Self::ClusterKey
                | Self::S3AccessKey
                | Self::S3SecretKey
                | Self::Security(_, ValueKind::Secret | ValueKind::Path)
        )
    }

    /// Returns whether the value is used exactly as given, without trimming white space.
    pub(super) fn is_verbatim(self) -> bool {
        let is_path = matches!(
            self,
            Self::DataDir | Self::ArchiveFolder | Self::Config | Self::Security(_, ValueKind::Path)
        );
        self.is_secret() || is_path || matches!(self, Self::NodeId | Self::Zone | Self::S3AccessKey)
    }
}

/// The names and help text of an option.
#[derive(Debug)]
pub(super) struct OptionSpec {
    pub(super) key: OptionId,
    /// The long flag, without dashes. The Go-style form (`bindAddr`) is also accepted.
    pub(super) flag: &'static str,
    /// An alternative flag name.
    pub(super) alias: Option<&'static str>,
    /// The environment variable.
    pub(super) variable: &'static str,
    /// The name of the value in `--help`.
    pub(super) value: &'static str,
    /// The description in `--help`.
    pub(super) help: &'static str,
    /// Whether the flag is a boolean switch that needs no value.
    pub(super) is_switch: bool,
}

impl OptionSpec {
    /// Returns the key in the configuration file, which is the flag in snake case.
    pub(super) fn key_name(&self) -> String {
        self.flag.replace('-', "_")
    }
}

pub(super) const fn option(
    key: OptionId,
    flag: &'static str,
    variable: &'static str,
    value: &'static str,
    help: &'static str,
) -> OptionSpec {
    OptionSpec { key, flag, alias: None, variable, value, help, is_switch: false }
}
