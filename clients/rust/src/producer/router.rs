//! Sends a producer's messages to the leaders of their partitions. Routes are only a hint, because
//! every node forwards messages, so a send never waits for a lookup.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use reqwest::Method;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::batch::Batch;
use super::routes::TopicRoutes;
use crate::transport::{Request, Target, Transport, resource_path};

/// The time for which routes, or a failed lookup, are kept.
const CACHE_TIME: Duration = Duration::from_secs(30);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const TOPICS_MAX: usize = 1_000;

/// Only the lanes hold the router, so a lookup ends with them.
pub(super) struct Router {
    transport: Arc<Transport>,
    cache: Arc<Mutex<Cache>>,
}

/// The messages of an attempt that go to one URL.
pub(super) struct Part {
    pub(super) target: Target,
    /// The positions in the batch, in ascending order.
    pub(super) positions: Vec<usize>,
}

#[derive(Default)]
struct Cache {
    topics: HashMap<String, Cached>,
    lookup: Option<JoinHandle<()>>,
}

struct Cached {
    /// `None` after a failed lookup.
    routes: Option<Arc<TopicRoutes>>,
    expires: Instant,
}

impl Router {
    pub(super) fn new(transport: Arc<Transport>) -> Self {
        Self { transport, cache: Arc::default() }
    }

    /// Divides the pending messages by the URL of their leader. It uses one snapshot of the routes,
    /// so the messages of a topic and key stay in one part.
    pub(super) fn split(&self, batch: &Batch) -> Vec<Part> {
        if self.transport.nodes.len() == 1 {
            let positions = batch.pending().map(|(position, _)| position).collect();
            return vec![Part { target: Target::Current, positions }];
        }
        let routes = self.snapshot(batch);
        let urls = self.transport.node_ids.urls();
        let current = self.transport.current_node();
        let mut parts: Vec<Part> = Vec::new();
        for (position, message) in batch.pending() {
            let leader = routes.get(message.topic.as_str()).map(|topic| topic.leader(message));
            let target = match leader.and_then(|leader| urls.get(leader)) {
                Some(&url) if url != current => Target::Node(url),
                Some(_) | None => Target::Current,
            };
            match parts.iter_mut().find(|part| part.target == target) {
                Some(part) => part.positions.push(position),
                None => parts.push(Part { target, positions: vec![position] }),
            }
        }
        parts
    }

    /// Returns the known routes of the pending messages' topics, and starts a lookup if one is due.
    fn snapshot<'a>(&self, batch: &'a Batch) -> HashMap<&'a str, Arc<TopicRoutes>> {
        let now = Instant::now();
        let mut cache = lock(&self.cache);
        let mut routes = HashMap::new();
        let mut due = None;
        let mut previous = "";
        for (_, message) in batch.pending() {
            let topic = message.topic.as_str();
            if topic == previous {
                continue;
            }
            previous = topic;
            let cached = cache.topics.get(topic);
            if let Some(known) = cached.and_then(|cached| cached.routes.clone()) {
                routes.insert(topic, known);
            }
            if due.is_none() && cached.is_none_or(|cached| cached.expires <= now) {
                due = Some(topic);
            }
        }
        if let Some(topic) = due
            && cache.lookup.as_ref().is_none_or(JoinHandle::is_finished)
            && cache.make_room(topic, now)
        {
            let lookup = refresh(self.transport.clone(), self.cache.clone(), topic.to_owned());
            cache.lookup = Some(tokio::spawn(lookup));
        }
        routes
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        if let Some(lookup) = lock(&self.cache).lookup.take() {
            lookup.abort();
        }
    }
}

impl Cache {
    /// Returns whether the cache can hold a topic.
    fn make_room(&mut self, topic: &str, now: Instant) -> bool {
        if self.topics.contains_key(topic) || self.topics.len() < TOPICS_MAX {
            return true;
        }
        self.topics.retain(|_, cached| now < cached.expires);
        self.topics.len() < TOPICS_MAX
    }
}

/// Asks the URLs whose node is unknown for a topic's routes. If none of them has the routes, it
/// asks the current URL, so that a node that stays down cannot prevent a refresh.
async fn refresh(transport: Arc<Transport>, cache: Arc<Mutex<Cache>>, topic: String) {
    let mut routes = None;
    let unknown = transport.node_ids.unknown();
    for &url in &unknown {
        if let Some(answer) = ask(&transport, url, &topic).await {
            routes = Some(answer);
        }
    }
    let current = transport.current_node();
    if routes.is_none() && !unknown.contains(&current) {
        routes = ask(&transport, current, &topic).await;
    }
    let cached = Cached { routes: routes.map(Arc::new), expires: Instant::now() + CACHE_TIME };
    lock(&cache).topics.insert(topic, cached);
}

/// Returns the routes that one URL reports, and learns the node of that URL.
async fn ask(transport: &Transport, url: usize, topic: &str) -> Option<TopicRoutes> {
    let path = format!("{}/routes", resource_path("topics", topic).ok()?);
    let request = Request::json(Method::GET, path, None).with_target(Target::Probe(url));
    let timeout = LOOKUP_TIMEOUT.min(transport.request_timeout);
    let body = transport.attempt(&request, timeout).await.ok()?;
    let (node, routes) = TopicRoutes::decode(&body)?;
    transport.node_ids.learn(url, node);
    Some(routes)
}

fn lock(cache: &Mutex<Cache>) -> MutexGuard<'_, Cache> {
    cache.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_cache_takes_a_topic_only_after_an_expiry() {
        let now = Instant::now();
        let expires = now + CACHE_TIME;
        let mut cache = Cache::default();
        for topic in 0..TOPICS_MAX {
            cache.topics.insert(topic.to_string(), Cached { routes: None, expires });
        }
        assert!(cache.make_room("0", now));
        assert!(!cache.make_room("new", now));
        assert!(cache.make_room("new", expires));
    }
}
