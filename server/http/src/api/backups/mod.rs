//! /backups, /backup-operations and /backup-schedules.

mod documents;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use sprawl_core::cluster::backups::{Operation, RestorePlan};
use sprawl_server_backups::{BackupAddress, Backups, NewBackup, NewSchedule};
use sprawl_server_service::archive::restore::parse_until;
use sprawl_server_service::{Caller, Service};
use utoipa::IntoParams;

use crate::api::codec::query::{PathParam, Query};
use crate::api::codec::schema::nullable_duration;
use crate::api::codec::{body, decode, schema};
use crate::api::json;
use crate::problem::Problem;
use documents::{
    Backup, BackupEntry, BackupList, BackupOperation, BackupOperationList, BackupRequest,
    BackupSchedule, BackupScheduleList, BackupScheduleSettings, RestoreAdvice, RestoreQuestion,
    RestoreRequest, RestoredName,
};

/// The query parameters that say where a backup is.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
struct BackupQuery {
    /// `s3://BUCKET/PREFIX`, or the absolute path of a folder. Defaults to the object store. Needs
    /// a cluster administrator.
    location: Option<String>,
    /// Id of the cluster that was backed up. Needed only if several others have this name.
    #[param(value_type = Option<schema::Hexadecimal>, inline)]
    cluster_id: Option<String>,
}

fn address(name: PathParam, mut query: Query) -> Result<BackupAddress, Problem> {
    let place =
        BackupQuery { location: query.take("location"), cluster_id: query.take("cluster_id") };
    query.finish("location, cluster_id")?;
    let cluster = place.cluster_id.map(|id| PathParam(id).parse()).transpose()?;
    Ok(BackupAddress { name: name.parse()?, location: place.location, cluster })
}

fn started(operation: Operation) -> Response {
    json(StatusCode::ACCEPTED, &BackupOperation::from(operation))
}

/// Makes a backup in the object store, and waits for it.
///
/// Responds once the backup is complete, or fails after ten minutes. `POST /backups` has options,
/// and does not wait.
#[utoipa::path(
    post, path = "/backup", tag = "store",
    responses(
        (status = 200, description = "The backup is complete", body = Backup),
        (status = 409, description = "The node has no object store"),
        (status = 503, description = "The backup is incomplete; retry"),
        (status = 504),
    )
)]
pub(super) async fn back_up(
    State(backups): State<Backups>,
    caller: Caller,
) -> Result<Response, Problem> {
    let backup = Backup::from(backups.back_up(&caller).await?);
    Ok(json(StatusCode::OK, &backup))
}

/// Lists the backups of all clusters in one location.
#[utoipa::path(
    get, path = "/backups", tag = "store",
    params(
        ("location" = Option<String>, Query,
        description = "A bucket or folder instead of the object store. Needs an administrator"),
    ),
    responses(
        (status = 200, description = "The backups", body = BackupList),
        (status = 409, description = "The location cannot be used"),
        (status = "5XX"),
    )
)]
pub(super) async fn list_backups(
    State(service): State<Service>,
    State(backups): State<Backups>,
    caller: Caller,
    mut query: Query,
) -> Result<Response, Problem> {
    let location = query.take("location");
    query.finish("location")?;
    let all = backups.list_backups(&caller, location.as_deref()).await?;
    let own = service.view().cluster;
    let entries = all.into_iter().map(|listed| {
        let is_own = own == Some(listed.cluster);
        BackupEntry::new(listed, is_own)
    });
    Ok(json(StatusCode::OK, &BackupList { backups: entries.collect() }))
}

/// Starts a backup.
///
/// It is a consistent cut of the whole cluster, and never changes. `GET /backup-operations` shows
/// the progress.
#[utoipa::path(
    post, path = "/backups", tag = "store",
    request_body = BackupRequest,
    responses(
        (status = 202, description = "The operation has started", body = BackupOperation),
        (status = 409,
            description = "The location cannot be used, or another operation is running"),
    )
)]
pub(super) async fn start_backup(
    State(service): State<Service>,
    State(backups): State<Backups>,
    caller: Caller,
    request: Request,
) -> Result<Response, Problem> {
    let BackupRequest { name, location, full, no_archive } =
        decode::parse_or_default(&body::read(&service, request).await?.bytes)?;
    let name = name.map(|name| PathParam(name).parse()).transpose()?;
    let new = NewBackup { name, location, is_full: full };
    Ok(started(backups.start_backup(&caller, new, no_archive).await?))
}

/// Returns the contents of a backup.
#[utoipa::path(
    get, path = "/backups/{name}", tag = "store",
    params(BackupQuery),
    responses(
        (status = 200, description = "The backup", body = Backup),
        (status = 409, description = "The location cannot be used"),
        (status = "5XX"),
    )
)]
pub(super) async fn get_backup(
    State(backups): State<Backups>,
    caller: Caller,
    name: PathParam,
    query: Query,
) -> Result<Response, Problem> {
    let summary = backups.describe_backup(&caller, address(name, query)?).await?;
    Ok(json(StatusCode::OK, &Backup::from(summary)))
}

/// Starts to delete a backup, and the objects that no other one uses.
#[utoipa::path(
    delete, path = "/backups/{name}", tag = "store",
    params(BackupQuery),
    responses(
        (status = 202, description = "The operation has started", body = BackupOperation),
        (status = 409,
            description = "The location cannot be used, or another operation is running"),
    )
)]
pub(super) async fn delete_backup(
    State(backups): State<Backups>,
    caller: Caller,
    name: PathParam,
    query: Query,
) -> Result<Response, Problem> {
    Ok(started(backups.start_deletion(&caller, address(name, query)?).await?))
}

/// Starts to read and check every object of a backup.
#[utoipa::path(
    post, path = "/backups/{name}/verify", tag = "store",
    params(BackupQuery),
    responses(
        (status = 202, description = "The operation has started", body = BackupOperation),
        (status = 409,
            description = "The location cannot be used, or another operation is running"),
    )
)]
pub(super) async fn verify_backup(
    State(backups): State<Backups>,
    caller: Caller,
    name: PathParam,
    query: Query,
) -> Result<Response, Problem> {
    Ok(started(backups.start_verification(&caller, address(name, query)?).await?))
}

/// Starts to restore the whole cluster, or some topics, from a backup.
///
/// It checks all objects first, and overwrites nothing. If its node stops, another one continues.
/// Repeating the request completes a restore that has failed.
#[utoipa::path(
    post, path = "/backups/{name}/restore", tag = "store",
    params(BackupQuery),
    request_body = RestoreRequest,
    responses(
        (status = 202, description = "The operation has started", body = BackupOperation),
        (status = 409,
            description = "The location cannot be used, or another operation is running"),
    )
)]
pub(super) async fn restore_backup(
    State(service): State<Service>,
    State(backups): State<Backups>,
    caller: Caller,
    name: PathParam,
    query: Query,
    request: Request,
) -> Result<Response, Problem> {
    let from = address(name, query)?;
    let RestoreRequest { topics, retention, access } =
        decode::parse_or_default(&body::read(&service, request).await?.bytes)?;
    let mut plan = RestorePlan {
        topics: Vec::new(),
        retention: nullable_duration(retention),
        has_access: access.unwrap_or(true),
    };
    for RestoredName { topic, target } in topics {
        let target = PathParam(target.unwrap_or_else(|| topic.clone())).stored_topic()?;
        plan.topics.push((PathParam(topic).stored_topic()?, target));
    }
    Ok(started(backups.start_restore(&caller, from, plan).await?))
}

/// Says which backups a restore should use instead of the archive. It changes nothing.
#[utoipa::path(
    post, path = "/store/archives/plan-restore", tag = "store",
    request_body = RestoreQuestion,
    responses(
        (status = 200, description = "The sources", body = RestoreAdvice),
        (status = 409, description = "The node has no object store"),
        (status = "5XX"),
    )
)]
pub(super) async fn plan_restore(
    State(service): State<Service>,
    State(backups): State<Backups>,
    caller: Caller,
    request: Request,
) -> Result<Response, Problem> {
    let RestoreQuestion { cluster_id, topics, until } =
        decode::parse_or_default(&body::read(&service, request).await?.bytes)?;
    let from = cluster_id.map(|id| PathParam(id).parse()).transpose()?;
    let topics: Result<Vec<_>, _> =
        topics.into_iter().map(|it| PathParam(it).stored_topic()).collect();
    let sources =
        backups.plan_restore(&caller, from, &topics?, parse_until(until.as_deref())?).await?;
    Ok(json(StatusCode::OK, &RestoreAdvice::from(sources)))
}

/// Lists the recent backups, verifications, deletions and restores, with their progress.
#[utoipa::path(
    get, path = "/backup-operations", tag = "store",
    responses((status = 200, description = "The operations", body = BackupOperationList))
)]
pub(super) async fn list_backup_operations(
    State(backups): State<Backups>,
    caller: Caller,
) -> Result<Response, Problem> {
    let all = backups.list_operations(&caller).await?;
    let operations = all.into_iter().map(Into::into).collect();
    Ok(json(StatusCode::OK, &BackupOperationList { supported: true, operations }))
}

/// Lists the backup schedules.
#[utoipa::path(
    get, path = "/backup-schedules", tag = "store",
    responses((status = 200, description = "The schedules", body = BackupScheduleList))
)]
pub(super) async fn list_backup_schedules(
    State(backups): State<Backups>,
    caller: Caller,
) -> Result<Response, Problem> {
    let all = backups.list_schedules(&caller).await?;
    let failing = backups.failing_schedules();
    let schedules = all.into_iter().map(|one| BackupSchedule::new(one, &failing)).collect();
    Ok(json(StatusCode::OK, &BackupScheduleList { schedules }))
}

/// Creates a backup schedule, whose first backup starts at once, or changes one.
#[utoipa::path(
    put, path = "/backup-schedules/{name}", tag = "store",
    request_body = BackupScheduleSettings,
    responses(
        (status = 200, description = "The schedule", body = BackupSchedule),
        (status = 409, description = "The location cannot be used"),
    )
)]
pub(super) async fn put_backup_schedule(
    State(service): State<Service>,
    State(backups): State<Backups>,
    caller: Caller,
    name: PathParam,
    request: Request,
) -> Result<Response, Problem> {
    let name = name.parse()?;
    let BackupScheduleSettings { every, keep, location } =
        decode::parse(&body::read(&service, request).await?.bytes)?;
    let new = NewSchedule { every: every.0, keep, location };
    let schedule = backups.put_schedule(&caller, name, new).await?;
    Ok(json(StatusCode::OK, &BackupSchedule::new(schedule, &backups.failing_schedules())))
}

/// Deletes a backup schedule. Its backups stay.
#[utoipa::path(
    delete, path = "/backup-schedules/{name}", tag = "store",
    responses(
        (status = 204, description = "The schedule is deleted"),
        (status = 404, description = "The schedule does not exist"),
    )
)]
pub(super) async fn delete_backup_schedule(
    State(backups): State<Backups>,
    caller: Caller,
    name: PathParam,
) -> Result<Response, Problem> {
    backups.delete_schedule(&caller, &name.parse()?).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
