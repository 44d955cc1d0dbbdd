//! A job whose unread input is trimmed (rule F2f).

use std::time::Duration;

use sprawl_core::broker::command::{AppendBatch, Command, PartitionCommand};
use sprawl_core::broker::log::Message;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::metadata::{CatalogChange, Change, FEATURE_LEVEL};
use sprawl_core::ids::{Offset, Source};
use sprawl_core::streams::{self, Column, Plan, Selected};
use sprawl_core::tasks::builtin_task;
use sprawl_core::tasks::jobs::{
    JobControl, JobDefinition, JobProgress, JobReply, JobRequest, job_topic_config,
};
use sprawl_core::time::WallTime;

use crate::harness::cluster::brokers::task_hosts::reply_of;
use crate::harness::cluster::brokers::{BrokerCluster, name};

const JOB: &str = "_sys.jobs.copy";
const SECOND: Duration = Duration::from_secs(1);

/// Creates the topic `in`, with five messages in each of two partitions.
fn start() -> BrokerCluster {
    let mut cluster = BrokerCluster::with_tasks(3, builtin_task).with_jobs();
    cluster.create_topic("in", 2);
    cluster.create_topic("out", 1);
    cluster.create_topic("errors", 1);
    for partition in 0..2 {
        let message = Message { payload: Some("{}".into()), ..Default::default() };
        let command = Command::Append(AppendBatch::new(Source(u64::MAX), vec![message; 5]));
        let append = PartitionCommand { topic: name("in"), partition, of: None, command };
        let stored = cluster.request(1, Request::Command(Box::new(append)));
        assert!(matches!(stored, Response::Command(_)), "{stored:?}");
    }
    cluster
}

fn create_paused_job(cluster: &mut BrokerCluster) {
    let source = streams::Source { topic: name("in"), columns: vec![Column::Payload], time: None };
    let select = vec![Selected::AllFields(0)];
    let plan = Plan { select, is_revised: false, ..Plan::of_source(source) };
    let definition = JobDefinition {
        sql: String::new(),
        explanation: String::new(),
        plan,
        is_table: false,
        output: name("out"),
        errors: name("errors"),
        idle_timeout: SECOND,
        retention: SECOND,
        starts: Vec::new(),
        created: WallTime(0),
    };
    let control = JobControl { is_paused: true, ..JobControl::default() };
    let definition = definition.to_update(&name(JOB), cluster.view(1).level);
    let updates = vec![definition, control.to_update(&name(JOB), cluster.view(1).level)];
    commit(cluster, CatalogChange { updates, topics: vec![(name(JOB), job_topic_config(1))] });
}

fn commit(cluster: &mut BrokerCluster, change: CatalogChange) {
    let basis = cluster.view(1).settings.catalog_revision();
    cluster.commit(Change::Catalog { basis, change, requester: None });
    cluster.advance(SECOND * 2);
}

fn trim(cluster: &mut BrokerCluster, partition: u32, below: u64) {
    let request = Request::Trim { topic: name("in"), partition, of: None, below: Offset(below) };
    let response = cluster.request(1, request);
    assert!(matches!(response, Response::Trimmed { .. }), "{response:?}");
}

/// Makes the task forget the pages that it has fetched.
fn fail_over(cluster: &mut BrokerCluster) {
    cluster.fail_over(JOB, 0);
    cluster.advance(SECOND * 2);
}

fn status(cluster: &mut BrokerCluster) -> JobProgress {
    let reply =
        reply_of(cluster.request(1, JobRequest::Status.to_request(&name(JOB), 0, FEATURE_LEVEL)));
    let Ok(JobReply::Status { progress, .. }) = reply.decode::<JobReply>() else {
        panic!("{reply:?}")
    };
    progress
}

fn resume(cluster: &mut BrokerCluster) -> JobProgress {
    let resumes = JobControl::of(cluster.view(1), &name(JOB)).expect("the job exists").resumes + 1;
    let control = JobControl { resumes, ..JobControl::default() };
    let updates = vec![control.to_update(&name(JOB), cluster.view(1).level)];
    commit(cluster, CatalogChange { updates, topics: Vec::new() });
    status(cluster)
}

#[track_caller]
fn assert_lost(progress: &JobProgress, losses: &str) {
    let failure = progress.failure.as_deref().unwrap_or_default();
    assert!(failure.starts_with(&format!("{losses} were removed")), "{progress:?}");
}

#[track_caller]
fn assert_running(progress: &JobProgress, rows_in: u64) {
    assert_eq!(progress.failure, None);
    assert_eq!(progress.counters.rows_in, rows_in);
}

#[test]
fn job_that_has_read_nothing_reports_what_was_trimmed_since_it_started() {
    let mut cluster = start();
    trim(&mut cluster, 0, 1);
    create_paused_job(&mut cluster);
    trim(&mut cluster, 0, 3);
    trim(&mut cluster, 1, 3);
    fail_over(&mut cluster);
    assert_lost(&resume(&mut cluster), "2 messages of in/0, 3 messages of in/1");
    fail_over(&mut cluster);
    assert_running(&resume(&mut cluster), 4);
}

#[test]
fn resume_accepts_only_the_reported_gaps() {
    let mut cluster = start();
    create_paused_job(&mut cluster);
    trim(&mut cluster, 0, 2);
    fail_over(&mut cluster);
    assert_lost(&resume(&mut cluster), "2 messages of in/0");
    for below in [2, 4] {
        trim(&mut cluster, 1, below);
        fail_over(&mut cluster);
        assert_lost(&resume(&mut cluster), &format!("{below} messages of in/1"));
    }
    assert_running(&resume(&mut cluster), 4);
}

#[test]
fn trim_up_to_the_end_is_reported_once_without_a_further_message() {
    let mut cluster = start();
    create_paused_job(&mut cluster);
    trim(&mut cluster, 0, 5);
    fail_over(&mut cluster);
    assert_lost(&resume(&mut cluster), "5 messages of in/0");
    assert_running(&resume(&mut cluster), 5);
    fail_over(&mut cluster);
    assert_running(&status(&mut cluster), 5);
}
