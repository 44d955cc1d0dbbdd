//! `sprawlctl roles`: lists, shows, creates, updates and deletes roles.

use anyhow::ensure;
use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Value, json};
use sprawl_core::cluster::access::AccessName;

use super::edit::{self, Fields};
use super::{describe, given_list, grants, report, send};
use crate::client::Client;
use crate::deletion::Consent;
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
    /// Changes the given settings of a role and keeps the others
    Update {
        /// The role
        name: AccessName,
        #[command(flatten)]
        settings: RoleSettings,
        #[command(flatten)]
        changes: Box<ListChanges>,
    },
    /// Deletes a role, and removes it from all users and tokens
    Delete {
        /// The role
        name: AccessName,
        #[command(flatten)]
        consent: Consent,
    },
}

/// The settings of a role.
#[derive(Debug, Args)]
pub(crate) struct RoleSettings {
    /// Actions on topics and groups, such as 'publish,consume:orders.>:billing'; repeat the flag
    /// for more. The actions are publish, consume, manage and admin; '' removes all grants
    #[arg(long = "grant", value_name = "ACTIONS:TOPICS[:GROUPS]", value_parser = grants::parse)]
    grants: Vec<Value>,
    /// Actions on MQTT topics, such as 'publish,consume:devices/{username}/#'; repeat the flag for
    /// more
    #[arg(long = "mqtt-grant", value_name = "ACTIONS:FILTER", value_parser = grants::parse_mqtt)]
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

/// The changes to the grants and members of an existing role.
#[derive(Debug, Args)]
pub(crate) struct ListChanges {
    /// Add a grant, and keep the others
    #[arg(long, value_name = "ACTIONS:TOPICS[:GROUPS]", value_parser = grants::parse_required)]
    add_grant: Vec<Value>,
    /// Remove a grant, as `roles show` prints it
    #[arg(long, value_name = "ACTIONS:TOPICS[:GROUPS]", value_parser = grants::parse_required)]
    remove_grant: Vec<Value>,
    /// Add a grant on MQTT topics, and keep the others
    #[arg(long, value_name = "ACTIONS:FILTER", value_parser = grants::parse_mqtt)]
    add_mqtt_grant: Vec<Value>,
    /// Remove a grant on MQTT topics
    #[arg(long, value_name = "ACTIONS:FILTER", value_parser = grants::parse_mqtt)]
    remove_mqtt_grant: Vec<Value>,
    /// Add a member, and keep the others
    #[arg(long, value_name = "KIND:NAME")]
    add_member: Vec<String>,
    /// Remove a member
    #[arg(long, value_name = "KIND:NAME")]
    remove_member: Vec<String>,
    /// Let --grant and --mqtt-grant remove the grants that they omit, and --member the members
    #[arg(long)]
    replace: bool,
}

impl RoleSettings {
    fn fields(mut self) -> Fields {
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

impl ListChanges {
    fn is_empty(&self) -> bool {
        self.added_grants().chain(self.removed_grants()).next().is_none()
            && self.add_member.is_empty()
            && self.remove_member.is_empty()
    }

    fn added_grants(&self) -> impl Iterator<Item = &Value> {
        self.add_grant.iter().chain(&self.add_mqtt_grant)
    }

    fn removed_grants(&self) -> impl Iterator<Item = &Value> {
        self.remove_grant.iter().chain(&self.remove_mqtt_grant)
    }

    /// Returns the whole role, with the `given` settings and these changes.
    fn apply(&self, current: &Fields, given: &Fields) -> anyhow::Result<Fields> {
        if !self.replace {
            check_nothing_is_dropped(current, given)?;
        }
        let mut role = current.clone();
        role.extend(given.clone());
        let mut list = edit::items(&role, "grants");
        for grant in self.removed_grants() {
            list = grants::remove(&list, grant)?;
        }
        for grant in self.added_grants() {
            if !grants::contains(&list, grant) {
                list.push(grant.clone());
            }
        }
        role.insert("grants".to_owned(), list.into());
        let members = edit::edit_list(&role, "members", &self.add_member, &self.remove_member)?;
        role.insert("members".to_owned(), members);
        Ok(role)
    }
}

/// Fails if a given list omits a grant or member of the role. An empty list asks for that.
fn check_nothing_is_dropped(current: &Fields, given: &Fields) -> anyhow::Result<()> {
    let given_grants = edit::items(given, "grants");
    if !given_grants.is_empty() {
        for part in edit::items(current, "grants").iter().flat_map(grants::parts) {
            ensure!(
                grants::contains(&given_grants, &part),
                "this would remove the grant '{}'; use --add-grant or --add-mqtt-grant to keep \
                 the other grants, or --replace to remove them",
                grants::text(&part)
            );
        }
    }
    let given_members = edit::items(given, "members");
    if !given_members.is_empty() {
        for member in edit::items(current, "members") {
            ensure!(
                given_members.contains(&member),
                "this would remove the member {member}; use --add-member to keep the other \
                 members, or --replace to remove them"
            );
        }
    }
    Ok(())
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
        Command::Update { name, settings, changes } => {
            let given = settings.fields();
            ensure!(!given.is_empty() || !changes.is_empty(), "no setting was given; try --help");
            let path = format!("{PATH}/{name}");
            let build = |current: &Fields| changes.apply(current, &given);
            let role = edit::read_and_write(client, Method::PUT, &path, build).await?;
            report(&role, &format!("updated role {name}"), format)
        }
        Command::Delete { name, consent } => {
            consent.review(client, &format!("{PATH}/{name}")).await?;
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
