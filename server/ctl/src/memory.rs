//! `sprawlctl memory`: shows a node's memory limit, and its use by part.

use std::cmp::Reverse;

use anyhow::Context as _;

use crate::client::Client;
use crate::output::{self, Format, plain};
use crate::units::{known, size};

/// Prints the memory of the node that responds.
pub(crate) async fn memory(client: &Client, format: Format) -> anyhow::Result<bool> {
    let metrics = client.get("/metrics?format=json").await?;
    let memory = &metrics["memory"];
    let parts = memory["parts"].as_object().context("this node does not report its memory")?;
    let mut parts: Vec<_> = parts.iter().collect();
    parts.sort_by_key(|(_, bytes)| Reverse(bytes.as_u64()));
    let summary = format!(
        "node {} uses {} of {}; pressure {}, {} requests rejected",
        plain(&metrics["node_id"]),
        known(&memory["used_bytes"], size),
        known(&memory["limit_bytes"], size),
        plain(&memory["pressure"]),
        plain(&memory["rejections"])
    );
    output::result(memory, &summary, format)?;
    if !matches!(format, Format::Json) {
        let mut rows = vec![vec!["PART".to_owned(), "SIZE".to_owned()]];
        rows.extend(parts.into_iter().map(|(name, bytes)| vec![name.clone(), known(bytes, size)]));
        output::table(&rows)?;
    }
    Ok(true)
}
