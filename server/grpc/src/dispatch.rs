//! The steps of every call: authentication, quotas, the deadline, the handler and the response.

use std::future::ready;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use opentelemetry::context::FutureExt as _;
use sprawl_core::cluster::access::Action;
use sprawl_server_service::access::quota::{ConnectionPermit, Reservation};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::statistics::count;
use sprawl_server_service::{Protocol, Service};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tonic::codec::{EncodeBody, HEADER_SIZE, SingleMessageCompressionOverride};
use tonic::{Code, Status};

use crate::call::{Call, Responses};
use crate::codec::RawCodec;
use crate::error::{CallError, CallResult};
use crate::metadata;
use crate::methods::{self, Handler, MethodClass, StreamingHandler};
use crate::observation::Observation;
use crate::requests::RequestReader;

/// The maximum size of a request other than a publish. It also bounds the decoded lists.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// The maximum size of a health or reflection request.
const PROBE_BYTES_MAX: usize = 4 << 10;
/// The bytes that an open stream takes from its client's budget, for its buffers.
const STREAM_COST: usize = 16 << 10;

/// The encoded responses of a call. An error ends it.
type ResponseStream = BoxStream<'static, Result<Bytes, Status>>;

/// The progress of a call at the time when the head of its response is sent.
enum Progress {
    Answered(Bytes),
    Opened(Box<OpenStream>),
}

struct OpenStream {
    handler: StreamingHandler,
    call: Call,
    requests: RequestReader,
    reservation: Reservation,
}

/// Serves one request on the gRPC port.
pub(crate) async fn serve(State(service): State<Service>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    if !metadata::is_grpc(&head) {
        let text = "this port serves only gRPC over HTTP/2; the HTTP API has its own port\n";
        return (StatusCode::UNSUPPORTED_MEDIA_TYPE, text).into_response();
    }
    let Some((grpc_service, name, class, handler)) = methods::find(head.uri.path()) else {
        Observation::begin(&service, "unknown").end(Code::Unimplemented);
        return respond(Status::unimplemented("unknown service or method").into_http());
    };
    let mut observation = Observation::begin(&service, name);
    if !matches!(class, MethodClass::Probe | MethodClass::Reflect) {
        observation.trace(grpc_service, &head.headers);
    }
    let progress = begin(&service, class, handler, &head, body);
    let responses = match progress.with_context(observation.context.clone()).await {
        Ok(Progress::Answered(response)) => {
            observation.end(Code::Ok);
            stream::once(ready(Ok(response))).boxed()
        }
        Ok(Progress::Opened(open)) => spawn_stream(*open, class, observation),
        Err(error) => {
            observation.end(error.code);
            return respond(error.into_status(class == MethodClass::Publish).into_http());
        }
    };
    let responses = responses.inspect_ok(move |response| {
        count(&service.grpc_statistics().sent_bytes, HEADER_SIZE + response.len());
    });
    let inherit = SingleMessageCompressionOverride::default();
    respond(Response::new(Body::new(EncodeBody::new_server(
        RawCodec, responses, None, inherit, None,
    ))))
}

/// Admits a call, and completes it if it is unary.
async fn begin(
    service: &Service,
    class: MethodClass,
    handler: Handler,
    head: &Parts,
    body: Body,
) -> CallResult<Progress> {
    let connection: &ConnectionPermit =
        head.extensions.get().expect("every request has the permit of its connection");
    if let Err(error) = connection.check_host(&head.uri, &head.headers) {
        return Err(CallError::new(Code::PermissionDenied, error.to_string()));
    }
    metadata::check_encoding(&head.headers)?;
    let deadline =
        metadata::timeout(&head.headers)?.and_then(|wait| Instant::now().checked_add(wait));
    let bytes_max = match class {
        MethodClass::Probe | MethodClass::Reflect => PROBE_BYTES_MAX,
        MethodClass::Publish => service.limits().body_bytes_max,
        MethodClass::Consume | MethodClass::Manage => {
            REQUEST_BYTES_MAX.min(service.limits().body_bytes_max)
        }
    };
    let work = async {
        let mut caller = connection.caller(Protocol::Grpc);
        if class != MethodClass::Probe {
            caller = metadata::authenticate(service, connection, &head.headers).await?;
            if service.quotas().has_quotas() || caller.identity.is_some() {
                let is_management = matches!(class, MethodClass::Manage | MethodClass::Reflect);
                service.quotas().claim_connection(&caller, connection, is_management)?;
            }
        }
        if class == MethodClass::Publish {
            // A client that may publish nowhere is rejected before its request is buffered.
            service.access().authorize(&caller, Need::AnyGrant(Action::Publish))?;
        }
        let prefetch = metadata::prefetch(&head.headers)?;
        let liveness = head.extensions.get().cloned().expect("every HTTP/2 connection is watched");
        let call = Call {
            service: service.clone(),
            caller,
            deadline,
            prefetch,
            handler_error: metadata::handler_error(&head.headers)?,
            deliver_at: metadata::text(&head.headers, "sprawl-deliver-at"),
            liveness,
        };
        let requests = RequestReader::new(service, &connection.quota, body, bytes_max)?;
        Ok(match handler {
            Handler::Unary(handler) => {
                Progress::Answered(handler(call, requests.only().await?).await?)
            }
            Handler::Streaming(handler) => {
                let reservation = connection.quota.reserve(STREAM_COST)?;
                Progress::Opened(Box::new(OpenStream { handler, call, requests, reservation }))
            }
        })
    };
    within(deadline, work).await
}

/// Runs a streaming handler as a task. The connection does not poll a stream whose client has
/// stopped reading, but such a stream must still end at its deadline or when access is lost.
fn spawn_stream(open: OpenStream, class: MethodClass, observation: Observation) -> ResponseStream {
    let OpenStream { handler, call, requests, reservation } = open;
    let (sender, mut receiver) = mpsc::channel(1);
    let deadline = call.deadline;
    let context = observation.context.clone();
    let task = tokio::spawn(async move {
        let work = handler(call, requests, Responses(sender.clone())).with_context(context);
        let result = tokio::select! {
            biased;
            () = sender.closed() => Err(CallError::cancelled()),
            result = within(deadline, work) => result,
        };
        observation.end(result.as_ref().err().map_or(Code::Ok, |error| error.code));
        drop(reservation);
        result
    });
    let ending = stream::once(task).filter_map(move |joined| {
        let failed = |_| Err(CallError::interrupted(Code::Internal, "the call was interrupted"));
        let error = joined.unwrap_or_else(failed).err();
        ready(error.map(|error| Err(error.into_status(class == MethodClass::Publish))))
    });
    stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok).chain(ending).boxed()
}

/// Limits work to a deadline. An `async fn` would have room for `work` three times.
fn within<T>(
    deadline: Option<Instant>,
    work: impl Future<Output = CallResult<T>>,
) -> impl Future<Output = CallResult<T>> {
    let Some(deadline) = deadline else { return work.left_future() };
    let message = "the deadline expired; the call may or may not have taken effect";
    let expired = move |_| Err(CallError::interrupted(Code::DeadlineExceeded, message));
    timeout_at(deadline, work).unwrap_or_else(expired).right_future()
}

/// Adds the headers that every response has.
fn respond(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert("grpc-accept-encoding", HeaderValue::from_static("identity"));
    response
}
