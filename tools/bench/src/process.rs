//! Benchmarks a node in process, without HTTP: `batch` tasks each publish one message at a time.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use bytes::Bytes;
use sprawl_core::broker::ShardOptions;
use sprawl_core::broker::log::{Draft, Envelope, PublishOptions, PublishRequest};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::ids::Source;
use sprawl_io::clock::SystemClock;
use sprawl_io::data_dir::{DataDir, Name};
use sprawl_io::peer::tcp::TcpSockets;
use sprawl_io::start::{Cluster, Options, start};
use sprawl_io::storage::rocks::RocksOptions;
use sprawl_io::trace::Untraced;

use super::load::PAYLOAD_BYTES;
use super::payload::random_text;

/// The number of distinct payloads.
const PAYLOADS: usize = 4_096;

/// Measures messages per second.
pub(crate) fn rate(folder: &Path, batch: usize, duration: Duration) -> anyhow::Result<f64> {
    super::runtime()?.block_on(async {
        let dir = DataDir::open(folder, RocksOptions::default())?;
        let shards = u16::try_from(std::thread::available_parallelism()?.get())?;
        let name = Name::Default("benchmark".to_owned());
        let budget = ShardOptions::default();
        let at = SocketAddr::from(([127, 0, 0, 1], 0));
        let sockets = TcpSockets::bind(at).await?;
        let cluster = Cluster::alone(at, at);
        let options = Options { name, shards, cluster, budget, archive: None, entropy: [1; 32] };
        let node = start(dir, SystemClock::start(), Untraced, sockets, options).await?;
        let published = Arc::new(AtomicU64::new(0));
        let text = Bytes::from(random_text(0, PAYLOADS * PAYLOAD_BYTES));
        let started = Instant::now();
        let mut writers = Vec::new();
        for writer in 0..batch {
            let node = node.clone();
            let published = published.clone();
            let text = text.clone();
            writers.push(tokio::spawn(async move {
                for number in 0u64.. {
                    if started.elapsed() >= duration {
                        break;
                    }
                    let id = format!("{writer}-{number}").parse()?;
                    let envelope = Envelope {
                        id,
                        key: None,
                        sequence: None,
                        content_type: None,
                        headers: Vec::new(),
                    };
                    let at = (number as usize * batch + writer) % PAYLOADS * PAYLOAD_BYTES;
                    let draft = Draft { envelope, payload: text.slice(at..at + PAYLOAD_BYTES) };
                    let topic = format!("topic-{}", writer % 4).parse()?;
                    let source = Source(writer as u64 + 1);
                    let submission =
                        PublishRequest { source, topic, draft, terms: PublishOptions::default() };
                    match node.request(Request::Publish(submission)).await {
                        Response::Published { .. } => published.fetch_add(1, Ordering::Relaxed),
                        other => bail!("publish failed: {other:?}"),
                    };
                }
                Ok(())
            }));
        }
        for writer in writers {
            writer.await??;
        }
        let rate = published.load(Ordering::Relaxed) as f64 / started.elapsed().as_secs_f64();
        node.shutdown().await;
        Ok(rate)
    })
}
