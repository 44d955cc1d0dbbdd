//! Aliases that keep the public paths of release 0.1.0 working.
//!
//! The modules here mirror the old tree and hold only the names that have moved or changed. The
//! workspace itself must not use them: `make lint` compiles it once with `--cfg no_compat`.

#![allow(missing_docs, reason = "each alias is documented at its current path")]

pub(crate) mod zoo;

pub(crate) mod broker {

    pub(crate) mod admission {
        pub use crate::broker::admission::{AdmissionWindow as Window, FairQueue as Turns};
    }

    pub(crate) mod delivery {
        pub use crate::broker::request::{BadToken, ClientToken, Delivered, TokenScope};
    }

    pub mod replica {
        pub use crate::broker::log::{
            Attempt, BLOCKS_MAX, BadEntry, Body, CARRIED_BYTES_MAX, CURSOR_RUNS_MAX,
            CarriedMessage, Checkpoint, Compaction, CompactionOptions as CompactionTerms,
            ControlRecord as Note, DELAYED_MAX, DUE_KEPT, Draft, EPOCHS_MAX, Envelope,
            HEADER_BYTES, Header, LeaseChange, LeaseState, LocalLogStart as Seam, Manifest,
            PAYLOAD_BYTES_MAX, PRODUCERS_MAX, PublishOptions as Terms,
            PublishRequest as Submission, RANKED_MAX, RECORD_BYTES_MAX, Record, Recovery, Replica,
            SEGMENTS_MAX, Segment, Timing, WINDOW_IDS_MAX, WINDOW_MILLIS_MAX, peek_offset,
        };
        pub use crate::broker::replication::message::APPEND_BYTES_MAX;
        pub use crate::broker::replication::{
            Action as Duty, IN_FLIGHT_BYTES_MAX, IN_FLIGHT_MAX, PROPOSE_AGAIN, Replication,
            ReplicationContext as Scene, RestorePoint as Inheritance, SLOW_AFTER,
            SNAPSHOT_BYTES_MAX as IMAGE_BYTES_MAX, Thresholds, TransferSlots as Images,
        };

        pub mod frame {
            pub use crate::broker::replication::frame::{
                FRAME_BYTES, FRAME_BYTES_MAX, bytes_about, decode, encode,
            };
        }

        pub mod message {
            pub use crate::broker::replication::message::{
                EntryId as Place, MatchOutcome as Matched, ReplicaMessage, SnapshotMeta as Image,
            };
        }
    }

    pub(crate) mod routing {
        pub use crate::broker::request::{slot, target, target_of};
        pub use crate::broker::routing::{
            AWAITING_TOPIC_BYTES_MAX as WANTED_BYTES_MAX, AWAITING_TOPIC_MAX as WANTED_MAX,
            RETRY_BACKOFF_MAX as PAUSE_MAX, RETRY_BACKOFF_MIN as PAUSE_MIN,
            SETTLEMENTS_MAX as VERDICTS_MAX,
        };
        pub use crate::broker::rpc::{
            CallFailed, HOPS_MAX, Hops, PeerRequest as Ask, PeerResponse as Answer,
            ROUTE_HINTS_MAX as ROUTES_TOLD_MAX, RouteHint as Told,
        };

        pub(crate) mod wire {
            pub use crate::broker::routing::wire::{
                decode_request as decode_ask, decode_response as decode_answer,
                encode_request as encode_ask, encode_response as encode_answer,
            };
        }
    }
}

pub(crate) mod cluster {

    pub(crate) mod control {
        pub use crate::cluster::control::{
            ControlInit as ControlSeed, DEFERRED_REQUESTS_MAX as EARLY_MAX,
            HANDOVER_TIMEOUT as FAREWELL_WAIT,
        };
    }

    pub(crate) mod controller {
        pub use crate::cluster::controller::{
            FailoverAction as Remedy, LOG_ENDS_PARTITIONS_MAX as ASKED_MAX,
            REPLICA_REPORTS_MAX as COMPLAINTS_MAX, SLOW_NODE_COOLDOWN as SLOW_REST,
        };
    }

    pub(crate) mod dht {
        pub use crate::cluster::topic::key;
    }

    pub mod founding {
        pub use crate::cluster::bootstrap::{
            Bootstrap as Founding, BootstrapDecision as Verdict, SEEDS_MAX,
            SeedRequest as SeedQuestion, SeedResponse as SeedAnswer, WaitReason as Waiting,
        };
    }

    pub(crate) mod gossip {
        pub use crate::cluster::gossip::{
            DropReason as Drop, GossipInit as GossipSeed, TOMBSTONES_MAX as GRAVES_MAX,
        };
    }

    pub(crate) mod message {
        pub use crate::cluster::message::{
            HeartbeatResponse as HeartbeatAnswer, JoinError as JoinRefused,
            JoinResponse as JoinAnswer, LogEndsQuery as AskLogEnds, RegistrationStatus as Known,
            ReplicaReport as Complaint, START_QUERY_PARTITIONS_MAX as BEGUN_MAX,
            SubscriptionPartitions as Begun,
        };
    }

    pub(crate) mod metadata {
        pub use crate::cluster::metadata::{
            ISR_CHANGES_MAX as ADJUSTMENTS_MAX, IsrAddition as Addition, IsrChange as Adjustment,
            IsrMember as Member, IsrState as Standing, PARTITION_CHANGES_MAX as RULINGS_MAX,
            PartitionChange as Ruling, RegistrationError as Unfit, Requester as Asker,
            RestoredSubscription as Subscriber,
        };
        pub use crate::error::SettingsError;
        pub use crate::limits::{CHANGE_SETTINGS_BYTES_MAX, SETTING_BYTES_MAX, SETTINGS_BYTES_MAX};
    }

    pub mod origin {
        pub use crate::cluster::remote::{Origin, RemotePartition as Home, StoreMark};
    }

    pub(crate) mod placement {
        pub use crate::cluster::metadata::{is_even, leads, preferred};
        pub use crate::cluster::placement::WeightedLoad as Fill;
        pub use crate::testing::placement_checker::PlacementChecker as PlacementWatch;
    }

    pub mod raft {
        pub use crate::testing::raft_model::{
            Entry, LogId, RaftCounts, RaftEvent, RaftModel, Recovered, Voters,
        };
    }

    pub(crate) mod subscription {
        pub use crate::cluster::subscription::{Condition as Test, DeliveryPatch as DeliveryAsked};
    }

    pub(crate) mod topic {
        pub use crate::cluster::topic::KeyRange as Range;
    }

    pub mod verdicts {
        pub use crate::cluster::liveness::{Liveness as Verdict, LivenessMap as Verdicts};
    }
}

pub mod machine {
    pub use crate::broker::event::{
        ArchiveDone, ArchiveWork, Message, RemoteRead as Recalled, ShardEffect, ShardInput,
    };
    pub use crate::broker::log::WriteBatch as Store;
    pub use crate::broker::request::{FetchFrom, Request, Response, Settlement as Verdict};
    pub use crate::broker::status::{
        AdmissionStatus, ArchiveStatus, Backlog, Counters, FollowerStatus, LoadLevel,
        PartitionStatus, ShardStatus, TierUsage as Held,
    };
    pub use crate::cluster::event::{
        ControlEffect, ControlInput, ControlRequest, ControlResponse, ControlStatus, Halt, Report,
        SessionStatus,
    };
    pub use crate::cluster::gossip::{GossipEffect, GossipInput};
    pub use crate::digest::Digest;
    pub use crate::error::{ReadFailure as Unreadable, Refused};
    pub use crate::state_machine::{DiskSpace, InvariantViolation as Broken, Machine};
    pub use crate::time::{Now, Time, WallTime};
}

pub mod node {
    pub use crate::broker::request::entry_shard;
    pub use crate::ids::{SHARDS_MAX, shard_of};
}

pub(crate) mod wire {
    pub use crate::wire::encode_into as encode_behind;
}

impl crate::broker::admission::AdmissionWindow {
    #[deprecated = "renamed to `mark_saturated`"]
    #[doc(hidden)]
    pub fn is_short(&mut self) {
        self.mark_saturated();
    }
}
