//! Ends the transactions that a restored cluster has from its backup (rule BK7).
//!
//! Until their timeout, they would hold committed readers back. And a producer that has outlived
//! the old cluster could commit one, of which the backup has only a part.
//!
//! # BK7. A restore ends every transaction of its backup
//!
//! In a whole cluster, the coordinators finish the decided transactions and abort the open ones.
//! For single topics, a transaction commits if any partition has its commit marker, because by BK1
//! all its records are then in the cut.
//!
//! *Without it:* committed readers stop at an open transaction, or see a part of it.

use std::time::Duration;

use sprawl_core::broker::command::{CommandResponse, TaskReply};
use sprawl_core::broker::request::Request;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::NUMBER_MAX;
use sprawl_core::tasks::transactions::{
    InitProducer, TRANSACTIONS_PARTITIONS, TransactionAction, TransactionError, TransactionReply,
    TransactionRequest, TransactionSummary, transactions_topic,
};
use sprawl_core::time::WallTime;
use sprawl_server_service::groups::commands::bad_reply;
use sprawl_server_service::{Service, ServiceError};
use tokio::time::{Instant, sleep};

/// The time that one request to a coordinator may take, with its repeats.
const REQUEST_TIME: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The amount by which a coordinator's clock may have been ahead of the cluster's.
const CLOCK_ERROR_MS: u64 = 60_000;

/// Fences the producers of the transactions that were active at the cut, and waits for all markers.
pub(crate) async fn end_all(service: &Service, cut: WallTime) -> Result<(), ServiceError> {
    if !service.view().topics.contains_key(&transactions_topic()) {
        return Ok(());
    }
    for partition in 0..TRANSACTIONS_PARTITIONS {
        let mut after = None;
        loop {
            let listing = TransactionRequest::listing(partition, after, service.view().level);
            let reply = ask(service, listing).await?;
            let page: Vec<TransactionSummary> = reply.decode().map_err(|_| bad_reply())?;
            for one in page.iter().filter(|it| it.is_active && it.since.0 <= cut.0 + CLOCK_ERROR_MS)
            {
                fence(service, one).await?;
            }
            let Some(last) = page.last() else { break };
            after = Some(last.id.clone());
        }
    }
    Ok(())
}

async fn fence(service: &Service, active: &TransactionSummary) -> Result<(), ServiceError> {
    let fresh_id = service.random_number() & NUMBER_MAX;
    let nonce = service.random_number();
    // A producer that has started since then has ended the transaction, and is left alone.
    let init =
        InitProducer { timeout: active.timeout, current: Some(active.producer), fresh_id, nonce };
    let request =
        TransactionRequest { id: active.id.clone(), action: TransactionAction::Init(init) };
    let deadline = Instant::now() + REQUEST_TIME;
    while Instant::now() < deadline {
        let reply = ask(service, request.to_request(service.view().level)).await?;
        match reply.decode::<TransactionReply>().map_err(|_| bad_reply())? {
            TransactionReply::Refused(TransactionError::Busy) => sleep(RETRY_INTERVAL).await,
            _ => return Ok(()),
        }
    }
    Err(ServiceError::timed_out())
}

async fn ask(service: &Service, request: Request) -> Result<TaskReply, ServiceError> {
    let decode = |response| {
        let CommandResponse::Task(reply) = response else { return Err(bad_reply()) };
        Ok(reply)
    };
    service
        .groups()
        .run_command(Instant::now() + REQUEST_TIME, &|_: &View| Ok(request.clone()), decode)
        .await
}
