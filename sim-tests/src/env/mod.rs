//! The simulated environment of a node: clock, disk, network and object store.

pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod net;
pub(crate) mod object_store;
