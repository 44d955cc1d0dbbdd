//! Starts a node with the production disk, clock and network.

use std::pin::Pin;

use super::{Options, StartError, start};
use crate::clock::SystemClock;
use crate::data_dir::DataDir;
use crate::encryption::EncryptedDisk;
use crate::handle::NodeHandle;
use crate::peer::tcp::TcpSockets;
use crate::trace::Untraced;

/// Calls [`start`] with the production disk, clock and network.
///
/// This function is not generic and boxes its future, so that the node is compiled once here
/// instead of in every program that uses it.
pub fn start_here(
    disk: EncryptedDisk<DataDir>,
    sockets: TcpSockets,
    options: Options,
) -> Pin<Box<dyn Future<Output = Result<NodeHandle, StartError>> + Send>> {
    Box::pin(start(disk, SystemClock::start(), Untraced, sockets, options))
}
