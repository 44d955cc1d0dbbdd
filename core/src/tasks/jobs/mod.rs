//! SQL jobs: the tasks of the `_sys.jobs.*` topics. The rules are in
//! `docs/internals/design/streams.md`.

mod definition;
mod exchange;
mod incomplete;
mod inputs;
mod job;
mod merge;
mod messages;
mod protocol;
mod query_ceilings;
mod replacement;
mod reports;
mod routes;
mod rows;
mod statement;
mod status;
mod step;
mod succession;
mod task;
mod upstream;
mod waits;

pub use definition::{
    JOB_PREFIX, JobControl, JobDefinition, JobRevision, LARGE_STATE_BYTES_MAX, PARALLELISM_MAX,
    STATE_BYTES_MAX, UNLIMITED_RETENTION, job_topic, job_topic_config,
};
pub use protocol::{InputProgress, JobProgress, JobReply, JobReport, JobRequest, Staleness};
pub use query_ceilings::QueryCeilings;
pub(super) use routes::Routes;
pub use succession::{Rebuild, RetainedInput, Succession};
pub use task::JobTask;
