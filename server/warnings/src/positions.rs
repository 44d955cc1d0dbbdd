//! Collects the positions of jobs, sinks and mirrors in one form.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join3;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Offset, PartitionId};
use sprawl_server_jobs::connectors::{ConnectorStatus, SinkProgress};
use sprawl_server_jobs::streams::{JobInfo, JobState};
use sprawl_server_jobs::{Connectors, Jobs};
use sprawl_server_mirrors::{MirrorInfo, MirrorStatus, Mirrors};

pub(crate) type Features = (Jobs, Connectors, Mirrors);

/// A job, a sink or a mirror.
pub(crate) struct Reader {
    /// Its noun, which is also its command in `sprawlctl`.
    pub(crate) kind: &'static str,
    pub(crate) name: String,
    pub(crate) condition: Condition,
    /// The time for which it may wait for a full batch.
    pub(crate) linger: Duration,
    /// Empty if it did not respond.
    pub(crate) inputs: BTreeMap<PartitionId, Input>,
}

#[derive(Clone, Copy)]
pub(crate) enum Condition {
    Running,
    Paused,
    Suspended,
    Retrying,
    Failed,
    Unavailable,
}

/// The next offset that a reader needs of one partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Input {
    Local(Offset),
    /// In the source of a mirrored partition.
    Remote {
        next: Offset,
        end: Offset,
    },
    Unknown,
}

pub(crate) async fn collect(features: &Features, view: &View) -> Vec<Reader> {
    let (jobs, connectors, mirrors) = features;
    let (jobs, sinks, mirrors) =
        join3(jobs.all_jobs(), connectors.all_sinks(), mirrors.following_mirrors()).await;
    let jobs = jobs.into_iter().map(|one| of_job(one, view));
    let mirrors = mirrors.into_iter().map(|one| of_mirror(one, view));
    jobs.chain(sinks.into_iter().map(of_sink)).chain(mirrors).collect()
}

impl Reader {
    pub(crate) fn label(&self) -> String {
        format!("{} {}", self.kind, self.name)
    }

    pub(crate) fn remedy(&self) -> String {
        let Self { kind, name, .. } = self;
        let verb = if *kind == "mirror" { "status" } else { "show" };
        match self.condition {
            Condition::Paused => format!("resume the {kind}"),
            _ => format!("find the obstacle with `sprawlctl {kind} {verb} {name}`"),
        }
    }
}

fn of_job(info: JobInfo, view: &View) -> Reader {
    let condition = match info.state {
        JobState::Running => Condition::Running,
        JobState::Paused => Condition::Paused,
        JobState::Suspended => Condition::Suspended,
        JobState::Failed => Condition::Failed,
        JobState::Unavailable => Condition::Unavailable,
    };
    let mut inputs: BTreeMap<PartitionId, Input> = BTreeMap::new();
    // Several tasks can read one partition, and a silent one may be the slowest.
    let is_complete = info.tasks.len() == info.job.parallelism as usize;
    let tasks = if is_complete { info.tasks.as_slice() } else { &[] };
    for input in tasks.iter().flat_map(|task| &task.progress.inputs) {
        if let Some(partition) = view.partition_number(&input.topic, input.partition) {
            let next = Input::Local(input.offset);
            inputs.entry(partition.id).and_modify(|it| *it = next.min(*it)).or_insert(next);
        }
    }
    Reader { kind: "job", name: info.job.name, condition, linger: Duration::ZERO, inputs }
}

fn of_sink(sink: SinkProgress) -> Reader {
    let condition = match sink.status {
        ConnectorStatus::Running | ConnectorStatus::Degraded => Condition::Running,
        ConnectorStatus::Paused => Condition::Paused,
        ConnectorStatus::Suspended => Condition::Suspended,
        ConnectorStatus::Retrying => Condition::Retrying,
        ConnectorStatus::Failed => Condition::Failed,
        ConnectorStatus::Unavailable => Condition::Unavailable,
    };
    let inputs = sink.positions.iter().map(|&(id, next)| (id, Input::Local(next))).collect();
    Reader { kind: "connector", name: sink.name, condition, linger: sink.linger, inputs }
}

fn of_mirror(info: MirrorInfo, view: &View) -> Reader {
    let condition = match info.status {
        MirrorStatus::Starting | MirrorStatus::Running => Condition::Running,
        MirrorStatus::Paused | MirrorStatus::Promoted => Condition::Paused,
        MirrorStatus::Suspended => Condition::Suspended,
        MirrorStatus::Retrying => Condition::Retrying,
        MirrorStatus::Failed => Condition::Failed,
    };
    let mut inputs = BTreeMap::new();
    for topic in &info.topics {
        for (number, &(own, source)) in (0..).zip(&topic.ends) {
            let input =
                own.zip(source).map_or(Input::Unknown, |(next, end)| Input::Remote { next, end });
            inputs.extend(view.partition_number(&topic.topic, number).map(|it| (it.id, input)));
        }
    }
    Reader { kind: "mirror", name: info.mirror.name, condition, linger: Duration::ZERO, inputs }
}
