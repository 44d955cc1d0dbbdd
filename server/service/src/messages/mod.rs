//! Publishing, reading and settling messages, and the subscriptions that deliver them.

pub mod admission;
pub mod append;
pub mod consumer;
pub mod delivery_settings;
pub mod fetch;
mod local_use;
pub mod origin;
mod prefetch;
pub mod publish;
pub mod redrive;
mod redrive_chosen;
mod redrive_claims;
mod redrive_marks;
mod redrive_search;
pub mod settle;
pub mod start_position;
pub mod subscriptions;
pub(crate) mod tombstones;
