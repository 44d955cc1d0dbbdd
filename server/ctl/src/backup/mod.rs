//! `sprawlctl backup`: makes, lists, verifies and deletes backups, and manages their schedules.

mod operation;
pub(crate) mod restore;

use std::time::Duration;

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Value, json};

use crate::client::{Client, RetryingClient};
use crate::output::{self, Format, plain, row};
use crate::{models, show, url_path, values};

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
        /// The number of its backups to keep; 7 for a new schedule
        #[arg(long, value_name = "COUNT")]
        keep: Option<u32>,
        /// s3://BUCKET/PREFIX, or a folder that all nodes share; none means the object store, which
        /// a new schedule uses
        #[arg(long, value_name = "LOCATION", value_parser = values::text_or_none)]
        location: Option<Value>,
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

    fn of_operation(operation: &models::Operation) -> Self {
        Self {
            name: plain(&operation.backup),
            location: operation.location.clone(),
            cluster: operation.cluster_id.clone(),
        }
    }
}

/// Makes a backup, or runs a subcommand. Returns whether it did all of its work.
pub(crate) async fn run(
    client: &Client,
    arguments: Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    let client = client.retrying();
    let schedule = |name: &str| url_path::build(&["backup-schedules", name], &[]);
    match arguments.command {
        None => back_up(&client, &arguments, format).await,
        Some(Command::List { location }) => {
            let path = url_path::build(&["backups"], &[("location", location.as_deref())]);
            print_backups(&get(&client, &path).await?, format).map(|()| true)
        }
        Some(Command::Verify(address)) => verify(&client, &address, format).await,
        Some(Command::Delete(address)) => {
            let ended =
                operation::perform(&client, Method::DELETE, &address.path(None), None).await?;
            operation::report(&ended, &format!("deleted backup {}", address.name), format)
        }
        Some(Command::Operations) => {
            print_operations(&get(&client, "/backup-operations").await?, format).map(|()| true)
        }
        Some(Command::Schedules) => {
            print_schedules(&get(&client, "/backup-schedules").await?, format).map(|()| true)
        }
        Some(Command::Schedule { name, every, keep, location }) => {
            let body = Value::Object(values::object([
                ("every", Some(json!(every))),
                ("keep", keep.map(Value::from)),
                ("location", location),
            ]));
            let set =
                client.request(Method::PUT, &schedule(&name), Some(&body), REQUEST_TIMEOUT).await?;
            let kept = json!(models::Schedule::read(&set).keep);
            let text = format!("schedule {name} makes a backup every {every}, and keeps {kept}");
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
    let body = json!({"name": name, "location": location, "full": full, "no_archive": no_archive});
    let ended = operation::perform(client, Method::POST, "/backups", Some(&body)).await?;
    let ended = models::Operation::read(&ended);
    if let Some(error) = &ended.error {
        anyhow::bail!("the backup is incomplete; run it again: {error}");
    }
    let backup = get(client, &Address::of_operation(&ended).path(None)).await?;
    if format == Format::Json {
        return output::line(&backup.to_string()).map(|()| true);
    }
    let backup = models::Backup::read(&backup);
    show::table(&backup.archived, &["TOPIC", "MESSAGES", "BYTES"], |topic| {
        row![topic.topic, topic.messages, topic.bytes]
    })?;
    let counts = [
        ("subscriptions", backup.subscriptions),
        ("users", backup.users),
        ("schemas", backup.schemas),
        ("functions", backup.functions),
        ("jobs", backup.jobs),
        ("connectors", backup.connectors),
    ];
    output::line(&counts.map(|(kind, count)| format!("{kind}: {}", json!(count))).join(", "))?;
    if let Some(name) = &backup.name {
        let uploaded = json!(backup.uploaded_bytes);
        let bytes = json!(backup.bytes);
        output::line(&format!("backup {name}: uploaded {uploaded} of {bytes} bytes"))?;
    }
    let cluster = plain(&backup.cluster_id);
    let time = plain(&backup.time);
    output::line(&format!("the backup of cluster {cluster} is complete up to {time}"))?;
    Ok(true)
}

async fn get(client: &RetryingClient, path: &str) -> anyhow::Result<Value> {
    Ok(client.request(Method::GET, path, None, REQUEST_TIMEOUT).await?)
}

fn print_backups(response: &Value, format: Format) -> anyhow::Result<()> {
    let backups = models::BackupList::read(response).backups;
    let titles = ["NAME", "TIME", "TOPICS", "MESSAGES", "BYTES", "CLUSTER ID", "PROBLEM"];
    show::items(&backups, &titles, format, |backup: models::BackupSummary| {
        row![
            backup.name,
            backup.time,
            backup.topics,
            backup.messages,
            backup.bytes,
            backup.cluster_id,
            backup.problem
        ]
    })
}

fn print_operations(response: &Value, format: Format) -> anyhow::Result<()> {
    let operations = models::OperationList::read(response).operations;
    let titles = ["NUMBER", "KIND", "BACKUP", "STATUS", "STARTED AT", "PROBLEM COUNT", "ERROR"];
    show::items(&operations, &titles, format, |operation: models::Operation| {
        row![
            operation.number,
            operation.kind,
            operation.backup,
            operation.status,
            operation.started_at,
            operation.problem_count,
            operation.error
        ]
    })
}

fn print_schedules(response: &Value, format: Format) -> anyhow::Result<()> {
    let schedules = models::ScheduleList::read(response).schedules;
    let titles =
        ["NAME", "EVERY", "KEEP", "LOCATION", "LAST BACKUP AT", "NEXT BACKUP AT", "FAILING"];
    show::items(&schedules, &titles, format, |schedule: models::Schedule| {
        row![
            schedule.name,
            format!("{}s", schedule.every),
            schedule.keep,
            schedule.location,
            schedule.last_backup_at,
            schedule.next_backup_at,
            schedule.failing
        ]
    })
}
