//! One client connection: reads frames, runs their requests in order, and writes the responses in
//! the same order.
//!
//! `Requests` reads and `write_responses` writes, with a queue between them. Only produce requests
//! are pipelined: the reading half submits one and moves on, and the writing half awaits its
//! outcome. After any other request, reading waits until the response is written.

use std::io::{self, IoSlice};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::FutureExt as _;
use kafka_protocol::messages::ApiKey;
use sprawl_core::ids::Source;
use sprawl_server_service::access::budget::BudgetShare;
use sprawl_server_service::access::quota::{ConnectionPermit, Reservation};
use sprawl_server_service::clients::Refusal;
use sprawl_server_service::statistics::count;
use sprawl_server_service::{Service, ServiceError};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use sprawl_core::small_limits::Limit;

use crate::Kafka;
use crate::codec::{self, CodecError, RequestHead};
use crate::context::RequestContext;
use crate::fetch::{OpenSession, Reader};
use crate::produce::{self, PendingProduce};
use crate::producers::Producers;
use crate::sasl::Session;
use crate::share::ShareSession;
use crate::{cluster, dispatch};

/// The time without a request after which a connection is closed. It is Kafka's default.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(600);

/// The longest time that a request may take, and the time that it gets after a shutdown begins.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(120);
const SHUTDOWN_WAIT_MAX: Duration = Duration::from_secs(2);

/// The maximum size of a frame before authentication, in bytes.
const UNAUTHENTICATED_FRAME_BYTES_MAX: usize = 64 << 10;

/// The size above which a frame is taken for another protocol, whose first letters are no length.
const FRAME_BYTES_MAX: usize = 1 << 30;

/// The size up to which a frame does not count towards its client's quota of buffered bytes, so
/// that heartbeats pass under overload.
const SMALL_FRAME_BYTES: Limit<usize> = Limit::new(8 << 10, "kafka-small-frame-bytes", &[50, 150]);

/// The size up to which a frame is read before there is room for all of it, in bytes.
const EAGER_FRAME_BYTES_MAX: Limit<usize> =
    Limit::new(UNAUTHENTICATED_FRAME_BYTES_MAX, "kafka-eager-frame-bytes", &[200, 1_000]);

/// The interval at which a frame retries to get space in its client's quota.
const QUOTA_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The maximum number of responses that wait to be written.
const PIPELINE_MAX: Limit<usize> = Limit::new(64, "kafka-pipeline", &[1, 2]);

/// A response, or the promise of one.
enum Outgoing {
    /// The parts of a response, and a signal for the moment at which it has been written.
    Ready(Vec<Bytes>, oneshot::Sender<()>),
    /// A produce request, and the time of its arrival.
    Produce(RequestHead, PendingProduce, Instant),
}

/// The memory that a frame holds until its request has run.
enum FrameCharge {
    Ordinary {
        _reservation: Option<Reservation>,
    },
    Large {
        _share: BudgetShare,
    },
    /// A produce request of this size, whose records were discarded.
    Oversized(usize),
}

/// The reason why a connection ends.
#[derive(Debug, thiserror::Error)]
enum Closed {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("a frame of {0} bytes is outside the limit of {1}")]
    FrameSize(i32, usize),
    #[error("a record batch decompresses beyond its limit")]
    Bomb,
    #[error("too many partitions wait for the retry of a failed batch")]
    TooManyRetries,
    #[error("the client has not authenticated")]
    Unauthenticated,
    #[error(transparent)]
    Rejected(#[from] ServiceError),
    #[error("the connection is idle or slow, or the node shuts down")]
    Ended,
}

/// The half of a connection that reads and runs requests.
struct Requests<'a, R> {
    input: BufReader<R>,
    kafka: &'a Kafka,
    permit: &'a ConnectionPermit,
    session: Session,
    /// Identifies this connection in its fetches.
    reader_id: u64,
    fetch_session: Option<OpenSession>,
    share_session: Option<ShareSession>,
    producers: &'a Producers,
    outgoing: mpsc::Sender<Outgoing>,
}

/// Serves a connection until it closes.
pub async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Send,
    permit: ConnectionPermit,
    kafka: Kafka,
) {
    let service = &kafka.service;
    let statistics = service.kafka_statistics();
    count(&statistics.connections, 1);
    let (input, output) = tokio::io::split(stream);
    let (outgoing, queued) = mpsc::channel(PIPELINE_MAX.get());
    let session = Session::open(&kafka, &permit).await;
    let reader_id = kafka.new_reader();
    let input = BufReader::new(input);
    let producers = Producers::default();
    let requests = Requests {
        input,
        kafka: &kafka,
        permit: &permit,
        session,
        reader_id,
        fetch_session: None,
        share_session: None,
        producers: &producers,
        outgoing,
    };
    // This future never completes, so that pending responses are still written after the last
    // request. The end of `run` drops the queue's sender, which lets the writing half finish.
    let reading = async {
        log_end(service, &permit, &requests.run().await);
        std::future::pending().await
    };
    tokio::select! {
        biased;
        () = reading => {}
        written = write_responses(output, queued, service, &producers) => {
            if let Err(reason) = written {
                log_end(service, &permit, &reason);
            }
        }
    }
    statistics.connections.fetch_sub(1, Ordering::Relaxed);
}

fn log_end(service: &Service, permit: &ConnectionPermit, reason: &Closed) {
    if matches!(reason, Closed::Codec(_) | Closed::FrameSize(..) | Closed::Bomb) {
        count(&service.kafka_statistics().protocol_errors, 1);
        permit.connection.refuse(Refusal::Protocol, reason);
    }
    if matches!(reason, Closed::Codec(CodecError::TooManyElements(_))) {
        service.report_kafka_too_large(permit.address, &reason.to_string());
    }
    tracing::debug!(address = %permit.address, %reason, "closing a Kafka connection");
}

impl<R: AsyncRead + Unpin> Requests<'_, R> {
    async fn run(mut self) -> Closed {
        loop {
            if let Err(reason) = self.serve_next().await {
                if let Some(session) = self.share_session.take() {
                    tokio::spawn(session.close(self.kafka.clone()));
                }
                return reason;
            }
        }
    }

    async fn serve_next(&mut self) -> Result<(), Closed> {
        let (mut body, charge) = self.read_frame().await?;
        let sent_bytes =
            if let FrameCharge::Oversized(bytes) = &charge { *bytes } else { body.len() };
        if self.session.expects_raw_token() {
            let token = self.session.on_raw_token(body).await.ok_or(Closed::Unauthenticated)?;
            let length = u32::try_from(token.len()).map_err(|_| Closed::Unauthenticated)?;
            return self.respond(vec![[&length.to_be_bytes()[..], &token].concat().into()]).await;
        }
        let head = codec::decode_head(&mut body)?;
        let arrived = Instant::now();
        self.permit.connection.set_name(&head.client_id);
        self.session.set_client_id(&head.client_id);
        let Some(api) = head.supported() else {
            count(&self.kafka.service.kafka_statistics().unsupported, 1);
            return self.respond(vec![codec::encode_unsupported(&head, body)]).await;
        };
        let response = match api.key {
            ApiKey::ApiVersions => {
                let versions = cluster::api_versions(self.kafka.service.view().level);
                vec![codec::encode_response(&head, &versions)?]
            }
            ApiKey::SaslHandshake => {
                let request = codec::decode_body(&head, body)?;
                let response = self.session.on_handshake(head.version, request);
                if self.session.has_failed() {
                    let detail = "the listener does not offer this SASL mechanism at this point";
                    self.permit.connection.refuse(Refusal::Authentication, &detail);
                }
                vec![codec::encode_response(&head, &response)?]
            }
            ApiKey::SaslAuthenticate => {
                let request = codec::decode_body(&head, body)?;
                let response = self.session.on_authenticate(request).await;
                if let Some(principal) = self.session.caller().and_then(|own| own.principal()) {
                    self.permit.connection.set_principal(principal.as_str());
                }
                if self.session.is_interrupted() {
                    return Err(Closed::Unauthenticated);
                }
                vec![codec::encode_response(&head, &response)?]
            }
            ApiKey::Produce => return self.produce(head, body, sent_bytes, arrived).await,
            key => self.dispatch(key, &head, body).await?,
        };
        self.kafka.service.kafka_statistics().record(api.name, arrived.elapsed());
        self.respond(response).await?;
        if self.session.has_failed() { Err(Closed::Unauthenticated) } else { Ok(()) }
    }

    /// Runs a request. One that takes too long, or would delay a shutdown, ends the connection.
    async fn dispatch(
        &mut self,
        key: ApiKey,
        head: &RequestHead,
        body: Bytes,
    ) -> Result<Vec<Bytes>, Closed> {
        let mut session = self.fetch_session.take();
        let mut share = self.share_session.take();
        let service = &self.kafka.service;
        let ctx = self.context(head)?;
        let reader =
            Reader { id: self.reader_id, quota: &self.permit.quota, session: &mut session };
        // These wait for other members, up to the group's rebalance timeout.
        let awaits_rebalance = matches!(key, ApiKey::JoinGroup | ApiKey::SyncGroup);
        let shutdown = async {
            service.shutting_down().await;
            sleep(SHUTDOWN_WAIT_MAX).await;
        };
        let response = tokio::select! {
            biased;
            parts = dispatch::handle(&ctx, key, head, body, reader, &mut share) => Ok(parts?),
            () = sleep(REQUEST_WAIT_MAX), if !awaits_rebalance => Err(Closed::Ended),
            () = shutdown => Err(Closed::Ended),
            () = self.permit.connection.closed() => Err(Closed::Ended),
        };
        self.fetch_session = session;
        self.share_session = share;
        response
    }

    async fn produce(
        &mut self,
        head: RequestHead,
        body: Bytes,
        sent_bytes: usize,
        at: Instant,
    ) -> Result<(), Closed> {
        let ctx = self.context(&head)?;
        let request = codec::decode_body(&head, body)?;
        let pending =
            produce::submit(&ctx, request, sent_bytes, &self.permit.quota, self.producers).await;
        let has_bomb = pending.has_bomb;
        let sent = self.outgoing.send(Outgoing::Produce(head, pending, at)).await;
        sent.map_err(|_| Closed::Ended)?;
        if has_bomb {
            return Err(Closed::Bomb);
        }
        if self.producers.make_room() { Ok(()) } else { Err(Closed::TooManyRetries) }
    }

    /// Builds the context of a request, if the client's credential is still valid.
    fn context<'b>(&'b self, head: &'b RequestHead) -> Result<RequestContext<'b>, Closed> {
        let service = &self.kafka.service;
        let connection = &self.permit.connection;
        let Some(caller) = self.session.caller() else {
            connection.refuse(Refusal::NoCredential, &Closed::Unauthenticated);
            return Err(Closed::Unauthenticated);
        };
        service
            .access()
            .permissions(caller)
            .inspect_err(|error| connection.refuse(Refusal::Authentication, error))?;
        service.quotas().claim_connection(caller, self.permit, false)?;
        let kafka = self.kafka;
        let version = head.version;
        Ok(RequestContext { service, kafka, caller, version, client_id: &head.client_id })
    }

    /// Queues a response and waits until it is written, so that a connection buffers only one.
    async fn respond(&mut self, response: Vec<Bytes>) -> Result<(), Closed> {
        // While a client is slow to take its responses, its other fetches get less.
        let budget = self.kafka.service.read_budget();
        let mut share = self.session.caller().map(|caller| budget.share(caller.share_key()));
        if let Some(share) = &mut share {
            share.resize(response.iter().map(Bytes::len).sum());
        }
        let (written, done) = oneshot::channel();
        self.outgoing.send(Outgoing::Ready(response, written)).await.map_err(|_| Closed::Ended)?;
        done.await.map_err(|_| Closed::Ended)
    }

    async fn read_frame(&mut self) -> Result<(Bytes, FrameCharge), Closed> {
        let limits = self.kafka.service.limits();
        let (idle_max, bytes_max) = match self.session.caller() {
            Some(_) => (IDLE_WAIT_MAX, FRAME_BYTES_MAX),
            None => (limits.head_wait_max, UNAUTHENTICATED_FRAME_BYTES_MAX),
        };
        let declared = tokio::select! {
            biased;
            () = self.kafka.service.shutting_down() => return Err(Closed::Ended),
            read = timeout(idle_max, self.input.read_i32()) => match read {
                Ok(declared) => declared?,
                Err(_) => return Err(Closed::Ended),
            },
        };
        let length = usize::try_from(declared).ok().filter(|length| *length <= bytes_max);
        let length = length.ok_or(Closed::FrameSize(declared, bytes_max))?;
        count(&self.kafka.service.kafka_statistics().received_bytes, length + 4);
        if length > self.kafka.sizes.request_bytes_max() {
            let read = timeout(limits.body_wait_max, Box::pin(self.read_oversized(length)));
            return read.await.map_err(|_| Closed::Ended)?;
        }
        if length > EAGER_FRAME_BYTES_MAX.applied_to(length)
            && let Some(client) = self.session.caller().map(|caller| caller.share_key())
        {
            return Box::pin(self.read_large_body(client, length)).await;
        }
        timeout(limits.body_wait_max, self.read_body(length)).await.map_err(|_| Closed::Ended)?
    }

    /// Reads a produce request above the size limit without its records. Any other request of that
    /// size ends the connection, as in Kafka.
    async fn read_oversized(&mut self, length: usize) -> Result<(Bytes, FrameCharge), Closed> {
        let key = self.input.read_i16().await?;
        let version = self.input.read_i16().await?;
        let head = RequestHead { key, version, correlation_id: 0, client_id: String::new() };
        let api = head.supported().map(|api| api.key);
        if api.is_some() {
            let reason = self.kafka.sizes.describe_oversized(length);
            self.kafka.service.report_kafka_too_large(self.permit.address, &reason);
        }
        if api != Some(ApiKey::Produce) {
            return Err(Closed::FrameSize(length as i32, self.kafka.sizes.request_bytes_max()));
        }
        let unread = length.saturating_sub(2 * size_of::<i16>());
        let frame = codec::read_without_records(&mut self.input, version, unread).await?;
        Ok((frame, FrameCharge::Oversized(length)))
    }

    /// Reads a large request. It first waits for room for all of its bytes, because a few partly
    /// read ones would use up the budget.
    async fn read_large_body(
        &mut self,
        client: Source,
        length: usize,
    ) -> Result<(Bytes, FrameCharge), Closed> {
        let wait_max = self.kafka.service.limits().body_wait_max;
        // One of the largest requests may take a whole budget, so the others have their own.
        let budget = match self.kafka.sizes.is_large_request(length) {
            true => self.kafka.service.large_request_budget(),
            false => self.kafka.service.frame_budget(),
        };
        let mut share = budget.share(client);
        let deadline = Instant::now() + wait_max;
        while !share.try_grow(length) {
            if Instant::now() >= deadline {
                return Err(ServiceError::OverQuota.into());
            }
            sleep(QUOTA_RETRY_INTERVAL).await;
        }
        let mut body = BytesMut::with_capacity(length);
        let read_all = async {
            while body.len() < length {
                self.read_part(&mut body, length).await?;
            }
            io::Result::Ok(())
        };
        timeout(wait_max, read_all).await.map_err(|_| Closed::Ended)??;
        Ok((body.freeze(), FrameCharge::Large { _share: share }))
    }

    /// Reads a frame's bytes, and charges them to the client's quota as they arrive.
    async fn read_body(&mut self, length: usize) -> Result<(Bytes, FrameCharge), Closed> {
        let mut body = BytesMut::with_capacity(length);
        let mut reservation: Option<Reservation> = None;
        let is_charged = length > SMALL_FRAME_BYTES.applied_to(length);
        while body.len() < length {
            let read = self.read_part(&mut body, length).await?;
            while is_charged && !self.reserve(&mut reservation, read) {
                if reservation.is_some() {
                    // Partly read frames that waited for each other would never finish.
                    return Err(ServiceError::OverQuota.into());
                }
                sleep(QUOTA_RETRY_INTERVAL).await;
            }
        }
        Ok((body.freeze(), FrameCharge::Ordinary { _reservation: reservation }))
    }

    /// Appends the next bytes of a body of `length` bytes, and returns their number.
    async fn read_part(&mut self, body: &mut BytesMut, length: usize) -> io::Result<usize> {
        let missing = length - body.len();
        match self.input.read_buf(&mut body.limit(missing)).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            read => Ok(read),
        }
    }

    fn reserve(&self, reservation: &mut Option<Reservation>, bytes: usize) -> bool {
        if let Some(reservation) = reservation {
            return reservation.grow(bytes);
        }
        *reservation = self.permit.quota.reserve(bytes).ok();
        reservation.is_some()
    }
}

async fn write_responses(
    output: impl AsyncWrite + Unpin,
    mut queued: mpsc::Receiver<Outgoing>,
    service: &Service,
    producers: &Producers,
) -> Result<(), Closed> {
    let statistics = service.kafka_statistics();
    let mut output = Responses { output, unsent: Vec::new() };
    while let Some(outgoing) = output.send_unless_ready(queued.recv()).await? {
        let (response, written) = match outgoing {
            Outgoing::Ready(response, written) => (response, Some(written)),
            Outgoing::Produce(head, pending, arrived) => {
                let is_unacknowledged = pending.is_unacknowledged;
                if output.unsent.len() == 1 && !is_unacknowledged {
                    // The other batches of the same sync complete meanwhile.
                    tokio::task::yield_now().await;
                }
                let (response, has_failed) =
                    output.send_unless_ready(pending.finish(producers)).await?;
                statistics.record("Produce", arrived.elapsed());
                match (is_unacknowledged, has_failed) {
                    (false, _) => (vec![codec::encode_response(&head, &response)?], None),
                    (true, false) => continue,
                    // A closed connection is the only way to make the client look for the leader.
                    (true, true) => break,
                }
            }
        };
        count(&statistics.sent_bytes, response.iter().map(Bytes::len).sum::<usize>());
        output.unsent.extend(response);
        if let Some(written) = written {
            output.send().await?;
            // The reading half may have ended.
            let _ = written.send(());
        }
    }
    output.send().await?;
    Ok(output.output.shutdown().await?)
}

/// The half of a connection that writes. Responses that are ready together share a system call.
struct Responses<W> {
    output: W,
    unsent: Vec<Bytes>,
}

impl<W: AsyncWrite + Unpin> Responses<W> {
    /// Awaits a future. If that has to wait, first sends the unsent responses.
    async fn send_unless_ready<T>(&mut self, future: impl Future<Output = T>) -> io::Result<T> {
        let mut future = pin!(future);
        if !self.unsent.is_empty() {
            if let Some(value) = future.as_mut().now_or_never() {
                return Ok(value);
            }
            self.send().await?;
        }
        Ok(future.await)
    }

    async fn send(&mut self) -> io::Result<()> {
        write_parts(&mut self.output, &std::mem::take(&mut self.unsent)).await?;
        self.output.flush().await
    }
}

async fn write_parts(output: &mut (impl AsyncWrite + Unpin), parts: &[Bytes]) -> io::Result<()> {
    if let [whole] = parts {
        return output.write_all(whole).await;
    }
    let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match output.write_vectored(rest).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => IoSlice::advance_slices(&mut rest, written),
        }
    }
    Ok(())
}
