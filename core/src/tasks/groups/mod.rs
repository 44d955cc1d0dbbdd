//! The group coordinator: membership, sessions and partition assignment of consumer groups.

mod protocol;

pub use protocol::{
    GROUPS_PARTITIONS, GROUPS_TOPIC, GroupAction, GroupDescription, GroupReply, GroupRequest,
    MemberDescription,
};
