//! A consumer group under load, while members join, leave and crash, a node is killed, and the
//! topic splits and merges.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;

use serde_json::{Value, json};

use crate::failover::{start_cluster, wait_until_healthy};
use crate::http::{Connection, Reply};
use crate::nodes::Nodes;
use crate::process::eventually;

const PARTITIONS: usize = 12;
const CONSUMERS: usize = 6;
const PUBLISHERS: usize = 3;
const KEYS_PER_PUBLISHER: usize = 32;
/// The maximum messages that a consumer holds unacknowledged.
const PULL_MAX: usize = 20;

const RUN: u8 = 0;
const LEAVE: u8 = 1;
const CRASH: u8 = 2;

/// The addresses of the running nodes, and everything that the consumers received.
#[derive(Default)]
struct Shared {
    addresses: Mutex<Vec<String>>,
    turn: AtomicU64,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    /// The number of distinct messages received for each key, which is its next number.
    received: BTreeMap<String, u64>,
    /// The messages whose acknowledgement was confirmed.
    acknowledged: BTreeSet<(String, u64)>,
    out_of_order: Vec<String>,
    duplicates: usize,
    duplicates_after_ack: usize,
}

impl History {
    fn record(&mut self, message: &Value) {
        let (key, number) = identify(message);
        let next = self.received.entry(key.clone()).or_default();
        if number > *next {
            self.out_of_order.push(format!("expected {next}, got {message}"));
        }
        self.duplicates += usize::from(number < *next);
        *next = (*next).max(number + 1);
        self.duplicates_after_ack += usize::from(self.acknowledged.contains(&(key, number)));
    }
}

impl Shared {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("no thread panicked")
    }

    fn use_nodes(&self, nodes: &Nodes) {
        let live = nodes.live().map(|at| nodes.node(at).address.clone());
        *self.addresses.lock().expect("no thread panicked") = live.collect();
    }

    /// Sends a request to the next node, and retries until the response is final.
    fn call(&self, method: &str, path: &str, body: &Value) -> Reply {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        eventually(&format!("a final response to {method} {path}"), || {
            let turn = self.turn.fetch_add(1, Ordering::Relaxed) as usize;
            let addresses = self.addresses.lock().expect("no thread panicked").clone();
            let mut connection = Connection::open(&addresses[turn % addresses.len()]).ok()?;
            let reply = connection.send(method, path, body.as_bytes()).ok()?;
            (![207, 429, 503, 504].contains(&reply.status)).then_some(reply)
        })
    }

    #[track_caller]
    fn ok(&self, method: &str, path: &str, body: &Value) -> Value {
        let reply = self.call(method, path, body);
        assert_eq!(reply.status, 200, "{method} {path}: {}", reply.json());
        reply.json()
    }

    fn create_topic(&self) {
        let reply = self.call("PUT", "/topics/orders", &json!({"partitions": PARTITIONS}));
        assert!(reply.status < 300, "{}", reply.json());
    }

    /// Joins the group, and returns the path of the member's subscription.
    fn join(&self, timeout: &str) -> String {
        let body = json!({"topics": ["orders"], "group": "billing", "from": "earliest",
            "session_timeout": timeout, "ack_wait": timeout, "max_deliver": 100});
        let member = self.ok("POST", "/subscribe", &body);
        format!("/subscriptions/{}", member["id"].as_str().expect("a string"))
    }

    fn group(&self) -> Value {
        self.ok("GET", "/consumer-groups/billing", &Value::Null)
    }

    /// Waits until the group is stable with this many members, and every key has progressed.
    fn wait_for_progress(&self, members: usize) {
        eventually("a stable group", || {
            let group = self.group();
            let is_complete = group["members"].as_array()?.len() == members;
            (group["state"] == "stable" && is_complete).then_some(())
        });
        let before = self.history().received.clone();
        eventually("a new message for every key", || {
            let now = self.history().received.clone();
            let moved = now.iter().filter(|(key, count)| before.get(*key) < Some(count)).count();
            (moved == PUBLISHERS * KEYS_PER_PUBLISHER).then_some(())
        });
    }

    fn resize(&self, partition: usize, action: &str) {
        let path = format!("/topics/orders/partitions/{partition}/{action}");
        self.ok("POST", &path, &Value::Null);
        eventually("the end of the move", || {
            let topic = self.ok("GET", "/topics/orders", &Value::Null);
            topic["moves"].as_array()?.is_empty().then_some(())
        });
    }
}

fn identify(message: &Value) -> (String, u64) {
    let number = message["payload"].as_str().expect("a string").parse().expect("a number");
    (message["key"].as_str().expect("a string").to_owned(), number)
}

fn tokens(messages: &[Value]) -> Value {
    json!({"tokens": messages.iter().map(|message| &message["ack_token"]).collect::<Vec<_>>()})
}

/// Publishes the next number of each of a publisher's keys, and retries with the same ids.
fn publish_round(shared: &Shared, publisher: usize, number: u64) {
    let message = |key| {
        let key = format!("key-{publisher}-{key}");
        let (id, payload) = (format!("{key}-{number}"), number.to_string());
        json!({"topic": "orders", "id": id, "key": key, "payload": payload})
    };
    shared.ok("POST", "/publish/batch", &(0..KEYS_PER_PUBLISHER).map(message).collect());
}

/// A member of the group, in its own thread.
struct Consumer {
    command: Arc<AtomicU8>,
    thread: JoinHandle<()>,
}

impl Consumer {
    fn start(shared: &Arc<Shared>) -> Self {
        let command = Arc::new(AtomicU8::new(RUN));
        let (shared, received) = (shared.clone(), command.clone());
        Self { command, thread: std::thread::spawn(move || consume(&shared, &received)) }
    }

    fn stop(self, command: u8) {
        self.command.store(command, Ordering::Relaxed);
        self.thread.join().expect("the thread did not panic");
    }
}

fn consume(shared: &Shared, command: &AtomicU8) {
    let mut member = shared.join("5s");
    while command.load(Ordering::Relaxed) != LEAVE {
        let path = format!("{member}/messages?max={PULL_MAX}&wait=500ms");
        let reply = shared.call("GET", &path, &Value::Null);
        if reply.status == 404 {
            member = shared.join("5s");
            continue;
        }
        assert_eq!(reply.status, 200, "{}", reply.json());
        let messages = reply.json()["messages"].as_array().expect("an array").clone();
        if messages.is_empty() {
            continue;
        }
        messages.iter().for_each(|message| shared.history().record(message));
        if command.load(Ordering::Relaxed) == CRASH {
            return;
        }
        let reply = shared.call("POST", &format!("{member}/ack"), &tokens(&messages));
        if reply.json()["acked"] == messages.len() {
            shared.history().acknowledged.extend(messages.iter().map(identify));
        }
    }
    shared.call("DELETE", &member, &Value::Null);
}

#[test]
fn keys_stay_in_order_through_rebalances_failover_splits_and_merges() {
    let (mut nodes, shared) = (start_cluster(3), Arc::new(Shared::default()));
    shared.use_nodes(&nodes);
    shared.create_topic();
    let is_done = Arc::new(AtomicBool::new(false));
    let publishers = [0, 1, 2].map(|publisher| {
        let (shared, is_done) = (shared.clone(), is_done.clone());
        std::thread::spawn(move || {
            let rounds = (0..).take_while(|_| !is_done.load(Ordering::Relaxed));
            rounds.map(|number| publish_round(&shared, publisher, number)).count() as u64
        })
    });
    let mut consumers: Vec<_> = (0..CONSUMERS).map(|_| Consumer::start(&shared)).collect();
    eventually("the first join", || (!shared.history().received.is_empty()).then_some(()));
    shared.wait_for_progress(CONSUMERS);

    for (command, action, partition) in [(LEAVE, "split", 3), (CRASH, "merge", 7)] {
        consumers.remove(0).stop(command);
        shared.resize(partition, action);
        shared.wait_for_progress(CONSUMERS - 1);
        consumers.push(Consumer::start(&shared));
        shared.wait_for_progress(CONSUMERS);
    }
    assert_eq!(shared.history().duplicates_after_ack, 0, "before any node failed");

    let coordinator = nodes.index_of(&shared.group()["coordinator"]);
    nodes.kill(coordinator);
    shared.use_nodes(&nodes);
    consumers.remove(0).stop(CRASH);
    shared.resize(0, "split");
    shared.resize(PARTITIONS, "merge");
    consumers.push(Consumer::start(&shared));
    shared.wait_for_progress(CONSUMERS);
    nodes.start(coordinator);
    wait_until_healthy(&nodes);
    shared.use_nodes(&nodes);
    shared.wait_for_progress(CONSUMERS);

    is_done.store(true, Ordering::Relaxed);
    let rounds = publishers.map(|publisher| publisher.join().expect("the thread did not panic"));
    let published = rounds.iter().sum::<u64>() * KEYS_PER_PUBLISHER as u64;
    eventually("no lag", || (shared.group()["lag"] == 0).then_some(()));
    consumers.into_iter().for_each(|consumer| consumer.stop(LEAVE));

    let topic = shared.ok("GET", "/topics/orders", &Value::Null);
    assert_eq!(topic["message_count"], published, "each id is stored once");
    let history = shared.history();
    println!("{published} messages, {} duplicates", history.duplicates);
    assert_eq!(history.out_of_order, Vec::<String>::new());
    assert_eq!(history.received.values().sum::<u64>(), published, "no message is skipped");
    // Each crashed consumer held one pull. The killed node led at most half of the partitions, and
    // loses the leases and unwritten acknowledgements of at most one window in each.
    let windows = 2 * PULL_MAX + PARTITIONS / 2 * 1_000;
    assert!(history.duplicates <= windows, "{} duplicates", history.duplicates);
}

#[test]
fn members_keep_consuming_their_partitions_during_a_rebalance() {
    let (nodes, shared) = (start_cluster(3), Shared::default());
    shared.use_nodes(&nodes);
    shared.create_topic();
    let partitions_of = |member: &str| -> BTreeSet<u64> {
        let view = shared.ok("GET", member, &Value::Null);
        let assigned = view["partitions"].as_array().expect("an array").iter();
        assigned.map(|one| one["partition"].as_u64().expect("a number")).collect()
    };
    let pull_from = |member: &str, partitions: &BTreeSet<u64>| {
        let mut messages = Vec::new();
        eventually("a message from each partition", || {
            let page = shared.ok("GET", &format!("{member}/messages?wait=1s"), &Value::Null);
            messages.extend(page["messages"].as_array().expect("an array").iter().cloned());
            let has = |partition: &u64| messages.iter().any(|one| one["partition"] == *partition);
            partitions.iter().all(has).then_some(())
        });
        messages
    };
    let append_to_all = || {
        for partition in 0..PARTITIONS {
            let path = format!("/topics/orders/partitions/{partition}/append");
            shared.ok("POST", &path, &json!({"messages": [{"payload": "0"}]}));
        }
    };
    let first = shared.join("10m");
    append_to_all();
    let held = pull_from(&first, &partitions_of(&first));
    assert_eq!(held.len(), PARTITIONS);

    // The unacknowledged messages keep the rebalance from ending.
    let second = shared.join("10m");
    let (kept, moved) = (partitions_of(&first), partitions_of(&second));
    assert_eq!((kept.len(), moved.len()), (PARTITIONS / 2, PARTITIONS / 2));
    append_to_all();
    pull_from(&first, &kept);
    assert_eq!(shared.group()["state"], "rebalancing");
    let early = shared.ok("GET", &format!("{second}/messages"), &Value::Null);
    assert_eq!(early["messages"], json!([]), "a partition has one owner at a time");

    let settled = shared.ok("POST", &format!("{first}/ack"), &tokens(&held));
    assert_eq!(settled["acked"], PARTITIONS, "a rebalance invalidates no lease");
}
