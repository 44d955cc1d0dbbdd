//! Starts node processes and reserves their ports, for tests and benchmarks.

mod node;
mod ports;
mod process;

pub use node::NodeProcess;
pub use ports::{PortLock, reserve_port};
pub use process::{Process, Signal, signal};
