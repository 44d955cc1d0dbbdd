//! Aliases that keep the public paths of release 0.1.0 working.
//!
//! The modules here mirror the old tree and hold only the names that have moved or changed. The
//! workspace itself must not use them: `make lint` compiles it once with `--cfg no_compat`.

#![allow(missing_docs, reason = "each alias is documented at its current path")]

pub(crate) mod archive {
    pub use crate::archive::{
        ArchiveClient as Archivist, ArchiveReadError as Unread, ArchivedTopic as Legacy,
        RequestCounts as Requests, VerifiedSegment as Checked,
    };

    pub mod contract {
        pub use crate::testing::object_store::check;
    }

    pub(crate) mod objects {
        pub use crate::archive::objects::{ObjectFuture as Awaited, ObjectStore as Objects};
    }
}

pub mod census {
    pub use crate::partition_stats::PartitionStats as Figures;
}

pub(crate) mod handle {
    pub use crate::call::ExitReason as Ended;
}

pub(crate) mod peer {
    pub use crate::peer::{KnownBoots as Runs, Responder as Answerer, Timeouts as Pace};

    pub mod contract {
        pub use crate::testing::network::{Harness as Bench, check};
    }

    pub(crate) mod frame {
        pub use crate::peer::frame::FrameCompressor as Packer;
    }
}

pub(crate) mod raft {
    pub use crate::raft::PendingEffects as Pending;

    pub(crate) mod recover {
        pub use crate::raft::recover::RecoveryReport as Remains;
    }
}

pub(crate) mod reclaim {
    pub use crate::reclaim::ReclaimProgress as Reclaimed;
}

pub(crate) mod storage {

    pub mod contract {
        pub use crate::testing::storage::{Harness as Bench, check};
    }
}

pub(crate) mod trace {
    pub use crate::trace::NodeObserver as Witness;
}

pub(crate) mod transport {
    pub use crate::transport::LocalTransport as Neighbours;
}

mod methods {
    use sprawl_core::broker::replication::RestorePoint;
    use sprawl_core::cluster::metadata::View;
    use sprawl_core::cluster::remote::{Origin, RemotePartition};
    use sprawl_core::cluster::topic::Topic;
    use sprawl_core::ids::PartitionId;

    use crate::archive::{ArchiveClient, ArchiveReadError, ArchivedTopic};

    #[doc(hidden)]
    impl ArchiveClient {
        #[deprecated = "renamed to `archived_topic`"]
        pub async fn legacy(
            &self,
            view: &View,
            topic: &Topic,
        ) -> Result<ArchivedTopic, ArchiveReadError> {
            self.archived_topic(view, topic).await
        }

        #[deprecated = "renamed to `restore_point`"]
        pub async fn left(
            &self,
            view: &View,
            partition: PartitionId,
        ) -> Result<Option<RestorePoint>, ArchiveReadError> {
            self.restore_point(view, partition).await
        }

        #[deprecated = "renamed to `find_restore_point`"]
        pub async fn inheritance(
            &self,
            home: RemotePartition,
            origin: Option<Origin>,
        ) -> Result<Option<RestorePoint>, ArchiveReadError> {
            self.find_restore_point(home, origin).await
        }
    }
}
