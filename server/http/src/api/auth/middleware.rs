//! Middleware that authenticates each request before its body is read.

use axum::extract::{MatchedPath, Query, Request, State};
use axum::http::{Method, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use sprawl_server_service::auth::header::Authorization;
use sprawl_server_service::authentication::Presented;
use sprawl_server_service::{Protocol, Service};

use crate::api::connection;
use crate::console;
use crate::problem::Problem;

/// The routes that take a token in the query, because browsers cannot set a header on them.
const QUERY_TOKEN_ROUTES: [&str; 2] = ["/subscriptions/{id}/stream", "/subscriptions/{id}/ws"];
const QUERY_TOKEN_PREFIX: &str = "access_token=";

const MISSING: &str = "this node requires authentication; send 'Authorization: Bearer TOKEN'";

/// Attaches the authenticated `Caller` to a request, or rejects it. A
/// public route gets no identity, whatever the request presents.
pub(in crate::api) async fn authenticate(
    State(service): State<Service>,
    route: Option<MatchedPath>,
    mut request: Request,
    next: Next,
) -> Response {
    let route = route.as_ref().map_or("", MatchedPath::as_str);
    match attach_caller(&service, route, &mut request).await {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    }
}

/// The step of [`authenticate`], for a request whose route is known.
pub(in crate::api) async fn attach_caller(
    service: &Service,
    route: &str,
    request: &mut Request,
) -> Result<(), Problem> {
    if is_public(route, request) {
        return Ok(());
    }
    let authorization = take_authorization(route, request);
    let permit = connection(request.extensions());
    let caller = permit.caller(Protocol::Http);
    let certificate = permit.certificate.clone();
    // A wrong credential never falls back to the certificate.
    let presented = match (&authorization, certificate.as_deref()) {
        (Some(Authorization::Bearer(token)), _) => Presented::Bearer(token),
        (Some(Authorization::Basic(user, password)), _) => Presented::Password(user, password),
        (Some(Authorization::Unusable(reason)), _) => Presented::Nothing(reason),
        (None, Some(certificate)) => Presented::Certificate(certificate),
        (None, None) => Presented::Nothing(MISSING),
    };
    let caller = service.authentication().authenticate(caller, presented).await?;
    request.extensions_mut().insert(caller);
    Ok(())
}

fn is_public(route: &str, request: &Request) -> bool {
    let is_read = [Method::GET, Method::HEAD].contains(request.method());
    match route {
        "/health/live" | "/health/ready" | "/health/check" | "/console/{file}" => is_read,
        "/" => is_read && console::prefers_html(request.headers()),
        "/auth/login" => request.method() == Method::POST,
        "/auth/sso" => is_read || request.method() == Method::POST,
        _ => false,
    }
}

/// Returns the request's credential. One in the query is removed, so that no handler sees it.
fn take_authorization(route: &str, request: &mut Request) -> Option<Authorization> {
    let in_query = match QUERY_TOKEN_ROUTES.contains(&route) {
        true => take_query_tokens(request.uri_mut()),
        false => Vec::new(),
    };
    let in_query = in_query.into_iter().map(Authorization::Bearer);
    Authorization::single(Authorization::all(request.headers()).chain(in_query))
}

fn take_query_tokens(uri: &mut Uri) -> Vec<String> {
    let pairs = uri.query().unwrap_or_default().split('&');
    let (tokens, others): (Vec<_>, Vec<_>) =
        pairs.partition(|pair| pair.starts_with(QUERY_TOKEN_PREFIX));
    if tokens.is_empty() {
        return Vec::new();
    }
    let with_query = |pairs: &[&str]| format!("{}?{}", uri.path(), pairs.join("&")).parse::<Uri>();
    let (Ok(tokens), Ok(rest)) = (with_query(&tokens), with_query(&others)) else {
        return Vec::new();
    };
    *uri = rest;
    let decoded = Query::<Vec<(String, String)>>::try_from_uri(&tokens);
    decoded.into_iter().flat_map(|pairs| pairs.0).map(|(_, token)| token).collect()
}
