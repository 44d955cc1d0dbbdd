//! The subscriptions and assignments of Kafka's consumer protocol, in version 0, and the requests
//! that carry them.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    GroupId, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, SyncGroupRequest,
};
use kafka_protocol::protocol::StrBytes;

use super::connection::text;
use crate::invariants::kafka::TopicPartition;

/// A consumer group: its name, the partitions that it consumes in order, and its timeouts.
pub(super) struct Group {
    pub(super) name: &'static str,
    pub(super) partitions: &'static [TopicPartition],
    pub(super) session_timeout_ms: i32,
    pub(super) rebalance_timeout_ms: i32,
}

/// The identity of a member. The default is that of a client outside the group.
#[derive(Clone, Debug)]
pub(super) struct Membership {
    pub(super) member: StrBytes,
    pub(super) instance: Option<StrBytes>,
    pub(super) generation: i32,
}

impl Default for Membership {
    fn default() -> Self {
        Self { member: text(""), instance: None, generation: -1 }
    }
}

impl Group {
    pub(super) fn id(&self) -> GroupId {
        GroupId(text(self.name))
    }

    pub(super) fn join_request(&self, from: &Membership) -> JoinGroupRequest {
        let mut subscription = self.encode_topics(|_, _| {});
        subscription.put_i32(-1);
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text("range"))
            .with_metadata(subscription.freeze());
        JoinGroupRequest::default()
            .with_group_id(self.id())
            .with_session_timeout_ms(self.session_timeout_ms)
            .with_rebalance_timeout_ms(self.rebalance_timeout_ms)
            .with_member_id(from.member.clone())
            .with_group_instance_id(from.instance.clone())
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol])
    }

    /// Returns a member's SyncGroup request. The leader deals the partitions out in turn, and its
    /// assignments have `id` as their user data.
    pub(super) fn sync_request(
        &self,
        from: &Membership,
        joined: &JoinGroupResponse,
        id: u64,
    ) -> SyncGroupRequest {
        let assignments = joined.members.iter().enumerate().map(|(index, member)| {
            let own = self.partitions.iter().skip(index).step_by(joined.members.len());
            let mut assignment = self.encode_topics(|topic, encoded| {
                let of_topic = own.clone().filter(|one| one.0 == topic);
                encoded.put_i32(of_topic.clone().count() as i32);
                of_topic.for_each(|one| encoded.put_i32(one.1));
            });
            assignment.put_i32(8);
            assignment.put_u64(id);
            SyncGroupRequestAssignment::default()
                .with_member_id(member.member_id.clone())
                .with_assignment(assignment.freeze())
        });
        SyncGroupRequest::default()
            .with_group_id(self.id())
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id.clone())
            .with_group_instance_id(from.instance.clone())
            .with_assignments(assignments.collect())
    }

    pub(super) fn heartbeat_request(&self, from: &Membership) -> HeartbeatRequest {
        HeartbeatRequest::default()
            .with_group_id(self.id())
            .with_generation_id(from.generation)
            .with_member_id(from.member.clone())
            .with_group_instance_id(from.instance.clone())
    }

    /// Returns the partitions and the id of an assignment, or `None` if it is empty.
    pub(super) fn decode_assignment(&self, mut data: Bytes) -> Option<(Vec<TopicPartition>, u64)> {
        let id = u64::from_be_bytes(*data.last_chunk::<8>()?);
        let mut partitions = Vec::new();
        data.advance(size_of::<i16>() + size_of::<i32>());
        for topic in self.topics() {
            data.advance(size_of::<i16>() + topic.len());
            partitions.extend((0..data.get_i32()).map(|_| (topic, data.get_i32())));
        }
        Some((partitions, id))
    }

    fn topics(&self) -> impl Iterator<Item = &'static str> {
        self.partitions.chunk_by(|one, next| one.0 == next.0).map(|of_topic| of_topic[0].0)
    }

    /// Encodes the version and the list of topics. `after` adds the fields that follow a name.
    fn encode_topics(&self, after: impl Fn(&str, &mut BytesMut)) -> BytesMut {
        let mut encoded = BytesMut::new();
        encoded.put_i16(0);
        encoded.put_i32(self.topics().count() as i32);
        for topic in self.topics() {
            encoded.put_i16(topic.len() as i16);
            encoded.put_slice(topic.as_bytes());
            after(topic, &mut encoded);
        }
        encoded
    }
}
