//! The HTTP API: the router, and the state that handlers share. Endpoints live in submodules.

use std::convert::Infallible;
use std::ops::Deref;
use std::sync::Arc;

use axum::extract::{FromRef, FromRequestParts, Request as HttpRequest};
use axum::http::header::{ALLOW, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Router, middleware};
use serde::Serialize;
use sprawl_server_backups::Backups;
use sprawl_server_jobs::{Connectors, Jobs};
use sprawl_server_mirrors::Mirrors;
use sprawl_server_service::access::quota::ConnectionPermit;
use sprawl_server_service::origins::AllowedOrigins;
use sprawl_server_service::{Caller, Protocol, Service};
use sprawl_server_warnings::Warnings;

use crate::problem::{Kind, Problem};
pub use cluster::config::StartOption;
pub use cluster::status::{ClientListener, ListenerProtocol};
use monitoring::http_metrics::HttpMetrics;
#[cfg(not(madsim))]
pub use monitoring::otlp::start_metric_export;
use topics::resize;

mod audit;
mod auth;
mod backups;
mod clients;
mod cluster;
pub mod codec;
#[cfg(not(madsim))]
mod compress;
mod connectors;
mod console;
mod cors;
mod groups;
mod insight;
mod messages;
mod mirrors;
mod monitoring;
mod mqtt;
mod openapi;
mod owners;
mod permissions;
mod pipeline;
mod quotas;
mod registry;
#[cfg(not(madsim))]
mod request_spans;
mod same_origin;
mod sse;
mod store;
mod streams;
mod subscriptions;
mod topics;
mod ws;

/// The state of the HTTP front end, which clones share. Most handlers extract only one part, such
/// as the [`Service`].
#[derive(Clone, Debug)]
pub struct ApiState(Arc<ApiParts>);

/// The parts of an [`ApiState`].
#[derive(Debug)]
pub struct ApiParts {
    service: Service,
    jobs: Jobs,
    connectors: Connectors,
    mirrors: Mirrors,
    backups: Backups,
    warnings: Warnings,
    listeners: Vec<ClientListener>,
    options: Vec<StartOption>,
    commit: &'static str,
    sessions: sse::session::Sessions,
    http_metrics: HttpMetrics,
}

impl ApiState {
    /// Creates the state of a node that was built from `commit` and serves clients on `listeners`.
    pub fn new(
        service: Service,
        (jobs, connectors, mirrors, backups): (Jobs, Connectors, Mirrors, Backups),
        warnings: Warnings,
        listeners: Vec<ClientListener>,
        options: Vec<StartOption>,
        commit: &'static str,
    ) -> Self {
        Self(Arc::new(ApiParts {
            service,
            jobs,
            connectors,
            mirrors,
            backups,
            warnings,
            listeners,
            options,
            commit,
            sessions: sse::session::Sessions::default(),
            http_metrics: HttpMetrics::default(),
        }))
    }

    /// Returns the port on which this node serves `protocol`, if it does.
    fn port(&self, protocol: ListenerProtocol) -> Option<u16> {
        let listener = self.listeners.iter().find(|listener| listener.protocol == protocol);
        listener.map(|listener| listener.address.port())
    }
}

impl Deref for ApiState {
    type Target = ApiParts;

    fn deref(&self) -> &ApiParts {
        &self.0
    }
}

impl FromRef<ApiState> for Service {
    fn from_ref(state: &ApiState) -> Self {
        state.service.clone()
    }
}

impl FromRef<ApiState> for Jobs {
    fn from_ref(state: &ApiState) -> Self {
        state.jobs.clone()
    }
}

impl FromRef<ApiState> for Connectors {
    fn from_ref(state: &ApiState) -> Self {
        state.connectors.clone()
    }
}

impl FromRef<ApiState> for Backups {
    fn from_ref(state: &ApiState) -> Self {
        state.backups.clone()
    }
}

impl FromRef<ApiState> for Mirrors {
    fn from_ref(state: &ApiState) -> Self {
        state.mirrors.clone()
    }
}

impl FromRequestParts<ApiState> for Caller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &ApiState) -> Result<Self, Infallible> {
        Ok(caller(&parts.extensions))
    }
}

/// Returns the caller of a request: the authenticated one, or else that of its connection.
fn caller(extensions: &Extensions) -> Caller {
    let authenticated = extensions.get::<Caller>().cloned();
    authenticated.unwrap_or_else(|| connection(extensions).caller(Protocol::Http))
}

/// Returns the connection on which a request arrived.
fn connection(extensions: &Extensions) -> &ConnectionPermit {
    extensions.get().expect("every request carries the permit of its connection")
}

/// Builds the router for the full API. `openapi::Api` must list the same endpoints.
pub fn router(state: ApiState, origins: AllowedOrigins) -> Router {
    let router = health_routes()
        .merge(auth_routes())
        .merge(insight_routes())
        .merge(group_routes())
        .merge(quota_routes())
        .merge(client_routes())
        .merge(mqtt_routes())
        .merge(stream_routes())
        .merge(connectors::routes())
        .merge(mirrors::routes())
        .merge(backups::routes())
        .merge(registry_routes())
        .merge(store_routes())
        .route("/", get(openapi::index::index))
        .route("/console/{file}", get(console::console_file))
        .route("/publish", post(messages::publish::publish))
        .route("/publish/batch", post(messages::batch::publish_batch))
        .route("/subscribe", post(subscriptions::subscribe::subscribe))
        .route("/subscriptions", get(subscriptions::list))
        .route(
            "/subscriptions/{id}",
            get(subscriptions::one).patch(subscriptions::update).delete(subscriptions::delete),
        )
        .route("/subscriptions/{id}/messages", get(subscriptions::pull).head(reject_head))
        .route("/subscriptions/{id}/stream", get(sse::stream))
        .route("/subscriptions/{id}/ws", get(ws::socket))
        .route("/subscriptions/{id}/ack", post(subscriptions::ack::acknowledge))
        .route("/subscriptions/{id}/nack", post(subscriptions::ack::give_back))
        .route("/subscriptions/{id}/release", post(subscriptions::ack::release))
        .route("/subscriptions/{id}/extend", post(subscriptions::ack::extend))
        .route("/topics", get(topics::list))
        .route(
            "/topics/{topic}",
            get(topics::one)
                .put(topics::config::put)
                .patch(topics::config::patch)
                .delete(topics::config::delete),
        )
        .route("/topics/{topic}/partitions/{partition}/append", post(messages::append::append))
        .route("/topics/{topic}/partitions/{partition}/split", post(resize::split_partition))
        .route("/topics/{topic}/partitions/{partition}/merge", post(resize::merge_partition))
        .route("/topics/{topic}/search", get(messages::search::search_messages))
        .route("/topics/{topic}/redrive", post(messages::dead_letters::redrive))
        .route(
            "/topics/{topic}/messages",
            get(messages::fetch::fetch)
                .post(messages::publish::publish_raw)
                .delete(topics::config::purge),
        )
        .route("/status", get(cluster::status::status))
        .route("/status/config", get(cluster::config::start_options))
        .route("/cluster/status", get(cluster::status))
        .route("/cluster/leave", post(cluster::admin::leave))
        .route("/cluster/nodes/{id}/decommission", post(cluster::admin::decommission))
        .route(
            "/cluster/defaults",
            get(cluster::defaults::get_defaults).patch(cluster::defaults::update_defaults),
        )
        .route("/cluster/rebalance", post(cluster::admin::rebalance))
        .route("/audit", get(audit::search_audit))
        .route("/dht", get(cluster::dht::dht))
        .route("/health/metrics", get(monitoring::history::cluster_metrics))
        .route("/metrics", get(monitoring::metrics::metrics))
        .route("/openapi.json", get(openapi::openapi))
        .fallback(no_endpoint);
    let is_open = !state.service.requires_authentication() && !state.service.checks_permissions();
    let inner = middleware::from_fn_with_state(state.clone(), pipeline::inner);
    let router = if is_open { router } else { router.layer(inner) };
    let outer = pipeline::Outer { state, origins, includes_inner: is_open };
    registry::accept_trailing_slash(with_middleware(router, outer))
}

/// Builds the router for the separate health port.
pub fn health_router(state: ApiState, origins: AllowedOrigins) -> Router {
    let outer = pipeline::Outer { state, origins, includes_inner: false };
    with_middleware(health_routes().fallback(no_health_endpoint), outer)
}

fn store_routes() -> Router<ApiState> {
    Router::new()
        .route("/store", get(store::store))
        .route("/store/compact", post(store::compact))
        .route("/store/damage", get(store::repair::list_damage))
        .route("/store/scrub", post(store::repair::scrub))
        .route("/store/salvage", post(store::repair::salvage))
        .route("/store/encryption", get(store::encryption::encryption_status))
        .route("/store/encryption/rotate", post(store::encryption::rotate_encryption_keys))
        .route("/store/tiers", get(store::tiers::tiers).post(store::tiers::pin))
        .route("/store/archives", get(store::archives::archives))
        .route("/store/archives/adopt", post(store::archives::adopt))
        .route("/store/archives/restore", post(store::archives::restore))
        .route("/store/archives/restore-access", post(store::access::restore_access))
        .route("/store/archives/restore-catalog", post(store::catalog::restore_catalog))
        .route("/store/archives/check", post(store::archives::check))
}

fn auth_routes() -> Router<ApiState> {
    use auth::roles::{create_role, delete_role, get_role, list_roles, put_role};
    use auth::tokens::{create_token, get_token, list_tokens, revoke_token, update_token};
    use auth::users::{create_user, delete_user, get_user, list_users, update_user};
    Router::new()
        .route("/auth/whoami", get(auth::session::whoami))
        .route("/auth/login", post(auth::session::login))
        .route("/auth/sso", get(auth::sign_on::list_sign_on).post(auth::sign_on::sign_on))
        .route("/auth/logout", post(auth::session::logout))
        .route("/auth/tokens", get(list_tokens).post(create_token))
        .route("/auth/tokens/{id}", get(get_token).patch(update_token).delete(revoke_token))
        .route("/auth/tokens/{id}/rotate", post(auth::tokens::rotate_token))
        .route("/auth/tokens/{id}/previous-secrets", delete(auth::tokens::end_token_overlap))
        .route("/auth/users", get(list_users).post(create_user))
        .route("/auth/users/{name}", get(get_user).patch(update_user).delete(delete_user))
        .route("/auth/roles", get(list_roles).post(create_role))
        .route("/auth/roles/{name}", get(get_role).put(put_role).delete(delete_role))
        .route("/auth/acls", get(auth::acls::list_acls))
}

fn group_routes() -> Router<ApiState> {
    use groups::offsets;
    Router::new()
        .route("/consumer-groups", get(groups::list_groups).post(groups::create_group))
        .route(
            "/consumer-groups/{id}",
            get(groups::get_group).put(groups::put_group).delete(groups::delete_group),
        )
        .route("/offsets", get(offsets::list_offsets).post(offsets::commit_offset))
        .route("/offsets/{topic}/{group}", get(offsets::get_offsets).put(offsets::reset_offsets))
        .route("/subscriptions/{id}/heartbeat", post(subscriptions::member::heartbeat))
        .route("/subscriptions/{id}/seek", post(offsets::seek))
}

fn quota_routes() -> Router<ApiState> {
    use quotas::{create_quota, delete_quota, get_quota, list_quotas, put_quota};
    Router::new()
        .route("/quotas", get(list_quotas).post(create_quota))
        .route("/quotas/{name}", get(get_quota).put(put_quota).delete(delete_quota))
}

fn client_routes() -> Router<ApiState> {
    Router::new()
        .route("/clients", get(clients::list_clients))
        .route("/clients/{id}", delete(clients::close_client))
}

fn mqtt_routes() -> Router<ApiState> {
    use mqtt::{
        delete_mqtt_retained, delete_mqtt_session, get_mqtt_retained, get_mqtt_session,
        list_mqtt_retained, list_mqtt_sessions,
    };
    Router::new()
        .route("/mqtt/sessions", get(list_mqtt_sessions))
        .route("/mqtt/sessions/{client_id}", get(get_mqtt_session).delete(delete_mqtt_session))
        .route("/mqtt/retained", get(list_mqtt_retained).delete(delete_mqtt_retained))
        .route("/mqtt/retained/message", get(get_mqtt_retained))
}

fn registry_routes() -> Router<ApiState> {
    use registry::{compatibility as check, ids, search, settings, subjects, versions};
    Router::new()
        .route("/registry/", get(search::get_registry))
        .route("/registry/schemas", get(search::list_schemas))
        .route("/registry/schemas/guids/{guid}", get(search::get_schema_by_guid))
        .route("/registry/subjects/{subject}/metadata", get(search::get_version_by_metadata))
        .route("/registry/schemas/types", get(ids::list_schema_types))
        .route("/registry/schemas/ids/{id}", get(ids::get_schema))
        .route("/registry/schemas/ids/{id}/schema", get(ids::get_schema_text))
        .route("/registry/schemas/ids/{id}/subjects", get(ids::list_schema_subjects))
        .route("/registry/schemas/ids/{id}/versions", get(ids::list_schema_versions))
        .route("/registry/schemas/ids/{id}/encode", post(registry::encode::encode_payload))
        .route("/registry/subjects", get(subjects::list_subjects))
        .route(
            "/registry/subjects/{subject}",
            post(subjects::look_up_schema).delete(subjects::delete_subject),
        )
        .route(
            "/registry/subjects/{subject}/versions",
            get(versions::list_subject_versions).post(versions::register_schema),
        )
        .route(
            "/registry/subjects/{subject}/versions/{version}",
            get(versions::get_subject_version).delete(versions::delete_subject_version),
        )
        .route(
            "/registry/subjects/{subject}/versions/{version}/schema",
            get(versions::get_subject_version_text),
        )
        .route(
            "/registry/subjects/{subject}/versions/{version}/referencedby",
            get(versions::list_referring_schemas),
        )
        .route("/registry/compatibility/subjects/{subject}/versions", post(check::check_subject))
        .route(
            "/registry/compatibility/subjects/{subject}/versions/{version}",
            post(check::check_subject_version),
        )
        .route(
            "/registry/config",
            get(settings::get_registry_config)
                .put(settings::put_registry_config)
                .delete(settings::delete_registry_config),
        )
        .route(
            "/registry/config/{subject}",
            get(settings::get_subject_config)
                .put(settings::put_subject_config)
                .delete(settings::delete_subject_config),
        )
        .route("/registry/mode", get(settings::get_registry_mode).put(settings::put_registry_mode))
        .route(
            "/registry/mode/{subject}",
            get(settings::get_subject_mode)
                .put(settings::put_subject_mode)
                .delete(settings::delete_subject_mode),
        )
}

fn stream_routes() -> Router<ApiState> {
    use streams::functions::{delete_function, get_function, list_functions, put_function};
    use streams::jobs::{drop_job, get_job, list_jobs, pause_job, resume_job};
    Router::new()
        .route("/sql", post(streams::sql::run_sql))
        .route("/jobs", get(list_jobs))
        .route("/jobs/{name}", get(get_job).delete(drop_job))
        .route("/jobs/{name}/pause", post(pause_job))
        .route("/jobs/{name}/take-ownership", post(streams::jobs::take_job))
        .route("/owners", get(owners::list_owners))
        .route("/jobs/{name}/resume", post(resume_job))
        .route("/tables/{name}/rows", get(streams::tables::table_rows))
        .route("/functions", get(list_functions))
        .route("/functions/{name}", get(get_function).put(put_function).delete(delete_function))
}

fn insight_routes() -> Router<ApiState> {
    use insight::thresholds::{get_thresholds, put_thresholds, reload_thresholds};
    Router::new()
        .route("/rates", get(monitoring::rates::visible_rates))
        .route("/ai", get(insight::insight_overview))
        .route("/ai/status", get(insight::insight_status))
        .route("/ai/predictions", get(insight::predictions))
        .route("/ai/anomalies", get(insight::anomalies))
        .route("/warnings", get(monitoring::warnings::list_warnings))
        .route("/ai/recommendations", get(insight::recommendations))
        .route("/ai/train", post(insight::train))
        .route("/ai/thresholds", get(get_thresholds).put(put_thresholds))
        .route("/ai/thresholds/reload", post(reload_thresholds))
}

fn health_routes() -> Router<ApiState> {
    Router::new()
        .route("/health", get(monitoring::health::health))
        .route("/healthz", get(monitoring::health::healthz))
        .route("/health/check", get(monitoring::health::load_balancer_check))
        .route("/health/live", get(monitoring::health::live))
        .route("/health/ready", get(monitoring::health::ready))
        .route("/health/membership", get(cluster::membership::membership))
}

fn with_middleware(router: Router<ApiState>, outer: pipeline::Outer) -> Router {
    let state = outer.state.clone();
    let router = permissions::enforce(router, &state);
    let router = router.method_not_allowed_fallback(no_method);
    // Inside CORS, so that preflights need no credentials and a page can read a 401.
    let authenticate =
        middleware::from_fn_with_state(state.clone(), auth::middleware::authenticate);
    let router =
        if state.service.requires_authentication() { router.layer(authenticate) } else { router };
    let router = router.layer(middleware::from_fn_with_state(Arc::new(outer), pipeline::outer));
    #[cfg(not(madsim))]
    let router = request_spans::apply(router);
    router.with_state(state)
}

async fn no_endpoint(request: HttpRequest) -> Problem {
    let path = request.uri().path();
    Problem::new(
        Kind::NoEndpoint,
        format!("there is no endpoint '{path}'; GET / lists all endpoints"),
    )
}

async fn no_health_endpoint(request: HttpRequest) -> Problem {
    let path = request.uri().path();
    let detail = format!(
        "'{path}' is not served on the health port, which has only /health and the probes below it"
    );
    Problem::new(Kind::NoEndpoint, detail)
}

async fn no_method(request: HttpRequest) -> Problem {
    let method = request.method();
    let path = request.uri().path();
    let detail =
        format!("'{path}' does not support {method}; the Allow header lists the supported methods");
    Problem::new(Kind::Method, detail)
}

/// Rejects HEAD on a pull, which would lease messages without delivering them.
async fn reject_head(request: HttpRequest) -> Response {
    let mut response = no_method(request).await.into_response();
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
    response
}

/// The initial size of a JSON response, which fits the result of a publish.
const JSON_CAPACITY: usize = 256;

/// Builds a JSON response.
fn json<T: Serialize>(status: StatusCode, value: &T) -> Response {
    let mut body = Vec::with_capacity(JSON_CAPACITY);
    match serde_json::to_writer(&mut body, value) {
        Ok(()) => {
            let mut response = (status, axum::body::Body::from(body)).into_response();
            let json = HeaderValue::from_static("application/json");
            response.headers_mut().insert(CONTENT_TYPE, json);
            response
        }
        Err(error) => Problem::new(Kind::Damaged, error.to_string()).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::openapi;

    /// Extracts the router's paths from the sources that define them.
    fn routed() -> Vec<&'static str> {
        let text = concat!(
            include_str!("mod.rs"),
            include_str!("backups/mod.rs"),
            include_str!("connectors/mod.rs"),
            include_str!("mirrors/mod.rs")
        );
        let routes = text.split(".route(").skip(1).map(str::trim_start);
        let paths = routes.filter_map(|route| route.strip_prefix('"')?.split('"').next());
        paths.filter(|path| path.starts_with('/')).collect()
    }

    #[test]
    fn openapi_document_matches_the_router() {
        let document = openapi::document();
        let mut described: Vec<&str> = document.paths.paths.keys().map(String::as_str).collect();
        let mut routed = routed();
        described.sort_unstable();
        routed.sort_unstable();
        assert!(routed.len() > 15, "{routed:?}");
        assert_eq!(described, routed);
    }
}
