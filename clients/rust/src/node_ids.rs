//! Which node answers at each of a client's URLs. A URL is given by its index.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// The time for which no messages are routed to a URL that has failed.
const PAUSE: Duration = Duration::from_secs(30);

pub(crate) struct NodeIds(Mutex<Vec<Node>>);

#[derive(Clone, Default)]
struct Node {
    id: Option<String>,
    failed: Option<Instant>,
}

impl NodeIds {
    pub(crate) fn new(urls: usize) -> Self {
        Self(Mutex::new(vec![Node::default(); urls]))
    }

    /// Returns a URL for each known node.
    pub(crate) fn urls(&self) -> HashMap<String, usize> {
        let nodes = self.lock();
        nodes.iter().enumerate().filter_map(|(url, node)| Some((node.id.clone()?, url))).collect()
    }

    /// Returns the URLs whose node is unknown, except those that have failed recently.
    pub(crate) fn unknown(&self) -> Vec<usize> {
        let nodes = self.lock();
        (0..nodes.len()).filter(|&url| nodes[url].id.is_none() && !nodes[url].is_paused()).collect()
    }

    /// Records the node of a URL, unless the URL has failed recently.
    pub(crate) fn learn(&self, url: usize, id: String) {
        let node = &mut self.lock()[url];
        if !node.is_paused() {
            node.id = Some(id);
        }
    }

    /// Stops the routing to a URL that has failed.
    pub(crate) fn forget(&self, url: usize) {
        self.lock()[url] = Node { id: None, failed: Some(Instant::now()) };
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Node>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Node {
    fn is_paused(&self) -> bool {
        self.failed.is_some_and(|time| time.elapsed() < PAUSE)
    }
}
