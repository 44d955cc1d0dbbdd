//! SQL jobs: the tasks of the `_sys.jobs.*` topics. The rules are in
//! `docs/internals/design/streams.md`.

mod definition;
mod inputs;
mod messages;
mod protocol;
mod task;

pub use definition::{
    JOB_PREFIX, JobControl, JobDefinition, PARALLELISM_MAX, STATE_BYTES_MAX, job_topic,
    job_topic_config,
};
pub use protocol::{InputProgress, JobProgress, JobReply, JobRequest};
pub use task::JobTask;
