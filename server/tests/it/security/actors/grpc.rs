//! The gRPC streams.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::HeaderMap;
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::handshake;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use sprawl_proto::v1 as pb;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;

use super::tenant::{STEP_WAIT, TIMEOUT, Tenant};
use super::{Actor, Outcome};

/// The length of the flag and the size before each message.
const PREFIX_BYTES: usize = 5;

pub(super) fn consumer(tenant: &mut Tenant) -> Outcome<Actor> {
    let first = pb::SubscribeRequest { subscription: tenant.name.clone(), credit: 1_000 };
    let mut stream = Stream::open(tenant, "ConsumerService/Subscribe", &first)?;
    Ok(Box::new(move |tenant| {
        tenant.receive(&stream.next(STEP_WAIT)?.unwrap_or_default());
        Ok(())
    }))
}

pub(super) fn publisher(tenant: &mut Tenant) -> Outcome<Actor> {
    let empty = pb::PublishStreamRequest::default();
    let mut stream = Stream::open(tenant, "PublisherService/PublishStream", &empty)?;
    stream.next(TIMEOUT)?;
    Ok(Box::new(move |tenant| {
        tenant.send_each(|tenant, payload| {
            let topic = tenant.expand("NAME.out");
            let payload = payload.to_owned().into();
            let messages = vec![pb::NewMessage { topic, payload, ..Default::default() }];
            // If the node has ended the stream, its reason is still there to be read.
            let _ = stream.requests.send(frame(&pb::PublishStreamRequest { messages }));
            let bytes = stream.next(TIMEOUT)?.expect("a response");
            let response = pb::PublishStreamResponse::decode(&bytes[PREFIX_BYTES..]);
            let result = response.expect("a whole response").results.remove(0);
            result.error.map_or(Ok(()), |error| Err(format!("{error:?}")))
        })
    }))
}

/// A bidirectional stream, whose connection runs only during calls of its methods.
struct Stream {
    requests: mpsc::UnboundedSender<Result<Frame<Bytes>, Infallible>>,
    responses: Incoming,
    runtime: Runtime,
}

impl Stream {
    fn open(tenant: &Tenant, method: &str, first: &impl Message) -> Outcome<Self> {
        let address = tenant.fixture.node.listener("gRPC").expect("the listener is on");
        let (requests, mut queued) = mpsc::unbounded_channel();
        requests.send(frame(first)).expect("the receiver exists");
        let frames = futures_util::stream::poll_fn(move |task| queued.poll_recv(task));
        let request = hyper::Request::post(format!("http://{address}/sprawl.v1.{method}"))
            .header("content-type", "application/grpc")
            .header("authorization", format!("Bearer {}", tenant.token))
            .body(StreamBody::new(frames));
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let response = runtime.block_on(async {
            let socket = tokio::net::TcpStream::connect(address).await.expect("the node listens");
            let (mut sender, connection) =
                handshake(TokioExecutor::new(), TokioIo::new(socket)).await.expect("HTTP/2");
            tokio::spawn(connection);
            sender.send_request(request.expect("a request")).await.expect("a response")
        });
        if response.headers().contains_key("grpc-status") {
            return Err(reason(response.headers()));
        }
        Ok(Self { requests, responses: response.into_body(), runtime })
    }

    /// Returns the next bytes, if they come in time.
    fn next(&mut self, wait: Duration) -> Outcome<Option<Bytes>> {
        let next = async { tokio::time::timeout(wait, self.responses.frame()).await };
        let Ok(frame) = self.runtime.block_on(next) else { return Ok(None) };
        let data = frame.expect("trailers end the stream").expect("a frame").into_data();
        data.map(Some).map_err(|last| reason(last.trailers_ref().expect("trailers")))
    }
}

fn frame(message: &impl Message) -> Result<Frame<Bytes>, Infallible> {
    let body = message.encode_to_vec();
    Ok(Frame::data([&[0][..], &(body.len() as u32).to_be_bytes(), &body].concat().into()))
}

fn reason(status: &HeaderMap) -> String {
    format!("{:?}", status.get("grpc-message")).replace("%20", " ")
}
