//! Models of mirrors, promotions and failbacks.

use super::from_json::models;

models! {
    /// The response of `/mirrors`.
    struct MirrorList {
        mirrors: Vec<Mirror>,
    }

    /// A mirror with its settings and progress.
    struct Mirror {
        name: Option<String>,
        status: Option<String>,
        error: Option<String>,
        stage: Option<String>,
        switchover_error: Option<String>,
        source: Option<Vec<String>>,
        source_cluster: Option<String>,
        topics: Option<Vec<String>>,
        token_secret: Option<String>,
        rate_limit: Option<u64>,
        compression: Option<String>,
        lag_messages: Option<u64>,
        lag_seconds: Option<f64>,
        last_contact: Option<String>,
        created_at: Option<String>,
        owner: Option<String>,
        rate_quotas: Option<Vec<String>>,
        mirrored: Vec<MirroredTopic>,
        promotion: Option<PromotionReport>,
    }

    /// The progress of one topic.
    struct MirroredTopic {
        topic: Option<String>,
        status: Option<String>,
        lag_messages: Option<u64>,
        lag_seconds: Option<f64>,
        error: Option<String>,
    }

    /// The result of a promotion.
    struct PromotionReport {
        forced: bool,
        promoted_at: Option<String>,
        topics: Vec<PromotedTopic>,
    }

    /// A topic that has become writable.
    struct PromotedTopic {
        topic: Option<String>,
        partitions: Vec<PromotedPartition>,
    }

    /// The offsets that a promoted partition may lack.
    struct PromotedPartition {
        partition: Option<u64>,
        missing_from: Option<u64>,
        missing_until: Option<u64>,
    }

    /// The result of a failback. A refusal has only the diverged ranges.
    struct FailbackReport {
        mirror: Mirror,
        diverged: Vec<DivergedRange>,
    }

    /// Offsets that the promoted cluster lacks.
    struct DivergedRange {
        topic: Option<String>,
        partition: Option<u64>,
        from: Option<u64>,
        until: Option<u64>,
        kept_in: Option<String>,
    }
}
