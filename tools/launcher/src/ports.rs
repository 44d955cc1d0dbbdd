//! Reserves loopback ports for servers whose address must be known before they start, or must stay
//! the same when they restart.
//!
//! A server cannot bind a port that its launcher holds. So a process claims a block of ports by
//! holding only the first one, and hands out the others. The block lies below the default ephemeral
//! ranges of Linux and macOS, so the kernel gives none of it to another socket either.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

const FIRST_PORT: u16 = 10_000;
const BLOCKS: u16 = 1_000;
const BLOCK_PORTS: u16 = 20;

/// Returns a port that is free for TCP and UDP. Until this process exits, no other call returns it,
/// in any process of any user.
///
/// # Errors
///
/// Fails if all blocks are claimed, or no socket can be opened.
pub fn reserve_port() -> io::Result<u16> {
    static RESERVED: Mutex<Reservations> = Mutex::new(Reservations::new());
    // A random start makes it unlikely to get the ports of a process that has just exited, whose
    // servers may still be running.
    let start = RandomState::new().hash_one(()) % u64::from(BLOCKS);
    RESERVED.lock().unwrap_or_else(PoisonError::into_inner).reserve(start as u16)
}

/// A lock among all users of a machine, held by binding a UDP port. Unlike a lock file, it needs no
/// shared folder and leaves nothing behind.
#[derive(Debug)]
#[non_exhaustive]
pub struct PortLock {
    _socket: UdpSocket,
}

impl PortLock {
    /// Takes the lock, or returns `None` if it is held.
    ///
    /// # Errors
    ///
    /// Fails if no socket can be opened.
    pub fn try_acquire(port: u16) -> io::Result<Option<Self>> {
        match UdpSocket::bind((Ipv4Addr::LOCALHOST, port)) {
            Ok(socket) => Ok(Some(Self { _socket: socket })),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// The blocks of one process.
struct Reservations {
    locks: Vec<PortLock>,
    unused: Range<u16>,
}

impl Reservations {
    const fn new() -> Self {
        Self { locks: Vec::new(), unused: 0..0 }
    }

    /// Returns an unused port. If there is none, claims the first free block from `start` on.
    fn reserve(&mut self, start: u16) -> io::Result<u16> {
        let mut blocks = (start..BLOCKS).chain(0..start);
        loop {
            if let Some(port) = self.unused.find(|port| is_free(*port)) {
                return Ok(port);
            }
            let block = blocks.next().ok_or_else(|| io::Error::other("all ports are reserved"))?;
            let first = FIRST_PORT + block * BLOCK_PORTS;
            if let Some(lock) = PortLock::try_acquire(first)? {
                self.locks.push(lock);
                self.unused = first + 1..first + BLOCK_PORTS;
            }
        }
    }
}

/// Whether no unrelated server uses the port.
fn is_free(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn owners_that_start_at_the_same_block_share_no_port() {
        let mut owners = [Reservations::new(), Reservations::new()];
        let reserve = |turn: usize| owners[turn % 2].reserve(BLOCKS - 1).expect("a port");
        assert_eq!((0..100).map(reserve).collect::<BTreeSet<_>>().len(), 100);
    }

    #[test]
    fn port_of_another_server_is_skipped() {
        let taken = reserve_port().expect("a port");
        let _server = TcpListener::bind((Ipv4Addr::LOCALHOST, taken)).expect("the port is free");
        let mut owner = Reservations { unused: taken..taken + 1, ..Reservations::new() };
        assert_ne!(owner.reserve(0).expect("a port"), taken);
    }
}
