//! Background load for tests in which nodes join, leave and fail. Publishers retry each message
//! under its id on one node after another until it is acknowledged. One subscriber consumes all
//! messages, and fails over in the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::http::{Connection, get, read_all};
use crate::nodes::Nodes;
use crate::process::eventually;

/// The response timeout after which a client tries another node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a failed attempt.
const BACKOFF: Duration = Duration::from_millis(50);
/// The time after which a client stops retrying and records a failure.
const FAILED_AFTER: Duration = Duration::from_secs(30);
/// The payload size, in bytes.
const PAYLOAD: usize = 1_000;
/// The subscription id.
const SUBSCRIPTION: &str = "load";

/// The current HTTP addresses of the nodes, shared by all clones.
#[derive(Clone, Default)]
struct Addresses(Arc<Mutex<Vec<String>>>);

impl Addresses {
    fn lock(&self) -> MutexGuard<'_, Vec<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pick(&self, turn: usize) -> Option<String> {
        let all = self.lock();
        all.get(turn.checked_rem(all.len())?).cloned()
    }
}

/// The acknowledgements and failures of one publisher.
#[derive(Default)]
struct PublishHistory {
    /// The offset of each message, by its id.
    stored: BTreeMap<String, u64>,
    /// The time of each acknowledgement.
    times: Vec<Instant>,
    /// The publishes that failed permanently.
    failed: Vec<String>,
}

/// Running publishers, each with its own topic, and their subscriber. Dropping it stops them.
pub(crate) struct Load {
    addresses: Addresses,
    stop: Arc<AtomicBool>,
    histories: Vec<Arc<Mutex<PublishHistory>>>,
    clients: Vec<JoinHandle<()>>,
    subscriber: Subscriber,
}

/// A subscriber to all load topics. Dropping it stops it.
struct Subscriber {
    /// The ids of the received messages.
    received: Arc<Mutex<BTreeSet<String>>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Load {
    /// Starts `clients` publishers, which pause for `pause` after each message and run until
    /// stopped.
    pub(crate) fn start(nodes: &Nodes, clients: usize, pause: Duration) -> Self {
        let addresses = Addresses::default();
        let stop = Arc::new(AtomicBool::new(false));
        let histories: Vec<Arc<Mutex<PublishHistory>>> =
            (0..clients).map(|_| Arc::default()).collect();
        let subscriber = Subscriber::start(&addresses);
        let mut load = Self { addresses, stop, histories, clients: Vec::new(), subscriber };
        load.update_addresses(nodes);
        for (client, history) in load.histories.iter().cloned().enumerate() {
            let addresses = load.addresses.clone();
            let stop = load.stop.clone();
            let work = move || publish(client, &addresses, &history, (&stop, pause));
            load.clients.push(std::thread::spawn(work));
        }
        eventually("all clients are served", || {
            load.histories().all(|history| !history.times.is_empty()).then_some(())
        });
        load
    }

    /// Points the clients at the nodes that are running now.
    pub(crate) fn update_addresses(&self, nodes: &Nodes) {
        *self.addresses.lock() = nodes.live().map(|at| nodes.node(at).address.clone()).collect();
    }

    fn histories(&self) -> impl Iterator<Item = MutexGuard<'_, PublishHistory>> {
        self.histories.iter().map(|one| one.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Waits until every client has started a publish after `moment`, and that message has been
    /// acknowledged and delivered.
    #[track_caller]
    pub(crate) fn wait_for_progress_since(&self, moment: Instant) {
        // The last publish started after the previous acknowledgement.
        let served = |history: &PublishHistory| {
            history.times.iter().nth_back(1).is_some_and(|t| *t > moment)
        };
        eventually("all clients are served", || {
            self.histories().all(|history| served(&history)).then_some(())
        });
        let newest = self.histories().enumerate();
        let newest = newest.map(|(client, history)| id(client, history.times.len() - 1)).collect();
        self.subscriber.expect_all(&newest);
    }

    /// Returns each client's longest gap between acknowledgements since `moment`.
    pub(crate) fn gaps_since(&self, moment: Instant) -> Vec<Duration> {
        let gap = |history: &PublishHistory| {
            let mut from = moment;
            let since = history.times.iter().filter(|time| **time > moment);
            let gaps = since.map(|time| time.duration_since(std::mem::replace(&mut from, *time)));
            gaps.max().unwrap_or_else(|| moment.elapsed())
        };
        self.histories().map(|history| gap(&history)).collect()
    }

    /// Stops the clients, and checks through every node that exactly the acknowledged messages are
    /// stored. Every started publish must have been acknowledged. Returns the number of messages.
    #[track_caller]
    pub(crate) fn stop_and_verify(mut self, nodes: &Nodes) -> usize {
        self.stop_publishers();
        let stored =
            self.histories().flat_map(|history| Vec::from_iter(history.stored.keys().cloned()));
        self.subscriber.expect_all(&stored.collect());
        let mut count = 0;
        for (client, history) in self.histories().enumerate() {
            assert_eq!(history.failed, Vec::<String>::new(), "client {client}");
            for at in nodes.live() {
                let offsets = offsets_by_id(&read_all(&nodes.node(at).address, &topic(client)));
                for (id, offset) in &history.stored {
                    assert_eq!(
                        offsets.get(id),
                        Some(offset),
                        "{id} on node {at}: not at its acknowledged offset"
                    );
                }
                for id in offsets.keys() {
                    assert!(history.stored.contains_key(id), "{id} on node {at}: never published");
                }
            }
            wait_for_replicas(nodes, &topic(client), history.stored.len());
            count += history.stored.len();
        }
        count
    }

    fn stop_publishers(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        self.clients.drain(..).for_each(|client| client.join().expect("a client does not panic"));
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}

impl Subscriber {
    fn start(addresses: &Addresses) -> Self {
        let received = Arc::default();
        let stop = Arc::new(AtomicBool::new(false));
        let mut subscriber = Self { received, stop, thread: None };
        let received = subscriber.received.clone();
        let stop = subscriber.stop.clone();
        let addresses = addresses.clone();
        let thread = std::thread::spawn(move || {
            for turn in 0.. {
                // Reconnect to the next node after any failure.
                if stop.load(Ordering::SeqCst)
                    || consume(&addresses, turn, &received, &stop).is_some()
                {
                    return;
                }
                std::thread::park_timeout(BACKOFF);
            }
        });
        subscriber.thread = Some(thread);
        subscriber
    }

    /// Waits until all messages in `stored` have been received.
    #[track_caller]
    fn expect_all(&self, stored: &BTreeSet<String>) {
        let received = || self.received.lock().unwrap_or_else(PoisonError::into_inner);
        eventually("all acknowledged messages are delivered", || {
            stored.is_subset(&received()).then_some(())
        });
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        // Ignore a panic of the thread, which has already been reported.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Consumes from the subscription through one node. Returns `None` on a failure, and `Some` once it
/// is told to stop.
fn consume(
    addresses: &Addresses,
    turn: usize,
    received: &Mutex<BTreeSet<String>>,
    stop: &AtomicBool,
) -> Option<()> {
    let mut open = Connection::open(&addresses.pick(turn)?).ok()?;
    open.set_timeout(REQUEST_TIMEOUT);
    let mut call = |method, path: &str, body: &Value| {
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let reply = open.send(method, path, &body).ok()?;
        (reply.status == 200).then(|| reply.json())
    };
    let subscription = json!({"topics": ["load.>"], "id": SUBSCRIPTION, "from": "earliest"});
    call("POST", "/subscribe", &subscription)?;
    let path = format!("/subscriptions/{SUBSCRIPTION}");
    while !stop.load(Ordering::SeqCst) {
        let page = call("GET", &format!("{path}/messages?max=500&wait=500ms"), &Value::Null)?;
        let messages = page["messages"].as_array()?;
        let tokens: Vec<&Value> = messages.iter().map(|message| &message["ack_token"]).collect();
        let ids = messages.iter().map(verified_id);
        received.lock().unwrap_or_else(PoisonError::into_inner).extend(ids);
        if !tokens.is_empty() {
            call("POST", &format!("{path}/ack"), &json!({"tokens": tokens}))?;
        }
    }
    Some(())
}

/// The topic of a client.
pub(crate) fn topic(client: usize) -> String {
    format!("load.{client}")
}

fn id(client: usize, number: usize) -> String {
    format!("{client}-{number}")
}

/// Returns a message's id, after checking that its payload matches the id.
fn verified_id(message: &Value) -> String {
    let id = message["id"].as_str().expect("an id");
    assert_eq!(message["payload"], payload(id).as_str(), "{id}");
    id.to_owned()
}

/// Returns the offset of each message by id, and asserts that no id occurs twice.
fn offsets_by_id(messages: &[Value]) -> BTreeMap<String, u64> {
    let mut offsets = BTreeMap::new();
    for message in messages {
        let id = verified_id(message);
        let offset = message["offset"].as_u64().expect("an offset");
        let before = offsets.insert(id, offset);
        assert_eq!(before, None, "stored twice: {message}");
    }
    offsets
}

/// Waits until the node of every replica of `topic` reports `count` messages.
#[track_caller]
fn wait_for_replicas(nodes: &Nodes, topic: &str, count: usize) {
    let describe = |at: usize| {
        let path = format!("/topics/{topic}");
        get(&nodes.node(at).address, &path).json()["partitions"][0].clone()
    };
    let is_complete = |at: usize| {
        let replica = describe(at);
        let numbers = ["start_offset", "end_offset", "message_count"];
        numbers.map(|field| replica[field].clone()) == [0, count, count]
            && replica["damaged"].is_null()
    };
    eventually("every message on each replica", || {
        let replicas = describe(nodes.live().next()?)["replicas"].clone();
        replicas.as_array()?.iter().all(|name| is_complete(nodes.index_of(name))).then_some(())
    });
}

fn payload(id: &str) -> String {
    let fill = "x".repeat(PAYLOAD.saturating_sub(id.len()));
    format!("{id}{fill}")
}

fn publish(
    client: usize,
    addresses: &Addresses,
    history: &Mutex<PublishHistory>,
    (stop, pause): (&AtomicBool, Duration),
) {
    let mut connection = None;
    let mut turn = client;
    let record = |update: &dyn Fn(&mut PublishHistory)| {
        update(&mut history.lock().unwrap_or_else(PoisonError::into_inner));
    };
    for number in 0.. {
        let id = id(client, number);
        let body = json!({"topic": topic(client), "id": id, "payload": payload(&id)}).to_string();
        let began = Instant::now();
        // Finish a started publish even after being told to stop.
        loop {
            match attempt(&mut connection, addresses, turn, &body) {
                Ok(response) => {
                    let offset = response["offset"].as_u64().expect("an offset");
                    record(&|history| {
                        history.stored.insert(id.clone(), offset);
                        history.times.push(Instant::now());
                    });
                    break;
                }
                Err(why) if began.elapsed() > FAILED_AFTER => {
                    record(&|history| history.failed.push(format!("{id}: {why}")));
                    return;
                }
                Err(_) => {
                    connection = None;
                    turn += 1;
                    std::thread::park_timeout(BACKOFF);
                }
            }
        }
        if stop.load(Ordering::SeqCst) {
            return;
        }
        std::thread::park_timeout(pause);
    }
}

/// Makes one publish attempt. After an error, the outcome is unknown.
fn attempt(
    connection: &mut Option<Connection>,
    addresses: &Addresses,
    turn: usize,
    body: &str,
) -> Result<Value, String> {
    let open = match connection {
        Some(open) => open,
        None => {
            let address = addresses.pick(turn).ok_or("no node runs")?;
            let open = Connection::open(&address).map_err(|error| error.to_string())?;
            open.set_timeout(REQUEST_TIMEOUT);
            connection.insert(open)
        }
    };
    let reply = open.send("POST", "/publish", body.as_bytes());
    let reply = reply.map_err(|error| error.to_string())?;
    match reply.status {
        200 => Ok(reply.json()),
        status => Err(format!("{status}: {}", reply.json()["detail"])),
    }
}
