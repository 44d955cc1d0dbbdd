//! The layouts of older releases, and their conversion to the current types.

pub(crate) mod acl_roles;
mod append_options;
mod change;
mod connector_failure;
mod control_message;
mod job_reply;
mod peer_request;
mod plan;
mod session_request;
mod setting;
pub(crate) mod snapshot_digest;
