//! The supervisor's events, and their printed form.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::output::{self, Format};

/// Something that happened in a sandbox. Its JSON is also the output of `--output json`.
#[derive(Debug, Deserialize, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(super) enum Event {
    Ready(Ready),
    Node { seconds: f64, node: String, state: String, detail: String },
}

/// The addresses of a cluster that has formed.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Ready {
    /// The time since the start of the sandbox.
    pub(super) seconds: f64,
    pub(super) seed: Option<u64>,
    pub(super) nodes: Vec<Addresses>,
    /// The environment through which programs find the cluster.
    pub(super) variables: BTreeMap<String, String>,
}

/// The addresses at which one node serves clients.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Addresses {
    pub(super) name: String,
    pub(super) http: String,
    pub(super) kafka: String,
    pub(super) mqtt: String,
    pub(super) grpc: String,
}

impl Event {
    /// Sends the event from the supervisor to its parent, unless that has ended.
    pub(super) fn report(&self) {
        let line = serde_json::to_string(self).expect("an event serializes to JSON");
        let _ = writeln!(io::stdout(), "{line}");
    }

    /// Prints the event for the user. A command has standard output to itself.
    pub(super) fn print(&self, format: Format, has_command: bool) -> anyhow::Result<()> {
        let text = match (format, self) {
            (Format::Json, _) => serde_json::to_string(self)?,
            (Format::Text, Self::Ready(ready)) => ready.text(has_command),
            (Format::Text, Self::Node { seconds, node, state, detail }) => {
                format!("sandbox: {seconds:.1} s: {node} {state} {detail}").trim_end().to_owned()
            }
        };
        if !has_command {
            return output::line(&text);
        }
        // One write keeps the line whole among the command's output.
        let _ = io::stderr().write_all(format!("{text}\n").as_bytes());
        Ok(())
    }
}

impl Ready {
    fn text(&self, has_command: bool) -> String {
        let mut rows = vec![["NODE", "HTTP", "KAFKA", "MQTT", "GRPC"].map(str::to_owned).to_vec()];
        for Addresses { name, http, kafka, mqtt, grpc } in &self.nodes {
            rows.push([name, http, kafka, mqtt, grpc].map(String::clone).to_vec());
        }
        let mut lines = output::table_lines(&rows);
        if !has_command {
            lines.push("\nFor other terminals:".to_owned());
            for (name, value) in &self.variables {
                lines.push(format!("  export {name}='{}'", value.replace('\'', r"'\''")));
            }
            lines.push("\nEach HTTP address serves the console.".to_owned());
            lines.push("Ctrl-C stops the nodes and deletes their data.".to_owned());
        }
        lines.push(format!("sandbox: ready after {:.1} s", self.seconds));
        if let Some(seed) = self.seed {
            lines.push(format!("sandbox: repeat these faults with --chaos --seed {seed}"));
        }
        lines.join("\n")
    }
}

/// Returns the environment that describes a cluster of at least one node.
pub(super) fn variables(nodes: &[Addresses], folder: &Path) -> BTreeMap<String, String> {
    let list =
        |address: fn(&Addresses) -> &str| nodes.iter().map(address).collect::<Vec<_>>().join(",");
    let variables = [
        ("SPRAWL_URL", nodes[0].http.clone()),
        ("SPRAWL_NODES", list(|node| node.http.as_str())),
        ("SPRAWL_KAFKA", list(|node| node.kafka.as_str())),
        ("SPRAWL_MQTT", list(|node| node.mqtt.as_str())),
        ("SPRAWL_GRPC", list(|node| node.grpc.as_str())),
        ("SPRAWL_SANDBOX_DIR", folder.display().to_string()),
    ];
    variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
