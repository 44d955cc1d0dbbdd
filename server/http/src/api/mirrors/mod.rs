//! /mirrors: the mirrors of this cluster. /mirror-source: the requests of other clusters' mirrors.

mod documents;

use axum::extract::{Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use serde::Serialize;
use sprawl_server_mirrors::{
    Diverged, Failback, Mirrors, PromotionOptions, SealRequest, SourceRequest,
};
use sprawl_server_service::{Caller, Service, ServiceError};

use crate::api::audit::record;
use crate::api::codec::query::{PathParam, Query};
use crate::api::codec::{body, decode};
use crate::api::json;
use crate::problem::{self, Problem, ProblemDocument};
use documents::{
    FailbackOptions, FailbackReport, Mirror, MirrorChange, MirrorDefinition, MirrorList,
    PromoteOptions, PromotionReport,
};

/// Lists the mirrors.
#[utoipa::path(
    get, path = "/mirrors", tag = "mirrors",
    responses((status = 200, description = "The mirrors", body = MirrorList))
)]
pub(super) async fn list_mirrors(
    State(mirrors): State<Mirrors>,
    caller: Caller,
) -> Result<Response, Problem> {
    let mirrors = mirrors.list_mirrors(&caller).await?.into_iter().map(Into::into).collect();
    Ok(json(StatusCode::OK, &MirrorList { mirrors }))
}

/// Creates a mirror, which copies topics from another cluster.
///
/// The source is contacted afterwards, so check the status. Repeating the request with the same
/// settings returns the existing mirror.
#[utoipa::path(
    post, path = "/mirrors", tag = "mirrors",
    request_body = MirrorDefinition,
    responses(
        (status = 201, description = "The mirror", body = Mirror),
        (status = 409, description = "The name is taken, or there are too many mirrors"),
    )
)]
pub(super) async fn create_mirror(
    State(service): State<Service>,
    State(mirrors): State<Mirrors>,
    caller: Caller,
    request: Request,
) -> Result<Response, Problem> {
    let new: MirrorDefinition = decode::parse(&body::read(&service, request).await?.bytes)?;
    Ok(json(StatusCode::CREATED, &Mirror::from(mirrors.create_mirror(&caller, new.into()).await?)))
}

/// Returns the settings, the status and the lag of a mirror.
#[utoipa::path(
    get, path = "/mirrors/{name}", tag = "mirrors",
    responses((status = 200, description = "The mirror", body = Mirror))
)]
pub(super) async fn get_mirror(
    State(mirrors): State<Mirrors>,
    caller: Caller,
    PathParam(name): PathParam,
) -> Result<Response, Problem> {
    Ok(json(StatusCode::OK, &Mirror::from(mirrors.describe_mirror(&caller, &name).await?)))
}

/// Changes the source or the topics of a mirror, and restarts it if it has failed.
#[utoipa::path(
    patch, path = "/mirrors/{name}", tag = "mirrors",
    request_body = MirrorChange,
    responses(
        (status = 200, description = "The mirror", body = Mirror),
        (status = 409, description = "The mirror has been promoted"),
    )
)]
pub(super) async fn update_mirror(
    State(service): State<Service>,
    State(mirrors): State<Mirrors>,
    caller: Caller,
    PathParam(name): PathParam,
    request: Request,
) -> Result<Response, Problem> {
    let change: MirrorChange = decode::parse(&body::read(&service, request).await?.bytes)?;
    Ok(json(
        StatusCode::OK,
        &Mirror::from(mirrors.update_mirror(&caller, &name, change.into()).await?),
    ))
}

/// Deletes a mirror. Its topics are kept.
#[utoipa::path(
    delete, path = "/mirrors/{name}", tag = "mirrors",
    params(("force" = Option<bool>, Query, description = "Promote its topics by force first")),
    responses(
        (status = 204, description = "The mirror was deleted"),
        (status = 409, description = "The mirror has topics that are not promoted"),
    )
)]
pub(super) async fn delete_mirror(
    State(mirrors): State<Mirrors>,
    caller: Caller,
    PathParam(name): PathParam,
    mut query: Query,
) -> Result<StatusCode, Problem> {
    let is_forced = query.boolean("force")?;
    query.finish("force")?;
    mirrors.delete_mirror(&caller, &name, is_forced).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Makes the client the owner of a mirror, which then runs under its grants and quotas.
#[utoipa::path(
    post, path = "/mirrors/{name}/take-ownership", tag = "mirrors",
    responses(
        (status = 200, description = "The mirror", body = Mirror),
        (status = 409, description = "Authentication is off"),
    )
)]
pub(super) async fn take_mirror(
    State(mirrors): State<Mirrors>,
    caller: Caller,
    PathParam(name): PathParam,
) -> Result<Response, Problem> {
    Ok(json(StatusCode::OK, &Mirror::from(mirrors.take_mirror(&caller, &name).await?)))
}

/// Pauses a mirror. Its topics stay read-only.
#[utoipa::path(
    post, path = "/mirrors/{name}/pause", tag = "mirrors",
    responses(
        (status = 200, description = "The mirror", body = Mirror),
        (status = 409, description = "The mirror has been promoted"),
    )
)]
pub(super) async fn pause_mirror(
    State(mirrors): State<Mirrors>,
    caller: Caller,
    PathParam(name): PathParam,
) -> Result<Response, Problem> {
    Ok(json(StatusCode::OK, &Mirror::from(mirrors.set_mirror_paused(&caller, &name, true).await?)))
}

/// Resumes a paused or failed mirror. A topic whose source has removed messages continues without
/// them.
#[utoipa::path(
    post, path = "/mirrors/{name}/resume", tag = "mirrors",
    responses(
        (status = 200, description = "The mirror", body = Mirror),
        (status = 409, description = "The mirror has been promoted"),
    )
)]
pub(super) async fn resume_mirror(
    State(mirrors): State<Mirrors>,
    caller: Caller,
    PathParam(name): PathParam,
) -> Result<Response, Problem> {
    Ok(json(StatusCode::OK, &Mirror::from(mirrors.set_mirror_paused(&caller, &name, false).await?)))
}

/// Makes the topics of a mirror writable, and ends the copying.
///
/// Without `force`, the source's topics first become read-only, and everything is copied. The
/// request can be repeated.
#[utoipa::path(
    post, path = "/mirrors/{name}/promote", tag = "mirrors",
    request_body = PromoteOptions,
    responses(
        (status = 200, description = "The offsets at the promotion", body = PromotionReport),
        (status = 204, description = "A dry run found nothing that stops a switchover"),
        (status = 409, description = "The mirror cannot switch over"),
    )
)]
pub(super) async fn promote_mirror(
    State(service): State<Service>,
    State(mirrors): State<Mirrors>,
    caller: Caller,
    PathParam(name): PathParam,
    request: Request,
) -> Result<Response, Problem> {
    let buffered = body::read(&service, request).await?;
    let PromoteOptions { force, timeout, allow_differences, dry_run } =
        decode::parse_or_default(&buffered.bytes)?;
    if dry_run && force {
        return Err(ServiceError::invalid("dry_run", "applies only to a planned switchover").into());
    }
    if dry_run {
        let differences = mirrors.compare_mirror(&caller, &name).await.map(|found| found.summary());
        return Ok(record::as_dry_run(match differences {
            Ok(Some(differences)) if !allow_differences => {
                Problem::from(ServiceError::Conflict(differences)).into_response()
            }
            Ok(_) => StatusCode::NO_CONTENT.into_response(),
            Err(error) => Problem::from(error).into_response(),
        }));
    }
    let timeout = timeout.map(|span| span.0);
    let options =
        PromotionOptions { is_forced: force, allows_differences: allow_differences, timeout };
    let promotion = mirrors.promote_mirror(&caller, &name, options);
    Ok(json(StatusCode::OK, &PromotionReport::from(promotion.await?)))
}

/// Makes this cluster, a former primary, a mirror of the cluster in which `name` was promoted.
///
/// Its topics become read-only. If they have messages that the other cluster lacks, the answer is
/// 409 with their ranges in `diverged`, unless the request says what to do with them.
#[utoipa::path(
    post, path = "/mirrors/{name}/failback", tag = "mirrors",
    request_body = FailbackOptions,
    responses(
        (status = 200, description = "The new mirror", body = FailbackReport),
        (status = 409, description = "Messages diverged, or there is no such promotion"),
    )
)]
pub(super) async fn fail_back(
    State(service): State<Service>,
    State(mirrors): State<Mirrors>,
    caller: Caller,
    PathParam(name): PathParam,
    request: Request,
) -> Result<Response, Problem> {
    let options: FailbackOptions = decode::parse(&body::read(&service, request).await?.bytes)?;
    let (connection, policy) = options.into_parts();
    let Failback { mirror, diverged } =
        mirrors.fail_back(&caller, (name, connection), policy).await?;
    let count: u64 = diverged.iter().map(|range| range.until.0 - range.from.0).sum();
    Ok(match mirror {
        Some(info) => json(StatusCode::OK, &FailbackReport { mirror: info.into(), diverged }),
        None => refuse_failback(count, diverged),
    })
}

/// Returns the problem document of a refused failback, with the diverged ranges.
fn refuse_failback(count: u64, diverged: Vec<Diverged>) -> Response {
    #[derive(Serialize)]
    struct Refusal<'a> {
        #[serde(flatten)]
        problem: ProblemDocument<'a>,
        diverged: Vec<Diverged>,
    }
    let problem = Problem::from(ServiceError::Conflict(format!(
        "this cluster has up to {count} messages that the promoted one lacks. Its topics are now \
         read-only, and nothing was removed; repeat the failback with diverged set to keep or \
         discard"
    )));
    let mut response =
        json(StatusCode::CONFLICT, &Refusal { problem: problem.document(), diverged });
    let media_type = HeaderValue::from_static(problem::MEDIA_TYPE);
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    response
}

/// Answers a request of another cluster's mirror, in an internal binary format.
#[utoipa::path(
    post, path = "/mirror-source", tag = "mirrors",
    request_body = SourceRequest,
    responses(
        (status = 200, description = "The reply", content_type = "application/octet-stream"),
        (status = 404, description = "The mirror does not exist"),
        (status = 409, description = "The mirror is not promoted, or the schema does not exist"),
    )
)]
pub(super) async fn answer_mirror(
    State(service): State<Service>,
    State(mirrors): State<Mirrors>,
    caller: Caller,
    request: Request,
) -> Result<Response, Problem> {
    let request: SourceRequest = decode::parse(&body::read(&service, request).await?.bytes)?;
    let reply = mirrors.answer_mirror(&caller, &request).await?;
    Ok(([(CONTENT_TYPE, "application/octet-stream")], reply).into_response())
}

/// Makes topics read-only, or writable again.
///
/// A planned promotion in another cluster calls this. Call it yourself only to undo a switchover
/// that did not finish.
#[utoipa::path(
    post, path = "/mirror-source/seal", tag = "mirrors",
    request_body = SealRequest,
    responses(
        (status = 204, description = "The topics were changed"),
        (status = 404, description = "A topic does not exist"),
        (status = 409, description = "A topic is a mirror"),
    )
)]
pub(super) async fn seal_topics(
    State(service): State<Service>,
    State(mirrors): State<Mirrors>,
    caller: Caller,
    request: Request,
) -> Result<StatusCode, Problem> {
    let request: SealRequest = decode::parse(&body::read(&service, request).await?.bytes)?;
    mirrors.seal_topics(&caller, &request).await?;
    Ok(StatusCode::NO_CONTENT)
}
