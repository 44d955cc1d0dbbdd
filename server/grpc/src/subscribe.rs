//! `ConsumerService.Subscribe`: streams messages as the client grants credit.

use futures_util::FutureExt as _;
use sprawl_core::broker::request::AckToken;
use sprawl_proto::v1 as pb;
use sprawl_server_service::messages::consumer::{CREDIT_MAX, Consumer, Deliveries, PULL_WAIT_MAX};
use sprawl_server_service::net::liveness::Liveness;
use sprawl_server_service::{ErrorKind, ServiceError};

use crate::call::{Call, Responses};
use crate::codec::{decode, encode};
use crate::error::{CallError, CallResult};
use crate::requests::RequestReader;
use crate::{fields, message};

/// The errors of a pull after which the consumer backs off and pulls again.
const TRANSIENT: [ErrorKind; 6] = [
    ErrorKind::OverQuota,
    ErrorKind::QuotaExceeded,
    ErrorKind::Overloaded,
    ErrorKind::Unavailable,
    ErrorKind::DiskFull,
    ErrorKind::OutcomeUnknown,
];

/// The state of one `Subscribe` call.
struct DeliveryStream {
    consumer: Consumer,
    /// The number of further messages that may be leased.
    credit: u64,
    /// The part of the credit that the consumer has.
    granted: usize,
    /// The leased messages that have yet to be sent, and their tokens.
    unsent: Vec<pb::Message>,
    tokens: Vec<AckToken>,
}

pub(crate) async fn subscribe(
    call: Call,
    mut requests: RequestReader,
    responses: Responses,
) -> CallResult<()> {
    let open = async {
        let first: pb::SubscribeRequest = decode(&requests.first().await?.bytes)?;
        let id = fields::consumer("subscription", &first.subscription)?;
        let source = call.service.messages().consumer_source(&call.caller, &id).await?;
        let consumer = call.service.messages().consume(&call.caller, source);
        let stream = DeliveryStream {
            consumer: match call.prefetch {
                Some(prefetch) => consumer.with_prefetch(prefetch),
                None => consumer.with_assumed_prefetch(),
            },
            credit: first.credit.into(),
            granted: 0,
            unsent: Vec::new(),
            tokens: Vec::new(),
        };
        Ok((id, stream))
    };
    let (id, mut stream) = call.until_shutdown(open).await?;
    let serve = stream.run(id.as_str(), &mut requests, &responses, call.liveness.clone());
    let ended = call.until_shutdown(serve.map(Ok)).await;
    // After the last credit or a shutdown, the client is still there to settle its messages.
    if !matches!(ended, Ok(Err(_))) {
        stream.consumer.keep_leases();
    }
    ended?
}

impl DeliveryStream {
    async fn run(
        &mut self,
        id: &str,
        requests: &mut RequestReader,
        responses: &Responses,
        mut liveness: Liveness,
    ) -> CallResult<()> {
        let mut is_open = true;
        while is_open || self.credit > 0 || !self.unsent.is_empty() {
            // A slow client must not lease messages that it is not reading.
            if self.unsent.is_empty() {
                self.start_pull();
            }
            tokio::select! {
                biased;
                pulled = self.consumer.next_batch() => self.on_pulled(pulled)?,
                slot = responses.0.reserve(), if !self.unsent.is_empty() => {
                    slot.map_err(|_| CallError::cancelled())?.send(encode(&self.take_response()));
                }
                request = requests.next(), if is_open => match request? {
                    Some(request) => self.on_request(id, &decode(&request.bytes)?)?,
                    None => is_open = false,
                },
                // A frozen client's connection stays open, which must not keep it in its group.
                () = liveness.silent() => self.consumer.suspend(liveness.heard()).await?,
            }
        }
        Ok(())
    }

    fn start_pull(&mut self) {
        let wanted = self.credit.min(CREDIT_MAX as u64) as usize;
        self.consumer.add_credit(wanted - self.granted);
        self.granted = wanted;
        self.consumer.start_pull(PULL_WAIT_MAX);
    }

    fn on_pulled(&mut self, pulled: Result<Deliveries, ServiceError>) -> CallResult<()> {
        match pulled {
            Ok(deliveries) => {
                let count = deliveries.messages.len();
                self.credit = self.credit.saturating_sub(count as u64);
                self.granted = self.granted.saturating_sub(count);
                self.unsent.extend(message::delivered(&deliveries)?);
                self.tokens.extend(deliveries.messages.iter().map(|one| one.token));
                Ok(())
            }
            Err(error) if TRANSIENT.contains(&error.kind()) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn on_request(&mut self, id: &str, request: &pb::SubscribeRequest) -> CallResult<()> {
        if !request.subscription.is_empty() && request.subscription != id {
            return Err(CallError::invalid("subscription", "differs from the first request's"));
        }
        self.credit = self.credit.saturating_add(request.credit.into());
        Ok(())
    }

    fn take_response(&mut self) -> pb::SubscribeResponse {
        let count = message::count_fitting(&self.unsent);
        self.tokens.drain(..count);
        let generation = self.consumer.generation().map(|one| one.0);
        pb::SubscribeResponse { messages: self.unsent.drain(..count).collect(), generation }
    }
}

impl Drop for DeliveryStream {
    fn drop(&mut self) {
        self.consumer.abandon(self.tokens.drain(..));
    }
}
