//! Kills a node with SIGKILL twenty times under load. No acknowledged message may be lost,
//! duplicated or moved.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use serde_json::{Value, json};

use crate::http::{Connection, read_all};
use crate::process::{Node, eventually, reserve_port};

const KILLS: u64 = 20;
/// The number of publishers, spread over two topics.
const WRITERS: u64 = 6;
/// The minimum number of acknowledgements between two kills.
const ACKED_BETWEEN: u64 = 60;

/// The topic, offset and payload of each acknowledged message, by id.
type Acked = BTreeMap<String, (String, u64, String)>;

/// Publishes messages sequentially, and retries each under the same id until it is acknowledged.
fn write(
    writer: u64,
    address: &str,
    stop: &AtomicBool,
    count: &AtomicU64,
    attempts: &AtomicU64,
) -> Acked {
    let topic = format!("load-{}", writer % 2);
    let mut acked = Acked::new();
    let mut connection: Option<Connection> = None;
    for number in 0.. {
        if stop.load(Ordering::SeqCst) {
            break;
        }
        let id = format!("w{writer}-{number}");
        let payload = format!("{writer}:{number}:").repeat(9);
        let body = json!({"topic": topic, "id": id, "payload": payload}).to_string();
        let offset = eventually("an acknowledgement", || {
            if connection.is_none() {
                connection = Connection::open(address).ok();
            }
            attempts.fetch_add(1, Ordering::SeqCst);
            match connection.as_mut()?.send("POST", "/publish", body.as_bytes()) {
                Ok(reply) if reply.status == 200 => reply.json()["offset"].as_u64(),
                Ok(reply) => {
                    let problem = reply.json();
                    assert!(matches!(reply.status, 503 | 504), "{problem}");
                    None
                }
                Err(_) => {
                    connection = None;
                    None
                }
            }
        });
        acked.insert(id, (topic.clone(), offset, payload));
        count.fetch_add(1, Ordering::SeqCst);
    }
    acked
}

fn start(data: &Path, port: &str) -> Node {
    Node::start_with(data, &["--http-port", port])
}

#[test]
fn acknowledged_messages_are_not_lost_duplicated_or_moved() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let port = reserve_port();
    let address = format!("127.0.0.1:{port}");
    let stop = AtomicBool::new(false);
    let count = AtomicU64::new(0);
    let attempts = AtomicU64::new(0);
    let acked: Mutex<Acked> = Mutex::default();
    let node = std::thread::scope(|scope| {
        let mut node = start(&data, &port);
        for writer in 0..WRITERS {
            let address = &address;
            let stop = &stop;
            let count = &count;
            let attempts = &attempts;
            let acked = &acked;
            scope.spawn(move || {
                let expected = write(writer, address, stop, count, attempts);
                acked.lock().expect("no writer failed").extend(expected);
            });
        }
        for kill in 0..KILLS {
            let before = count.load(Ordering::SeqCst);
            eventually("progress between two kills", || {
                (count.load(Ordering::SeqCst) >= before + ACKED_BETWEEN).then_some(())
            });
            node.kill();
            node = start(&data, &port);
            assert!(node.line.starts_with("sprawl "), "start {kill}: {}", node.line);
        }
        stop.store(true, Ordering::SeqCst);
        node
    });
    let acked = acked.into_inner().expect("no writer failed");
    let count = count.into_inner();
    let attempts = attempts.into_inner();
    assert!(count >= KILLS * ACKED_BETWEEN && acked.len() as u64 == count, "{count} acknowledged");
    assert!(
        attempts > count,
        "no attempt was interrupted by a kill: {attempts} attempts for {count} messages"
    );
    let mut found: BTreeMap<String, (String, u64, String)> = BTreeMap::new();
    for topic in ["load-0", "load-1"] {
        for (at, message) in read_all(&node.address, topic).iter().enumerate() {
            let text = |field: &str| message[field].as_str().expect("valid text").to_owned();
            let offset = message["offset"].as_u64().expect("a number");
            assert_eq!(offset, at as u64, "offsets are dense");
            let position = (topic.to_owned(), offset, text("payload"));
            let other = found.insert(text("id"), position);
            assert_eq!(other, None, "{} is stored twice", text("id"));
        }
    }
    for (id, expected) in &acked {
        assert_eq!(found.get(id), Some(expected), "{id} is not at its acknowledged position");
    }
    assert_eq!(found.len(), acked.len(), "each id was retried until it was acknowledged");
    assert_retries_are_deduplicated(&address, &acked);
}

/// Asserts that each publisher's last message is still in the deduplication window after all the
/// kills.
fn assert_retries_are_deduplicated(address: &str, acked: &Acked) {
    let mut connection = Connection::open(address).expect("connect to the node");
    for writer in 0..WRITERS {
        let mine = acked.iter().filter(|(id, _)| id.starts_with(&format!("w{writer}-")));
        let number = |id: &str| id.rsplit('-').next().and_then(|n| n.parse::<u64>().ok());
        let last = mine.max_by_key(|(id, _)| number(id)).expect("every writer published");
        let (id, (topic, offset, payload)) = last;
        let body = json!({"topic": topic, "id": id, "payload": payload}).to_string();
        let reply: Value =
            connection.send("POST", "/publish", body.as_bytes()).expect("get a response").json();
        assert_eq!((&reply["duplicate"], &reply["offset"]), (&json!(true), &json!(offset)));
    }
}
