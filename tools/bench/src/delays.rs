//! Tests delayed messages across restarts: all must arrive, none may be early, and lateness is
//! measured.
//!
//! A message is early if it arrives before its `deliver_at`, or before its delay has elapsed on
//! this program's clock. Lateness is the time from `deliver_at` to the first delivery, minus the
//! node's downtime (from the kill until it reports ready) in that interval.

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, bail};
use hdrhistogram::Histogram;
use serde::Deserialize;
use serde_json::json;
use sprawl_server::duration;

use super::connection::{Connection, get, post};
use super::node::Node;
use super::runtime;

const MESSAGES: usize = 100_000;
const TOPICS: usize = 10;
/// Messages per request.
const BATCH: usize = 1_000;
const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(60);
/// Times since the start at which the node is killed.
const KILLS: [Duration; 3] =
    [Duration::from_secs(10), Duration::from_secs(25), Duration::from_secs(40)];
/// Time allowed for delivery after the last message is due.
const GRACE: Duration = Duration::from_secs(20);
/// Number of connections that pull.
const SUBSCRIBERS: usize = 2;
/// A subscriber's delay before it reconnects.
const RETRY_INTERVAL: Duration = Duration::from_millis(2);
/// Significant digits of the histograms.
const DIGITS: u8 = 3;

/// The timestamps of one run, on this program's clock.
struct Run {
    started: Instant,
    /// The wall-clock time at `started`, since the Unix epoch.
    wall: Duration,
    /// A lower bound on each message's send time.
    sent: Mutex<Vec<Instant>>,
    received: Mutex<HashMap<usize, Receipt>>,
}

/// The first delivery of a message, and the number of deliveries.
struct Receipt {
    at: Instant,
    deliver_at: Instant,
    times: u32,
}

#[derive(Deserialize)]
struct Pulled {
    messages: Vec<Message>,
}

#[derive(Deserialize)]
struct Message {
    id: String,
    deliver_at: String,
    ack_token: String,
}

/// Prints the results. Fails if a message arrived early or not at all.
pub(crate) fn run(folder: &Path) -> anyhow::Result<()> {
    let port = sprawl_launcher::reserve_port()?.to_string();
    let mut node = Node::start_at(folder, &port)?;
    runtime()?.block_on(async {
        node.ready().await?;
        let run = Arc::new(Run {
            started: Instant::now(),
            wall: SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?,
            sent: Mutex::default(),
            received: Mutex::default(),
        });
        publish(&node.address, &run).await?;
        let until = Instant::now() + DELAY_MAX + GRACE;
        let subscribers = (0..SUBSCRIBERS).map(|_| {
            let address = node.address.clone();
            let run = run.clone();
            tokio::spawn(async move { run.receive(&address, until).await })
        });
        let subscribers: Vec<_> = subscribers.collect();
        let mut outages = Vec::new();
        for kill in KILLS {
            tokio::time::sleep_until((run.started + kill).into()).await;
            eprintln!("{} received; killing the node", lock(&run.received).len());
            let down = Instant::now();
            drop(node);
            node = Node::start_at(folder, &port)?;
            node.ready().await?;
            outages.push((down, Instant::now()));
        }
        for subscriber in subscribers {
            subscriber.await?;
        }
        report(&run, &outages)
    })
}

fn lock<T>(shared: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Spreads delays pseudo-randomly between the minimum and the maximum.
fn delay(number: usize) -> Duration {
    let duration = (DELAY_MAX - DELAY_MIN).as_millis() as usize;
    DELAY_MIN + Duration::from_millis((number * 7_919 % (duration + 1)) as u64)
}

async fn publish(address: &str, run: &Run) -> anyhow::Result<()> {
    let mut connection = Connection::open(address).await?;
    let subscription = json!({ "id": "late", "topics": ["delayed.*"], "from": "earliest" });
    connection.exchange(&post("/subscribe", subscription.to_string().as_bytes())).await?;
    for batch in 0..MESSAGES / BATCH {
        let line = |number: usize| {
            let topic = number % TOPICS;
            let millis = delay(number).as_millis();
            format!(
                "{{\"topic\":\"delayed.{topic}\",\"id\":\"{number}\",\"delay\":\"{millis}ms\",\
                 \"payload\":\"{number}\"}}\n"
            )
        };
        let body: String = (batch * BATCH..(batch + 1) * BATCH).map(line).collect();
        let request = post("/publish/batch", body.as_bytes());
        lock(&run.sent).resize((batch + 1) * BATCH, Instant::now());
        connection.exchange(&request).await?;
    }
    eprintln!("{MESSAGES} published in {} ms", run.started.elapsed().as_millis());
    Ok(())
}

impl Run {
    /// Pulls and acknowledges until all messages have arrived or time is up. Reconnects when the
    /// connection breaks, as it does when the node is killed.
    async fn receive(&self, address: &str, until: Instant) {
        while lock(&self.received).len() < MESSAGES && Instant::now() < until {
            // Errors are expected while the node is down: retry.
            let _ = self.receive_on_connection(address, until).await;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn receive_on_connection(&self, address: &str, until: Instant) -> anyhow::Result<()> {
        let mut connection = Connection::open(address).await?;
        let pull = get("/subscriptions/late/messages?max=1000&wait=1s");
        while lock(&self.received).len() < MESSAGES && Instant::now() < until {
            let response = connection.exchange(&pull).await?;
            let at = Instant::now();
            let Pulled { messages } = serde_json::from_slice(response)?;
            if messages.is_empty() {
                continue;
            }
            let tokens: Vec<String> =
                messages.iter().map(|message| message.ack_token.clone()).collect();
            let acks = json!({ "tokens": tokens }).to_string();
            self.record(at, messages)?;
            connection.exchange(&post("/subscriptions/late/ack", acks.as_bytes())).await?;
        }
        Ok(())
    }

    fn record(&self, at: Instant, messages: Vec<Message>) -> anyhow::Result<()> {
        let mut received = lock(&self.received);
        for message in messages {
            let wall = Duration::from_millis(duration::parse_time(&message.deliver_at)?.0);
            let deliver_at = self.started + wall.saturating_sub(self.wall);
            let first = || Receipt { at, deliver_at, times: 0 };
            received.entry(message.id.parse()?).or_insert_with(first).times += 1;
        }
        Ok(())
    }
}

/// The node's total downtime between `from` and `to`.
fn down_between(outages: &[(Instant, Instant)], from: Instant, to: Instant) -> Duration {
    let overlap =
        |&(down, up): &(Instant, Instant)| up.min(to).saturating_duration_since(down.max(from));
    outages.iter().map(overlap).sum()
}

fn report(run: &Run, outages: &[(Instant, Instant)]) -> anyhow::Result<()> {
    let sent = lock(&run.sent);
    let received = lock(&run.received);
    let mut late = Histogram::<u64>::new(DIGITS)?;
    let mut late_with_downtime = Histogram::<u64>::new(DIGITS)?;
    let mut early = 0;
    let mut redelivered = 0;
    for (&number, receipt) in received.iter() {
        let Receipt { at, deliver_at, times } = *receipt;
        let sent = *sent.get(number).context("received a message that was never sent")?;
        early += usize::from(at < deliver_at || at < sent + delay(number));
        redelivered += usize::from(times > 1);
        let duration = at.saturating_duration_since(deliver_at);
        late_with_downtime.record(duration.as_micros() as u64)?;
        late.record((duration - down_between(outages, deliver_at, at)).as_micros() as u64)?;
    }
    let missing = MESSAGES - received.len();
    let down: Vec<String> = outages
        .iter()
        .map(|(down, up)| format!("{} ms", up.duration_since(*down).as_millis()))
        .collect();
    println!("the node was killed {} times; downtime: {}", outages.len(), down.join(", "));
    println!("\n| messages | early | missing | redelivered |\n|---|---|---|---|");
    println!("| {MESSAGES} | {early} | {missing} | {redelivered} |");
    println!("\n| lateness, ms | p50 | p99 | max |\n|---|---|---|---|");
    for (name, histogram) in
        [("excluding downtime", &late), ("including downtime", &late_with_downtime)]
    {
        let millis = |share: f64| histogram.value_at_quantile(share) as f64 / 1e3;
        let longest = histogram.max() as f64 / 1e3;
        println!("| {name} | {:.2} | {:.2} | {longest:.2} |", millis(0.5), millis(0.99));
    }
    if early + missing > 0 {
        bail!("{early} messages arrived early and {missing} are missing");
    }
    Ok(())
}
