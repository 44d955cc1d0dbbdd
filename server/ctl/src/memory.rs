//! `sprawlctl memory`: shows a node's memory limit, and its use by part.

use std::cmp::Reverse;

use anyhow::Context as _;

use crate::client::Client;
use crate::output::{self, Format, plain, row};
use crate::units::{known, size};
use crate::{models, show};

/// Prints the memory of the node that responds.
pub(crate) async fn memory(client: &Client, format: Format) -> anyhow::Result<bool> {
    let metrics = models::Metrics::read(&client.get("/metrics?format=json").await?);
    let memory = models::NodeMemory::read(&metrics.memory);
    let parts = memory.parts.context("this node does not report its memory")?;
    let mut parts: Vec<_> = parts.into_iter().collect();
    parts.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let summary = format!(
        "node {} uses {} of {}; pressure {}, {} requests rejected",
        plain(&metrics.node_id),
        known(memory.used_bytes, size),
        known(memory.limit_bytes, size),
        plain(&memory.pressure),
        plain(&memory.rejections)
    );
    output::result(&metrics.memory, &summary, format)?;
    if !matches!(format, Format::Json) {
        show::table(&parts, &["PART", "SIZE"], |(name, bytes)| {
            row![name, known(bytes.map(|bytes| bytes as f64), size)]
        })?;
    }
    Ok(true)
}
