//! Prints a node's responses as tables or as JSON, and implements the commands that do no more
//! (`topics`, `subscriptions`, `nodes`, `dht`, `status`).

use std::time::Duration;

use reqwest::Method;
use serde_json::Value;

use crate::client::Client;
use crate::output::{Format, plain, row};
use crate::{models, output, units};

/// Lists the topics.
pub(crate) async fn topics(client: &Client, format: Format) -> anyhow::Result<bool> {
    one(client, "/topics", topic_table, format).await
}

fn topic_table(response: &Value) -> anyhow::Result<()> {
    let titles = ["TOPIC", "MESSAGES", "SUBSCRIBERS", "PARTITIONS", "NODES"];
    table(&models::TopicList::read(response).topics, &titles, |topic| {
        row![topic.name, topic.message_count, topic.subscriber_count, topic.partitions, topic.nodes]
    })
}

/// Lists the durable subscriptions.
pub(crate) async fn subscriptions(client: &Client, format: Format) -> anyhow::Result<bool> {
    one(client, "/subscriptions", subscription_table, format).await
}

fn subscription_table(response: &Value) -> anyhow::Result<()> {
    let titles = ["SUBSCRIPTION", "TOPICS", "FROM", "ACK WAIT, S", "PENDING", "IN FLIGHT"];
    table(&models::SubscriptionList::read(response).subscriptions, &titles, |subscription| {
        row![
            subscription.id,
            subscription.topics,
            subscription.from,
            subscription.ack_wait,
            subscription.pending,
            subscription.in_flight
        ]
    })
}

/// Lists the nodes of the cluster.
pub(crate) async fn nodes(client: &Client, format: Format) -> anyhow::Result<bool> {
    let describe = |status: &Value| node_table(&models::ClusterStatus::read(status).nodes);
    one(client, "/cluster/status", describe, format).await
}

/// Prints nodes. The API calls the controller `leader`, which text keeps for partitions.
fn node_table(nodes: &[models::Node]) -> anyhow::Result<()> {
    let titles =
        ["NODE", "STATE", "ROLE", "DOWN SINCE", "LEAVING", "PARTITIONS", "HTTP", "KAFKA", "ZONE"];
    table(nodes, &titles, |node| {
        let role = match node.role.as_deref() {
            Some("leader") => Some("controller"),
            other => other,
        };
        row![
            node.node_id,
            node.state,
            role,
            node.down_since,
            node.leaving,
            node.partitions,
            node.http_address,
            node.kafka_address,
            node.zone
        ]
    })
}

/// Shows which nodes hold each partition.
pub(crate) async fn dht(client: &Client, format: Format) -> anyhow::Result<bool> {
    one(client, "/dht", dht_table, format).await
}

fn dht_table(response: &Value) -> anyhow::Result<()> {
    let mut rows = vec![row!["KEY", "TOPIC", "PARTITION", "EPOCH", "OWNERS"]];
    for (key, placements) in models::Dht::read(response).topic_map {
        let key: String = key.chars().take(KEY_CHARS).collect();
        for models::Placement { topic, partition, epoch, owners } in placements {
            rows.push(row![key, topic, partition, epoch, owners]);
        }
    }
    output::table(&rows)
}

/// The number of digits of a hash key in the table, which is enough to tell keys apart.
const KEY_CHARS: usize = 12;

/// Gets `path` and prints the response: as JSON, or as text with `describe`.
pub(crate) async fn one(
    client: &Client,
    path: &str,
    describe: impl FnOnce(&Value) -> anyhow::Result<()>,
    format: Format,
) -> anyhow::Result<bool> {
    print(&client.get(path).await?, describe, format)
}

/// Prints a response: as JSON, or as text with `describe`.
pub(crate) fn print(
    response: &Value,
    describe: impl FnOnce(&Value) -> anyhow::Result<()>,
    format: Format,
) -> anyhow::Result<bool> {
    match format {
        Format::Json => output::line(&response.to_string())?,
        Format::Text => describe(response)?,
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
    let node = client.retrying();
    let response = node.request(Method::DELETE, path, None, Duration::ZERO).await?;
    output::result(&response, &output::cell(done), format)?;
    Ok(true)
}

/// Prints a table with one row per item.
pub(crate) fn table<T>(
    items: &[T],
    titles: &[&str],
    to_row: impl Fn(&T) -> Vec<String>,
) -> anyhow::Result<()> {
    let mut rows: Vec<Vec<String>> = vec![titles.iter().map(plain).collect()];
    rows.extend(items.iter().map(to_row));
    output::table(&rows)
}

/// Prints each item as a line of JSON, or its model as the row of a table.
pub(crate) fn items<T: for<'a> models::FromJson<'a> + Default>(
    items: &[Value],
    titles: &[&str],
    format: Format,
    to_row: impl Fn(T) -> Vec<String>,
) -> anyhow::Result<()> {
    match format {
        Format::Json => items.iter().try_for_each(|item| output::line(&item.to_string())),
        Format::Text => table(items, titles, |item| to_row(T::from_json(item).unwrap_or_default())),
    }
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
    let rows: Vec<_> = fields.map(|(name, value)| setting_row(name, value)).collect();
    output::table(&rows)
}

/// Returns the name and the value of a setting, with its unit if it has one.
pub(crate) fn setting_row(name: &str, value: &Value) -> Vec<String> {
    vec![name.to_owned(), units::setting(name, value).unwrap_or_else(|| plain(value))]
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
    one(client, "/status", status_tables, format).await
}

fn status_tables(response: &Value) -> anyhow::Result<()> {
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
    node_table(&models::NodeStatus::read(response).cluster_members)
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
