//! The layers of a node's work that the baseline can add.

use std::str::FromStr;

/// The amount of work per request. Each layer includes the work of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Layer {
    /// One thread reads the requests, commits their bodies, and responds.
    Bare,
    /// hyper serves each connection in a task, which sends the bodies to the log's thread.
    Http,
    /// The bodies are decoded into messages.
    Json,
    /// Each message gets an id, which is hashed and looked up in the dedup window.
    Ids,
    /// The log gets a checksummed entry for each message, in place of the body.
    Entries,
    /// The response has a result for each message.
    Results,
}

impl FromStr for Layer {
    type Err = anyhow::Error;

    fn from_str(name: &str) -> anyhow::Result<Self> {
        match name {
            "bare" => Ok(Self::Bare),
            "http" => Ok(Self::Http),
            "json" => Ok(Self::Json),
            "ids" => Ok(Self::Ids),
            "entries" => Ok(Self::Entries),
            "results" => Ok(Self::Results),
            _ => anyhow::bail!(
                "unknown layer '{name}'; expected bare, http, json, ids, entries or results"
            ),
        }
    }
}
