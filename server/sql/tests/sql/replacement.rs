//! The effect on a job's state of replacing one statement by another.

use std::time::Duration;

use sprawl_core::cluster::metadata::FEATURE_LEVEL;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Offset, PartitionId};
use sprawl_core::streams::Counters;
use sprawl_core::tasks::jobs::Succession::{KeepsState, Rebuilds, Unchanged};
use sprawl_core::tasks::jobs::{
    InputProgress, JobDefinition, JobProgress, Rebuild, RetainedInput, Succession,
    UNLIMITED_RETENTION, job_topic,
};
use sprawl_core::time::WallTime;
use sprawl_sql::{JobKind, Statement, compile};

use super::fixture::Fixture;

const TOTALS: &str = "TABLE x AS SELECT shop, SUM(v) AS total FROM orders GROUP BY shop";
const MINUTES: &str =
    "STREAM x AS SELECT SUM(v) AS total FROM orders GROUP BY TUMBLE(ts, INTERVAL '1' MINUTE)";
const DAY: Duration = Duration::from_secs(86_400);
const ID: PartitionId = PartitionId(7);
const NOW_MS: u64 = 1_000_000;

fn define(text: &str) -> JobDefinition {
    let sql = format!("CREATE {text}");
    let job = match compile(&sql, &Fixture) {
        Ok(Statement::Create(job)) => *job,
        other => panic!("{sql}: {other:?}"),
    };
    JobDefinition {
        sql,
        explanation: job.explanation,
        plan: job.plan,
        is_table: job.kind == JobKind::Table,
        output: job.options.topic,
        errors: job.options.errors_topic,
        idle_timeout: job.options.idle_timeout,
        retention: job.options.retention,
        starts: Vec::new(),
        created: WallTime(0),
    }
}

fn with(text: &str, options: &str) -> String {
    text.replacen(" AS ", &format!(" WITH ({options}) AS "), 1)
}

fn succession(old: &str, new: &str) -> Succession {
    Succession::between(&define(old), &define(new))
}

/// Returns a definition as a node reads it from the metadata.
fn stored(definition: &JobDefinition) -> JobDefinition {
    let topic = job_topic("x").expect("a valid name");
    let (key, value) = definition.to_update(&topic, FEATURE_LEVEL);
    let mut view = View::default();
    view.settings.put(key, value);
    JobDefinition::of(&view, &topic).expect("a definition")
}

/// A partition that has lost ten messages, the last of which was stored at this time.
fn trimmed(topic: &str, removed_until: u64) -> RetainedInput {
    RetainedInput {
        topic: topic.parse().expect("a valid name"),
        partition: 0,
        id: ID,
        start: Offset(10),
        removed_until: WallTime(removed_until),
        is_compacted: false,
        is_newer_than_job: false,
    }
}

/// Whether a job that has read a partition up to `position` would lack some of its messages.
fn lacks(job: &JobDefinition, position: u64, input: &RetainedInput) -> bool {
    let offset = Offset(position);
    let progress = JobProgress {
        failure: None,
        watermark: Some(NOW_MS as i64),
        state_bytes: 0,
        outbox_bytes: 0,
        counters: Counters::default(),
        inputs: vec![InputProgress {
            topic: input.topic.clone(),
            partition: 0,
            offset,
            end: offset,
        }],
    };
    Rebuild { old: job, new: job, progress: Some(&progress), now: WallTime(NOW_MS) }.lacks(input)
}

#[test]
fn layout_and_stated_defaults_change_nothing() {
    for new in [
        TOTALS.replace(" FROM", " -- all shops\n  from"),
        TOTALS.replace("BY shop", "BY 1"),
        with(TOTALS, "idle_timeout = '10s', start = 'earliest', accept_data_loss = true"),
    ] {
        assert_eq!(succession(TOTALS, &new), Unchanged, "{new}");
    }
}

#[test]
fn options_and_columns_that_follow_from_the_groups_keep_the_state() {
    for (old, new) in [
        (TOTALS, with(TOTALS, "errors_topic = '_dead.sql.x'")),
        (TOTALS, TOTALS.replace("AS total", "AS total, SUM(v) * 2 AS twice")),
        (MINUTES, with(MINUTES, "grace = '1m', clock_tolerance = '1h'")),
        (MINUTES, MINUTES.replace("AS total", "AS revenue, window_start")),
        (MINUTES, format!("{MINUTES} HAVING SUM(v) > 0")),
    ] {
        assert_eq!(succession(old, &new), KeepsState, "{new}");
    }
}

#[test]
fn other_groups_or_rows_need_a_rebuild() {
    let daily = MINUTES.replace("STREAM", "TABLE");
    let copy = "TABLE x AS SELECT a FROM customers";
    for (old, new) in [
        (TOTALS, TOTALS.replace("AS total", "AS total, MAX(v) AS largest")),
        (TOTALS, TOTALS.replace("GROUP", "WHERE v > 0 GROUP")),
        (TOTALS, format!("{TOTALS} HAVING SUM(v) > 0")),
        (with(TOTALS, "start = 'latest'").as_str(), TOTALS.to_owned()),
        (MINUTES, MINUTES.replace("'1'", "'2'")),
        (daily.as_str(), daily.replace("AS total", "AS revenue")),
        (copy, copy.replace("SELECT a", "SELECT a AS b")),
    ] {
        assert_eq!(succession(old, &new), Rebuilds, "{new}");
    }
}

#[test]
fn job_of_an_older_release_keeps_its_grace_and_gains_unlimited_retention() {
    let daily = MINUTES.replace("STREAM", "TABLE");
    let new = define(&daily);
    assert_eq!((new.plan.grace, new.retention), (5_000, UNLIMITED_RETENTION));
    let mut old = JobDefinition { retention: DAY, ..new.clone() };
    old.plan.grace = 0;
    let old = stored(&old);
    assert_eq!((old.plan.grace, old.retention), (0, UNLIMITED_RETENTION));
    assert_eq!(Succession::between(&old, &new), Unchanged);
    assert_eq!(stored(&define(&with(&daily, "retention = '1d'"))).retention, DAY);
}

#[test]
fn table_needs_all_input_that_it_has_counted() {
    let mut job = define(TOTALS);
    let input = trimmed("orders", 0);
    let whole = RetainedInput { start: Offset(0), ..input.clone() };
    assert!(lacks(&job, 50, &input));
    assert!(!lacks(&job, 50, &whole));
    assert!(lacks(&job, 50, &RetainedInput { is_compacted: true, ..whole.clone() }));
    assert!(lacks(&job, 50, &RetainedInput { is_newer_than_job: true, ..whole }));
    job.starts = vec![(ID, Offset(10))];
    assert!(!lacks(&job, 50, &input));
}

#[test]
fn compaction_costs_a_table_over_changes_nothing() {
    let input = RetainedInput { start: Offset(0), is_compacted: true, ..trimmed("customers", 0) };
    assert!(!lacks(&define(&TOTALS.replace("orders", "customers")), 50, &input));
}

#[test]
fn stream_needs_only_the_input_that_can_reach_its_state() {
    let minutes = define(MINUTES);
    // A window of one minute, and as much for a fast clock.
    assert!(!lacks(&minutes, 50, &trimmed("orders", NOW_MS - 120_000)));
    assert!(lacks(&minutes, 50, &trimmed("orders", NOW_MS - 119_999)));
    assert!(lacks(&minutes, 9, &trimmed("orders", 0)));
    assert!(lacks(&define(&MINUTES.replace("TUMBLE", "SESSION")), 50, &trimmed("orders", 0)));
    let distinct = define("STREAM x WITH (state_ttl = '10s') AS SELECT DISTINCT id FROM orders");
    assert!(!lacks(&distinct, 50, &trimmed("orders", NOW_MS - 10_000)));
    assert!(lacks(&distinct, 50, &trimmed("orders", NOW_MS - 9_999)));
    let joined = define("STREAM x AS SELECT c.a FROM orders o JOIN customers c ON o.c = c.id");
    assert!(!lacks(&joined, 50, &trimmed("orders", NOW_MS)));
    assert!(lacks(&joined, 50, &trimmed("customers", 0)));
}

#[test]
fn rebuilt_table_starts_at_the_offsets_that_were_checked() {
    let job = &define(TOTALS);
    let rebuild = Rebuild { old: job, new: job, progress: None, now: WallTime(0) };
    assert_eq!(rebuild.starts(&[trimmed("orders", 0)]), [(ID, Offset(10))]);
}

#[test]
fn newer_schema_rebuilds_only_a_job_that_reads_nested_values() {
    let with_reader = |columns: &str, id: Option<u32>| {
        let mut job = define(&TOTALS.replace("orders", &format!("orders ({columns})")));
        job.plan.reader_schemas.extend(id.map(|id| (job.plan.source.topic.clone(), id)));
        job
    };
    let change = |columns: &str, old: Option<u32>| {
        Succession::between(&with_reader(columns, old), &with_reader(columns, Some(2)))
    };
    assert_eq!(change("shop TEXT, v INT", Some(1)), KeepsState);
    assert_eq!(change("shop JSONB, v INT", Some(1)), Rebuilds);
    assert_eq!(change("shop JSONB, v INT", Some(2)), Unchanged);
    assert_eq!(change("shop JSONB, v INT", None), KeepsState);
}
