//! The group coordinator: membership, sessions and partition assignment of consumer groups.
//!
//! The coordinator is a task on each partition of `_sys.groups`. Start with `coordinator`, which
//! loads the groups and dispatches events. It serves three kinds of members:
//!
//! | Members | Who assigns partitions | Modules |
//! |---|---|---|
//! | HTTP | The coordinator | `group`, `assignor`, `sessions`, `transfers` |
//! | Kafka's classic protocol | One of the members | `classic` |
//! | Kafka's consumer protocol (KIP-848) | The coordinator | `consumer` |
//!
//! A data partition records its owner only if that is an HTTP member. Kafka members are fenced here
//! instead, when they commit `offsets`. `mixed` converts a group between the two Kafka protocols.
//! The rules are in `docs/internals/design/groups.md`.

mod assignor;
mod changes;
mod classic;
mod classic_protocol;
mod consumer;
mod consumer_format;
mod consumer_protocol;
mod conversion;
mod coordinator;
mod group;
mod mixed;
mod offsets;
mod protocol;
mod requests;
mod roster;
mod rows;
mod sessions;
mod share_fetch;
mod state;
mod transfers;

pub use crate::cluster::group_names::{escape_name, unescape_name};
pub use assignor::assign;
pub use classic_protocol::{
    ASSIGNMENTS_BYTES_MAX, ClassicAction, ClassicDescription, ClassicError, ClassicJoin,
    ClassicMember, ClassicReply, ClassicState, Committer, JoinKind, JoinedGeneration,
    KAFKA_MEMBERS_MAX, MemberAssignment, MemberProfile, PROFILES_BYTES_MAX, PROTOCOLS_MAX,
};
pub use consumer_format::{encode_assignment, parse_assignment, parse_subscription};
pub use consumer_protocol::{
    Assignor, ConsumerAction, ConsumerDescription, ConsumerError, ConsumerHeartbeat,
    ConsumerMember, ConsumerReply, PartitionSet, TopicRegex,
};
pub use coordinator::Coordinator;
pub use group::{GROUP_PARTITIONS_MAX, MEMBERS_MAX};
pub use offsets::{
    OFFSETS_PER_REQUEST_MAX, OffsetsAction, OffsetsError, OffsetsReply, OffsetsRequest,
    PendingOffset,
};
pub use protocol::{
    GROUPS_PARTITIONS, GROUPS_TOPIC, GroupAction, GroupDescription, GroupReply, GroupRequest,
    MemberDescription,
};
pub use share_fetch::redelivery_limit;
