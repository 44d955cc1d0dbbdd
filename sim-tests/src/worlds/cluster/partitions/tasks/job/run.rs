//! The course of a run: publishing, creating and replacing the job, and reading its results.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{join_all, join3};
use sprawl_core::broker::log;
use sprawl_core::cluster::metadata::Change;
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::Offset;
use sprawl_core::tasks::jobs::{JobProgress, JobReply, JobRequest, Staleness};

use super::batch::{Batch, Outcome};
use super::checks::{compare, compare_rows, progress_text};
use super::input::{Body, END_TIME, Lane, Message, Row, Side};
use super::query::{Query, Trap};
use super::requests::{BACKOFF, Page, STALL_LIMIT, append, call, end_of, read, scan, status};
use super::trim::Missed;
use super::{Cluster, JobPlan, Ttl, Verdict, topic};

const LOOKUP_INTERVAL: Duration = Duration::from_millis(1_500);
/// The pause after the stray values, which exceeds the differences between the nodes' clocks.
const STRAY_VALUE_AGE: Duration = Duration::from_secs(1);
/// The most that a task's counters take, which is less than they do with one more row.
const EMPTY_STATE_BYTES: u64 = 130;
/// The key of the first row that closes windows. No generated row has it.
const END_KEY: u32 = 100;

pub(super) struct Run {
    plan: JobPlan,
    cluster: Cluster,
    /// The offset of each stored message, by its id.
    offsets: RefCell<BTreeMap<i64, Offset>>,
    /// The messages that were trimmed before the job read them. They are no longer in the plan.
    missed: Vec<Message>,
    /// The revision of the job's newest statement.
    revision: Cell<u64>,
}

impl Run {
    pub(super) fn new(plan: JobPlan, cluster: Cluster) -> Self {
        Self {
            plan,
            cluster,
            offsets: RefCell::default(),
            missed: Vec::new(),
            revision: Cell::new(0),
        }
    }

    pub(super) async fn check(mut self) -> Verdict {
        let query = self.plan.query.clone();
        for &side in query.sides() {
            let config = TopicConfig {
                partitions: self.plan.partitions,
                compaction: self.plan.has_stray_values,
                ..TopicConfig::default()
            };
            self.cluster.commit(Change::create_topic(topic(side.topic()), config)).await;
            if query.is_timed() {
                for key in END_KEY..END_KEY + self.plan.partitions {
                    self.add(side, key, Body::Row(Row { ts: END_TIME, ..Row::default() }));
                }
            }
        }
        self.plan.check_one_off(&self.cluster.view())?;
        if self.plan.has_stray_values {
            self.publish_stray_values().await;
        }
        // Unless a change of the table revises the results, they would depend on its timing.
        if query.joins_table() && (!query.left_changes || query.is_timed()) {
            let table = self.plan.messages.iter_mut().filter(|one| one.side == Side::Right);
            table.for_each(|message| message.at_ms = 0);
            self.publish(&[Side::Right]).await;
        }
        let ((), lookups, missed) =
            join3(self.publish(query.sides()), self.administer(), self.trim_input()).await;
        let lookups = lookups?;
        self.set_aside(&missed?);
        self.cluster.healed().await;
        if self.plan.ttl == Some(Ttl::Short) {
            return self.check_expiry().await;
        }
        lookups.iter().try_for_each(|page| self.check_lookup(page))?;
        self.check_results().await?;
        if self.plan.deletes_all {
            self.delete_all().await?;
        }
        Ok(())
    }

    fn add(&mut self, side: Side, key: u32, body: Body) {
        let messages = &mut self.plan.messages;
        let id = messages.iter().chain(&self.missed).map(|one| one.id + 1).max().unwrap_or(0);
        let at_ms = messages.last().map_or(0, |last| last.at_ms);
        messages.push(Message { id, at_ms, side, key, body });
    }

    async fn publish(&self, sides: &[Side]) {
        let lanes = |side: &Side| std::iter::repeat(*side).zip(0..self.plan.partitions);
        join_all(sides.iter().flat_map(lanes).map(|lane| self.publish_lane(lane))).await;
    }

    /// Gives each key a value in the partition that is not its own. No check knows of these values,
    /// so each must be replaced by the key's later messages (rule F4c).
    async fn publish_stray_values(&self) {
        let lefts = self.plan.messages.iter().filter(|message| message.side == Side::Left);
        let keys: BTreeSet<u32> = lefts.map(|message| message.key).collect();
        let body = Body::Row(Row { k: Some(0), v: Some(1), ..Row::default() });
        let stray = |&key| Message { id: -1, at_ms: 0, side: Side::Left, key, body: body.clone() };
        let strays: Vec<Message> = keys.iter().map(stray).collect();
        for partition in 0..self.plan.partitions {
            let lane = (Side::Left, partition);
            let foreign: Vec<&Message> =
                strays.iter().filter(|one| one.lane(self.plan.partitions) != lane).collect();
            if !foreign.is_empty() {
                append(&self.cluster, lane, "stray", 0, &foreign).await;
            }
        }
        self.cluster.count("run with stray values");
        self.cluster.sleep(STRAY_VALUE_AGE).await;
    }

    /// Appends the messages that a partition lacks, each burst at its time.
    async fn publish_lane(&self, lane: Lane) {
        let own = self.plan.messages.iter().filter(|one| one.lane(self.plan.partitions) == lane);
        let (stored, new): (Vec<&Message>, Vec<_>) =
            own.partition(|message| self.offsets.borrow().contains_key(&message.id));
        let missed = self.missed.iter().filter(|one| one.lane(self.plan.partitions) == lane);
        let mut sequence = (stored.len() + missed.count()) as u64;
        for burst in new.chunk_by(|one, next| one.at_ms == next.at_ms) {
            self.sleep_until(burst[0].at_ms).await;
            let first = append(&self.cluster, lane, "publisher", sequence, burst).await;
            sequence += burst.len() as u64;
            for (message, offset) in burst.iter().zip(first.0..) {
                self.cluster.log(|| format!("has published {}", serde_json::json!(message)));
                self.offsets.borrow_mut().insert(message.id, Offset(offset));
            }
        }
    }

    /// Creates the jobs. Then either replaces the job, or returns lookups made during the faults.
    async fn administer(&self) -> Verdict<Vec<Page>> {
        let Self { plan, cluster, .. } = self;
        let query = &plan.query;
        self.sleep_until(plan.created_at_ms).await;
        if let Some(side) = plan.copied {
            plan.install(plan.copy_statement(side), 0, cluster).await?;
        }
        if let Some(at_ms) = plan.replaced_at_ms {
            // A table must lose the keys of its first statement. A stream keeps its results.
            let wider = Query { filter: None, trap: None, ..query.clone() };
            let first = if query.is_table { &wider } else { query };
            plan.install(plan.statement(first), 0, cluster).await?;
            plan.resume_copy(cluster).await;
            self.sleep_until(at_ms).await;
            plan.install(plan.statement(query), 1, cluster).await?;
            self.revision.set(1);
            return Ok(Vec::new());
        }
        if let Some(restatement) = plan.restatement {
            plan.install(restatement.first_statement(plan), 0, cluster).await?;
            self.sleep_until(restatement.at_ms).await;
            self.revision.set(restatement.run(plan, cluster).await?);
            return Ok(Vec::new());
        }
        plan.install(plan.statement(query), 0, cluster).await?;
        plan.resume_copy(cluster).await;
        // In any other table, the input positions alone do not decide the rows.
        let is_direct =
            plan.tasks == 1 && plan.copied.is_none() && !query.has_join() && !plan.has_stray_values;
        let mut lookups = Vec::new();
        while query.is_table && is_direct && !query.is_timed() && !cluster.is_healed() {
            lookups.push(scan(cluster, 0, Vec::new(), u32::MAX).await);
            cluster.sleep(LOOKUP_INTERVAL).await;
        }
        Ok(lookups)
    }

    /// Makes the plan's trim, if it has one. Returns the offsets that the job missed.
    async fn trim_input(&self) -> Verdict<Missed> {
        let Some(trim) = self.plan.trim else { return Ok(Missed::new()) };
        self.sleep_until(trim.paused_at_ms).await;
        trim.run(&self.plan, &self.cluster).await
    }

    /// Takes the missed messages out of the plan, so that the checks see only what the job read.
    fn set_aside(&mut self, missed: &Missed) {
        let partitions = self.plan.partitions;
        let offsets = self.offsets.borrow();
        let is_missed = |message: &mut Message| {
            let gap = missed.get(&message.lane(partitions));
            gap.is_some_and(|gap| gap.contains(&offsets[&message.id].0))
        };
        self.missed = self.plan.messages.extract_if(.., is_missed).collect();
    }

    fn check_lookup(&self, page: &Page) -> Verdict {
        let mut messages = self.plan.messages.clone();
        messages.retain(|message| {
            let (side, partition) = message.lane(self.plan.partitions);
            page.inputs.iter().any(|input| {
                input.topic.as_str() == side.topic()
                    && input.partition == partition
                    && self.offsets.borrow()[&message.id] < input.offset
            })
        });
        // Before its first step, a table has not even the row of an aggregate without keys.
        if page.next.is_some() || (messages.is_empty() && page.rows.is_empty()) {
            return Ok(());
        }
        self.cluster.count("lookup during faults");
        let batch = Batch {
            plan: &self.plan,
            messages: &messages,
            late: &BTreeMap::new(),
            closes_all: false,
        };
        compare_rows(
            &format!("a lookup after {} messages", messages.len()),
            &page.rows,
            batch.results(),
        )
    }

    /// Waits for the results of all input, and checks them. Returns the size of the largest state.
    async fn check_results(&self) -> Verdict<u64> {
        let Self { plan, cluster, .. } = self;
        if plan.copied.is_some() {
            self.drain("copy", 0).await?;
        }
        let mut state_bytes = 0;
        let mut rows = Vec::new();
        let mut stale = None;
        let mut rows_in = 0;
        for task in 0..plan.tasks {
            let progress = self.drain("results", task).await?;
            state_bytes = progress.state_bytes.max(state_bytes);
            rows_in += progress.counters.rows_in;
            let mut next = Some(Vec::new());
            while let Some(from) = next {
                let page = scan(cluster, task, from, 10).await;
                rows.extend(page.rows);
                stale = stale.or(page.stale);
                next = page.next;
            }
        }
        let messages = plan.messages.len() as u64;
        if plan.restatement.is_some() && rows_in != messages {
            let detail = format!("the replaced job reflects {rows_in} of {messages} messages");
            return Err(("JobKeepsState", detail));
        }
        let late = plan.check_errors(&self.read_errors().await?)?;
        if !late.is_empty() {
            cluster.count("run with late rows");
        }
        let results = self.read_results().await?;
        let batch = Batch { plan, messages: &plan.messages, late: &late, closes_all: false };
        compare("the output", results.clone(), batch.results())?;
        if plan.query.is_table {
            compare_rows(
                "the table",
                &rows,
                results.into_iter().map(|one| vec![Some(one)]).collect(),
            )?;
        }
        let lacks_rows = plan.query.trap == Some(Trap::Limit)
            && plan.messages.iter().any(|one| batch.fails(one));
        // Replacing a stream clears the mark, and reports no earlier row again.
        let is_cleared = !plan.query.is_table && plan.replaced_at_ms.is_some();
        match stale {
            None if lacks_rows && !is_cleared => Err((
                "JobMatchesBatch",
                "a limit has cost a row, but the job is not stale".to_owned(),
            )),
            Some(cause) if !lacks_rows || cause != Staleness::Incomplete => Err((
                "JobsDrain",
                format!("the results are complete, but the job says that it {cause}"),
            )),
            _ => Ok(state_bytes),
        }
    }

    /// Waits until all keys have expired, after which the output must have deleted each.
    async fn check_expiry(&self) -> Verdict {
        if self.plan.copied.is_some() {
            self.drain("copy", 0).await?;
        }
        for task in 0..self.plan.tasks {
            let mut deadline = None;
            while self.drain("results", task).await?.state_bytes > EMPTY_STATE_BYTES {
                let now = self.cluster.now();
                if now > *deadline.get_or_insert(now + STALL_LIMIT) {
                    return Err((
                        "BoundsHold",
                        format!("the state of task {task} does not expire"),
                    ));
                }
                self.cluster.sleep(LOOKUP_INTERVAL).await;
            }
        }
        self.plan.check_errors(&self.read_errors().await?)?;
        compare("after its time to live, the output", self.read_results().await?, Vec::new())
    }

    /// Returns the errors, each with the id of its message.
    async fn read_errors(&self) -> Verdict<Vec<log::Message>> {
        let errors = read(&self.cluster, self.plan.errors_topic(), 0).await;
        if !self.plan.hides_errors {
            return Ok(errors);
        }
        let offsets = self.offsets.borrow();
        errors.into_iter().map(|error| self.plan.identify_hidden(error, &offsets)).collect()
    }

    async fn read_results(&self) -> Verdict<Vec<Outcome>> {
        let numbers = 0..self.plan.output_partitions;
        let reads = numbers.map(|number| read(&self.cluster, "results", number));
        self.plan.fold(&join_all(reads).await.concat())
    }

    /// Waits until a task has read its inputs, and delivered their results.
    async fn drain(&self, job: &str, task: u32) -> Verdict<JobProgress> {
        let Self { plan, cluster, .. } = self;
        let is_copy = job == "copy";
        let revision = if is_copy { 0 } else { self.revision.get() };
        let watermark = (!is_copy && plan.query.is_timed()).then_some(END_TIME - plan.grace);
        let mut most_rows = 0;
        let mut deadline = cluster.now() + STALL_LIMIT;
        loop {
            // The first report shows that the status belongs to the final statement.
            let mut is_done = self.has_delivered(job, task, revision).await;
            let progress = status(cluster, job, task).await;
            if plan.omits_grace && progress.watermark > watermark {
                let detail = format!("the default grace is too short {}", progress_text(&progress));
                return Err(("TimelyRowIsNotLate", detail));
            }
            is_done &= progress.watermark == watermark;
            for input in &progress.inputs {
                is_done =
                    is_done && input.offset >= end_of(cluster, &input.topic, input.partition).await;
            }
            if is_done && self.has_delivered(job, task, revision).await {
                return Ok(progress);
            }
            let rows = progress.counters.rows_in + progress.counters.rows_out;
            if rows > most_rows {
                most_rows = rows;
                deadline = cluster.now() + STALL_LIMIT;
            }
            if cluster.now() > deadline {
                let status = progress_text(&progress);
                return Err((
                    "JobsDrain",
                    format!("task {task} of the job {job} is stuck {status}"),
                ));
            }
            cluster.sleep(BACKOFF).await;
        }
    }

    async fn has_delivered(&self, job: &str, task: u32, revision: u64) -> bool {
        let reply = call(&self.cluster, job, task, JobRequest::Report).await;
        matches!(reply, JobReply::Report(it) if it.revision == revision && it.behind.is_none())
    }

    /// Deletes every row, after which the job must have no results and no state.
    async fn delete_all(&mut self) -> Verdict {
        let mut keys: Vec<_> = self.plan.messages.iter().map(|one| (one.side, one.key)).collect();
        keys.sort();
        keys.dedup();
        for (side, key) in keys {
            self.add(side, key, Body::Tombstone);
        }
        let query = &self.plan.query;
        self.publish(query.sides()).await;
        self.cluster.count("deletion of all rows");
        let bytes = self.check_results().await?;
        if bytes > EMPTY_STATE_BYTES && !query.has_one_group() {
            return Err(("BoundsHold", format!("a task without rows has {bytes} bytes of state")));
        }
        Ok(())
    }

    async fn sleep_until(&self, at_ms: u64) {
        self.cluster.sleep(Duration::from_millis(at_ms).saturating_sub(self.cluster.now())).await;
    }
}
