//! The server span of an HTTP request, which continues the trace in its `traceparent` header.

use axum::Router;
use axum::extract::{MatchedPath, Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use opentelemetry::KeyValue;
use opentelemetry::context::FutureExt as _;
use opentelemetry::trace::{SpanBuilder, SpanKind, Status, TraceContextExt as _};
use opentelemetry_sdk::trace::SdkTracer;
use sprawl_server_service::telemetry::context::TraceHeaders;

/// The prefixes of the routes that are not traced: probes, scrapes and the console's files.
const UNTRACED: [&str; 3] = ["/health", "/metrics", "/console"];
/// The methods that are named in spans. Clients can invent others without limit.
const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

/// Adds the layer that traces requests, if traces are on.
pub(super) fn apply<S: Clone + Send + Sync + 'static>(router: Router<S>) -> Router<S> {
    match sprawl_server_service::telemetry::tracer() {
        Some(tracer) => router.layer(middleware::from_fn_with_state(tracer, trace)),
        None => router,
    }
}

/// Runs a request in its span, which ends with the head of the response. Records only the route's
/// pattern, because a path or query may hold a secret.
async fn trace(State(tracer): State<&'static SdkTracer>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().map(|route| route.as_str().to_owned());
    let route = route.filter(|route| !UNTRACED.iter().any(|prefix| route.starts_with(prefix)));
    let Some(route) = route else { return next.run(request).await };
    let method = METHODS.into_iter().find(|known| *known == request.method().as_str());
    let headers = request.headers().iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    let parent = TraceHeaders::find(headers).context().unwrap_or_default();
    let builder = SpanBuilder::from_name(format!("{} {route}", method.unwrap_or("HTTP")));
    let builder = builder.with_kind(SpanKind::Server).with_attributes([
        KeyValue::new("http.request.method", method.unwrap_or("_OTHER")),
        KeyValue::new("http.route", route),
    ]);
    let context = parent.with_span(builder.start_with_context(tracer, &parent));
    let response = next.run(request).with_context(context.clone()).await;
    let span = context.span();
    let status = response.status();
    span.set_attribute(KeyValue::new("http.response.status_code", i64::from(status.as_u16())));
    if status.is_server_error() {
        span.set_attribute(KeyValue::new("error.type", status.as_str().to_owned()));
        span.set_status(Status::error(""));
    }
    span.end();
    response
}
