//! W3C trace context in the headers of requests and messages.

use opentelemetry::Context;
use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry::trace::{SpanContext, TraceContextExt as _};
use opentelemetry_sdk::propagation::TraceContextPropagator;

const TRACEPARENT: &str = "traceparent";
/// The name of the header with the vendors' state.
pub const TRACESTATE: &str = "tracestate";

/// The maximum length of either header's value, in bytes. A longer one is not read.
const VALUE_BYTES_MAX: usize = 512;

/// The values of the two headers, which may be invalid.
#[derive(Clone, Copy, Debug, Default)]
pub struct TraceHeaders<'a> {
    /// The value of `traceparent`.
    pub parent: Option<&'a [u8]>,
    /// The value of `tracestate`.
    pub state: Option<&'a [u8]>,
}

impl<'a> TraceHeaders<'a> {
    /// Finds the headers, ignoring the case of names. Of repeated headers, the last one counts.
    pub fn find(headers: impl Iterator<Item = (&'a str, &'a [u8])>) -> Self {
        let mut found = Self::default();
        for (name, value) in headers {
            if name.eq_ignore_ascii_case(TRACEPARENT) {
                found.parent = Some(value);
            } else if name.eq_ignore_ascii_case(TRACESTATE) {
                found.state = Some(value);
            }
        }
        found
    }

    /// Returns the remote span that the headers name, if they are valid.
    pub fn context(&self) -> Option<Context> {
        self.parent?;
        let context = TraceContextPropagator::new().extract_with_context(&Context::new(), self);
        context.has_active_span().then_some(context)
    }
}

impl Extractor for TraceHeaders<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        let value = if key == TRACEPARENT { self.parent } else { self.state };
        std::str::from_utf8(value.filter(|value| value.len() <= VALUE_BYTES_MAX)?).ok()
    }

    fn keys(&self) -> Vec<&str> {
        vec![TRACEPARENT, TRACESTATE]
    }
}

/// Returns the headers that name `span` as the parent.
pub fn headers_of(span: &SpanContext) -> Vec<(&'static str, String)> {
    let trace = span.trace_id();
    let id = span.span_id();
    let flags = span.trace_flags();
    let mut headers = vec![(TRACEPARENT, format!("00-{trace}-{id}-{flags:02x}"))];
    let state = span.trace_state().header();
    headers.extend((!state.is_empty()).then_some((TRACESTATE, state)));
    headers
}
