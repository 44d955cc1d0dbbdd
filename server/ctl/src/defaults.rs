//! `sprawlctl cluster defaults`: shows and changes the defaults for topics and consumer groups.

use std::time::Duration;

use clap::Args;
use reqwest::Method;
use serde_json::{Map, Value};

use crate::client::RetryingClient;
use crate::deletion::Consent;
use crate::output::{Format, plain};
use crate::topic_limit::TopicLimit;
use crate::{models, output, show, units, values};

const PATH: &str = "/cluster/defaults";
/// The defaults whose lowering deletes messages or offsets.
const DELETING: [&str; 3] = ["retention", "retention_bytes", "group_expires"];

/// The defaults to change. Without any, the command shows them.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The number of partitions of a new topic
    #[arg(long, value_name = "COUNT")]
    partitions: Option<u32>,
    /// The number of replicas of a new topic
    #[arg(long, value_name = "COUNT")]
    replication: Option<u32>,
    /// The minimum number of in-sync replicas; none means half of the replicas, rounded up
    #[arg(long, value_name = "COUNT", value_parser = values::number_or_none)]
    min_in_sync: Option<Value>,
    /// Remove messages after this long, such as 30d; or none
    #[arg(long, value_name = "DURATION", value_parser = TopicLimit::age)]
    retention: Option<TopicLimit>,
    /// Keep about this much of each partition, such as 10GiB; or none
    #[arg(long, value_name = "SIZE", value_parser = TopicLimit::size)]
    retention_bytes: Option<TopicLimit>,
    /// The maximum payload size; none means the node's limit
    #[arg(long, value_name = "SIZE", value_parser = values::bytes_or_none)]
    max_message_bytes: Option<Value>,
    /// Delete a Kafka group and its offsets after this long without use; or none
    #[arg(long, value_name = "DURATION", value_parser = TopicLimit::age)]
    group_expires: Option<TopicLimit>,
    /// Restore the built-in values of these defaults, such as retention,partitions
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    reset: Vec<String>,
    #[command(flatten)]
    consent: Consent,
}

/// Makes the given changes, and prints the defaults.
pub(crate) async fn run(
    node: &RetryingClient,
    arguments: Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    let consent = arguments.consent;
    let fields = arguments.into_fields();
    let mut defaults = node.request(Method::GET, PATH, None, Duration::ZERO).await?;
    if !fields.is_empty() {
        let change = Value::Object(fields);
        if DELETING.iter().any(|name| may_lower(name, &defaults, &change)) {
            output::warn(
                "existing Kafka topics and groups follow the defaults, so this may delete \
                 messages or offsets",
            );
            consent.ask()?;
        }
        defaults = node.request(Method::PATCH, PATH, Some(&change), Duration::ZERO).await?;
    }
    show::print(&defaults, print_table, format)
}

impl Arguments {
    fn into_fields(self) -> Map<String, Value> {
        let explained = |flag: &str, limit: Option<TopicLimit>| -> Option<Value> {
            let limit = limit?;
            limit.explain(flag);
            Some(limit.value)
        };
        let reset: Vec<String> = self.reset.iter().map(|name| name.replace('-', "_")).collect();
        values::object([
            ("partitions", self.partitions.map(Value::from)),
            ("replication", self.replication.map(Value::from)),
            ("min_in_sync", self.min_in_sync),
            ("retention", explained("--retention", self.retention)),
            ("retention_bytes", explained("--retention-bytes", self.retention_bytes)),
            ("max_message_bytes", self.max_message_bytes),
            ("group_expires", explained("--group-expires", self.group_expires)),
            ("reset", values::non_empty(reset)),
        ])
    }
}

fn may_lower(name: &str, current: &Value, change: &Value) -> bool {
    let old = current[name].as_f64().unwrap_or(f64::INFINITY);
    let is_reset = lists(&change["reset"], name) && is_configured(current, name);
    is_reset || change[name].as_f64().is_some_and(|new| new < old)
}

fn is_configured(defaults: &Value, name: &str) -> bool {
    models::Defaults::read(defaults).configured.iter().any(|configured| configured == name)
}

fn lists(names: &Value, name: &str) -> bool {
    names.as_array().into_iter().flatten().any(|listed| listed.as_str() == Some(name))
}

fn print_table(defaults: &Value) -> anyhow::Result<()> {
    let mut rows = vec![["DEFAULT", "VALUE", "SOURCE"].map(str::to_owned).to_vec()];
    let fields = defaults.as_object().into_iter().flatten();
    for (name, value) in fields.filter(|(name, _)| name.as_str() != "configured") {
        let value = units::setting(name, value).unwrap_or_else(|| plain(value));
        let source = if is_configured(defaults, name) { "cluster" } else { "built-in" };
        rows.push(vec![name.clone(), value, source.to_owned()]);
    }
    output::table(&rows)
}
