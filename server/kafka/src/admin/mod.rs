//! The administrative APIs: topics, configs, ACLs, users, quotas, transactions and placement.

mod acls;
mod batch;
mod configs;
mod delegation_tokens;
mod failure;
mod log_dirs;
mod partitions;
mod placement;
mod quorum;
mod quotas;
mod topics;
mod transactions;
mod users;

pub(super) use acls::{create_acls, delete_acls, describe_acls};
pub(super) use configs::{
    alter_configs, describe_configs, incremental_alter_configs, list_config_resources,
};
pub(super) use delegation_tokens::{create_token, describe_token, expire_token, renew_token};
pub(super) use log_dirs::{alter_replica_log_dirs, describe_log_dirs};
pub(super) use partitions::describe_topic_partitions;
pub(super) use placement::{
    alter_partition_reassignments, elect_leaders, list_partition_reassignments,
};
pub(super) use quorum::describe_quorum;
pub(super) use quotas::{alter_client_quotas, describe_client_quotas};
pub(super) use topics::{create_partitions, create_topics, delete_records, delete_topics};
pub(super) use transactions::{
    describe_producers, describe_transactions, list_transactions, write_txn_markers,
};
pub(super) use users::{alter_user_scram_credentials, describe_user_scram_credentials};
