//! Edits a role, user or token without undoing what another client changes at the same time.

use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;
use reqwest::{Method, StatusCode};
use serde_json::{Map, Value};

use super::{RETRY_TIMEOUT, given_list};
use crate::client::Client;

/// The maximum number of attempts while other clients change the same record.
const ATTEMPTS_MAX: usize = 10;

/// The fields of a record, or of a request.
pub(super) type Fields = Map<String, Value>;

/// The changes to the roles of a user or token.
#[derive(Debug, Args)]
pub(crate) struct RoleChanges {
    /// Replace all roles; repeat the flag for more. '' removes all
    #[arg(long = "role", value_name = "ROLE", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["add_role", "remove_role"])]
    roles: Vec<String>,
    /// Add a role, and keep the others
    #[arg(long, value_name = "ROLE", value_delimiter = ',')]
    add_role: Vec<String>,
    /// Remove a role, and keep the others
    #[arg(long, value_name = "ROLE", value_delimiter = ',')]
    remove_role: Vec<String>,
}

impl RoleChanges {
    /// Sends these changes and the other `fields` to the user or token at `path`.
    pub(super) async fn send(
        self,
        client: &Client,
        path: &str,
        mut fields: Fields,
    ) -> anyhow::Result<Value> {
        if self.add_role.is_empty() && self.remove_role.is_empty() {
            fields.extend(given_list(self.roles).map(|roles| ("roles".to_owned(), roles)));
            ensure!(!fields.is_empty(), "no setting was given; try --help");
            return super::send(client, Method::PATCH, path, Some(fields.into())).await;
        }
        let build = |current: &Fields| {
            let roles = edit_list(current, "roles", &self.add_role, &self.remove_role)?;
            let mut request = fields.clone();
            request.insert("roles".to_owned(), roles);
            Ok(request)
        };
        read_and_write(client, Method::PATCH, path, build).await
    }
}

/// Reads a record, and sends the request that `build` derives from it, with the record's version.
/// Starts again if another client has changed the record in between.
pub(super) async fn read_and_write(
    client: &Client,
    method: Method,
    path: &str,
    build: impl Fn(&Fields) -> anyhow::Result<Fields>,
) -> anyhow::Result<Value> {
    let mut conflict = String::new();
    for _ in 0..ATTEMPTS_MAX {
        let current = client.get(path).await?.as_object().cloned().unwrap_or_default();
        let mut request = build(&current)?;
        if let Some(version) = current.get("version") {
            request.insert("version".to_owned(), version.clone());
        }
        let body = Value::from(request);
        let response = client
            .request(method.clone(), path, Some(&body), Duration::ZERO, RETRY_TIMEOUT)
            .await?;
        if response.status.is_success() {
            return Ok(response.body);
        }
        ensure!(response.status == StatusCode::CONFLICT, "{}", response.detail());
        conflict = response.detail();
    }
    bail!("{conflict}")
}

/// Returns the items of the list `field`.
pub(super) fn items(record: &Fields, field: &str) -> Vec<Value> {
    record.get(field).and_then(Value::as_array).cloned().unwrap_or_default()
}

/// Returns the list `field` with some names added and others removed.
pub(super) fn edit_list(
    record: &Fields,
    field: &str,
    added: &[String],
    removed: &[String],
) -> anyhow::Result<Value> {
    let mut list = items(record, field);
    for name in removed {
        let count = list.len();
        list.retain(|item| item.as_str() != Some(name.as_str()));
        // A misspelled name must not look like a revocation.
        ensure!(list.len() < count, "'{name}' is not one of the {field}; nothing was changed");
    }
    list.extend(added.iter().map(|name| Value::from(name.as_str())));
    Ok(list.into())
}
