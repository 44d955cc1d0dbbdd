//! Background load for tests in which nodes join, leave and fail. Publishers retry each message
//! under its id on one node after another until it is acknowledged. One subscriber consumes all
//! messages, and fails over in the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::client::Connection;
use super::nodes::Nodes;
use super::simulation::Task;
use crate::time::elapsed;

/// The number of publishers, each with its own topic.
const PUBLISHERS: usize = 6;
/// The pause of a publisher after each message.
const PAUSE: Duration = Duration::from_millis(100);
/// The response timeout after which a client tries another node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a failed attempt.
const BACKOFF: Duration = Duration::from_millis(50);
/// The time after which a publisher stops retrying and fails the test.
const FAILED_AFTER: Duration = Duration::from_secs(30);
const PAYLOAD_BYTES: usize = 1_000;

/// Running publishers and their subscriber.
pub(crate) struct Load<'a> {
    nodes: &'a Nodes,
    history: SharedHistory,
    publishers: Vec<Task<()>>,
}

#[derive(Default)]
struct History {
    /// For each publisher, the offset of each acknowledged message, by its id.
    stored: [BTreeMap<String, u64>; PUBLISHERS],
    /// The ids of the messages that the subscriber has received.
    received: BTreeSet<String>,
    is_stopped: bool,
}

#[derive(Clone, Default)]
struct SharedHistory(Arc<Mutex<History>>);

impl SharedHistory {
    fn lock(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<'a> Load<'a> {
    /// Starts the clients, and waits until all are served and every topic has three replicas.
    #[track_caller]
    pub(crate) fn start(nodes: &'a Nodes) -> Self {
        let history = SharedHistory::default();
        let connections = || -> Vec<Connection> {
            let connect = |at| nodes.client(at).connection().with_timeout(REQUEST_TIMEOUT);
            nodes.all().into_iter().map(connect).collect()
        };
        nodes.spawn(subscribe(connections(), history.clone()));
        let start = |publisher| nodes.spawn(publish(publisher, connections(), history.clone()));
        let publishers = (0..PUBLISHERS).map(start).collect();
        let load = Self { nodes, history, publishers };
        load.wait_for_progress();
        load.wait_for_replication();
        load
    }

    /// Returns the node that leads the topic of a publisher.
    #[track_caller]
    pub(crate) fn leader_of(&self, publisher: usize) -> usize {
        self.nodes.leaders()[&topic(publisher)]
    }

    /// Waits until every publisher has started a new publish, and that message has been
    /// acknowledged and delivered.
    #[track_caller]
    pub(crate) fn wait_for_progress(&self) {
        let mut wanted = Vec::new();
        for (publisher, stored) in self.history.lock().stored.iter().enumerate() {
            // The next message may be in flight already, but not the one after it.
            wanted.push(id(publisher, stored.len() + 1));
        }
        self.nodes.eventually("all publishers are served", || {
            let history = self.history.lock();
            wanted.iter().zip(&history.stored).all(|(id, stored)| stored.contains_key(id))
        });
        self.wait_for_delivery(&wanted);
    }

    /// Waits until every node reports that each topic has a leader and three complete in-sync
    /// replicas.
    #[track_caller]
    pub(crate) fn wait_for_replication(&self) {
        let is_complete = |at: usize, publisher: usize| {
            let partition = self.describe(at, publisher);
            let count = |field: &str| partition[field].as_array().map(Vec::len);
            partition["leader"].is_string()
                && count("replicas") == Some(3)
                && count("in_sync") == Some(3)
                && count("lost") == Some(0)
                && count("tail") == Some(0)
        };
        self.nodes.eventually("complete replicas of every topic", || {
            let is_complete_on = |at| (0..PUBLISHERS).all(|publisher| is_complete(at, publisher));
            self.nodes.live().into_iter().all(is_complete_on)
        });
    }

    /// Stops the publishers. Checks that every message was delivered, and that every node serves
    /// exactly the acknowledged messages, at their acknowledged offsets.
    #[track_caller]
    pub(crate) fn stop_and_verify(mut self) {
        self.history.lock().is_stopped = true;
        for publisher in self.publishers.drain(..) {
            self.nodes.join(publisher);
        }
        let all_stored = self.history.lock().stored.clone();
        for (publisher, stored) in all_stored.iter().enumerate() {
            self.wait_for_delivery(&Vec::from_iter(stored.keys().cloned()));
            for at in self.nodes.live() {
                let messages = self.nodes.client(at).read_all(&topic(publisher));
                assert_eq!(offsets_by_id(&messages), *stored, "through node {at}");
            }
            self.wait_for_replicas(publisher, stored.len());
        }
    }

    #[track_caller]
    fn wait_for_delivery(&self, ids: &[String]) {
        self.nodes.eventually("all acknowledged messages are delivered", || {
            let history = self.history.lock();
            ids.iter().all(|id| history.received.contains(id))
        });
    }

    /// Waits until the node of every replica of a publisher's topic reports `count` messages.
    #[track_caller]
    fn wait_for_replicas(&self, publisher: usize, count: usize) {
        let is_complete = |name: &Value| {
            let replica = self.describe(self.nodes.index_of(name), publisher);
            replica["start_offset"] == 0
                && replica["end_offset"] == count
                && replica["message_count"] == count
                && replica["damaged"].is_null()
        };
        self.nodes.eventually("every message on each replica", || {
            let partition = self.describe(self.nodes.live()[0], publisher);
            partition["replicas"].as_array().is_some_and(|names| names.iter().all(is_complete))
        });
    }

    /// Returns the only partition of a publisher's topic, as node `at` reports it.
    fn describe(&self, at: usize, publisher: usize) -> Value {
        let reply = self.nodes.client(at).get(&format!("/topics/{}", topic(publisher)));
        reply.json()["partitions"][0].clone()
    }
}

/// Publishes until the load is stopped. A publish that has started is always finished.
async fn publish(publisher: usize, mut connections: Vec<Connection>, history: SharedHistory) {
    let mut at = publisher % connections.len();
    for number in 0.. {
        let id = id(publisher, number);
        let body = json!({"topic": topic(publisher), "id": id, "payload": payload(&id)});
        let deadline = elapsed() + FAILED_AFTER;
        let offset = loop {
            let failure = match connections[at].send("POST", "/publish", &body).await {
                Some(reply) if reply.status == 200 => break reply.json()["offset"].as_u64(),
                Some(reply) => reply.to_string(),
                None => format!("no response from node {at}"),
            };
            assert!(elapsed() < deadline, "{id} failed for {FAILED_AFTER:?}: {failure}");
            at = (at + 1) % connections.len();
            sleep(BACKOFF).await;
        };
        history.lock().stored[publisher].insert(id, offset.expect("an offset"));
        if history.lock().is_stopped {
            return;
        }
        sleep(PAUSE).await;
    }
}

/// Consumes until the test ends, and moves to the next node after any failure.
async fn subscribe(mut connections: Vec<Connection>, history: SharedHistory) {
    loop {
        for connection in &mut connections {
            consume(connection, &history).await;
            sleep(BACKOFF).await;
        }
    }
}

/// Consumes through one node until a request fails.
async fn consume(connection: &mut Connection, history: &SharedHistory) -> Option<()> {
    let subscription = json!({"topics": ["load.>"], "id": "load", "from": "earliest"});
    call(connection, "POST", "/subscribe", &subscription).await?;
    loop {
        let path = "/subscriptions/load/messages?max=500&wait=500ms";
        let page = call(connection, "GET", path, &Value::Null).await?;
        let messages = page["messages"].as_array().expect("a list of messages");
        history.lock().received.extend(messages.iter().map(verified_id));
        let tokens: Vec<&Value> = messages.iter().map(|message| &message["ack_token"]).collect();
        if !tokens.is_empty() {
            call(connection, "POST", "/subscriptions/load/ack", &json!({"tokens": tokens})).await?;
        }
        sleep(PAUSE).await;
    }
}

/// Sends a request, and returns the body of the response if it succeeds.
async fn call(
    connection: &mut Connection,
    method: &str,
    path: &str,
    body: &Value,
) -> Option<Value> {
    let reply = connection.send(method, path, body).await?;
    (reply.status == 200).then(|| reply.json())
}

fn topic(publisher: usize) -> String {
    format!("load.{publisher}")
}

fn id(publisher: usize, number: usize) -> String {
    format!("{publisher}-{number}")
}

fn payload(id: &str) -> String {
    format!("{id}{}", "x".repeat(PAYLOAD_BYTES - id.len()))
}

/// Returns a message's id, after checking that its payload matches the id.
fn verified_id(message: &Value) -> String {
    let id = message["id"].as_str().expect("an id");
    assert_eq!(message["payload"], payload(id), "{id}");
    id.to_owned()
}

/// Returns the offset of each message by id, and asserts that no id occurs twice.
fn offsets_by_id(messages: &[Value]) -> BTreeMap<String, u64> {
    let mut offsets = BTreeMap::new();
    for message in messages {
        let offset = message["offset"].as_u64().expect("an offset");
        let before = offsets.insert(verified_id(message), offset);
        assert_eq!(before, None, "stored twice: {message}");
    }
    offsets
}
