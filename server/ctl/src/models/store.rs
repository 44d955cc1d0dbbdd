//! Models of a node's storage, its damage and its encryption.

use super::from_json::models;

models! {
    /// The response of `/store`.
    struct Store {
        node_id: Option<String>,
        memory: Tier,
        disk: Tier,
        cloud: Tier,
        compaction: Compaction,
        segment_files: SegmentFiles,
    }

    /// The use of one storage tier.
    struct Tier {
        enabled: bool,
        message_count: Option<u64>,
        used_bytes: Option<u64>,
        topics: Option<u64>,
        oldest_message: Option<String>,
        newest_message: Option<String>,
    }

    /// The progress of a node's compactions.
    struct Compaction {
        done: u64,
        parts: u64,
        completed: u64,
    }

    /// The statistics of the segment files.
    struct SegmentFiles {
        count: Option<u64>,
        bytes: Option<u64>,
        live_bytes: Option<u64>,
        written_bytes: Option<u64>,
        cleaned_bytes: Option<u64>,
    }

    /// A requested compaction or scrub. It has ended once `completed` reaches `request`.
    struct StartedPass {
        node_id: Option<String>,
        request: Option<u64>,
    }

    /// The response of `/store/damage`.
    struct Damage {
        node_id: Option<String>,
        replicas: Vec<DamagedReplica>,
        repaired_entries: Option<u64>,
        scrubber: Scrubber,
    }

    /// A replica that needs repair.
    struct DamagedReplica {
        topic: Option<String>,
        partition: Option<u64>,
        reason: Option<String>,
        entries: Option<u64>,
        unavailable: Option<u64>,
        offline: bool,
        lost: Vec<Loss>,
    }

    /// A range of lost entries.
    struct Loss {
        entries: Option<String>,
        description: Option<String>,
    }

    /// The progress of the scrubber.
    struct Scrubber {
        passes: Option<u64>,
        requested: Option<u64>,
        completed: Option<u64>,
    }

    /// The response of `/store/encryption`.
    struct Encryption {
        node_id: Option<String>,
        enabled: bool,
        root_key_ids: Vec<String>,
        data_key_id: Option<String>,
        data_key_created_at: Option<String>,
        data_keys: Option<u64>,
        problem: Option<String>,
        archive: Option<ArchiveEncryption>,
    }

    /// The keys of the archive.
    struct ArchiveEncryption {
        data_key_id: Option<String>,
        root_key_ids: Vec<String>,
        current: bool,
        problem: Option<String>,
    }
}
