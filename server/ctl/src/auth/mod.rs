//! `sprawlctl auth`: shows the caller's identity, logs in and out, and changes a password. The
//! submodules manage tokens, users and roles, and list ACLs.

pub(crate) mod acls;
mod edit;
mod grants;
mod password;
pub(crate) mod roles;
pub(crate) mod tokens;
pub(crate) mod users;

use std::time::Duration;

use anyhow::Context as _;
use clap::Subcommand;
use reqwest::Method;
use serde_json::{Value, json};

use crate::client::Client;
use crate::output::{Format, plain, row};
use crate::{models, output, show};

/// The time for which a failed request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The subcommands of `auth`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Shows your principal, roles and grants; the default
    Whoami,
    /// Reads a password, and prints a session token for SPRAWL_TOKEN
    Login {
        /// The local or LDAP user
        user: String,
    },
    /// Revokes the session token that the command is run with
    Logout,
    /// Reads your current password and a new one, and ends your sessions
    ChangePassword,
}

/// Runs a subcommand of `auth`.
pub(crate) async fn auth(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    match command.unwrap_or(Command::Whoami) {
        Command::Whoami => describe(&client.get("/auth/whoami").await?, format),
        Command::Login { user } => {
            let body = json!({"username": user, "password": password::read("password")?});
            let session = send(client, Method::POST, "/auth/login", Some(body)).await?;
            report(&session, &plain(&models::Session::read(&session).token), format)
        }
        Command::Logout => {
            send(client, Method::POST, "/auth/logout", None).await?;
            report(&json!({"status": "logged out"}), "logged out", format)
        }
        Command::ChangePassword => {
            let identity = models::Identity::read(&client.get("/auth/whoami").await?);
            let principal = plain(&identity.principal);
            let name = principal.strip_prefix("user:").with_context(|| {
                format!("{principal} is not a local user; use `users update NAME --password`")
            })?;
            let current = password::read("current password")?;
            let body = json!({"current_password": current, "password": password::read_new()?});
            let path = format!("/auth/users/{name}");
            let user = send(client, Method::PATCH, &path, Some(body)).await?;
            report(&user, "changed the password; log in again", format)
        }
    }
}

async fn send(
    client: &Client,
    method: Method,
    path: &str,
    body: Option<Value>,
) -> anyhow::Result<Value> {
    let node = client.with_retries(RETRY_TIMEOUT);
    Ok(node.request(method, path, body.as_ref(), Duration::ZERO).await?)
}

fn report(response: &Value, text: &str, format: Format) -> anyhow::Result<bool> {
    output::result(response, text, format).map(|()| true)
}

/// Prints the fields of an object. Grants come last, one per line.
fn describe(object: &Value, format: Format) -> anyhow::Result<bool> {
    if format == Format::Json {
        return report(object, "", format);
    }
    let grants = grant_lines(object);
    let fields = object.as_object().into_iter().flatten().filter(|(name, _)| *name != "grants");
    let fields = fields.map(|(name, value)| (name.as_str(), value));
    show::fields(fields.chain(grants.iter().map(|(label, grant)| (*label, grant))))?;
    Ok(true)
}

/// Returns an object's grants with their labels, in the syntax of `--grant` and `--mqtt-grant`.
fn grant_lines(object: &Value) -> Vec<(&'static str, Value)> {
    let mut lines = Vec::new();
    for grant in models::Grants::read(object).grants {
        let parts = row![grant.actions, grant.topics, grant.groups];
        let actions = &parts[0];
        let text = parts.join(":");
        let text = text.trim_end_matches(':');
        if text != actions || grant.mqtt_topics.is_empty() {
            lines.push(("grant", Value::from(text)));
        }
        for filter in &grant.mqtt_topics {
            lines.push(("mqtt_grant", Value::from(format!("{actions}:{filter}"))));
        }
    }
    lines
}

/// Returns the values of a repeatable flag as a list, or `None` if it was not given. An empty value
/// gives an empty list.
fn given_list(values: Vec<String>) -> Option<Value> {
    if values.is_empty() {
        return None;
    }
    Some(values.into_iter().filter(|value| !value.is_empty()).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::grant_lines;

    #[test]
    fn grants_on_mqtt_topics_are_shown() {
        let role = json!({"grants": [
            {"actions": ["consume"], "topics": ["orders"], "groups": []},
            {"actions": ["publish"], "topics": [], "groups": [], "mqtt_topics": ["a/#"]},
        ]});
        let expected = [("grant", json!("consume:orders")), ("mqtt_grant", json!("publish:a/#"))];
        assert_eq!(grant_lines(&role), expected);
    }
}
