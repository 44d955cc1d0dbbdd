//! The administrative APIs: topics, configs, ACLs, and the placement of replicas.

mod acls;
mod batch;
mod configs;
mod failure;
mod log_dirs;
mod placement;
mod topics;

pub(super) use acls::{create_acls, delete_acls, describe_acls};
pub(super) use configs::{alter_configs, describe_configs, incremental_alter_configs};
pub(super) use log_dirs::{alter_replica_log_dirs, describe_log_dirs};
pub(super) use placement::{
    alter_partition_reassignments, elect_leaders, list_partition_reassignments,
};
pub(super) use topics::{create_partitions, create_topics, delete_records, delete_topics};
