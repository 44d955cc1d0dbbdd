//! The task runtime and the group coordinator, on the shards of several nodes.

mod assignor;
mod cluster;
mod coordinator;
mod runtime;
