//! Reading a partition without a subscription.

use std::time::Duration;

use sprawl_core::broker::request::{
    FetchFrom, LocalRequest, ReplicaFetch, Request, Response, follower_in_zone,
};
use sprawl_core::cluster::access::Action;
use sprawl_core::cluster::gossip::ZONE_BYTES_MAX;
use sprawl_core::error::Refused;
use sprawl_core::ids::{MessageId, TopicName};
use tokio::time::Instant;

use super::Messages;
use crate::access::budget::BudgetShare;
use crate::authorization::Need;
pub(crate) use crate::response::Page;
use crate::{Caller, ServiceError, response};

/// The maximum number of messages that one read returns.
pub const MESSAGES_MAX: usize = 1_000;
/// The longest time that a read waits for its first message.
pub const WAIT_MAX: Duration = Duration::from_secs(30);
/// The time for which a read waits for a new leader to serve, and its first pause.
const LEADER_WAIT: Duration = Duration::from_secs(2);
const LEADER_PAUSE: Duration = Duration::from_millis(10);

/// A read of one partition.
pub struct FetchRequest {
    /// The name of the topic.
    pub topic: TopicName,
    /// The number of the partition in its topic.
    pub partition: u32,
    /// The start position.
    pub from: FetchFrom,
    /// The partition id from an earlier read. The fetch fails if the topic was re-created since.
    pub partition_id: Option<u64>,
    /// The maximum number of messages.
    pub count_max: usize,
    /// The time to wait for the first message.
    pub wait: Duration,
}

impl Messages<'_> {
    /// Reads messages from an offset or a time. Shutdown ends the wait early.
    pub async fn fetch(self, caller: &Caller, request: FetchRequest) -> Result<Page, ServiceError> {
        self.fetch_in_zone(caller, request, None, None).await
    }

    /// Like [`Self::fetch`], but a read by offset prefers an in-sync follower in `zone`. With a
    /// `share` of the read budget, returns only the messages for which that can grow.
    pub async fn fetch_in_zone(
        self,
        caller: &Caller,
        request: FetchRequest,
        zone: Option<&str>,
        share: Option<&mut BudgetShare>,
    ) -> Result<Page, ServiceError> {
        let FetchRequest { topic, partition, from, partition_id, count_max, wait } = request;
        let need = Need::Topics(Action::Consume, topic.as_str());
        self.service.access().authorize(caller, need)?;
        check_count(count_max)?;
        check_wait(wait)?;
        zone.map_or(Ok(()), check_zone)?;
        let count_max = self.service.quotas().fetch_allowance(caller, &topic, count_max)?;
        if let FetchFrom::Time(at) = from
            && !wait.is_zero()
        {
            // With a future time, the wait would return the next message, which is older than that
            // time.
            self.service.subscriptions().await_cluster_time("at", at).await?;
        }
        let known = self.service.view().partition_number(&topic, partition).map(|known| known.id.0);
        // The leader's response decides, but a read that will probably be rejected does not wait.
        let is_stale = partition_id.is_some() && partition_id != known;
        let wait = if is_stale { Duration::ZERO } else { wait };
        let read = |wait| {
            let topic = topic.clone();
            let from = from.clone();
            self.read_from_leader(Request::Fetch { topic, partition, from, count_max, wait }, wait)
        };
        let nearby = zone.and_then(|zone| {
            if is_stale {
                return None;
            }
            let view = self.service.view();
            let from = from.plain_offset()?;
            let of = view.partition_number(&topic, partition)?;
            let replica = follower_in_zone(&view, of, zone, self.service.identity().disk)?;
            Some(ReplicaFetch { partition: of.id, replica, from, count_max, wait })
        });
        let read_nearest = async {
            let Some(fetch) = nearby else { return read(wait).await };
            let deadline = Instant::now() + wait;
            let response = self.service.submit_local(LocalRequest::ReplicaFetch(fetch), wait).await;
            // A follower may be out of date, so only the leader reports that there is no message.
            if matches!(&response, Response::Fetched { of, records, .. }
                if *of == fetch.partition && !records.is_empty())
            {
                return response;
            }
            read(deadline.saturating_duration_since(Instant::now())).await
        };
        let response = tokio::select! {
            biased;
            response = read_nearest => response,
            () = self.service.shutting_down() => read(Duration::ZERO).await,
            error = self.service.access().access_lost(caller, need) => return Err(error),
        };
        self.service.access().authorize(caller, need)?;
        let mut page = response::fetched(response)?;
        self.service.redrives().hide_marked(&topic, from.clone(), count_max, &mut page).await?;
        check_position(&topic, &from, partition_id, &page)?;
        // An offset that is assigned but not committed is valid, but a failover may reassign it.
        page.next = page.next.min(page.end);
        if let Some(share) = share {
            fit_to_budget(&mut page, share);
        }
        self.service.memory().check_for_response(page.records.iter().map(|record| record.len()))?;
        self.service
            .quotas()
            .charge_consumed(caller, page.records.iter().map(|record| (&topic, record)));
        self.service.trace_reads("fetch", (&topic, page.partition), &page.records);
        Ok(page)
    }

    /// Sends a read. A partition serves only once its leader has committed an entry, which may be
    /// after the creation of its topic was acknowledged.
    pub(crate) async fn read_from_leader(self, request: Request, wait: Duration) -> Response {
        let deadline = Instant::now() + LEADER_WAIT;
        let mut pause = LEADER_PAUSE;
        loop {
            let response = self.service.request(request.clone(), wait).await;
            let is_early = matches!(response, Response::Refused(Refused::NotReady));
            if !is_early || Instant::now() + pause > deadline {
                return response;
            }
            tokio::time::sleep(pause).await;
            pause += LEADER_PAUSE;
        }
    }

    /// Looks up a message by its id, in one partition or in all of them.
    pub async fn find_message(
        self,
        caller: &Caller,
        topic: &TopicName,
        id: &MessageId,
        partition: Option<u32>,
    ) -> Result<Page, ServiceError> {
        self.service.access().authorize(caller, Need::Topics(Action::Consume, topic.as_str()))?;
        self.service.quotas().fetch_allowance(caller, topic, 1)?;
        let count = self.service.partition_count(topic);
        let mut response = Response::Refused(Refused::NoMessage(id.clone()));
        for partition in partition.map_or(0..count, |one| one..one.saturating_add(1)) {
            let topic = topic.clone();
            let from = FetchFrom::Id(id.clone());
            let wait = Duration::ZERO;
            let request = Request::Fetch { topic, partition, from, count_max: 1, wait };
            match self.read_from_leader(request, wait).await {
                Response::Refused(Refused::NoMessage(_)) => {}
                // Another partition may still have the message.
                damaged @ Response::Refused(Refused::Damaged(_)) => response = damaged,
                other => {
                    response = other;
                    break;
                }
            }
        }
        let page = response::fetched(response)?;
        self.service
            .quotas()
            .charge_consumed(caller, page.records.iter().map(|record| (topic, record)));
        self.service.trace_reads("fetch", (topic, page.partition), &page.records);
        Ok(page)
    }
}

/// Checks the number of messages that a read asks for.
pub fn check_count(count: usize) -> Result<(), ServiceError> {
    if (1..=MESSAGES_MAX).contains(&count) {
        return Ok(());
    }
    Err(ServiceError::invalid("max", format!("{count} is not from 1 to {MESSAGES_MAX}")))
}

/// Checks the time for which a read asks to wait.
pub(crate) fn check_wait(wait: Duration) -> Result<(), ServiceError> {
    if wait <= WAIT_MAX {
        return Ok(());
    }
    Err(ServiceError::invalid("wait", format!("longer than {} s", WAIT_MAX.as_secs())))
}

/// Drops the end of a page for which the read budget has no room. The first message always stays.
fn fit_to_budget(page: &mut Page, share: &mut BudgetShare) {
    let granted = share.grow_up_to(page.records.iter().map(|record| record.len()).sum());
    let mut bytes = 0;
    let fitting = page.records.iter().take_while(|record| {
        bytes += record.len();
        bytes <= granted
    });
    let count = fitting.count().max(1);
    if let Some(omitted) = page.records.get(count) {
        page.next = omitted.header().offset;
        page.records.truncate(count);
    }
}

fn check_zone(zone: &str) -> Result<(), ServiceError> {
    if zone.len() <= ZONE_BYTES_MAX {
        return Ok(());
    }
    Err(ServiceError::invalid("zone", format!("longer than {ZONE_BYTES_MAX} bytes")))
}

/// Rejects a fetch whose partition id or offset does not fit the current log, for example because
/// the topic was deleted and re-created.
fn check_position(
    topic: &TopicName,
    from: &FetchFrom,
    partition_id: Option<u64>,
    page: &Page,
) -> Result<(), ServiceError> {
    let Page { partition, start, end, .. } = page;
    let current = page.partition_id.0;
    if let Some(given) = partition_id.filter(|given| *given != current) {
        return Err(ServiceError::Conflict(format!(
            "partition {partition} of topic '{topic}' has partition_id {current}, not {given}: the \
             topic was created again; read from offset {start} with the new partition_id"
        )));
    }
    if let FetchFrom::Offset(offset, _) = from
        && page.next < *offset
    {
        return Err(ServiceError::Conflict(format!(
            "offset {offset} is beyond the end of partition {partition} of topic '{topic}', whose \
             start_offset is {start} and end_offset is {end}; the topic may have been created again"
        )));
    }
    Ok(())
}
