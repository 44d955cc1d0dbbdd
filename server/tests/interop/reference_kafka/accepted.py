"""The accepted differences. docs/reference/kafka-differences.md gives the reason for each id."""

# Id, scenario and operation, Kafka's result, Sprawl's result.
ACCEPTED = [
    ("marker-offsets", "transactions offset after a marker", "2", "1"),
    ("leader-epochs", "records leader epoch", "Optional[0]", "Optional.empty"),
    ("leader-epochs", "records listed leader epoch", "Optional[0]", "Optional.empty"),
    ("producer-timestamp", "transactions last timestamp", "true", "false"),
    ("config-documentation", "configs documented", "true", "false"),
    ("defaults", "configs default max.message.bytes", "1048588", "10485760"),
    (
        "defaults",
        "configs default message.timestamp.after.max.ms",
        "3600000",
        str(2**63 - 1),
    ),
    ("defaults", "configs default min.insync.replicas", "1", "2"),
    (
        "replication-factor",
        "topics validate 'new' partitions=1 factor=4",
        "InvalidReplicationFactorException",
        "ok",
    ),
    (
        "min-insync-replicas",
        "configs validate SET min.insync.replicas=4",
        "ok",
        "InvalidConfigurationException",
    ),
    (
        "delete-compacted",
        "configs delete compacted records",
        "PolicyViolationException",
        "ok",
    ),
    (
        "topic-names",
        "topics validate '_audit' partitions=1 factor=1",
        "ok",
        "InvalidTopicException",
    ),
    (
        "partition-limit",
        "topics validate 'new' partitions=1025 factor=1",
        "ok",
        "InvalidPartitionsException",
    ),
    ("removed-configs", "configs default message.downconversion.enable", None, "true"),
    ("removed-configs", "configs type message.downconversion.enable", None, "BOOLEAN"),
    ("removed-configs", "configs default message.format.version", None, "2.5-IV0"),
    ("removed-configs", "configs type message.format.version", None, "STRING"),
    (
        "removed-configs",
        "configs default message.timestamp.difference.max.ms",
        None,
        str(2**63 - 1),
    ),
    ("removed-configs", "configs type message.timestamp.difference.max.ms", None, "LONG"),
    (
        "pending-upload",
        "records empty EarliestPendingUploadSpec",
        "-1 at -1",
        "UnsupportedVersionException",
    ),
    (
        "pending-upload",
        "records full EarliestPendingUploadSpec",
        "-1 at -1",
        "UnsupportedVersionException",
    ),
    (
        "client-metrics",
        "client-metrics --alter --name all --interval 60000",
        "exit status 0 | Altered client metrics config for all.",
        "exit status 1",
    ),
    (
        "broker-configs",
        "configs validate broker config",
        "ok",
        "InvalidRequestException",
    ),
]
