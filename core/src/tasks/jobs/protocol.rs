//! The calls that a job's task answers. They are sent between nodes.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::broker::log::Message;
use crate::broker::request::Request;
use crate::ids::{ChangeIndex, Offset, TopicName};
use crate::streams::{Counters, Floors, InputMessage};
use crate::tasks::runtime::call_request;
use crate::time::WallTime;
use crate::wire;

/// A request to one task of a job. It changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobRequest {
    /// Returns [`JobReply::Status`].
    Status,
    /// Returns [`JobReply::Page`]: the task's rows of a table, in the order of their keys.
    Scan {
        /// The smallest key to return, as [`sort_key`](crate::streams::sort_key) encodes it.
        from: Vec<u8>,
        /// The key at which to stop. Appending 0xFF to a key includes all that start with it.
        before: Vec<u8>,
        /// The maximum number of rows.
        count_max: u32,
    },
    /// Returns [`JobReply::Report`].
    Report,
}

/// The answer of a task. It reveals only committed state.
///
/// `legacy::job_reply` implements the serde traits, and adds the positional form of level 10.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum JobReply {
    /// The state of the task.
    Status {
        /// Its progress.
        progress: JobProgress,
        /// The reason why the job waits, if it does.
        waiting_for: Option<String>,
        /// Whether that wait probably lasts until someone acts. Level 10 does not send it.
        #[serde(default)]
        is_stalled: bool,
    },
    /// A page of a table, of about 1 MiB at most.
    Page {
        /// The key and the JSON object of each row.
        #[serde(with = "wire::tagged::compact")]
        rows: Vec<(Vec<u8>, Bytes)>,
        /// The key at which the range continues.
        next: Option<Vec<u8>>,
        /// The inputs that the rows reflect.
        inputs: Vec<InputProgress>,
        /// The reason why the table is stale.
        stale: Option<Staleness>,
    },
    /// The progress of the task, once the results that it covers are in their topic.
    Report(JobReport),
    /// The request is malformed, or comes from a newer version.
    Invalid,
}

/// The reason why a job's table does not follow its input.
///
/// It is displayed as the end of a sentence about the job. It names no topic, because a reader of
/// the table may not be allowed to see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Staleness {
    /// A task has stopped until the job is resumed.
    #[error("has failed")]
    Failed,
    /// A task rebuilds its state for a new statement.
    #[error("was replaced, and is rebuilding its state")]
    Rebuilding,
    /// A task has no room on the disk for its state.
    #[error("waits for disk space")]
    DiskFull,
    /// The job that writes the joined table makes no progress.
    #[error("waits for the table that it joins")]
    AwaitsTable,
    /// A task has left out a row because of a limit (rule F2d).
    #[error("has left out rows that exceed a limit")]
    Incomplete,
}

/// The bounds on the results that a task has yet to write (rule F4a).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobReport {
    /// The revision of the definition that the task runs.
    pub revision: u64,
    pub(super) is_replacing: bool,
    /// The version of the task's view. An older one may lack partitions that hold results.
    pub view: ChangeIndex,
    pub(super) inputs: Vec<InputProgress>,
    /// The time up to which stored input has had its results; `None` if all input has.
    pub behind: Option<WallTime>,
    pub(super) lanes: Vec<Lane>,
    pub(super) floors: Floors,
    /// While windows are open: the earliest event time in one, and the newest time so far.
    pub(super) open: Option<(i64, i64)>,
}

/// Results that have the order of one input partition, or of one task's groups. The output topic
/// mixes the lanes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lane {
    /// The newest result, from which a reader computes its own event time.
    pub(super) sample: Option<Sample>,
    /// The result that the newest input row would have without WHERE.
    pub(super) unfiltered: Option<Sample>,
    /// The time since the newest result, unless the lane is behind or its job has stopped.
    pub(super) quiet_for: Option<Duration>,
}

/// A result. This is also a stored form: add no fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sample {
    pub(super) key: Option<Bytes>,
    pub(super) json: Bytes,
    pub(super) created: Option<WallTime>,
    pub(super) stored: WallTime,
}

/// The progress of one task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobProgress {
    /// The reason why the task has stopped.
    pub failure: Option<String>,
    /// The event time below which windows are closed.
    pub watermark: Option<i64>,
    /// The size of the state.
    pub state_bytes: u64,
    /// The size of the results that are committed, but not yet in their topics.
    pub outbox_bytes: u64,
    /// The numbers of rows so far.
    pub counters: Counters,
    /// The partitions that the task reads.
    pub inputs: Vec<InputProgress>,
}

/// A task's position in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputProgress {
    /// The topic.
    pub topic: TopicName,
    /// The partition's number.
    pub partition: u32,
    /// The offset of the next message to process.
    pub offset: Offset,
    /// The end of the partition at the latest fetch. A paused or failed task fetches no more.
    pub end: Offset,
}

impl JobRequest {
    /// Addresses the request to a task of the job with this topic, at a feature level.
    #[must_use]
    pub fn to_request(&self, topic: &TopicName, task: u32, level: u32) -> Request {
        call_request(topic.clone(), task, wire::encode_at(level, self), true)
    }
}

impl JobReport {
    /// Adds the report of another task of the same job.
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        self.floors.retain_mut(|(name, floor)| {
            let same = other.floors.iter().find(|(other, _)| other == name);
            same.inspect(|(_, other)| *floor = (*floor).min(*other)).is_some()
        });
        self.view = self.view.max(other.view);
        self.behind = self.behind.into_iter().chain(other.behind).min();
        self.lanes.extend(other.lanes);
        self.widen(other.open);
        self
    }

    /// Whether time can pass in rows that have no result.
    pub(super) fn is_filtered(&self) -> bool {
        self.lanes.iter().any(|lane| lane.unfiltered.is_some())
    }

    /// Includes further open windows.
    pub(super) fn widen(&mut self, open: Option<(i64, i64)>) {
        let both = self.open.into_iter().chain(open);
        self.open = both.reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)));
    }
}

impl Sample {
    pub(super) fn to_input(&self, topic: &TopicName) -> InputMessage {
        let Self { key, json, created, stored } = self.clone();
        let message = Message { key, payload: Some(json), created, ..Default::default() };
        InputMessage { topic: topic.clone(), partition: 0, offset: Offset(0), stored, message }
    }
}
