//! Per-client quotas on the bytes of buffered requests. A client is identified by its address.
//!
//! A client's total may not exceed the free part of the shared budget, so a client that sends too
//! much still leaves space for the others. The core's admission queue applies the same rule.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use sprawl_core::ids::{IdHash, Source};
use tokio::sync::OwnedSemaphorePermit;

use crate::quotas::ConnectionClaims;
use crate::{Caller, ClientCertificate, Protocol, Service, ServiceError};

/// The byte budget that all clients share.
#[derive(Debug)]
pub(crate) struct ClientQuotas {
    capacity: usize,
    reserved: AtomicUsize,
    /// The number of connections and the reserved bytes of each client.
    clients: Mutex<BTreeMap<Source, (usize, Arc<AtomicUsize>)>>,
}

/// One connection's handle on its client's quota. Connections from one address share the quota.
#[derive(Debug)]
pub struct ClientQuota {
    source: Source,
    reserved: Arc<AtomicUsize>,
    quotas: Arc<ClientQuotas>,
    /// The configured quotas towards which the connection counts.
    pub claims: ConnectionClaims,
}

/// A reservation of bytes in a client's quota. Dropping it releases the bytes.
#[derive(Debug)]
pub struct Reservation {
    bytes: usize,
    quota: Arc<ClientQuota>,
}

/// A connection's slot under the connection limit, and its client's quota. Clones share the slot,
/// so a task that outlives a request can keep it.
#[derive(Clone, Debug)]
pub struct ConnectionPermit {
    _slot: Arc<OwnedSemaphorePermit>,
    /// The quota of the client.
    pub quota: Arc<ClientQuota>,
    /// The client's address.
    pub address: IpAddr,
    /// The client's verified certificate, if it presented one.
    pub certificate: Option<Arc<ClientCertificate>>,
}

impl Service {
    /// Registers an accepted connection from `address` that occupies `slot`.
    pub fn connect(&self, address: IpAddr, slot: OwnedSemaphorePermit) -> ConnectionPermit {
        let quota = self.0.quotas.register(address);
        ConnectionPermit { _slot: Arc::new(slot), quota, address, certificate: None }
    }
}

impl ConnectionPermit {
    /// Returns the caller for requests that arrive on this connection.
    pub fn caller(&self, protocol: Protocol) -> Caller {
        Caller { source: self.quota.source, protocol, address: self.address, identity: None }
    }
}

impl ClientQuotas {
    /// Creates a budget of `capacity` bytes.
    pub(crate) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self { capacity, reserved: AtomicUsize::new(0), clients: Mutex::default() })
    }

    /// Returns the number of open connections.
    pub(crate) fn connections(&self) -> usize {
        let clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        clients.values().map(|(connections, _)| connections).sum()
    }

    /// Registers a connection from `address` until the result is dropped.
    fn register(self: &Arc<Self>, address: IpAddr) -> Arc<ClientQuota> {
        let source = source_of(address);
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        let (connections, reserved) = clients.entry(source).or_default();
        *connections += 1;
        let claims = ConnectionClaims::default();
        Arc::new(ClientQuota { source, reserved: reserved.clone(), quotas: self.clone(), claims })
    }
}

impl ClientQuota {
    /// Reserves `bytes` bytes, unless the client has used its share or the budget is exhausted.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Reservation, ServiceError> {
        self.try_reserve(bytes).ok_or(ServiceError::OverQuota)
    }

    /// Reserves `bytes` bytes if the client's total then fits in the budget that was free before
    /// the call. A client without reservations may thus take all free bytes.
    fn try_reserve(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        let all = self.quotas.reserved.fetch_add(bytes, Ordering::AcqRel);
        let own = self.reserved.fetch_add(bytes, Ordering::AcqRel);
        // On rejection, dropping the reservation releases the bytes again.
        let reservation = Reservation { bytes, quota: self.clone() };
        let free = self.quotas.capacity.saturating_sub(all);
        (own.saturating_add(bytes) <= free).then_some(reservation)
    }
}

impl Reservation {
    /// Adds `bytes` to the reservation, and returns whether the quota allowed it.
    pub fn grow(&mut self, bytes: usize) -> bool {
        let Some(mut more) = self.quota.try_reserve(bytes) else { return false };
        self.bytes += std::mem::take(&mut more.bytes);
        true
    }

    /// Releases all reserved bytes. The reservation can grow again.
    pub fn clear(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        self.quota.reserved.fetch_sub(bytes, Ordering::AcqRel);
        self.quota.quotas.reserved.fetch_sub(bytes, Ordering::AcqRel);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.clear();
    }
}

impl Drop for ClientQuota {
    fn drop(&mut self) {
        let mut clients = self.quotas.clients.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((connections, _)) = clients.get_mut(&self.source) {
            *connections -= 1;
            if *connections == 0 {
                clients.remove(&self.source);
            }
        }
    }
}

/// Derives the client key from an IPv4 address, or from the /64 network of an IPv6 address, in
/// which a host can use any number of addresses.
fn source_of(address: IpAddr) -> Source {
    let bytes: [u8; 8] = match address.to_canonical() {
        IpAddr::V4(address) => u64::from(u32::from(address)).to_le_bytes(),
        IpAddr::V6(address) => {
            *address.octets().first_chunk().expect("an IPv6 address has 16 bytes")
        }
    };
    // Source 0 is reserved for the node itself.
    Source(IdHash::of(&bytes).slot().max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quotas() -> (Arc<ClientQuotas>, Arc<ClientQuota>, Arc<ClientQuota>) {
        let quotas = ClientQuotas::new(1_000);
        let one = quotas.register([127, 0, 0, 1].into());
        let other = quotas.register([127, 0, 0, 2].into());
        (quotas, one, other)
    }

    #[test]
    fn one_client_leaves_half_to_the_others() {
        let (quotas, one, other) = quotas();
        let reserved: Vec<Reservation> = std::iter::from_fn(|| one.try_reserve(10)).collect();
        assert_eq!(reserved.len(), 50);
        assert!(other.try_reserve(200).is_some());
        drop(reserved);
        assert_eq!(quotas.reserved.load(Ordering::Relaxed), 0, "rejected bytes are released too");
        assert!(one.try_reserve(900).is_some());
    }

    #[test]
    fn connections_from_one_address_share() {
        let (quotas, one, _other) = quotas();
        let again = quotas.register([127, 0, 0, 1].into());
        assert_eq!(one.source, again.source);
        let mut reserved = one.try_reserve(400).expect("within the quota");
        assert!(again.try_reserve(201).is_none());
        assert!(reserved.grow(50) && !reserved.grow(101));
        drop((reserved, one, again));
        assert_eq!(quotas.clients.lock().expect("not poisoned").len(), 1);
    }

    #[test]
    fn an_address_is_one_client_however_it_is_written() {
        let of = |text: &str| source_of(text.parse().expect("an address"));
        assert_eq!(of("::ffff:10.0.0.1"), of("10.0.0.1"));
        assert_eq!(of("2001:db8::1"), of("2001:db8::2"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_ne!(of("10.0.0.1"), of("10.0.0.2"));
    }
}
