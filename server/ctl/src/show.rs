//! Prints a node's responses as tables or as JSON, and implements the commands that do no more
//! (`topics`, `subscriptions`, `nodes`, `dht`, `status`).

use std::time::Duration;

use reqwest::Method;
use serde_json::Value;

use crate::client::Client;
use crate::output::{Format, plain};
use crate::{output, units};

/// The time for which a failed deletion is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Lists the topics.
pub(crate) async fn topics(client: &Client, format: Format) -> anyhow::Result<bool> {
    let titles = ["TOPIC", "MESSAGES", "SUBSCRIBERS", "PARTITIONS", "NODES"];
    let fields = ["name", "message_count", "subscriber_count", "partitions", "nodes"];
    list(client, ("/topics", "topics"), titles, fields, format).await
}

/// Lists the durable subscriptions.
pub(crate) async fn subscriptions(client: &Client, format: Format) -> anyhow::Result<bool> {
    let titles = ["SUBSCRIPTION", "TOPICS", "FROM", "ACK WAIT, S", "PENDING", "IN FLIGHT"];
    let fields = ["id", "topics", "from", "ack_wait", "pending", "in_flight"];
    list(client, ("/subscriptions", "subscriptions"), titles, fields, format).await
}

/// Lists the nodes of the cluster.
pub(crate) async fn nodes(client: &Client, format: Format) -> anyhow::Result<bool> {
    one(client, "/cluster/status", |status| node_table(&status["nodes"]), format).await
}

/// Prints nodes. The API calls the controller `leader`, which text keeps for partitions.
fn node_table(nodes: &Value) -> anyhow::Result<()> {
    let mut nodes = nodes.clone();
    for node in nodes.as_array_mut().into_iter().flatten() {
        if node["role"] == "leader" {
            node["role"] = "controller".into();
        }
    }
    items(&nodes, NODE_TITLES, NODE_FIELDS)
}

/// The fields of a node to print, in the order of `NODE_TITLES`.
const NODE_FIELDS: [&str; 9] = [
    "node_id",
    "state",
    "role",
    "down_since",
    "leaving",
    "partitions",
    "http_address",
    "kafka_address",
    "zone",
];
const NODE_TITLES: [&str; 9] =
    ["NODE", "STATE", "ROLE", "DOWN SINCE", "LEAVING", "PARTITIONS", "HTTP", "KAFKA", "ZONE"];

/// Shows which nodes hold each partition.
pub(crate) async fn dht(client: &Client, format: Format) -> anyhow::Result<bool> {
    let response = client.get("/dht").await?;
    match format {
        Format::Json => output::line(&response.to_string())?,
        Format::Text => {
            let titles = ["KEY", "TOPIC", "PARTITION", "EPOCH", "OWNERS"];
            let mut rows = vec![titles.map(str::to_owned).to_vec()];
            for (key, parts) in response["topic_map"].as_object().into_iter().flatten() {
                for part in parts.as_array().into_iter().flatten() {
                    let fields = ["topic", "partition", "epoch", "owners"];
                    let cells = fields.map(|field| plain(&part[field]));
                    rows.push(
                        [key.chars().take(KEY_CHARS).collect()].into_iter().chain(cells).collect(),
                    );
                }
            }
            output::table(&rows)?;
        }
    }
    Ok(true)
}

/// The number of digits of a hash key in the table, which is enough to tell keys apart.
const KEY_CHARS: usize = 12;

/// Gets `path` and prints the array `name` of the response, with one column per field.
pub(crate) async fn list<const N: usize>(
    client: &Client,
    (path, name): (&str, &str),
    titles: [&str; N],
    fields: [&str; N],
    format: Format,
) -> anyhow::Result<bool> {
    one(client, path, |response| items(&response[name], titles, fields), format).await
}

/// Gets `path` and prints the response: as JSON, or as text with `describe`.
pub(crate) async fn one(
    client: &Client,
    path: &str,
    describe: impl FnOnce(&Value) -> anyhow::Result<()>,
    format: Format,
) -> anyhow::Result<bool> {
    let response = client.get(path).await?;
    match format {
        Format::Json => output::line(&response.to_string())?,
        Format::Text => describe(&response)?,
    }
    Ok(true)
}

/// Deletes `path` and prints the response as JSON, or `done` as text.
pub(crate) async fn delete(
    client: &Client,
    path: &str,
    done: &str,
    format: Format,
) -> anyhow::Result<bool> {
    let node = client.with_retries(RETRY_TIMEOUT);
    let response = node.request(Method::DELETE, path, None, Duration::ZERO).await?;
    output::result(&response, &output::cell(done), format)?;
    Ok(true)
}

/// Prints a JSON array as a table, with one column per field.
pub(crate) fn items<const N: usize>(
    list: &Value,
    titles: [&str; N],
    fields: [&str; N],
) -> anyhow::Result<()> {
    let mut rows = vec![titles.map(str::to_owned).to_vec()];
    let items = list.as_array().map_or(&[][..], Vec::as_slice);
    rows.extend(items.iter().map(|item| fields.map(|f| plain(&item[f])).to_vec()));
    output::table(&rows)
}

/// Prints names and values in two columns.
pub(crate) fn fields<'a>(fields: impl Iterator<Item = (&'a str, &'a Value)>) -> anyhow::Result<()> {
    let rows = fields.map(|(name, value)| vec![name.to_owned(), plain(value)]);
    output::table(&rows.collect::<Vec<_>>())
}

/// Like [`fields`], for a topic or a consumer, whose durations and sizes get their units.
pub(crate) fn settings<'a>(
    fields: impl Iterator<Item = (&'a str, &'a Value)>,
) -> anyhow::Result<()> {
    let rows = fields.map(|(name, value)| {
        vec![name.to_owned(), units::setting(name, value).unwrap_or_else(|| plain(value))]
    });
    output::table(&rows.collect::<Vec<_>>())
}

/// Says on standard error how the durations and sizes in a request were understood.
pub(crate) fn echo_units(body: Option<&Value>, format: Format) {
    let fields = body.and_then(Value::as_object).into_iter().flatten();
    let understood: Vec<String> = fields
        .filter_map(|(name, value)| Some(format!("{name} is {}", units::setting(name, value)?)))
        .collect();
    if format == Format::Text && !understood.is_empty() {
        output::warn(&understood.join(", "));
    }
}

/// Shows a node and its cluster.
pub(crate) async fn status(client: &Client, format: Format) -> anyhow::Result<bool> {
    let response = client.get("/status").await?;
    match format {
        Format::Json => output::line(&response.to_string())?,
        Format::Text => {
            let mut rows = Vec::new();
            let fields = response.as_object().into_iter().flatten();
            for (name, value) in fields.filter(|(name, _)| *name != MEMBERS) {
                let title = match name.as_str() {
                    "leader" => "controller",
                    "is_leader" => "is_controller",
                    other => other,
                };
                rows.push(vec![title.to_owned(), format_field(value)]);
            }
            output::table(&rows)?;
            output::line("")?;
            node_table(&response[MEMBERS])?;
        }
    }
    Ok(true)
}

/// The field of the `/status` response that lists the nodes.
const MEMBERS: &str = "cluster_members";

/// Formats a status field. An object becomes `name value` pairs.
fn format_field(value: &Value) -> String {
    match value {
        Value::Object(fields) => {
            let pairs =
                fields.iter().map(|(name, value)| format!("{name} {}", format_field(value)));
            pairs.collect::<Vec<_>>().join(", ")
        }
        Value::Array(items) => items.iter().map(format_field).collect::<Vec<_>>().join("; "),
        Value::Number(number) if number.is_f64() => {
            format!("{:.1}", number.as_f64().unwrap_or_default())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => plain(value),
    }
}
