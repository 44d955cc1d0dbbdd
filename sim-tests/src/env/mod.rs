//! The simulated environment of a node: clock, disk, memory, network and object store. The volume
//! is a finer model of a disk, on which the production segment store runs.

pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod memory;
pub(crate) mod net;
pub(crate) mod object_store;
pub(crate) mod threads;
pub(crate) mod volume;
