//! `sprawlctl groups`: lists, shows, creates, updates and deletes consumer groups.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Map, Value, json};
use sprawl_core::ids::SubscriptionId;

use crate::client::{Client, RetryingClient};
use crate::deletion::{Consent, announce};
use crate::output::{Format, plain, row};
use crate::{models, output, show, subscriptions, units, url_path, values};

/// The fields of a group that have one entry per member.
const MEMBER_FIELDS: [&str; 2] = ["members", "assignments"];

/// The subcommands of `groups`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the consumer groups; the default
    List,
    /// Shows a group's settings, and its members with their partitions
    #[command(alias = "describe")]
    Show {
        /// The group
        group: SubscriptionId,
    },
    /// Creates a group without members; fails if it exists
    Create {
        /// The group
        group: SubscriptionId,
        /// A topic or pattern; repeat the flag for more
        #[arg(short, long = "topic", value_name = "TOPIC", required = true)]
        topics: Vec<String>,
        /// The start position: latest (the default), earliest, an offset, or an RFC 3339 time
        #[arg(long, value_name = "POSITION", value_parser = values::position)]
        from: Option<Value>,
        #[command(flatten)]
        settings: GroupSettings,
    },
    /// Changes the given settings of a group and keeps the others
    Update {
        /// The group
        group: SubscriptionId,
        /// A topic or pattern; repeat the flag for more. Replaces the group's topics
        #[arg(short, long = "topic", value_name = "TOPIC")]
        topics: Vec<String>,
        #[command(flatten)]
        settings: GroupSettings,
        #[command(flatten)]
        consent: Consent,
    },
    /// Deletes a group and its offsets, unless it has Kafka members; the messages stay
    Delete {
        /// The group
        group: SubscriptionId,
        #[command(flatten)]
        consent: Consent,
    },
    /// Removes a member, so that the others take over its partitions at once
    RemoveMember {
        /// The group
        group: SubscriptionId,
        /// The member id, with or without the group's name; or an instance id
        member: String,
    },
}

/// The settings of a group, other than its topics.
#[derive(Debug, Args)]
pub(crate) struct GroupSettings {
    /// Remove a member that sends no request for this long, unless it sets its own timeout
    #[arg(long, value_name = "DURATION", value_parser = values::seconds)]
    session_timeout: Option<Value>,
    /// A label; repeat the flag for more. An empty value removes the label
    #[arg(long, value_name = "NAME=VALUE", value_parser = label)]
    metadata: Vec<(String, String)>,
    #[command(flatten)]
    delivery: subscriptions::Settings,
}

impl GroupSettings {
    /// Returns the fields that were given. Labels are added to `labels`, the group's current ones.
    fn fields(
        self,
        topics: Vec<String>,
        mut labels: BTreeMap<String, Value>,
    ) -> Map<String, Value> {
        let metadata = if self.metadata.is_empty() {
            None
        } else {
            for (name, value) in self.metadata {
                if value.is_empty() {
                    labels.remove(&name);
                } else {
                    labels.insert(name, value.into());
                }
            }
            Some(Value::Object(labels.into_iter().collect()))
        };
        let mut fields = self.delivery.fields();
        fields.extend(values::object([
            ("topics", values::non_empty(topics)),
            ("session_timeout", self.session_timeout),
            ("metadata", metadata),
        ]));
        fields
    }
}

fn label(text: &str) -> anyhow::Result<(String, String)> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let (name, value) = pair.context("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Runs a subcommand of `groups`.
pub(crate) async fn groups(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    let node = client.retrying();
    let (method, path, body, done) = match command.unwrap_or(Command::List) {
        Command::List => return show::one(client, "/consumer-groups", list, format).await,
        Command::Show { group } => {
            return show::print(&get(&node, &group).await?, describe, format);
        }
        Command::Create { group, topics, from, settings } => {
            let mut fields = settings.fields(topics, BTreeMap::new());
            fields.extend(values::object([("id", Some(json!(group))), ("from", from)]));
            let path = "/consumer-groups".to_owned();
            (Method::POST, path, Some(Value::Object(fields)), format!("created group {group}"))
        }
        Command::Update { group, topics, settings, consent } => {
            if !topics.is_empty() {
                let segments = ["consumer-groups", group.as_str(), "consequences"];
                let topics = topics.join(",");
                let report = url_path::build(&segments, &[("topics", Some(topics.as_str()))]);
                if announce(client, &report, &group_path(&group)).await {
                    consent.ask()?;
                }
            }
            // Nodes of release 0.3.0 reset omitted settings, so the request repeats them.
            let current = get(&node, &group).await?;
            let changed = settings.fields(topics, models::Group::read(&current).metadata);
            anyhow::ensure!(!changed.is_empty(), "no setting was given; try --help");
            let mut fields = current.as_object().cloned().unwrap_or_default();
            fields.retain(|name, _| !MEMBER_FIELDS.contains(&name.as_str()));
            fields.extend(changed);
            let body = Some(Value::Object(fields));
            (Method::PUT, group_path(&group), body, format!("updated group {group}"))
        }
        Command::Delete { group, consent } => {
            consent.review(client, &group_path(&group)).await?;
            (Method::DELETE, group_path(&group), None, format!("deleted group {group}"))
        }
        Command::RemoveMember { group, member } => {
            let current = models::Group::read(&get(&node, &group).await?);
            let id = find_member(&current, &member).with_context(|| {
                format!("group '{group}' has no member '{member}'; `groups show` lists them")
            })?;
            (Method::DELETE, format!("/subscriptions/{id}"), None, format!("removed member {id}"))
        }
    };
    let response = node.request(method, &path, body.as_ref(), Duration::ZERO).await?;
    output::result(&response, &done, format)?;
    show::echo_units(body.as_ref(), format);
    Ok(true)
}

/// Returns the path of a group in the API.
pub(crate) fn group_path(group: &SubscriptionId) -> String {
    format!("/consumer-groups/{group}")
}

/// Returns the id of the member that has this instance id, in the description of a group.
pub(crate) fn instance_member<'a>(group: &'a models::Group, instance: &str) -> Option<&'a str> {
    let member =
        group.assignments.iter().find(|one| one.instance_id.as_deref() == Some(instance))?;
    member.member_id.as_deref()
}

async fn get(node: &RetryingClient, group: &SubscriptionId) -> anyhow::Result<Value> {
    Ok(node.request(Method::GET, &group_path(group), None, Duration::ZERO).await?)
}

fn find_member(group: &models::Group, name: &str) -> Option<String> {
    let qualified = format!("{}~{name}", plain(&group.id));
    let mut ids = group.assignments.iter().filter_map(|one| one.member_id.as_deref());
    let by_id = ids.find(|id| *id == name || *id == qualified);
    by_id.or_else(|| instance_member(group, name)).map(str::to_owned)
}

fn list(response: &Value) -> anyhow::Result<()> {
    let Some(groups) = models::GroupList::read(response).groups else {
        anyhow::bail!("the node's response has no groups");
    };
    let titles = ["GROUP", "TOPICS", "STATE", "MEMBERS", "GENERATION", "LAG", "PROTOCOL"];
    show::table(&groups, &titles, |group| {
        // A blank cell would shift the columns for scripts that split at white space.
        let topics = if group.topics.is_empty() { None } else { Some(&group.topics) };
        let members = group.members.as_ref().map(Vec::len);
        row![group.id, topics, group.state, members, group.generation, group.lag, group.protocol]
    })
}

fn describe(group: &Value) -> anyhow::Result<()> {
    let fields = group.as_object().into_iter().flatten();
    let fields = fields.map(|(name, value)| (name.as_str(), value));
    show::settings(fields.filter(|(name, _)| !MEMBER_FIELDS.contains(name)))?;
    output::line("")?;
    let titles = ["MEMBER", "INSTANCE", "IDLE", "PARTITIONS", "HOST"];
    show::table(&models::Group::read(group).assignments, &titles, |member| {
        row![
            member.member_id,
            member.instance_id,
            units::known(member.idle, units::span),
            partition_list(&member.partitions),
            member.host
        ]
    })
}

/// Formats the partitions of a member, such as `orders/0,2 refunds/1`.
fn partition_list(partitions: &[models::AssignedPartition]) -> String {
    let topics = partitions.chunk_by(|a, b| a.topic == b.topic).map(|same| {
        let numbers: Vec<String> = same.iter().map(|one| plain(&one.partition)).collect();
        format!("{}/{}", plain(&same[0].topic), numbers.join(","))
    });
    if partitions.is_empty() { "-".to_owned() } else { topics.collect::<Vec<_>>().join(" ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_listed_by_topic() {
        let entry = |topic: &str, partition: u64| models::AssignedPartition {
            topic: Some(topic.to_owned()),
            partition: Some(partition),
        };
        let partitions = [entry("a", 0), entry("a", 2), entry("b", 1)];
        assert_eq!(partition_list(&partitions), "a/0,2 b/1");
        assert_eq!(partition_list(&[]), "-");
    }

    #[test]
    fn member_is_found_by_its_id_or_its_instance_id() {
        let group = json!({"id": "g", "assignments": [
            {"member_id": "g~01", "instance_id": null},
            {"member_id": "g~02", "instance_id": "worker"},
        ]});
        let group = models::Group::read(&group);
        for name in ["g~02", "02", "worker"] {
            assert_eq!(find_member(&group, name).as_deref(), Some("g~02"), "{name}");
        }
        assert_eq!(find_member(&group, "other~01"), None);
    }
}
