//! `sprawlctl quotas`: lists, shows, creates, updates and deletes quotas.

use std::time::Duration;

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Map, Value, json};
use sprawl_core::cluster::access::AccessName;

use crate::client::Client;
use crate::output::{Format, row};
use crate::{models, output, show, values};

/// The field of each limit, and its flag.
const LIMITS: [(&str, &str); 7] = [
    ("publish_messages_per_second", "publish-messages"),
    ("publish_bytes_per_second", "publish-bytes"),
    ("consume_messages_per_second", "consume-messages"),
    ("consume_bytes_per_second", "consume-bytes"),
    ("max_connections", "max-connections"),
    ("max_topics", "max-topics"),
    ("max_stored_bytes", "max-stored-bytes"),
];

/// The subcommands of `quotas`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the quotas; the default
    List,
    /// Shows a quota's limits and usage
    #[command(alias = "describe")]
    Show {
        /// The quota
        name: AccessName,
    },
    /// Creates a quota; fails if it exists
    Create(Definition),
    /// Changes the given settings of a quota and keeps the others
    Update(Definition),
    /// Deletes a quota
    Delete {
        /// The quota
        name: AccessName,
    },
}

/// The name and settings of a quota.
#[derive(Debug, Args)]
pub(crate) struct Definition {
    /// The quota
    name: AccessName,
    /// The principals, such as user:ann, oidc-group:dev or 'token:app-*'; all by default
    #[arg(long, value_name = "SELECTOR")]
    principal: Option<String>,
    /// A topic or pattern; repeat the flag for more. All topics by default
    #[arg(short, long = "topic", value_name = "TOPIC")]
    topics: Vec<String>,
    /// Give the principals one budget together, instead of one each
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    shared: Option<bool>,
    /// Published messages per second on each node, or none
    #[arg(long, value_name = "N", value_parser = values::number_or_none)]
    publish_messages: Option<Value>,
    /// Published bytes per second on each node, or none
    #[arg(long, value_name = "SIZE", value_parser = values::bytes_or_none)]
    publish_bytes: Option<Value>,
    /// Consumed messages per second on each node, or none
    #[arg(long, value_name = "N", value_parser = values::number_or_none)]
    consume_messages: Option<Value>,
    /// Consumed bytes per second on each node, or none
    #[arg(long, value_name = "SIZE", value_parser = values::bytes_or_none)]
    consume_bytes: Option<Value>,
    /// Open connections to each node, or none
    #[arg(long, value_name = "N", value_parser = values::number_or_none)]
    max_connections: Option<Value>,
    /// Matching topics in the cluster, or none
    #[arg(long, value_name = "N", value_parser = values::number_or_none)]
    max_topics: Option<Value>,
    /// Bytes on disk in the matching topics, or none
    #[arg(long, value_name = "SIZE", value_parser = values::bytes_or_none)]
    max_stored_bytes: Option<Value>,
}

impl Definition {
    /// Returns the name, and the fields that were given.
    fn into_fields(self) -> (AccessName, Map<String, Value>) {
        let mut fields = values::object([
            ("principal", self.principal.map(Value::from)),
            ("topics", values::non_empty(self.topics)),
            ("shared", self.shared.map(Value::from)),
        ]);
        let limits = [
            self.publish_messages,
            self.publish_bytes,
            self.consume_messages,
            self.consume_bytes,
            self.max_connections,
            self.max_topics,
            self.max_stored_bytes,
        ];
        let given = LIMITS.into_iter().zip(limits);
        fields.extend(given.filter_map(|((field, _), value)| Some((field.to_owned(), value?))));
        (self.name, fields)
    }
}

/// Runs a subcommand of `quotas`.
pub(crate) async fn quotas(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    let node = client.retrying();
    let path = |name: &AccessName| format!("/quotas/{name}");
    let (method, path, body, done) = match command.unwrap_or(Command::List) {
        Command::List => return show::one(client, "/quotas", list, format).await,
        Command::Show { name } => return show::one(client, &path(&name), describe, format).await,
        Command::Create(definition) => {
            let (name, mut fields) = definition.into_fields();
            let has_limit = LIMITS.iter().any(|(field, _)| fields.contains_key(*field));
            anyhow::ensure!(has_limit, "no limit was given; try --help");
            fields.insert("name".to_owned(), json!(name));
            (Method::POST, "/quotas".to_owned(), Some(fields), format!("created quota {name}"))
        }
        Command::Update(definition) => {
            let (name, changed) = definition.into_fields();
            anyhow::ensure!(!changed.is_empty(), "no setting was given; try --help");
            // Nodes of release 0.3.0 remove omitted limits, so the request repeats them.
            let current = node.request(Method::GET, &path(&name), None, Duration::ZERO).await?;
            let mut fields = current.as_object().cloned().unwrap_or_default();
            fields.extend(changed);
            (Method::PUT, path(&name), Some(fields), format!("updated quota {name}"))
        }
        Command::Delete { name } => {
            (Method::DELETE, path(&name), None, format!("deleted quota {name}"))
        }
    };
    let body = body.map(Value::Object);
    let response = node.request(method, &path, body.as_ref(), Duration::ZERO).await?;
    output::result(&response, &done, format)?;
    Ok(true)
}

/// Returns the limits of a quota, in the order of `LIMITS`.
fn limits_of(quota: &models::Quota) -> [Option<u64>; LIMITS.len()] {
    [
        quota.publish_messages_per_second,
        quota.publish_bytes_per_second,
        quota.consume_messages_per_second,
        quota.consume_bytes_per_second,
        quota.max_connections,
        quota.max_topics,
        quota.max_stored_bytes,
    ]
}

fn list(response: &Value) -> anyhow::Result<()> {
    let titles = ["QUOTA", "PRINCIPAL", "TOPICS", "SHARED", "THROTTLED", "LIMITS"];
    show::table(&models::QuotaList::read(response).quotas, &titles, |quota| {
        let mut limits = Vec::new();
        for ((_, flag), limit) in LIMITS.into_iter().zip(limits_of(quota)) {
            if let Some(limit) = limit {
                limits.push(format!("{flag}={limit}"));
            }
        }
        row![
            quota.name,
            quota.principal,
            quota.topics,
            quota.shared,
            quota.usage.throttled,
            limits.join(" ")
        ]
    })
}

fn describe(quota: &Value) -> anyhow::Result<()> {
    let quota = models::Quota::read(quota);
    let mut rows = vec![
        row!["name", quota.name],
        row!["principal", quota.principal],
        row!["topics", quota.topics],
        row!["shared", quota.shared],
    ];
    for ((field, _), limit) in LIMITS.into_iter().zip(limits_of(&quota)) {
        rows.push(row![field, limit]);
    }
    rows.extend([
        row!["topics in use", quota.usage.topics],
        row!["stored bytes", quota.usage.stored_bytes],
        row!["connections to this node", quota.usage.connections],
        row!["throttled on this node", quota.usage.throttled],
    ]);
    output::table(&rows)
}
