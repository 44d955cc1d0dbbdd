//! Models of SQL jobs, functions and connectors.

use std::collections::BTreeMap;

use serde_json::Value;

use super::from_json::models;

models! {
    /// The response of `/jobs`.
    struct JobList {
        jobs: Vec<Job>,
    }

    /// A stream or table with its counters.
    struct Job {
        name: Option<String>,
        kind: Option<String>,
        status: Option<String>,
        error: Option<String>,
        sources: Option<Vec<String>>,
        topic: Option<String>,
        errors_topic: Option<String>,
        parallelism: Option<u64>,
        created_at: Option<String>,
        partial: bool,
        lag: Option<u64>,
        watermark: Option<i64>,
        state_bytes: Option<u64>,
        state_limit: Option<u64>,
        rows_in: Option<u64>,
        rows_out: Option<u64>,
        rows_late: Option<u64>,
        rows_failed: Option<u64>,
        owner: Option<String>,
        rate_quotas: Option<Vec<String>>,
        revision: Option<u64>,
        waiting_for: Option<String>,
        stalled: Option<bool>,
        advice: Option<String>,
        sql: Option<String>,
        plan: Option<String>,
        inputs: Vec<JobInput>,
    }

    /// The position of a task in one partition.
    struct JobInput {
        task: Option<u64>,
        topic: Option<String>,
        partition: Option<u64>,
        offset: Option<u64>,
        lag: Option<u64>,
    }

    /// The answer to a statement without rows. Its kind decides which field it has.
    struct SqlSummary {
        job: Job,
        plan: Option<String>,
        name: Option<String>,
    }

    /// The response of `/functions`.
    struct FunctionList {
        functions: Vec<Function>,
    }

    /// A WebAssembly function.
    struct Function {
        name: Option<String>,
        parameters: Option<Vec<String>>,
        returns: Option<String>,
        bytes: Option<u64>,
        created_at: Option<String>,
    }

    /// The response of `/connectors`.
    struct ConnectorList {
        connectors: Vec<Connector>,
    }

    /// A source or sink with its counters.
    struct Connector {
        name: Option<String>,
        kind as "type": Option<String>,
        topic: Option<String>,
        status: Option<String>,
        error: Option<String>,
        lag: Option<u64>,
        messages: Option<u64>,
        dead_letters: Option<u64>,
        dead_letter_topic: Option<String>,
        created_at: Option<String>,
        owner: Option<String>,
        rate_quotas: Option<Vec<String>>,
        config: BTreeMap<String, Value>,
    }
}
