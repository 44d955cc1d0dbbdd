//! `sprawlctl backup`: makes, lists, verifies and deletes backups, and manages their schedules.

mod operation;
pub(crate) mod restore;

use std::time::Duration;

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Value, json};

use crate::client::{Client, RetryingClient};
use crate::output::{self, Format, plain};
use crate::url_path;

/// Time for which a request is retried while no node completes it.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Time that a node may take. It exceeds the node's own limit, whose error says more.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(660);

/// The arguments of `backup`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// The name of the new backup; defaults to one with the date and time
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// s3://BUCKET/PREFIX, or a folder on the node; defaults to the object store
    #[arg(long, value_name = "LOCATION")]
    location: Option<String>,
    /// Copy everything, and share no object with earlier backups
    #[arg(long)]
    full: bool,
    /// Skip archiving your topics first, which saves requests; the backup is still complete
    #[arg(long)]
    no_archive: bool,
}

impl Arguments {
    /// Returns the arguments of `backups`, which lists by default instead of making a backup.
    pub(crate) fn of_plural(command: Option<Command>) -> Self {
        let command = command.or(Some(Command::List { location: None }));
        Self { command, name: None, location: None, full: false, no_archive: false }
    }
}

/// The subcommands of `backup` and `backups`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the backups of all clusters in a location
    List {
        /// s3://BUCKET/PREFIX, or a folder on the node; defaults to the object store
        #[arg(long, value_name = "LOCATION")]
        location: Option<String>,
    },
    /// Reads every object of a backup, and names those that are damaged or missing
    Verify(Address),
    /// Deletes a backup, and the objects that no other one uses
    Delete(Address),
    /// Lists the recent backups, verifications, deletions and restores
    Operations,
    /// Lists the schedules
    Schedules,
    /// Creates or changes a schedule; its first backup starts at once
    Schedule {
        /// The name of the schedule
        #[arg(value_parser = url_path::segment)]
        name: String,
        /// The interval between two backups, such as 6h
        #[arg(long, value_name = "SPAN")]
        every: String,
        /// The number of its backups to keep; defaults to 7
        #[arg(long, value_name = "COUNT")]
        keep: Option<u32>,
        /// s3://BUCKET/PREFIX, or a folder that all nodes share; defaults to the object store
        #[arg(long, value_name = "LOCATION")]
        location: Option<String>,
    },
    /// Deletes a schedule; its backups stay
    Unschedule {
        /// The name of the schedule
        #[arg(value_parser = url_path::segment)]
        name: String,
    },
}

/// Names an existing backup.
#[derive(Debug, Args)]
pub(crate) struct Address {
    /// The name of the backup
    #[arg(value_parser = url_path::segment)]
    pub(crate) name: String,
    /// s3://BUCKET/PREFIX, or a folder on the node; defaults to the object store
    #[arg(long, value_name = "LOCATION")]
    pub(crate) location: Option<String>,
    /// The cluster that was backed up; needed only if several others have this name
    #[arg(long, value_name = "ID")]
    pub(crate) cluster: Option<String>,
}

impl Address {
    fn path(&self, action: Option<&str>) -> String {
        let segments: Vec<&str> = ["backups", &self.name].into_iter().chain(action).collect();
        let place =
            [("location", self.location.as_deref()), ("cluster_id", self.cluster.as_deref())];
        url_path::build(&segments, &place)
    }

    fn of_operation(operation: &Value) -> Self {
        let text = |field: &str| operation[field].as_str().map(str::to_owned);
        Self {
            name: plain(&operation["backup"]),
            location: text("location"),
            cluster: text("cluster_id"),
        }
    }
}

/// Makes a backup, or runs a subcommand. Returns whether it did all of its work.
pub(crate) async fn run(
    client: &Client,
    arguments: Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    let client = client.with_retries(RETRY_TIMEOUT);
    let schedule = |name: &str| url_path::build(&["backup-schedules", name], &[]);
    match arguments.command {
        None => back_up(&client, &arguments, format).await,
        Some(Command::List { location }) => {
            let path = url_path::build(&["backups"], &[("location", location.as_deref())]);
            let fields = ["name", "time", "topics", "messages", "bytes", "cluster_id", "problem"];
            print_list(&get(&client, &path).await?["backups"], &fields, format)
        }
        Some(Command::Verify(address)) => verify(&client, &address, format).await,
        Some(Command::Delete(address)) => {
            let ended =
                operation::perform(&client, Method::DELETE, &address.path(None), None).await?;
            operation::report(&ended, &format!("deleted backup {}", address.name), format)
        }
        Some(Command::Operations) => {
            let fields =
                ["number", "kind", "backup", "status", "started_at", "problem_count", "error"];
            print_list(&get(&client, "/backup-operations").await?["operations"], &fields, format)
        }
        Some(Command::Schedules) => {
            let fields = [
                "name",
                "every",
                "keep",
                "location",
                "last_backup_at",
                "next_backup_at",
                "failing",
            ];
            let mut all = get(&client, "/backup-schedules").await?["schedules"].take();
            for one in all.as_array_mut().into_iter().flatten().filter(|_| format == Format::Text) {
                one["every"] = format!("{}s", one["every"].as_f64().unwrap_or_default()).into();
            }
            print_list(&all, &fields, format)
        }
        Some(Command::Schedule { name, every, keep, location }) => {
            let body = json!({"every": every, "keep": keep, "location": location});
            let set =
                client.request(Method::PUT, &schedule(&name), Some(&body), REQUEST_TIMEOUT).await?;
            let text =
                format!("schedule {name} makes a backup every {every}, and keeps {}", set["keep"]);
            output::result(&set, &text, format).map(|()| true)
        }
        Some(Command::Unschedule { name }) => {
            client.request(Method::DELETE, &schedule(&name), None, Duration::ZERO).await?;
            let text = format!("deleted schedule {name}; its backups stay");
            output::result(&json!({"name": name, "deleted": true}), &text, format).map(|()| true)
        }
    }
}

/// Verifies a backup. Returns whether it is intact.
pub(crate) async fn verify(
    client: &RetryingClient,
    address: &Address,
    format: Format,
) -> anyhow::Result<bool> {
    let ended =
        operation::perform(client, Method::POST, &address.path(Some("verify")), None).await?;
    operation::report(&ended, &format!("backup {} is intact", address.name), format)
}

async fn back_up(
    client: &RetryingClient,
    arguments: &Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    let Arguments { name, location, full, no_archive, .. } = arguments;
    let is_plain = name.is_none() && location.is_none() && !full && !no_archive;
    let is_supported =
        client.find("/backup-operations").await?.is_some_and(|it| it["supported"] == true);
    let backup = if is_plain && !is_supported {
        client.request(Method::POST, "/backup", None, REQUEST_TIMEOUT).await?
    } else {
        let mut body = json!({"name": name, "location": location, "full": full});
        // Older nodes reject the field, even if it is false.
        if *no_archive {
            body["no_archive"] = true.into();
        }
        let ended = operation::perform(client, Method::POST, "/backups", Some(&body)).await?;
        if let Some(error) = ended["error"].as_str() {
            anyhow::bail!("the backup is incomplete; run it again: {error}");
        }
        get(client, &Address::of_operation(&ended).path(None)).await?
    };
    if format == Format::Json {
        return output::line(&backup.to_string()).map(|()| true);
    }
    print_list(&backup["archived"], &["topic", "messages", "bytes"], format)?;
    let kinds = ["subscriptions", "users", "schemas", "functions", "jobs", "connectors"];
    output::line(&kinds.map(|kind| format!("{kind}: {}", backup[kind])).join(", "))?;
    if let Some(name) = backup["name"].as_str() {
        let uploaded = &backup["uploaded_bytes"];
        let bytes = &backup["bytes"];
        output::line(&format!("backup {name}: uploaded {uploaded} of {bytes} bytes"))?;
    }
    let cluster = plain(&backup["cluster_id"]);
    let time = plain(&backup["time"]);
    output::line(&format!("the backup of cluster {cluster} is complete up to {time}"))?;
    Ok(true)
}

async fn get(client: &RetryingClient, path: &str) -> anyhow::Result<Value> {
    Ok(client.request(Method::GET, path, None, REQUEST_TIMEOUT).await?)
}

/// Prints some fields of each item as a table, or each item as a line of JSON.
fn print_list(items: &Value, fields: &[&str], format: Format) -> anyhow::Result<bool> {
    let mut items = items.as_array().into_iter().flatten();
    if format == Format::Json {
        return items.try_for_each(|item| output::line(&item.to_string())).map(|()| true);
    }
    let mut rows =
        vec![fields.iter().map(|field| field.to_uppercase().replace('_', " ")).collect()];
    rows.extend(
        items.map(|item| fields.iter().map(|field| plain(&item[field])).collect::<Vec<_>>()),
    );
    output::table(&rows).map(|()| true)
}
