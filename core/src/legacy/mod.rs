//! The layouts of older releases, and their conversion to the current types.

mod change;
mod control_message;
mod plan;
pub(crate) mod snapshot_digest;
mod peer_request;
mod plan;
mod session_request;
mod staleness;
