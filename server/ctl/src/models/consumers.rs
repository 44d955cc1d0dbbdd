//! Models of subscriptions, consumer groups and their offsets.

use std::collections::BTreeMap;

use serde_json::Value;

use super::from_json::models;

models! {
    /// The response of `/subscriptions`.
    struct SubscriptionList {
        subscriptions: Vec<Subscription>,
    }

    /// A durable subscription.
    struct Subscription {
        id: Option<String>,
        topics: Option<Vec<String>>,
        from: Option<String>,
        ack_wait: Option<f64>,
        pending: Option<u64>,
        in_flight: Option<u64>,
        filter: Value,
    }

    /// The result of subscribing, or of joining a group.
    struct Subscribed {
        id: Option<String>,
        ignored: Vec<String>,
    }

    /// The result of an acknowledgement.
    struct Settled {
        expired: Vec<String>,
    }

    /// The response of `/consumer-groups`.
    struct GroupList {
        groups: Option<Vec<Group>>,
    }

    /// A consumer group.
    struct Group {
        id: Option<String>,
        topics: Vec<String>,
        state: Option<String>,
        members: Option<Vec<String>>,
        generation: Option<u64>,
        lag: Option<u64>,
        protocol: Option<String>,
        metadata: BTreeMap<String, Value>,
        filter: Value,
        assignments: Vec<GroupMember>,
    }

    /// A member of a group, with its partitions.
    struct GroupMember {
        member_id: Option<String>,
        instance_id: Option<String>,
        idle: Option<f64>,
        host: Option<String>,
        partitions: Vec<AssignedPartition>,
    }

    /// A partition that a member reads.
    struct AssignedPartition {
        topic: Option<String>,
        partition: Option<u64>,
    }

    /// A list of `offsets`, or the `partitions` and totals of one group in one topic.
    struct Offsets {
        topic: Option<String>,
        group_id: Option<String>,
        offsets: Option<Vec<PartitionOffset>>,
        partitions: Option<Vec<PartitionOffset>>,
        /// `None` in a list, which has no totals; `Some(None)` if the total is unknown.
        lag: Option<Option<u64>>,
        lag_seconds: Option<f64>,
        truncated: bool,
    }

    /// The position of a group in one partition.
    struct PartitionOffset {
        topic: Option<String>,
        group_id: Option<String>,
        partition: Option<u64>,
        offset: Option<u64>,
        end_offset: Option<u64>,
        lag: Option<u64>,
        lag_seconds: Option<f64>,
        in_flight: Option<u64>,
        member_id: Option<String>,
        error: Option<String>,
    }
}
