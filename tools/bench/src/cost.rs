//! Measures the object store requests and bytes needed to archive a million text messages, by
//! number of topics.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use serde_json::{Value, json};
use sprawl_io::archive::folder::Folder;
use sprawl_io::archive::objects::{ObjectStore, S3Keys, S3Options};
use sprawl_io::archive::s3::S3;

use super::archive::{BUCKET, QUIET, sources, store_flags, wait_until_archived};
use super::connection::{Connection, get, post};
use super::load::PAYLOAD_BYTES;
use super::node::Node;
use super::runtime;

/// Total messages, messages per request, and number of connections.
const MESSAGES: usize = 1_000_000;
const BATCH: usize = 1_000;
const CONNECTIONS: usize = 4;
/// Number of raw uploads of the text that measure the link's bandwidth.
const PLAIN_PUTS: usize = 8;

/// Prints the table.
pub(crate) fn run(folder: &Path) -> anyhow::Result<()> {
    let text: Arc<str> = String::from_utf8_lossy(&sources()?).into();
    let objects = folder.join("objects");
    let flags = [&QUIET[..], &store_flags(&objects)?, &["--segment-age", "1s"]].concat();
    let link = runtime()?.block_on(link_bandwidth(&objects, &text))?;
    println!("link bandwidth, by sequential raw puts: {:.0} MB/s\n", link / 1e6);
    println!(
        "| topics | put | get | list | remove | bytes sent / payload | bytes read / payload | \
         archived, msg/s | link utilization |\n|---|---|---|---|---|---|---|---|---|"
    );
    for topics in [1, 100, 10_000] {
        let data = folder.join(format!("data-{topics}"));
        let node = Node::start_with(&data, &QUIET)?;
        runtime()?.block_on(publish(&node.address, topics, &text))?;
        drop(node);
        let node = Node::start_with(&data, &[&flags[..], &["--disk-to-cloud-age", "1s"]].concat())?;
        let started = Instant::now();
        let usage = runtime()?.block_on(async {
            wait_until_archived(&node).await?;
            let mut connection = Connection::open(&node.address).await?;
            let metrics = connection.exchange(&get("/metrics?format=json")).await?;
            anyhow::Ok(serde_json::from_slice::<Value>(metrics)?["object_store"].take())
        })?;
        let took = started.elapsed().as_secs_f64();
        let share = |name: &str| {
            let bytes = usage[name].as_f64().unwrap_or_default();
            bytes / (MESSAGES * PAYLOAD_BYTES) as f64
        };
        let requests = ["put", "get", "list", "remove"].map(|kind| &usage["requests"][kind]);
        let [put, get, list, remove] = requests;
        let sent = share("bytes_sent");
        let read = share("bytes_read");
        let rate = MESSAGES as f64 / took;
        let used = rate * PAYLOAD_BYTES as f64 * sent / link;
        println!(
            "| {topics} | {put} | {get} | {list} | {remove} | {sent:.3} | {read:.3} | {rate:.0} \
             | {used:.2} |"
        );
    }
    Ok(())
}

/// Measures raw upload bandwidth in bytes per second, without reading, compressing or verifying.
async fn link_bandwidth(folder: &Path, text: &str) -> anyhow::Result<f64> {
    let variable = |name| std::env::var_os(name)?.into_string().ok();
    let store: Box<dyn ObjectStore> = match variable("MINIO_ENDPOINT") {
        None => Box::new(Folder::open(folder)?),
        endpoint => {
            let keys = variable("MINIO_ACCESS_KEY").zip(variable("MINIO_SECRET_KEY"));
            let keys = keys.map(|(access_key, secret_key)| S3Keys { access_key, secret_key });
            let region = variable("MINIO_REGION").unwrap_or_else(|| "us-east-1".to_owned());
            Box::new(
                S3::open(S3Options { bucket: BUCKET.to_owned(), endpoint, region, keys }).await,
            )
        }
    };
    let content = Bytes::from(text.to_owned());
    let started = Instant::now();
    for _ in 0..PLAIN_PUTS {
        store.put("plain", content.clone()).await?;
    }
    let rate = (PLAIN_PUTS * content.len()) as f64 / started.elapsed().as_secs_f64();
    store.remove("plain").await?;
    Ok(rate)
}

/// Publishes all messages round-robin over the topics, each with the next slice of the text.
async fn publish(address: &str, topics: usize, text: &Arc<str>) -> anyhow::Result<()> {
    let mut writers = Vec::new();
    for first in 0..CONNECTIONS {
        let address = address.to_owned();
        let text = text.clone();
        writers.push(tokio::spawn(async move {
            let mut connection = Connection::open(&address).await?;
            for batch in (first..MESSAGES / BATCH).step_by(CONNECTIONS) {
                let message = |at: usize| {
                    let topic = format!("topic-{}", at % topics);
                    let payload = piece(&text, at);
                    json!({"topic": topic, "id": at.to_string(), "payload": payload}).to_string()
                };
                let lines = (batch * BATCH..(batch + 1) * BATCH).map(message);
                let body = lines.collect::<Vec<_>>().join("\n");
                connection.exchange(&post("/publish/batch", body.as_bytes())).await?;
            }
            anyhow::Ok(())
        }));
    }
    for writer in writers {
        writer.await??;
    }
    Ok(())
}

/// Returns a slice of about the payload size, aligned to character boundaries.
fn piece(text: &str, number: usize) -> &str {
    let at = number * PAYLOAD_BYTES % (text.len() - PAYLOAD_BYTES);
    let start = text.floor_char_boundary(at);
    &text[start..text.floor_char_boundary(at + PAYLOAD_BYTES)]
}
