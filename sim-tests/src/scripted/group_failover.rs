//! A consumer group under load, while members join, leave and crash, a node is killed, and the
//! topic splits and merges.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::harness::{Connection, Nodes, Reply, TIMEOUT, Task, with_cluster};
use crate::time::elapsed;

const PARTITIONS: usize = 12;
const CONSUMERS: usize = 6;
const PUBLISHERS: usize = 3;
const KEYS_PER_PUBLISHER: usize = 32;
/// The maximum messages that a consumer holds unacknowledged.
const PULL_MAX: usize = 20;
/// The pause of a publisher after each batch.
const PUBLISH_PAUSE: Duration = Duration::from_secs(1);
/// The pause of a client before it retries a request.
const BACKOFF: Duration = Duration::from_millis(50);

/// A client that sends each request to the next node, and retries until the response is final.
struct RetryingClient {
    connections: Vec<Connection>,
    turn: usize,
}

impl RetryingClient {
    /// Creates a client whose first request goes to node `first`.
    fn new(nodes: &Nodes, first: usize) -> Self {
        let connect = |at| nodes.client(at).connection();
        Self { connections: nodes.all().into_iter().map(connect).collect(), turn: first }
    }

    async fn call(&mut self, method: &str, path: &str, body: &Value) -> Reply {
        let deadline = elapsed() + TIMEOUT;
        loop {
            let at = self.turn % self.connections.len();
            self.turn += 1;
            if let Some(reply) = self.connections[at].send(method, path, body).await
                && ![207, 429, 503, 504].contains(&reply.status)
            {
                return reply;
            }
            assert!(elapsed() < deadline, "no final response to {method} {path}");
            sleep(BACKOFF).await;
        }
    }
}

/// Sends a request from the test itself, as a `RetryingClient` does, and asserts that it succeeds.
#[track_caller]
fn call(nodes: &Nodes, at: usize, method: &'static str, path: &str, body: Value) -> Value {
    let mut client = RetryingClient::new(nodes, at);
    let path = path.to_owned();
    nodes.join(nodes.spawn(async move { client.call(method, &path, &body).await })).ok()
}

#[track_caller]
fn get(nodes: &Nodes, at: usize, path: &str) -> Value {
    call(nodes, at, "GET", path, Value::Null)
}

#[track_caller]
fn group(nodes: &Nodes) -> Value {
    get(nodes, 0, "/consumer-groups/billing")
}

fn join_request(timeout: &str) -> Value {
    json!({
        "topics": ["orders"], "group": "billing", "from": "earliest",
        "session_timeout": timeout, "ack_wait": timeout, "max_deliver": 100,
    })
}

/// Returns the path of the subscription of a member that has joined.
fn member_path(joined: &Value) -> String {
    format!("/subscriptions/{}", joined["id"].as_str().expect("a string"))
}

fn tokens(messages: &[Value]) -> Value {
    let tokens: Vec<&Value> = messages.iter().map(|message| &message["ack_token"]).collect();
    json!({"tokens": tokens})
}

/// Returns the key of a message, and its number among the messages of that key.
fn identify(message: &Value) -> (String, u64) {
    let key = message["key"].as_str().expect("a string");
    let number = message["payload"].as_str().expect("a string");
    (key.to_owned(), number.parse().expect("a number"))
}

/// How a consumer stops.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Leave,
    /// Stop with messages that are received and not acknowledged.
    Crash,
}

/// Everything that the consumers received, and what the clients are asked to do.
#[derive(Default)]
struct State {
    /// The number of distinct messages received for each key, which is its next number.
    received: BTreeMap<String, u64>,
    /// The messages whose acknowledgement was confirmed.
    acknowledged: BTreeSet<(String, u64)>,
    duplicates: usize,
    duplicates_after_ack: usize,
    /// The consumers that are asked to stop, by number.
    endings: BTreeMap<usize, Ending>,
    is_publishing_stopped: bool,
}

impl State {
    /// Records a delivery, and asserts that it skips no message of its key.
    fn record(&mut self, message: &Value) {
        let (key, number) = identify(message);
        let next = self.received.entry(key.clone()).or_default();
        assert!(number <= *next, "expected number {next}, got {message}");
        if number < *next {
            self.duplicates += 1;
        } else {
            *next += 1;
        }
        if self.acknowledged.contains(&(key, number)) {
            self.duplicates_after_ack += 1;
        }
    }
}

#[derive(Clone, Default)]
struct SharedState(Arc<Mutex<State>>);

impl SharedState {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_asked_to(&self, consumer: usize, ending: Ending) -> bool {
        self.lock().endings.get(&consumer) == Some(&ending)
    }
}

/// Publishes the next number of each of a publisher's keys until it is stopped. Returns the number
/// of messages.
async fn publish(mut client: RetryingClient, publisher: usize, state: SharedState) -> usize {
    let mut number = 0;
    while !state.lock().is_publishing_stopped {
        let mut batch = Vec::new();
        for key in 0..KEYS_PER_PUBLISHER {
            let key = format!("key-{publisher}-{key}");
            let id = format!("{key}-{number}");
            let payload = number.to_string();
            batch.push(json!({"topic": "orders", "id": id, "key": key, "payload": payload}));
        }
        client.call("POST", "/publish/batch", &batch.into()).await.ok();
        number += 1;
        sleep(PUBLISH_PAUSE).await;
    }
    number * KEYS_PER_PUBLISHER
}

async fn consume(mut client: RetryingClient, consumer: usize, state: SharedState) {
    let join = join_request("5s");
    let mut member = member_path(&client.call("POST", "/subscribe", &join).await.ok());
    while !state.is_asked_to(consumer, Ending::Leave) {
        let path = format!("{member}/messages?max={PULL_MAX}&wait=500ms");
        let reply = client.call("GET", &path, &Value::Null).await;
        if reply.status == 404 {
            member = member_path(&client.call("POST", "/subscribe", &join).await.ok());
            continue;
        }
        let messages = reply.messages();
        if messages.is_empty() {
            continue;
        }
        for message in &messages {
            state.lock().record(message);
        }
        if state.is_asked_to(consumer, Ending::Crash) {
            return;
        }
        let reply = client.call("POST", &format!("{member}/ack"), &tokens(&messages)).await;
        if reply.json()["acked"] == messages.len() {
            state.lock().acknowledged.extend(messages.iter().map(identify));
        }
    }
    client.call("DELETE", &member, &Value::Null).await;
}

/// The running members of the group.
struct Consumers<'a> {
    nodes: &'a Nodes,
    state: SharedState,
    running: BTreeMap<usize, Task<()>>,
    started: usize,
}

impl Consumers<'_> {
    fn start_one(&mut self) {
        let client = RetryingClient::new(self.nodes, self.started);
        let task = self.nodes.spawn(consume(client, self.started, self.state.clone()));
        self.running.insert(self.started, task);
        self.started += 1;
    }

    #[track_caller]
    fn stop_oldest(&mut self, ending: Ending) {
        let (consumer, task) = self.running.pop_first().expect("a consumer runs");
        self.state.lock().endings.insert(consumer, ending);
        self.nodes.join(task);
    }

    /// Waits until the group is stable with the running members, and every key has progressed.
    #[track_caller]
    fn wait_for_progress(&self) {
        self.nodes.eventually("a stable group", || {
            let group = group(self.nodes);
            let members = group["members"].as_array().map(Vec::len);
            group["state"] == "stable" && members == Some(self.running.len())
        });
        let before = self.state.lock().received.clone();
        self.nodes.eventually("a new message for every key", || {
            let state = self.state.lock();
            let moved = state.received.iter().filter(|(key, now)| before.get(*key) < Some(now));
            moved.count() == PUBLISHERS * KEYS_PER_PUBLISHER
        });
    }
}

/// Splits or merges a partition, and waits for the end of the move.
#[track_caller]
fn resize(nodes: &Nodes, partition: usize, action: &str) {
    call(nodes, 0, "POST", &format!("/topics/orders/partitions/{partition}/{action}"), Value::Null);
    nodes.eventually("the end of the move", || {
        get(nodes, 0, "/topics/orders")["moves"] == json!([])
    });
}

#[test]
fn keys_stay_in_order_through_rebalances_failover_splits_and_merges() {
    with_cluster(3, |nodes| {
        let config = json!({"partitions": PARTITIONS, "routing": "range"});
        call(nodes, 0, "PUT", "/topics/orders", config);
        let state = SharedState::default();
        let start_publisher = |publisher| {
            nodes.spawn(publish(RetryingClient::new(nodes, publisher), publisher, state.clone()))
        };
        let publishers: Vec<_> = (0..PUBLISHERS).map(start_publisher).collect();
        let mut consumers =
            Consumers { nodes, state: state.clone(), running: BTreeMap::new(), started: 0 };
        for _ in 0..CONSUMERS {
            consumers.start_one();
        }
        nodes.eventually("the first join", || !state.lock().received.is_empty());
        consumers.wait_for_progress();

        for (ending, action, partition) in
            [(Ending::Leave, "split", 3), (Ending::Crash, "merge", 7)]
        {
            consumers.stop_oldest(ending);
            resize(nodes, partition, action);
            consumers.wait_for_progress();
            consumers.start_one();
            consumers.wait_for_progress();
        }
        assert_eq!(state.lock().duplicates_after_ack, 0, "before any node failed");

        let coordinator = nodes.index_of(&group(nodes)["coordinator"]);
        nodes.kill(coordinator);
        consumers.stop_oldest(Ending::Crash);
        resize(nodes, 0, "split");
        resize(nodes, PARTITIONS, "merge");
        consumers.start_one();
        consumers.wait_for_progress();
        nodes.start(coordinator);
        nodes.wait_until_healthy();
        consumers.wait_for_progress();

        state.lock().is_publishing_stopped = true;
        let published: usize = publishers.into_iter().map(|task| nodes.join(task)).sum();
        nodes.eventually("no lag", || group(nodes)["lag"] == 0);
        for _ in 0..CONSUMERS {
            consumers.stop_oldest(Ending::Leave);
        }

        let topic = get(nodes, 0, "/topics/orders");
        assert_eq!(topic["message_count"], published, "each id is stored once");
        let state = state.lock();
        assert_eq!(state.received.values().sum::<u64>(), published as u64, "none is skipped");
        // Each crashed consumer held one pull. The killed node led at most half of the partitions,
        // and loses the leases and unwritten acknowledgements of at most one window in each.
        let windows = 2 * PULL_MAX + PARTITIONS / 2 * 1_000;
        assert!(state.duplicates <= windows, "{} duplicates", state.duplicates);
    });
}

#[test]
fn members_keep_consuming_their_partitions_during_a_rebalance() {
    with_cluster(3, |nodes| {
        call(nodes, 0, "PUT", "/topics/orders", json!({"partitions": PARTITIONS}));
        let join = |at| member_path(&call(nodes, at, "POST", "/subscribe", join_request("10m")));
        let partitions_of = |member: &str| -> BTreeSet<u64> {
            let view = get(nodes, 1, member);
            let assigned = view["partitions"].as_array().expect("an array");
            assigned.iter().map(|one| one["partition"].as_u64().expect("a number")).collect()
        };
        let pull_from = |member: &str, partitions: &BTreeSet<u64>| {
            let mut messages: Vec<Value> = Vec::new();
            nodes.eventually("a message from each partition", || {
                let page = get(nodes, 2, &format!("{member}/messages?wait=1s"));
                messages.extend_from_slice(page["messages"].as_array().expect("an array"));
                let has = |number: &u64| messages.iter().any(|one| one["partition"] == *number);
                partitions.iter().all(has)
            });
            messages
        };
        let append_to_all = || {
            for partition in 0..PARTITIONS {
                let path = format!("/topics/orders/partitions/{partition}/append");
                call(nodes, partition, "POST", &path, json!({"messages": [{"payload": "0"}]}));
            }
        };
        let first = join(0);
        append_to_all();
        let held = pull_from(&first, &partitions_of(&first));
        assert_eq!(held.len(), PARTITIONS);

        // The unacknowledged messages keep the rebalance from ending.
        let second = join(2);
        let kept = partitions_of(&first);
        assert_eq!(kept.len(), PARTITIONS / 2);
        assert_eq!(partitions_of(&second).len(), PARTITIONS / 2);
        append_to_all();
        pull_from(&first, &kept);
        assert_eq!(group(nodes)["state"], "rebalancing");
        let early = get(nodes, 1, &format!("{second}/messages"));
        assert_eq!(early["messages"], json!([]), "a partition has one owner at a time");

        let settled = call(nodes, 0, "POST", &format!("{first}/ack"), tokens(&held));
        assert_eq!(settled["acked"], PARTITIONS, "a rebalance invalidates no lease");
    });
}
