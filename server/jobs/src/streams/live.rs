//! Live queries. Each has a task of its own, so that it ends at a shutdown or a revocation even if
//! its client has stopped reading.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future;
use sprawl_core::cluster::access::Action;
use sprawl_core::ids::TopicName;
use sprawl_core::streams::QueryRun;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, ServiceError};
use sprawl_sql::{Query, Start};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::evaluator::Evaluator;
use super::history::PartitionCursor;
use super::live_inputs::{InputActivity, LiveInputs, check_partition_count};
use super::live_upstreams::LiveUpstreams;
use super::query::{QUERY_TIME_MAX, topics_in_order};
use super::slots::interrupted;
use crate::Jobs;

/// The interval at which a live query checks the jobs that write its topics.
const STALENESS_INTERVAL: Duration = Duration::from_secs(2);

/// An output of a live query.
#[derive(Debug)]
pub enum LiveEvent {
    /// Rows, as JSON objects.
    Rows(Vec<Bytes>),
    /// The number of skipped input rows has grown to `count`. The reason is that of the first.
    Skipped {
        /// The number of skipped messages.
        count: u64,
        /// Why one of them was skipped.
        reason: Option<String>,
    },
    /// The reason why an input is stale has changed; `None` if it no longer is.
    Stale(Option<String>),
}

/// The client's end of a live query. Dropping it ends the query.
#[derive(Debug)]
pub struct LiveQuery {
    /// Holds one event, so the query reads its topics only as fast as the client reads its rows.
    events: mpsc::Receiver<LiveEvent>,
    task: JoinHandle<Result<(), ServiceError>>,
}

/// The running end of a live query.
struct LiveRun {
    evaluator: Evaluator,
    events: mpsc::Sender<LiveEvent>,
    /// The number of rows until the query's LIMIT.
    rows_left: u64,
    skipped: u64,
}

impl LiveQuery {
    /// Returns the next event, or `None` once the query has ended. Cancel safe.
    pub async fn next(&mut self) -> Option<LiveEvent> {
        self.events.recv().await
    }

    /// Returns the reason why the query has ended: `Ok` if it has reached its LIMIT.
    pub async fn end(self) -> Result<(), ServiceError> {
        self.task.await.map_err(|_| interrupted())?
    }
}

impl Jobs {
    /// Starts a live query whose sources the caller may read. It sees every message that is
    /// published after this returns.
    pub(super) async fn start_live_query(
        &self,
        caller: &Caller,
        Query { plan, limit, .. }: Query,
        start: Start,
    ) -> Result<LiveQuery, ServiceError> {
        let topics = topics_in_order(&plan);
        let table = plan.joined_table().cloned();
        check_partition_count(
            topics.iter().map(|t| self.service.partition_count(t) as usize).sum(),
        )?;
        let slot = self.live_slot(caller, &plan)?;
        let mut cursors = Vec::new();
        for topic in &topics {
            if table.as_ref() != Some(topic) {
                cursors.extend(self.open_cursors(topic).await?);
            }
        }
        for cursor in &mut cursors {
            if start == Start::Latest {
                cursor.next = cursor.end;
            }
        }
        let (sender, events) = mpsc::channel(1);
        let stale = self.staleness_of_topics(caller, &topics).await;
        if stale.is_some() {
            sender.try_send(LiveEvent::Stale(stale.clone())).map_err(|_| interrupted())?;
        }
        let run = LiveRun {
            evaluator: Evaluator::new(self, caller, QueryRun::live(plan), slot),
            events: sender.clone(),
            rows_left: limit.unwrap_or(u64::MAX),
            skipped: 0,
        };
        let jobs = self.clone();
        let caller = caller.clone();
        let task = tokio::spawn(async move {
            let ended = tokio::select! {
                biased;
                () = sender.closed() => Ok(()),
                () = jobs.service.shutting_down() => {
                    Err(ServiceError::Unavailable("the node is shutting down".to_owned()))
                }
                error = jobs.topic_access_lost(&caller, &topics) => Err(error),
                () = jobs.report_staleness(&caller, &topics, stale, &sender) => Ok(()),
                ended = run.follow(&jobs, &caller, cursors, &topics, table) => ended,
            };
            if ended.as_ref().is_err_and(ServiceError::is_access_error) {
                jobs.service.access().counters().revoked_streams.fetch_add(1, Ordering::Relaxed);
            }
            ended
        });
        Ok(LiveQuery { events, task })
    }

    /// Sends each change of the topics' staleness. Completes once the client has gone.
    async fn report_staleness(
        &self,
        caller: &Caller,
        topics: &[TopicName],
        mut known: Option<String>,
        events: &mpsc::Sender<LiveEvent>,
    ) {
        loop {
            sleep(STALENESS_INTERVAL).await;
            let stale = self.staleness_of_topics(caller, topics).await;
            if stale != known && events.send(LiveEvent::Stale(stale.clone())).await.is_err() {
                return;
            }
            known = stale;
        }
    }

    /// Completes once the caller may no longer read one of the topics.
    async fn topic_access_lost(&self, caller: &Caller, topics: &[TopicName]) -> ServiceError {
        let mut watches = Vec::new();
        for topic in topics {
            let need = Need::Topics(Action::Consume, topic.as_str());
            watches.push(Box::pin(self.service.access().access_lost(caller, need)));
        }
        future::select_all(watches).await.0
    }
}

impl LiveRun {
    /// Loads the joined table, and then follows all partitions.
    async fn follow(
        mut self,
        jobs: &Jobs,
        caller: &Caller,
        mut cursors: Vec<PartitionCursor>,
        topics: &[TopicName],
        table: Option<TopicName>,
    ) -> Result<(), ServiceError> {
        let mut upstreams = LiveUpstreams::new(jobs, topics.to_vec(), table.clone());
        if let Some(table) = table {
            let mut history = jobs.open_history(&table).await?;
            while let Some(rows) =
                jobs.read_history(caller, &mut history, Instant::now() + QUERY_TIME_MAX).await?
            {
                self.evaluator.push(rows).await?;
            }
            cursors.splice(..0, history.cursors);
        }
        let mut inputs = LiveInputs::new(jobs, caller, cursors);
        let mut known = Vec::new();
        while self.rows_left > 0 {
            let counts = inputs.follow_growth()?;
            if counts != known {
                known.clone_from(&counts);
                let resize = self.evaluator.slice(move |run, _| {
                    counts.iter().for_each(|(topic, count)| run.set_partitions(topic, *count));
                });
                resize.await?;
            }
            upstreams.follow_writers(&mut self.evaluator, &mut inputs).await?;
            self.evaluator.push(inputs.next_batch().await?).await?;
            while self.rows_left > 0 && self.send_results(inputs.activity()).await? {}
            if self.rows_left > 0 && upstreams.survey(&mut self.evaluator, &mut inputs).await? {
                while self.rows_left > 0 && self.send_results(inputs.activity()).await? {}
            }
        }
        Ok(())
    }

    /// Sends some of the query's results. Returns whether there were any.
    async fn send_results(&mut self, activity: InputActivity) -> Result<bool, ServiceError> {
        let poll = self.evaluator.slice(move |run, env| {
            for (topic, partition, is_idle) in &activity.partitions {
                run.set_idle(topic, *partition, *is_idle);
            }
            let rows = run.poll(activity.quiet_until, env);
            (rows, run.skipped(), run.first_error().map(str::to_owned))
        });
        let (mut rows, count, reason) = poll.await?;
        if std::mem::replace(&mut self.skipped, count) < count {
            self.send(LiveEvent::Skipped { count, reason }).await?;
        }
        rows.truncate(usize::try_from(self.rows_left).unwrap_or(usize::MAX));
        self.rows_left -= rows.len() as u64;
        if rows.is_empty() {
            return Ok(false);
        }
        self.send(LiveEvent::Rows(rows)).await.map(|()| true)
    }

    async fn send(&mut self, event: LiveEvent) -> Result<(), ServiceError> {
        self.events.send(event).await.map_err(|_| interrupted())
    }
}
