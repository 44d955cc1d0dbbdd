//! The requests for group membership, and for describing, listing and deleting groups.

mod admin;
mod consumers;
mod error;
mod membership;

pub(super) use admin::{delete_groups, describe_groups, list_groups};
pub(super) use consumers::{
    consumer_group_describe, consumer_group_heartbeat, consumer_state, describe_if,
};
pub(super) use error::{classic_error, group_error, member_error};
pub(super) use membership::{heartbeat, join_group, leave_group, sync_group};
