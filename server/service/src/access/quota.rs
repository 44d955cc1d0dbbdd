//! Per-client quotas on the bytes of buffered requests. A client is a principal at an address.
//!
//! A client's total may not exceed the free part of the shared budget, so a client that sends too
//! much still leaves space for the others. The core's admission queue applies the same rule.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use axum::http::{HeaderMap, Uri};
use sprawl_core::ids::{IdHash, Source};
use tokio::sync::OwnedSemaphorePermit;

use crate::clients::{Connection, Endpoint, Refusal};
use crate::hosts::{AllowedHosts, UnknownHost};
use crate::pools::Place;
use crate::quotas::{ConnectionClaims, lock};
use crate::{Caller, ClientCertificate, Protocol, Service, ServiceError};

/// The least that a message counts towards a quota, for its decoded form and its result.
pub const MESSAGE_BYTES_MIN: usize = 512;

/// The byte budget that all clients share.
#[derive(Debug)]
pub(crate) struct ClientQuotas {
    capacity: usize,
    reserved: AtomicUsize,
    /// The number of connections and the reserved bytes of each client.
    clients: Mutex<BTreeMap<Source, (usize, Arc<AtomicUsize>)>>,
}

/// One connection's handle on its client's quota. The connections of a client share the quota.
#[derive(Debug)]
pub struct ClientQuota {
    source: Source,
    account: Mutex<Account>,
    quotas: Arc<ClientQuotas>,
    /// The configured quotas towards which the connection counts.
    pub claims: ConnectionClaims,
}

/// The client for which a connection counts.
#[derive(Debug)]
struct Account {
    key: Source,
    reserved: Arc<AtomicUsize>,
    /// The connection's place in its principal's share of the connections.
    _place: Option<Place>,
}

/// A reservation of bytes in a client's quota. Dropping it releases the bytes.
#[derive(Debug)]
pub struct Reservation {
    bytes: usize,
    /// The total that includes `bytes`. The connection may since count for another client.
    total: Arc<AtomicUsize>,
    quota: Arc<ClientQuota>,
}

/// A connection's slot under the connection limit, and its client's quota. Clones share the slot,
/// so a task that outlives a request can keep it.
#[derive(Clone, Debug)]
pub struct ConnectionPermit {
    _slot: Arc<OwnedSemaphorePermit>,
    source: Source,
    /// The connection's entry in the list of clients.
    pub connection: Arc<Connection>,
    /// The quota of the client.
    pub quota: Arc<ClientQuota>,
    /// The client's address.
    pub address: IpAddr,
    /// The client's verified certificate, if it presented one.
    pub certificate: Option<Arc<ClientCertificate>>,
    /// The host names that its HTTP requests may use; `None` allows all.
    pub hosts: Option<AllowedHosts>,
}

impl Service {
    /// Registers an accepted connection that occupies `slot`.
    pub fn connect(&self, endpoint: Endpoint, slot: OwnedSemaphorePermit) -> ConnectionPermit {
        let address = endpoint.client.ip();
        let connection = self.0.clients.register(endpoint);
        let quota = self.0.quotas.register(address);
        let slot = Arc::new(slot);
        let source = quota.source;
        ConnectionPermit {
            _slot: slot,
            source,
            connection,
            quota,
            address,
            certificate: None,
            hosts: None,
        }
    }
}

impl ConnectionPermit {
    /// Makes this the permit of an HTTP request, whose client a trusted proxy may name.
    pub fn on_request(&mut self, headers: &HeaderMap) {
        if let Some(client) = self.connection.on_request(headers) {
            self.address = client;
            self.source = source_of(client);
        }
    }

    /// Checks the host name of an HTTP request. A refusal is counted and logged.
    pub fn check_host(&self, uri: &Uri, headers: &HeaderMap) -> Result<(), UnknownHost> {
        let Some(hosts) = &self.hosts else { return Ok(()) };
        hosts
            .check(uri, headers)
            .inspect_err(|error| self.connection.refuse(Refusal::Origin, error))
    }

    /// Returns the caller for requests that arrive on this connection.
    pub fn caller(&self, protocol: Protocol) -> Caller {
        Caller {
            source: self.source,
            protocol,
            address: self.address,
            identity: None,
            lent: None,
            client_id: None,
        }
    }
}

impl ClientQuotas {
    /// Creates a budget of `capacity` bytes.
    pub(crate) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self { capacity, reserved: AtomicUsize::new(0), clients: Mutex::default() })
    }

    /// Returns the bytes of all reservations.
    pub(crate) fn reserved(&self) -> usize {
        self.reserved.load(Ordering::Relaxed)
    }

    /// Returns the number of open connections.
    pub(crate) fn connections(&self) -> usize {
        let clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        clients.values().map(|(connections, _)| connections).sum()
    }

    /// Returns the number of connections from `address` that count for no principal yet.
    pub(crate) fn unauthenticated(&self, address: IpAddr) -> usize {
        lock(&self.clients).get(&source_of(address)).map_or(0, |(connections, _)| *connections)
    }

    /// Registers a connection from `address` until the result is dropped.
    fn register(self: &Arc<Self>, address: IpAddr) -> Arc<ClientQuota> {
        let source = source_of(address);
        let account = Mutex::new(self.open(source, None));
        Arc::new(ClientQuota {
            source,
            account,
            quotas: self.clone(),
            claims: ConnectionClaims::default(),
        })
    }

    fn open(&self, key: Source, place: Option<Place>) -> Account {
        let mut clients = lock(&self.clients);
        let (connections, reserved) = clients.entry(key).or_default();
        *connections += 1;
        Account { key, reserved: reserved.clone(), _place: place }
    }

    fn close(&self, key: Source) {
        let mut clients = lock(&self.clients);
        if let Some((connections, _)) = clients.get_mut(&key) {
            *connections -= 1;
            if *connections == 0 {
                clients.remove(&key);
            }
        }
    }
}

impl ClientQuota {
    /// Counts the connection for the principal of its latest authenticated request.
    pub(crate) fn assign(
        &self,
        caller: &Caller,
        claim: impl FnOnce() -> Result<Option<Place>, ServiceError>,
    ) -> Result<(), ServiceError> {
        let mut account = lock(&self.account);
        let key = caller.share_key();
        if caller.identity.is_some() && account.key != key {
            let previous = std::mem::replace(&mut *account, self.quotas.open(key, claim()?));
            self.quotas.close(previous.key);
        }
        Ok(())
    }

    /// Reserves `bytes` bytes, unless the client has used its share or the budget is exhausted.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Reservation, ServiceError> {
        self.try_reserve(bytes).ok_or(ServiceError::OverQuota)
    }

    /// Reserves `bytes` bytes if the client's total then fits in the budget that was free before
    /// the call. A client without reservations may thus take all free bytes.
    fn try_reserve(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        let total = lock(&self.account).reserved.clone();
        self.try_reserve_in(total, bytes)
    }

    fn try_reserve_in(
        self: &Arc<Self>,
        total: Arc<AtomicUsize>,
        bytes: usize,
    ) -> Option<Reservation> {
        let all = self.quotas.reserved.fetch_add(bytes, Ordering::AcqRel);
        let own = total.fetch_add(bytes, Ordering::AcqRel);
        // On rejection, dropping the reservation releases the bytes again.
        let reservation = Reservation { bytes, total, quota: self.clone() };
        let free = self.quotas.capacity.saturating_sub(all);
        (own.saturating_add(bytes) <= free).then_some(reservation)
    }
}

impl Reservation {
    /// Adds `bytes` to the reservation, and returns whether the quota allowed it.
    pub fn grow(&mut self, bytes: usize) -> bool {
        if self.bytes == 0 {
            self.total = lock(&self.quota.account).reserved.clone();
        }
        let Some(mut more) = self.quota.try_reserve_in(self.total.clone(), bytes) else {
            return false;
        };
        self.bytes += std::mem::take(&mut more.bytes);
        true
    }

    /// Makes the reservation of a request cover its `count` decoded messages, if they are so small
    /// that they take more memory than the request.
    pub fn cover_messages(&mut self, count: usize) -> Result<(), ServiceError> {
        // An idle client always has room for a third of the budget.
        let needed = (count * MESSAGE_BYTES_MIN).min(self.quota.quotas.capacity / 3);
        let is_covered = needed <= self.bytes || self.grow(needed - self.bytes);
        if is_covered { Ok(()) } else { Err(ServiceError::OverQuota) }
    }

    /// Releases all reserved bytes. The reservation can grow again.
    pub fn clear(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        self.total.fetch_sub(bytes, Ordering::AcqRel);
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
        self.quotas.close(lock(&self.account).key);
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
    Source(IdHash::of(&bytes).slot()).client().max(Source(1))
}

#[cfg(test)]
mod tests {
    use sprawl_core::cluster::access::{ClientIdentity, Credential, Principal, TokenId};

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
    fn small_messages_count_with_their_decoded_size() {
        let quotas = ClientQuotas::new(300 * MESSAGE_BYTES_MIN);
        let client = quotas.register([127, 0, 0, 1].into());
        let mut requests = [(); 3].map(|()| client.reserve(10).expect("within the quota"));
        assert_eq!(requests[0].cover_messages(10_000), Ok(()), "an idle client is never refused");
        assert_eq!(requests[1].cover_messages(60), Ok(()));
        assert_eq!(requests[2].cover_messages(60), Err(ServiceError::OverQuota));
        assert_eq!(quotas.reserved(), 160 * MESSAGE_BYTES_MIN + 10);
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
    fn principals_behind_one_address_do_not_share() {
        let (quotas, one, _other) = quotas();
        let address = [127, 0, 0, 1].into();
        let proxied = quotas.register(address);
        let _full = one.try_reserve(500);
        assert!(proxied.try_reserve(200).is_none());
        let identity =
            ClientIdentity::new(Principal::bootstrap_admin(), Credential::Token(TokenId(1)));
        let caller = Caller {
            source: one.source,
            protocol: Protocol::Http,
            address,
            identity: Some(identity.into()),
            lent: None,
            client_id: None,
        };
        assert_eq!(proxied.assign(&caller, || Ok(None)), Ok(()));
        assert!(proxied.try_reserve(200).is_some());
        assert_eq!(quotas.connections(), 3);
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
