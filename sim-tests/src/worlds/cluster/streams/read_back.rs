//! The client that reads all topics and tables back after the workload, and checks them.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use sprawl_core::ids::{Offset, PartitionId};
use tokio::time::sleep;

use super::CHANGES;
use super::client::{BACKOFF_MS, Client, Page};
use super::publisher::CUSTOMER_COUNT;
use super::source::next_position;
use crate::client::HttpResult;
use crate::invariants::Findings;
use crate::invariants::streams::{
    CUSTOMERS, ERROR_REASONS, ORDERS, PAYMENTS, Query, Topics, check_error_rows, check_lookup,
    check_lookup_positions, check_results, check_source_positions, count_errors,
};
use crate::limits::Limit;
use crate::plan::SimRng;
use crate::time::elapsed;

/// Pause between two checks. Correct results must stay correct for this long.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Most attempts of one request during a check.
const ATTEMPTS_MAX: usize = 5;

/// The messages read so far, and the offset at which to continue in each partition.
#[derive(Default)]
struct Reading {
    topics: Topics,
    next: BTreeMap<PartitionId, Offset>,
}

impl Client {
    /// Checks everything until it passes twice in a row, or reports the violations that remain
    /// once no job has advanced in its input for `patience`. Then drops the jobs.
    pub(super) async fn read_back(mut self, patience: Duration) {
        self.shared.state().advanced_at = elapsed();
        let mut reading = Reading::default();
        let mut passes = 0;
        self.resume_jobs(elapsed() + patience).await;
        while passes < 2 {
            sleep(CHECK_INTERVAL).await;
            let pending = Findings::default();
            self.check_all(&mut reading, &pending).await;
            let violations = pending.violations();
            self.log(&format!("pending violations: {violations:?}"));
            passes = if violations.is_empty() { passes + 1 } else { 0 };
            if passes == 0 && elapsed() >= self.shared.advanced_at() + patience {
                let findings = &self.shared.findings;
                violations.into_iter().for_each(|(name, detail)| findings.violated(name, detail));
                break;
            }
        }
        self.count_messages(&reading.topics);
        for job in self.shared.plan.jobs.clone() {
            let statement = format!("DROP JOB IF EXISTS {}", job.query.name());
            while self.sql(&statement).await.ok().is_none() {
                self.pause(BACKOFF_MS).await;
            }
        }
    }

    /// Resumes the paused jobs. They then catch up while the first check reads the topics.
    async fn resume_jobs(&mut self, limit: Duration) {
        for query in self.shared.plan.jobs.clone().into_iter().map(|job| job.query) {
            while elapsed() < limit {
                match self.job_status(query).await {
                    Some(job) if job["status"] != "paused" => break,
                    Some(_) => drop(self.sql(&format!("RESUME JOB {}", query.name())).await),
                    None => {}
                }
                self.pause(BACKOFF_MS).await;
            }
        }
    }

    async fn check_all(&mut self, reading: &mut Reading, findings: &Findings) {
        let report = |result: Result<(), String>| {
            result.unwrap_or_else(|detail| findings.violated("JobsDrain", detail));
        };
        // The outputs are read again once their job has drained.
        let outputs = self.shared.plan.jobs.iter().map(|job| job.query.name());
        let topics: Vec<_> =
            [ORDERS, PAYMENTS, CUSTOMERS, CHANGES].into_iter().chain(outputs).collect();
        if let Err(detail) = self.read(&topics, reading).await {
            return report(Err(detail));
        }
        for job in self.shared.plan.jobs.clone() {
            report(self.check_job(job.query, reading, findings).await);
        }
        report(self.check_source(reading, findings).await);
    }

    /// Checks the topics of a job. The error says why the job has not drained.
    async fn check_job(
        &mut self,
        query: Query,
        reading: &mut Reading,
        findings: &Findings,
    ) -> Result<(), String> {
        let name = query.name();
        let job = self.job_status(query).await.ok_or(format!("{name} reports no status"))?;
        self.note_progress(name, &job);
        if job["status"] == "paused" {
            self.sql(&format!("RESUME JOB {name}")).await;
        }
        if job["status"] != "running" || job["lag"] != 0 {
            return Err(format!("{name} has not read all of its input: {job}"));
        }
        self.read(&[name, &query.errors_topic()], reading).await?;
        let topics = &reading.topics;
        let grace_ms = self.shared.plan.grace_ms;
        let excluded = check_error_rows(query, grace_ms, topics, findings);
        let batch = query.evaluate(topics, &excluded);
        check_results(query, topics, &batch, findings);
        if matches!(query, Query::Keyed | Query::Merged) {
            self.check_order_of(name, topics, findings).await?;
        }
        if query == Query::Totals {
            // An answer of several pages reports only the positions of its oldest page.
            let is_one_page = !Limit::JobTablePageBytes.was_reached();
            if is_one_page {
                for answer in &self.shared.state().lookups {
                    check_lookup_positions(answer, topics, findings);
                }
            }
            self.check_table(name, &batch, findings).await?;
        }
        Ok(())
    }

    /// Notes whether a job has read further than in any earlier check. Its lag would not show that
    /// while another job still writes its input.
    fn note_progress(&self, name: &'static str, job: &Value) {
        let inputs = job["inputs"].as_array().into_iter().flatten();
        let position: u64 = inputs.filter_map(|input| input["offset"].as_u64()).sum();
        let mut state = self.shared.state();
        if position > state.positions.get(name).copied().unwrap_or(0) {
            state.positions.insert(name, position);
            state.advanced_at = elapsed();
        }
    }

    /// Reads a table by key, by key range, and with a one-off query.
    async fn check_table(
        &mut self,
        name: &str,
        batch: &[Value],
        findings: &Findings,
    ) -> Result<(), String> {
        let mut bounds = [(); 2].map(|()| format!("c{}", self.rng.range(1, CUSTOMER_COUNT)));
        bounds.sort();
        let [from, to] = bounds.each_ref().map(String::as_str);
        for (keys, last) in [(format!("key={from}"), from), (format!("from={from}&to={to}"), to)] {
            let path = format!("/tables/{name}/rows?{keys}");
            let mut expected = batch.to_vec();
            expected.retain(|row| (Some(from)..=Some(last)).contains(&row["customer"].as_str()));
            check_lookup(&path, &rows_of(&path, &self.get(&path).await)?, &expected, findings);
        }
        let select = format!("SELECT * FROM {name}");
        check_lookup(&select, &rows_of(&select, &self.sql(&select).await)?, batch, findings);
        self.shared.count("lookups", 3);
        Ok(())
    }

    async fn check_source(
        &mut self,
        reading: &mut Reading,
        findings: &Findings,
    ) -> Result<(), String> {
        let state = self.read_connector().await.ok_or("the connector reports no state")?;
        self.read(&[CHANGES], reading).await?;
        check_source_positions(CHANGES, next_position(&state), &reading.topics, findings);
        Ok(())
    }

    /// Reads the new messages of all partitions of the topics. The partitions are read
    /// concurrently, because each may have hundreds of small segments in a slow object store.
    async fn read(&mut self, topics: &[&str], reading: &mut Reading) -> Result<(), String> {
        let mut readers = Vec::new();
        for &topic in topics {
            for partition in self.shared.partitions(topic) {
                let from = reading.next.get(&partition.id).copied().unwrap_or_default();
                let rng = SimRng::new(self.rng.range(0, u32::MAX.into()), self.number);
                let reader = Self { shared: self.shared.clone(), number: self.number, rng };
                let pages = reader.read_partition(topic.to_owned(), partition.number, from);
                readers.push((topic, partition, tokio::spawn(pages)));
            }
        }
        let mut result = Ok(());
        for (topic, partition, reader) in readers {
            let (pages, outcome) = reader.await.expect("a reader is not cancelled");
            for record in pages.iter().flat_map(|page| &page.records) {
                let message = record.message().ok().flatten().expect("a fetch has messages");
                reading.topics.insert(topic, (partition.number, record.header().offset.0), message);
            }
            reading.next.extend(pages.last().map(|page| (partition.id, page.next)));
            result = result.and(outcome);
        }
        result
    }

    /// Returns the pages from `from` on, and whether they reach the end of the partition.
    async fn read_partition(
        mut self,
        topic: String,
        number: u32,
        mut from: Offset,
    ) -> (Vec<Page>, Result<(), String>) {
        let mut pages = Vec::new();
        let mut failures = 0;
        while failures < ATTEMPTS_MAX {
            let Some(page) = self.fetch(&topic, number, from).await else {
                failures += 1;
                self.pause(BACKOFF_MS).await;
                continue;
            };
            let is_last = page.next >= page.end;
            from = page.next;
            pages.push(page);
            if is_last {
                return (pages, Ok(()));
            }
        }
        (pages, Err(format!("{topic}/{number} cannot be read at {from}")))
    }

    fn count_messages(&self, topics: &Topics) {
        let shared = &self.shared;
        let lookups = shared.state().lookups.len();
        shared.count("lookups", lookups);
        shared.count("source positions", topics.messages(CHANGES).count());
        for query in shared.plan.jobs.iter().map(|job| job.query) {
            shared.count("results", topics.messages(query.name()).count());
            for (reason, event) in ERROR_REASONS {
                shared.count(event, count_errors(query, reason, topics));
            }
        }
    }
}

fn rows_of(request: &str, result: &HttpResult) -> Result<Vec<Value>, String> {
    let rows = result.ok().and_then(|body| body["rows"].as_array());
    rows.cloned().ok_or_else(|| format!("{request} should return rows, but got {result}"))
}
