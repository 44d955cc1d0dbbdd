//! One-hop lookup from a topic and partition number to the partition's leader and replicas.
//!
//! Every node has the full assignment in its metadata view. A cache in front of the view also holds
//! newer routes learned from redirects. The route with the higher epoch wins. A stale route costs
//! one redirect and never causes a wrong response.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::metadata::{Partition, View};
use super::topic::Topic;
pub use super::topic::{Key, topic_key};
use crate::ids::{DiskId, Epoch, PartitionId, TopicName};
use crate::small_limits::Limit;

/// The maximum number of cached routes.
pub const ROUTES_MAX: Limit<usize> = Limit::new(16_384, "cached-routes", &[1, 2]);

/// A topic, and the number of one of its partitions.
type RouteKey = (TopicName, u32);

/// The leader and replicas of a partition in one leader epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Route {
    /// The partition.
    pub partition: PartitionId,
    /// The leader epoch.
    pub epoch: Epoch,
    /// The leader, followed by the other replicas.
    pub owners: Vec<DiskId>,
}

impl Route {
    fn of(partition: &Partition) -> Self {
        let others = partition.replicas.iter().filter(|disk| **disk != partition.leader);
        let owners = [&partition.leader].into_iter().chain(others).copied().collect();
        Self { partition: partition.id, epoch: partition.epoch, owners }
    }

    /// The sort key of the route: the greater one is newer. A higher partition id means that the
    /// topic was deleted and re-created.
    fn freshness(&self) -> (PartitionId, Epoch) {
        (self.partition, self.epoch)
    }
}

/// Counts of a node's lookups since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Lookups {
    /// Lookups served from the cache.
    pub hits: u64,
    /// Lookups served from the view, because the cached route was missing or older.
    pub misses: u64,
    /// Redirects that supplied a newer route.
    pub redirects: u64,
}

/// This node's route cache.
///
/// Invariants, checked by `check`: (1) it holds at most [`ROUTES_MAX`] routes; (2) each route
/// appears once in the insertion order.
#[derive(Clone, Debug, Default)]
pub struct Dht {
    routes: BTreeMap<RouteKey, Route>,
    order: VecDeque<RouteKey>,
    lookups: Lookups,
}

impl Dht {
    /// Returns the newest known route to a partition, or `None` if the partition does not exist.
    pub fn find(&mut self, view: &View, topic: &TopicName, number: u32) -> Option<Route> {
        let committed = view.partition_number(topic, number)?;
        let cache_key = (topic.clone(), number);
        let cached = self.routes.get(&cache_key);
        match cached.filter(|route| route.freshness() >= (committed.id, committed.epoch)) {
            Some(route) => {
                self.lookups.hits += 1;
                Some(route.clone())
            }
            None => {
                self.lookups.misses += 1;
                let route = Route::of(committed);
                self.insert(cache_key, route.clone());
                Some(route)
            }
        }
    }

    /// Caches a route from another node's redirect if it is newer than the cached route. Returns
    /// whether it was newer.
    pub(crate) fn redirected(&mut self, topic: &TopicName, number: u32, route: Route) -> bool {
        let cache_key = (topic.clone(), number);
        let known = self.routes.get(&cache_key);
        let is_later = known.is_none_or(|known| known.freshness() < route.freshness());
        if is_later && !route.owners.is_empty() {
            self.lookups.redirects += 1;
            self.insert(cache_key, route);
        }
        is_later
    }

    /// Returns the lookup counts.
    pub(crate) fn lookups(&self) -> Lookups {
        self.lookups
    }

    /// Returns the number of cached routes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.routes.len()
    }

    /// Returns whether the cache is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.routes.is_empty()
    }

    /// Checks the invariants of [`Dht`].
    ///
    /// # Errors
    ///
    /// Describes the violated invariant.
    pub fn check(&self) -> Result<(), String> {
        if self.routes.len() > ROUTES_MAX.normal() || self.order.len() != self.routes.len() {
            let routes = self.routes.len();
            let order = self.order.len();
            return Err(format!(
                "{routes} cached routes and {order} in the eviction queue; the limit is \
                 {ROUTES_MAX}"
            ));
        }
        Ok(())
    }

    fn insert(&mut self, cache_key: RouteKey, route: Route) {
        if self.routes.insert(cache_key.clone(), route).is_some() {
            return;
        }
        self.order.push_back(cache_key);
        if self.routes.len() > ROUTES_MAX.applied_to(self.routes.len()) {
            let oldest = self.order.pop_front().expect("the cache is not empty");
            self.routes.remove(&oldest);
        }
    }
}

/// Lists the routing table for display: each topic with its key and its routes in partition order.
pub fn topic_map(view: &View) -> impl Iterator<Item = (Key, &Topic, Vec<Route>)> {
    view.topics.values().map(|topic| {
        let parts =
            topic.partitions.iter().filter_map(|range| view.partitions.get(&range.partition));
        (topic_key(&topic.name), &**topic, parts.map(|partition| Route::of(partition)).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::Change;
    use crate::cluster::topic::{TopicConfig, key};
    use crate::ids::ChangeIndex;

    fn name(text: &str) -> TopicName {
        text.parse().expect("valid topic name")
    }

    /// A single-node view with one topic of two partitions.
    fn view() -> View {
        let mut view = crate::cluster::metadata::single_node_view();
        let config = TopicConfig { partitions: 2, ..TopicConfig::default() };
        let change = Change::create_topic(name("t"), config);
        view.apply(ChangeIndex(view.version.0 + 5), &change);
        view
    }

    #[test]
    fn key_is_the_sha_256_of_the_name() {
        let abc = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(topic_key(&name("abc")).to_string(), abc);
        assert_eq!(topic_key(&name("abc")).slot(), 0xba78_16bf_8f01_cfea);
        assert_ne!(key(&name("a"), 1), key(&name("a"), 2));
    }

    #[test]
    fn route_with_the_higher_epoch_wins() {
        let view = view();
        let mut dht = Dht::default();
        let topic = name("t");
        let first = dht.find(&view, &topic, 1).expect("the partition has a route");
        assert_eq!(dht.find(&view, &topic, 1), Some(first.clone()));
        assert_eq!((dht.lookups().misses, dht.lookups().hits), (1, 1));

        let later = Route { epoch: first.epoch.next(), owners: vec![DiskId(9)], ..first.clone() };
        assert!(dht.redirected(&topic, 1, later.clone()));
        assert!(!dht.redirected(&topic, 1, first.clone()), "a stale redirect is ignored");
        assert_eq!(dht.find(&view, &topic, 1), Some(later));
        assert_eq!(dht.lookups(), Lookups { hits: 2, misses: 1, redirects: 1 });

        // The view overtakes the redirect.
        let mut newer_view = view.clone();
        for boot in 2..5 {
            let index = newer_view.version.next();
            newer_view.apply(index, &crate::cluster::metadata::restarted(boot));
        }
        let found = dht.find(&newer_view, &topic, 1).expect("the partition has a route");
        assert_eq!(found.epoch.0, first.epoch.0 + 3);
        assert_eq!(dht.lookups().misses, 2);
        assert_eq!(dht.find(&newer_view, &name("u"), 0), None);
        assert_eq!(topic_map(&newer_view).map(|(_, _, routes)| routes.len()).sum::<usize>(), 2);
    }

    #[test]
    fn full_cache_evicts_the_oldest_routes() {
        let mut dht = Dht::default();
        let topic = name("t");
        for number in 0..=ROUTES_MAX.normal() as u32 {
            let partition = PartitionId(u64::from(number));
            dht.redirected(
                &topic,
                number,
                Route { partition, epoch: Epoch(1), owners: vec![DiskId(1)] },
            );
            assert_eq!(dht.check(), Ok(()));
        }
        assert_eq!(dht.len(), ROUTES_MAX.normal());
        assert!(!dht.is_empty() && !dht.routes.contains_key(&(topic, 0)));
    }
}
