//! The order of the joins with which a static member starts.
//!
//! A client abandons its join when it loses the connection, and joins again. If the first one still
//! waited on this node, it could reach the coordinator last, and would fence the client for good.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use sprawl_core::ids::SubscriptionId;
use tokio::sync::oneshot;

/// A group and an instance id.
type Instance = (SubscriptionId, String);

/// The latest join of each instance that has not ended.
#[derive(Debug, Default)]
pub(super) struct StaticJoins(Mutex<BTreeMap<Instance, oneshot::Sender<()>>>);

/// A join in [`StaticJoins`], which it leaves when it is dropped.
struct JoinGuard<'a> {
    joins: &'a StaticJoins,
    instance: Instance,
    replaced: oneshot::Receiver<()>,
}

impl StaticJoins {
    /// Runs a join. Returns `None` as soon as a later one of the same instance starts.
    pub(super) async fn run<T>(
        &self,
        instance: Instance,
        join: impl Future<Output = T>,
    ) -> Option<T> {
        let (sender, replaced) = oneshot::channel();
        self.lock().insert(instance.clone(), sender);
        let mut turn = JoinGuard { joins: self, instance, replaced };
        tokio::select! {
            biased;
            _ = &mut turn.replaced => None,
            result = join => Some(result),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Instance, oneshot::Sender<()>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for JoinGuard<'_> {
    fn drop(&mut self) {
        self.replaced.close();
        let mut joins = self.joins.lock();
        if joins.get(&self.instance).is_some_and(oneshot::Sender::is_closed) {
            joins.remove(&self.instance);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn later_join_ends_only_the_earlier_one_of_its_instance() {
        let joins = StaticJoins::default();
        let instance = |name: &str| ("g".parse().expect("a valid id"), name.to_owned());
        let mut earlier = pin!(joins.run(instance("a"), pending::<u8>()));
        let mut other = pin!(joins.run(instance("b"), pending::<u8>()));
        assert_eq!([(&mut earlier).now_or_never(), (&mut other).now_or_never()], [None, None]);

        assert_eq!(joins.run(instance("a"), ready(1)).now_or_never(), Some(Some(1)));
        assert_eq!([earlier.now_or_never(), (&mut other).now_or_never()], [Some(None), None]);
        assert_eq!(joins.lock().len(), 1);
    }
}
