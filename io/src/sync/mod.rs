//! Synchronization primitives with a deterministic wake order.
//!
//! The wake order of their Tokio counterparts varies between runs, which breaks replay from a seed.

pub(crate) mod deadline;
pub(crate) mod notify;
pub(crate) mod watch;
