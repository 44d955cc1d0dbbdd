//! Middleware that authenticates each request before its body is read.

use axum::extract::{MatchedPath, Query, Request, State};
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderValue, Method, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::api::connection;
use crate::auth::password::Password;
use crate::console;
use crate::problem::Problem;
use crate::service::authentication::Presented;
use crate::service::{Protocol, Service};

/// The routes that take a token in the query, because browsers cannot set a header on them.
const QUERY_TOKEN_ROUTES: [&str; 2] = ["/subscriptions/{id}/stream", "/subscriptions/{id}/ws"];
const QUERY_TOKEN_PREFIX: &str = "access_token=";

const MISSING: &str = "this node requires authentication; send 'Authorization: Bearer TOKEN'";
const MALFORMED: &str = "the Authorization header is neither 'Bearer TOKEN' nor valid 'Basic'";
const AMBIGUOUS: &str = "the request has more than one credential; send only one";

/// The credential in a request's head.
enum Authorization {
    Bearer(String),
    Basic(String, Password),
    /// A credential that cannot be used, with the reason.
    Unusable(&'static str),
}

/// Attaches the authenticated [`Caller`](crate::service::Caller) to a request, or rejects it. A
/// public route gets no identity, whatever the request presents.
pub(in crate::api) async fn authenticate(
    State(service): State<Service>,
    route: Option<MatchedPath>,
    mut request: Request,
    next: Next,
) -> Response {
    let route = route.as_ref().map_or("", MatchedPath::as_str);
    if is_public(route, &request) {
        return next.run(request).await;
    }
    let authorization = take_authorization(route, &mut request);
    let permit = connection(request.extensions());
    let (caller, certificate) = (permit.caller(Protocol::Http), permit.certificate.clone());
    // A wrong credential never falls back to the certificate.
    let presented = match (&authorization, certificate.as_deref()) {
        (Some(Authorization::Bearer(token)), _) => Presented::Bearer(token),
        (Some(Authorization::Basic(user, password)), _) => Presented::Password(user, password),
        (Some(Authorization::Unusable(reason)), _) => Presented::Nothing(reason),
        (None, Some(certificate)) => Presented::Certificate(certificate),
        (None, None) => Presented::Nothing(MISSING),
    };
    match service.authenticate(caller, presented).await {
        Ok(caller) => {
            request.extensions_mut().insert(caller);
            next.run(request).await
        }
        Err(error) => Problem::from(error).into_response(),
    }
}

fn is_public(route: &str, request: &Request) -> bool {
    let is_read = [Method::GET, Method::HEAD].contains(request.method());
    match route {
        "/health/live" | "/health/ready" | "/health/check" | "/console/{file}" => is_read,
        "/" => is_read && console::prefers_html(request.headers()),
        "/auth/login" => request.method() == Method::POST,
        _ => false,
    }
}

/// Returns the request's credential. One in the query is removed, so that no handler sees it.
fn take_authorization(route: &str, request: &mut Request) -> Option<Authorization> {
    let in_query = match QUERY_TOKEN_ROUTES.contains(&route) {
        true => take_query_tokens(request.uri_mut()),
        false => Vec::new(),
    };
    let in_headers = request.headers().get_all(AUTHORIZATION).iter();
    let in_headers = in_headers.map(|one| parse(one).unwrap_or(Authorization::Unusable(MALFORMED)));
    let mut all = in_headers.chain(in_query.into_iter().map(Authorization::Bearer));
    let first = all.next()?;
    Some(if all.next().is_some() { Authorization::Unusable(AMBIGUOUS) } else { first })
}

fn parse(header: &HeaderValue) -> Option<Authorization> {
    let (scheme, value) = header.to_str().ok()?.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(Authorization::Bearer(value.trim().to_owned()));
    }
    let encoded = scheme.eq_ignore_ascii_case("basic").then_some(value.trim())?;
    let pair = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
    let (user, password) = pair.split_once(':')?;
    Some(Authorization::Basic(user.to_owned(), Password(password.to_owned())))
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
