//! The APIs of share groups (KIP-932).

mod fetch;
mod members;
mod offsets;
mod session;

pub(crate) use fetch::{share_acknowledge, share_fetch};
pub(crate) use members::{share_group_describe, share_group_heartbeat};
pub(crate) use offsets::{
    alter_share_group_offsets, delete_share_group_offsets, describe_share_group_offsets,
};
pub(crate) use session::ShareSession;
