//! `sprawlctl roles`: lists, shows, creates, updates and deletes roles.

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Map, Value, json};
use sprawl_core::cluster::access::AccessName;

use super::{describe, given_list, report, send};
use crate::client::Client;
use crate::output::{Format, row};
use crate::{models, show, values};

const PATH: &str = "/auth/roles";

/// The subcommands of `roles`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the roles; the default
    List,
    /// Shows a role with its grants
    #[command(alias = "describe")]
    Show {
        /// The role
        name: AccessName,
    },
    /// Creates a role; fails if it exists
    Create {
        /// The role
        name: AccessName,
        #[command(flatten)]
        settings: RoleSettings,
    },
    /// Replaces the given settings of a role and keeps the others
    Update {
        /// The role
        name: AccessName,
        #[command(flatten)]
        settings: RoleSettings,
    },
    /// Deletes a role, and removes it from all users and tokens
    Delete {
        /// The role
        name: AccessName,
    },
}

/// The settings of a role.
#[derive(Debug, Args)]
pub(crate) struct RoleSettings {
    /// Actions on topics and groups, such as 'publish,consume:orders.>:billing'; repeat the flag
    /// for more. The actions are publish, consume, manage and admin; '' removes all grants
    #[arg(long = "grant", value_name = "ACTIONS:TOPICS[:GROUPS]", value_parser = grant)]
    grants: Vec<Value>,
    /// Actions on MQTT topics, such as 'publish,consume:devices/{username}/#'; repeat the flag for
    /// more. Together with --grant, it replaces all grants
    #[arg(long = "mqtt-grant", value_name = "ACTIONS:FILTER", value_parser = mqtt_grant)]
    mqtt_grants: Vec<Value>,
    /// A principal that has the role, such as cert:billing or oidc-group:ops; repeat the flag for
    /// more. '' removes all members
    #[arg(long = "member", value_name = "KIND:NAME")]
    members: Vec<String>,
    /// The access to the cluster as a whole
    #[arg(long, value_name = "ACCESS", value_parser = ["none", "monitor", "admin"])]
    cluster: Option<String>,
    /// Free text for operators
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

impl RoleSettings {
    fn fields(mut self) -> Map<String, Value> {
        self.grants.append(&mut self.mqtt_grants);
        let grants = (!self.grants.is_empty())
            .then(|| self.grants.into_iter().filter(|grant| !grant.is_null()).collect::<Value>());
        values::object([
            ("grants", grants),
            ("members", given_list(self.members)),
            ("cluster", self.cluster.map(Value::from)),
            ("description", self.description.map(Value::from)),
        ])
    }
}

/// Parses a grant, whose lists the node checks. The empty text gives null.
fn grant(text: &str) -> Result<Value, &'static str> {
    let list = |part: &str| -> Value {
        part.split(',').map(str::trim).filter(|item| !item.is_empty()).collect()
    };
    let (actions, topics, groups) = match text.split(':').collect::<Vec<_>>()[..] {
        [""] => return Ok(Value::Null),
        [actions, topics] => (actions, topics, ""),
        [actions, topics, groups] => (actions, topics, groups),
        _ => return Err("expected ACTIONS:TOPICS[:GROUPS], such as 'consume:orders.>:billing'"),
    };
    Ok(json!({"actions": list(actions), "topics": list(topics), "groups": list(groups)}))
}

/// Parses a grant on one filter, which may have commas and colons.
fn mqtt_grant(text: &str) -> Result<Value, &'static str> {
    let (actions, filter) =
        text.split_once(':').ok_or("expected ACTIONS:FILTER, such as 'consume:sensors/#'")?;
    let actions = Value::from_iter(actions.split(',').map(str::trim));
    Ok(json!({"actions": actions, "mqtt_topics": [filter]}))
}

/// Runs a subcommand of `roles`.
pub(crate) async fn roles(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    match command.unwrap_or(Command::List) {
        Command::List => show::one(client, PATH, list, format).await,
        Command::Show { name } => describe(&client.get(&format!("{PATH}/{name}")).await?, format),
        Command::Create { name, settings } => {
            let mut fields = settings.fields();
            fields.insert("name".to_owned(), json!(name));
            let role = send(client, Method::POST, PATH, Some(fields.into())).await?;
            report(&role, &format!("created role {name}"), format)
        }
        Command::Update { name, settings } => {
            let changed = settings.fields();
            let path = format!("{PATH}/{name}");
            anyhow::ensure!(!changed.is_empty(), "no setting was given; try --help");
            // PUT resets omitted settings, so the request repeats the current ones.
            let mut fields = client.get(&path).await?.as_object().cloned().unwrap_or_default();
            fields.extend(changed);
            let role = send(client, Method::PUT, &path, Some(fields.into())).await?;
            report(&role, &format!("updated role {name}"), format)
        }
        Command::Delete { name } => {
            let deleted = send(client, Method::DELETE, &format!("{PATH}/{name}"), None).await?;
            report(&deleted, &format!("deleted role {name}"), format)
        }
    }
}

fn list(response: &Value) -> anyhow::Result<()> {
    let titles = ["ROLE", "CLUSTER", "MEMBERS", "DESCRIPTION"];
    show::table(&models::RoleList::read(response).roles, &titles, |role| {
        row![role.name, role.cluster, role.members, role.description]
    })
}
