//! The places that each principal holds in a pool of one node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use sprawl_core::cluster::access::Principal;
use sprawl_core::fair_share::FairShare;
use tokio::sync::oneshot;

use crate::quotas::lock;

/// `None` while authentication is off.
type Holder = Option<Principal>;

/// The holders of a pool. Clones share their state.
#[derive(Clone, Debug)]
pub struct Ledger(Arc<Mutex<State>>);

/// One place in a pool. Dropping it frees the place.
#[derive(Debug)]
pub struct Place(Ledger, Holder);

#[derive(Debug)]
struct State {
    share: FairShare,
    used: usize,
    held: BTreeMap<Holder, usize>,
    /// The waiting requests, oldest first. The limits on connections bound their number.
    waiting: Vec<(Holder, oneshot::Sender<Place>)>,
}

impl Ledger {
    /// Creates an empty pool.
    pub fn new(share: FairShare) -> Self {
        Self(Arc::new(Mutex::new(State { share, used: 0, held: BTreeMap::new(), waiting: vec![] })))
    }

    /// Returns the number of places in use.
    pub fn used(&self) -> usize {
        lock(&self.0).used
    }

    /// Takes a place, if the principal's share has room.
    pub fn try_take(&self, principal: Option<&Principal>) -> Option<Place> {
        let mut state = lock(&self.0);
        let holder = principal.cloned();
        state.admits(&holder).then(|| self.place(&mut state, holder))
    }

    /// Waits for a place. The waiting principal that holds the fewest gets the next one.
    pub async fn take(&self, principal: Option<&Principal>) -> Place {
        let (sender, receiver) = oneshot::channel();
        lock(&self.0).waiting.push((principal.cloned(), sender));
        self.serve_waiting();
        receiver.await.expect("the ledger keeps the sender of an open channel")
    }

    /// Takes a place regardless of the principal's share.
    pub(super) fn force(&self, principal: &Principal) -> Place {
        self.place(&mut lock(&self.0), Some(principal.clone()))
    }

    fn place(&self, state: &mut State, holder: Holder) -> Place {
        state.used += 1;
        *state.held.entry(holder.clone()).or_default() += 1;
        Place(self.clone(), holder)
    }

    fn serve_waiting(&self) {
        loop {
            let mut state = lock(&self.0);
            state.waiting.retain(|(_, sender)| !sender.is_closed());
            let next = (0..state.waiting.len()).min_by_key(|at| state.held(&state.waiting[*at].0));
            let Some(next) = next.filter(|at| state.admits(&state.waiting[*at].0)) else { return };
            let (holder, sender) = state.waiting.remove(next);
            let place = self.place(&mut state, holder);
            // A place that finds no receiver is dropped, which takes the lock.
            drop(state);
            drop(sender.send(place));
        }
    }
}

impl State {
    fn held(&self, holder: &Holder) -> usize {
        self.held.get(holder).copied().unwrap_or_default()
    }

    fn admits(&self, holder: &Holder) -> bool {
        self.share.admits(self.used, 1, || self.held(holder))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let Self(ledger, holder) = &*self;
        let mut state = lock(&ledger.0);
        state.used -= 1;
        match state.held.get_mut(holder) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => drop(state.held.remove(holder)),
        }
        drop(state);
        ledger.serve_waiting();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn principal_that_holds_less_passes_the_queue_of_another() {
        let ledger = Ledger::new(FairShare::above(4));
        let other = Principal::bootstrap_admin();
        let mut held: Vec<_> = std::iter::from_fn(|| ledger.try_take(None)).collect();
        let mut queued = Box::pin(ledger.take(None));
        assert!(held.len() == 4 && (&mut queued).now_or_never().is_none());
        let first = ledger.take(Some(&other)).now_or_never().expect("the reserve");
        let mut second = Box::pin(ledger.take(Some(&other)));
        assert!((&mut second).now_or_never().is_none());
        held.pop();
        assert!((&mut queued).now_or_never().is_none() && second.now_or_never().is_some());
        drop((first, held));
        assert_eq!(ledger.used(), 1, "the queued request has its place");
        drop(queued);
        assert_eq!(ledger.used(), 0);
    }
}
