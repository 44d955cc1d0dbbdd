//! Balancing by load on six nodes: publishes with Zipf-distributed rates even out the bytes per
//! second that the nodes lead.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use sprawl_core::cluster::controller::SLOW_NODE_COOLDOWN;

use crate::failover::start_cluster;
use crate::http::request;
use crate::nodes::{Nodes, owners};

const NODES: usize = 6;
const TOPICS: u64 = 200;
/// The rate of the busiest topic, in bytes per second. All topics together have 5.9 times that.
const HOTTEST: u64 = 80_000;
/// The pause between two batches.
const PAUSE: Duration = Duration::from_millis(500);
/// The longest time whose traffic one batch carries.
const BATCH_SPAN_MAX: Duration = Duration::from_secs(8);
const TARGET: f64 = 1.15;
/// On a busy machine a node may count as slow, and then leads nothing new until its cooldown ends.
const TIMEOUT: Duration = SLOW_NODE_COOLDOWN.saturating_mul(4);

fn topic(rank: u64) -> String {
    format!("zipf.{rank}")
}

/// Publishes until `stop` is set, and adds the payload bytes that were acknowledged to `stored`.
///
/// Each batch has a message for every topic, sized for the time since the previous batch. A slow
/// machine therefore gets fewer and larger messages, with the same rates and the same shares.
fn publish(address: &str, stored: &[AtomicU64], stop: &AtomicBool) {
    let mut previous = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        std::thread::park_timeout(PAUSE);
        let span = std::mem::replace(&mut previous, Instant::now()).elapsed().min(BATCH_SPAN_MAX);
        let bytes = |rank: u64| HOTTEST * span.as_millis() as u64 / 1_000 / rank;
        let message =
            |rank| json!({ "topic": topic(rank), "payload": "x".repeat(bytes(rank) as usize) });
        let batch = Value::from_iter((1..=TOPICS).map(message)).to_string();
        let results = request(address, "POST", "/publish/batch", &batch).json();
        for (at, total) in stored.iter().enumerate() {
            if results[at]["stored"] == "yes" {
                total.fetch_add(bytes(at as u64 + 1), Ordering::Relaxed);
            }
        }
    }
}

/// Returns max/mean over the nodes of the bytes of the topics that they lead now.
fn skew(nodes: &Nodes, bytes_of: impl Fn(u64) -> u64) -> f64 {
    let leaders = owners(nodes.node(0));
    let mut led = BTreeMap::<&String, u64>::new();
    for rank in 1..=TOPICS {
        *led.entry(&leaders[&topic(rank)]).or_default() += bytes_of(rank);
    }
    let max = led.values().copied().max().expect("some node leads");
    max as f64 * NODES as f64 / led.values().sum::<u64>().max(1) as f64
}

/// Stops the publishers when dropped, so that a failed assertion does not wait for them forever.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

mod multi_node {
    use super::*;

    #[test]
    fn zipf_load_is_spread_evenly_over_six_nodes() {
        let nodes = start_cluster(NODES);
        nodes.create_topics((1..=TOPICS).map(topic));
        assert!(nodes.owners().len() >= TOPICS as usize);
        let before = skew(&nodes, |rank| HOTTEST / rank);
        assert!(before > TARGET, "equal counts give a max/mean of only {before:.3}");

        let stored: Vec<AtomicU64> = (0..TOPICS).map(|_| AtomicU64::new(0)).collect();
        let stop = AtomicBool::new(false);
        let began = Instant::now();
        let address = &nodes.node(0).address;
        std::thread::scope(|scope| {
            let _stop = StopOnDrop(&stop);
            scope.spawn(|| publish(address, &stored, &stop));
            loop {
                std::thread::park_timeout(2 * PAUSE);
                let measured =
                    skew(&nodes, |rank| stored[rank as usize - 1].load(Ordering::Relaxed));
                let offered = skew(&nodes, |rank| HOTTEST / rank);
                let elapsed = began.elapsed();
                if (1.0..TARGET).contains(&measured) && offered < TARGET {
                    println!("max/mean fell from {before:.3} to {measured:.3} in {elapsed:.0?}");
                    return;
                }
                assert!(
                    elapsed < TIMEOUT,
                    "max/mean is {measured:.3} of stored and {offered:.3} of offered bytes"
                );
            }
        });
    }
}
