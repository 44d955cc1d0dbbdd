//! `sprawlctl users`: lists, shows, creates, updates and deletes local users.

use clap::Subcommand;
use reqwest::Method;
use serde_json::{Value, json};
use sprawl_core::cluster::access::AccessName;

use super::edit::RoleChanges;
use super::{describe, given_list, password, report, send};
use crate::client::Client;
use crate::deletion::Consent;
use crate::output::{Format, row};
use crate::{models, show, values};

const PATH: &str = "/auth/users";

/// The subcommands of `users`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the local users; the default
    List,
    /// Shows a user
    #[command(alias = "describe")]
    Show {
        /// The user
        name: AccessName,
    },
    /// Creates a user; reads the password from the terminal or from standard input
    Create {
        /// The user
        name: AccessName,
        /// A role; repeat the flag for more
        #[arg(long = "role", value_name = "ROLE", value_delimiter = ',')]
        roles: Vec<String>,
    },
    /// Changes the roles or the password of a user
    Update {
        /// The user
        name: AccessName,
        #[command(flatten)]
        roles: RoleChanges,
        /// Read a new password from the terminal or from standard input, and end the sessions
        #[arg(long)]
        password: bool,
    },
    /// Deletes a user, and ends the user's sessions
    Delete {
        /// The user
        name: AccessName,
        #[command(flatten)]
        consent: Consent,
    },
}

/// Runs a subcommand of `users`.
pub(crate) async fn users(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    let (method, path, body, done) = match command.unwrap_or(Command::List) {
        Command::List => return show::one(client, PATH, list, format).await,
        Command::Show { name } => {
            return describe(&client.get(&format!("{PATH}/{name}")).await?, format);
        }
        Command::Create { name, roles } => {
            let roles = given_list(roles).unwrap_or_else(|| json!([]));
            let body = json!({"name": name, "roles": roles, "password": password::read_new()?});
            (Method::POST, PATH.to_owned(), Some(body), format!("created user {name}"))
        }
        Command::Update { name, roles, password } => {
            let password = if password { Some(Value::from(password::read_new()?)) } else { None };
            let fields = values::object([("password", password)]);
            let user = roles.send(client, &format!("{PATH}/{name}"), fields).await?;
            return report(&user, &format!("updated user {name}"), format);
        }
        Command::Delete { name, consent } => {
            consent.review(client, &format!("{PATH}/{name}")).await?;
            (Method::DELETE, format!("{PATH}/{name}"), None, format!("deleted user {name}"))
        }
    };
    report(&send(client, method, &path, body).await?, &done, format)
}

fn list(response: &Value) -> anyhow::Result<()> {
    let titles = ["USER", "ROLES", "CREATED"];
    show::table(&models::UserList::read(response).users, &titles, |user| {
        row![user.name, user.roles, user.created_at]
    })
}
