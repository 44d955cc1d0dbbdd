//! The I/O layer of a node: performs the effects that the core requests, and makes no decisions.
//!
//! [`start`](start::start) opens the disk, recovers the core from it and spawns one driver loop per
//! state machine. The server talks to the loops through [`NodeHandle`](handle::NodeHandle). The
//! drivers are generic over [`Storage`](storage::Storage), [`Clock`](clock::Clock),
//! [`Sockets`](peer::Sockets) and [`Trace`](trace::Trace), so the simulator runs the same
//! loops.

pub mod archive;
pub mod call;
pub mod certificates;
#[cfg(not(madsim))]
pub mod cgroup;
mod change_log;
pub mod clock;
mod cluster_time;
pub mod contacts;
pub mod data_dir;
pub mod dead_letter_link;
mod dedup_budget;
#[cfg(not(madsim))]
pub mod directory;
mod discovery;
mod driver;
pub mod encryption;
mod entry_pins;
pub mod halt;
pub mod handle;
mod inspect;
mod integrity;
mod join;
mod key_compaction;
mod keyring;
pub mod legacy;
mod link_costs;
mod load;
pub mod membership;
pub mod memory;
pub mod monitoring;
pub mod partition_stats;
pub mod peer;
mod queue_counters;
pub mod raft;
pub mod reclaim;
#[cfg(not(madsim))]
pub mod reload;
pub mod scrubber;
pub mod seeds;
mod spawn;
pub mod start;
pub mod storage;
mod sync;
pub mod testing;
pub mod text;
#[cfg(not(madsim))]
pub mod tls;
pub mod trace;
mod transport;
mod writer;

pub use driver::scan::whole_batches;
pub use start::recovery::recover_replica;
pub use writer::FULL_PERCENT;
