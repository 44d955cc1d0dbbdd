//! /consequences of a topic, consumer, token, user or role: what its deletion destroys or stops.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::SubscriptionId;
use sprawl_server_formats::{duration, size};
use sprawl_server_service::consequences::{ConsequenceReport, TopicDeletion};
use sprawl_server_service::{Caller, Service, ServiceError};

use crate::api::codec::query::{PathParam, Query};
use crate::api::json;
use crate::problem::Problem;

/// Reports what the deletion of a topic, a purge or new settings would destroy or stop.
///
/// It changes nothing. With `of=update`, only a lower limit and new compaction have consequences.
#[utoipa::path(
    get, path = "/topics/{topic}/consequences", tag = "topics",
    params(
        ("of" = Option<String>, Query, description = "`delete` (default), `purge` or `update`"),
        ("partition" = Option<u32>, Query, description = "The partition of a purge"),
        ("before" = Option<u64>, Query, description = "The offset at which a purge ends"),
        ("retention" = Option<String>, Query, description = "The new duration, or `null`"),
        ("retention_bytes" = Option<String>, Query, description = "The new size, or `null`"),
        ("compaction" = Option<bool>, Query, description = "The new value"),
        ("reset" = Option<String>, Query,
            description = "The settings that return to their defaults, separated by commas"),
    ),
    responses(
        (status = 200, description = "The consequences", body = ConsequenceReport),
        (status = 404, description = "The topic or partition does not exist"),
        (status = 503),
    )
)]
pub(crate) async fn topic_consequences(
    State(service): State<Service>,
    caller: Caller,
    topic: PathParam,
    query: Query,
) -> Result<Response, Problem> {
    let topic = topic.topic(&service, &caller)?;
    let deletion = parse_deletion(query)?;
    let report = service.consequences().of_topic(&caller, &topic, deletion).await?;
    Ok(json(StatusCode::OK, &report))
}

/// Reports the unread messages that the deletion of a subscription would abandon.
#[utoipa::path(
    get, path = "/subscriptions/{id}/consequences", tag = "subscriptions",
    responses((status = 200, description = "The consequences", body = ConsequenceReport))
)]
pub(crate) async fn subscription_consequences(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
) -> Result<Response, Problem> {
    let report = service.consequences().of_subscription(&caller, &id.consumer()?).await?;
    Ok(json(StatusCode::OK, &report))
}

/// Reports what the deletion of a consumer group would abandon, or new topics would drop.
#[utoipa::path(
    get, path = "/consumer-groups/{id}/consequences", tag = "groups",
    params(
        ("topics" = Option<String>, Query,
            description = "The new topics and patterns of an update, separated by commas"),
    ),
    responses((status = 200, description = "The consequences", body = ConsequenceReport))
)]
pub(crate) async fn group_consequences(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
    mut query: Query,
) -> Result<Response, Problem> {
    let id: SubscriptionId = id.parse()?;
    let topics = query.take("topics");
    query.finish("topics")?;
    let report = match topics {
        Some(topics) => {
            let topics: Vec<String> = topics.split_terminator(',').map(str::to_owned).collect();
            service.consequences().of_group_topics(&caller, &id, &topics).await?
        }
        None => service.consequences().of_group(&caller, &id).await?,
    };
    Ok(json(StatusCode::OK, &report))
}

/// Reports the jobs, connectors and mirrors that the revocation of a token would suspend.
#[utoipa::path(
    get, path = "/auth/tokens/{id}/consequences", tag = "auth",
    responses((status = 200, description = "The consequences", body = ConsequenceReport))
)]
pub(crate) async fn token_consequences(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
) -> Result<Response, Problem> {
    let report = service.consequences().of_token(&caller, &id.parse()?).await?;
    Ok(json(StatusCode::OK, &report))
}

/// Reports the jobs, connectors and mirrors that the deletion of a user would suspend.
#[utoipa::path(
    get, path = "/auth/users/{name}/consequences", tag = "auth",
    responses((status = 200, description = "The consequences", body = ConsequenceReport))
)]
pub(crate) async fn user_consequences(
    State(service): State<Service>,
    caller: Caller,
    name: PathParam,
) -> Result<Response, Problem> {
    let report = service.consequences().of_user(&caller, &name.parse()?).await?;
    Ok(json(StatusCode::OK, &report))
}

/// Reports who would lose a role if it were deleted, and what that would suspend.
#[utoipa::path(
    get, path = "/auth/roles/{name}/consequences", tag = "auth",
    responses((status = 200, description = "The consequences", body = ConsequenceReport))
)]
pub(crate) async fn role_consequences(
    State(service): State<Service>,
    caller: Caller,
    name: PathParam,
) -> Result<Response, Problem> {
    let report = service.consequences().of_role(&caller, &name.parse()?).await?;
    Ok(json(StatusCode::OK, &report))
}

fn parse_deletion(query: Query) -> Result<TopicDeletion, Problem> {
    let mut query = query.only(&[
        "of",
        "partition",
        "before",
        "retention",
        "retention_bytes",
        "compaction",
        "reset",
    ])?;
    match query.take("of").as_deref().unwrap_or("delete") {
        "delete" => {
            query.finish_exclusive("of=delete", "of")?;
            Ok(TopicDeletion::Whole)
        }
        "purge" => {
            let partition = query.optional("partition")?;
            let before = query.offset("before")?;
            query.finish_exclusive("of=purge", "of, partition, before")?;
            Ok(TopicDeletion::Purge { partition, before })
        }
        "update" => {
            let parse_switch = |value: &str| value.parse::<bool>();
            let patch = Box::new(ConfigPatch {
                retention: nullable(&mut query, "retention", duration::parse)?,
                retention_bytes: nullable(&mut query, "retention_bytes", size::parse)?,
                compaction: nullable(&mut query, "compaction", parse_switch)?.flatten(),
                ..ConfigPatch::default()
            });
            let names = query.take("reset").unwrap_or_default();
            let reset = names.split_terminator(',').map(str::to_owned).collect();
            query.finish_exclusive(
                "of=update",
                "of, retention, retention_bytes, compaction, reset",
            )?;
            Ok(TopicDeletion::Settings { patch, reset })
        }
        other => {
            let reason = format!("expected delete, purge or update, got '{other}'");
            Err(ServiceError::invalid("of", reason).into())
        }
    }
}

/// Takes a setting as a patch has it: `None` if it is absent, and `Some(None)` for `null`.
fn nullable<T, E: std::fmt::Display>(
    query: &mut Query,
    name: &str,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<Option<Option<T>>, ServiceError> {
    let Some(text) = query.take(name) else { return Ok(None) };
    let value = (text != "null").then(|| parse(&text)).transpose();
    value.map(Some).map_err(|error| ServiceError::invalid(name, error))
}
