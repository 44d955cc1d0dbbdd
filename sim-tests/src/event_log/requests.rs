//! Pairs responses with their requests. A response does not say which partition or message it is
//! about, or which task's protocol encodes it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use sprawl_core::broker::event::{Message, ShardEffect, ShardInput, TaskMessage};
use sprawl_core::broker::log::PublishRequest;
use sprawl_core::broker::request::{Request, target, target_of};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{ClusterId, PartitionId, RequestId, ShardId, TopicName};
use sprawl_core::tasks::{TaskEffect, TaskInput};

use super::task_calls::{decode_task_calls, shorten_bytes};

/// The subject of a request and its response.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subject {
    pub(crate) partitions: BTreeSet<PartitionId>,
    /// The ids of the messages that it publishes.
    pub(crate) messages: Vec<String>,
    /// The topic of a command or of a call to a task.
    topic: Option<TopicName>,
}

impl Subject {
    /// Returns the `Debug` text of an event, with calls to tasks decoded.
    pub(crate) fn describe(&self, event: &impl Debug) -> String {
        let topic = self.topic.as_ref().map_or("", TopicName::as_str);
        shorten_bytes(&decode_task_calls(format!("{event:?}"), topic))
    }

    /// Returns the partition, if there is exactly one.
    pub(crate) fn partition(&self) -> Option<PartitionId> {
        if self.partitions.len() == 1 { self.partitions.first().copied() } else { None }
    }

    fn of_request(view: &View, request: &Request) -> Self {
        let mut subject = Self::default();
        match request {
            Request::Publish(one) => subject.add_publish(view, one),
            Request::PublishBatch(all, _) => {
                all.iter().for_each(|one| subject.add_publish(view, one));
            }
            Request::Command(command) => {
                subject.topic = Some(command.topic.clone());
                subject.partitions.extend(target(view, request));
            }
            Request::Fetch { .. } | Request::Trim { .. } | Request::Local(_) => {
                subject.partitions.extend(target(view, request));
            }
            Request::Settle { tokens, .. } => {
                subject.partitions.extend(tokens.iter().map(|token| token.partition));
            }
            Request::Pull { .. } | Request::Await { .. } | Request::Describe => {}
        }
        subject
    }

    fn add_publish(&mut self, view: &View, publish: &PublishRequest) {
        self.partitions.extend(target_of(view, publish));
        self.messages.push(publish.id().to_string());
    }
}

/// The scope in which a request's id is unique on a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Channel {
    FromClient(ShardId),
    FromPeer(ShardId),
    ToPeer(ShardId),
    ToShard(ShardId),
    ToTask(ShardId),
    FromTask,
}

/// The pending requests of one machine.
#[derive(Debug, Default)]
pub(crate) struct PendingRequests {
    view: Arc<View>,
    pending: BTreeMap<(Channel, RequestId), Subject>,
}

impl PendingRequests {
    /// Returns the cluster that the machine belongs to.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.view.cluster
    }

    pub(crate) fn on_shard_input(&mut self, shard: ShardId, input: &ShardInput) -> Subject {
        match input {
            ShardInput::NewView(view) => {
                self.view = view.clone();
                Subject::default()
            }
            ShardInput::Requested { id, request } => {
                self.begin(Channel::FromClient(shard), *id, request)
            }
            ShardInput::Asked { id, ask, .. } => {
                self.begin(Channel::FromPeer(shard), *id, &ask.request)
            }
            ShardInput::Called { call, .. } => self.end(Channel::ToPeer(shard), *call),
            ShardInput::Received { from, message: Message::Forward { id, .. } } => {
                self.get(Channel::ToShard(*from), *id)
            }
            ShardInput::Received { message: Message::Answer { id, .. }, .. } => {
                self.end(Channel::ToShard(shard), *id)
            }
            ShardInput::TaskDone { id, .. } => self.end(Channel::ToTask(shard), *id),
            ShardInput::Received { .. }
            | ShardInput::Timed(_)
            | ShardInput::ControllerLost(_)
            | ShardInput::Replicated { .. }
            | ShardInput::LogEndsAsked { .. }
            | ShardInput::Stored(_)
            | ShardInput::ReadDone { .. }
            | ShardInput::Sought { .. }
            | ShardInput::Archived { .. }
            | ShardInput::DiskSpace(_)
            | ShardInput::DiskFailed
            | ShardInput::Woke
            | ShardInput::Latencies(_) => Subject::default(),
        }
    }

    pub(crate) fn on_shard_effect(&mut self, shard: ShardId, effect: &ShardEffect) -> Subject {
        match effect {
            ShardEffect::Reply { id, .. } => self.end(Channel::FromClient(shard), *id),
            ShardEffect::Answer { id, .. } => self.end(Channel::FromPeer(shard), *id),
            ShardEffect::Call { call, ask, .. } => {
                self.begin(Channel::ToPeer(shard), *call, &ask.request)
            }
            ShardEffect::Send { message: Message::Forward { id, request }, .. } => {
                self.begin(Channel::ToShard(shard), *id, request)
            }
            ShardEffect::Send { to, message: Message::Answer { id, .. } } => {
                self.get(Channel::ToShard(*to), *id)
            }
            ShardEffect::Task(TaskMessage::Call { id, partition, .. }) => {
                let topic = self.view.partitions.get(partition).map(|one| one.topic.clone());
                let subject = Subject { partitions: [*partition].into(), messages: vec![], topic };
                self.pending.insert((Channel::ToTask(shard), *id), subject.clone());
                subject
            }
            ShardEffect::Send { .. }
            | ShardEffect::Task(_)
            | ShardEffect::Store(_)
            | ShardEffect::Read { .. }
            | ShardEffect::Scan { .. }
            | ShardEffect::Seek { .. }
            | ShardEffect::Archive { .. }
            | ShardEffect::Recall { .. }
            | ShardEffect::Erase { .. }
            | ShardEffect::Tell { .. }
            | ShardEffect::Report(_) => Subject::default(),
        }
    }

    pub(super) fn on_task_input(&mut self, input: &TaskInput) -> Subject {
        match input {
            TaskInput::Received { from, message: TaskMessage::Call { id, .. } } => {
                self.get(Channel::ToTask(*from), *id)
            }
            TaskInput::Responded { id, .. } => self.end(Channel::FromTask, *id),
            TaskInput::Received { .. } | TaskInput::Woke => Subject::default(),
        }
    }

    pub(super) fn on_task_effect(&mut self, effect: &TaskEffect) -> Subject {
        match effect {
            TaskEffect::Request { id, request } => self.begin(Channel::FromTask, *id, request),
            TaskEffect::Answer { to, id, .. } => self.get(Channel::ToTask(*to), *id),
        }
    }

    fn begin(&mut self, channel: Channel, id: RequestId, request: &Request) -> Subject {
        let subject = Subject::of_request(&self.view, request);
        self.pending.insert((channel, id), subject.clone());
        subject
    }

    fn get(&self, channel: Channel, id: RequestId) -> Subject {
        self.pending.get(&(channel, id)).cloned().unwrap_or_default()
    }

    fn end(&mut self, channel: Channel, id: RequestId) -> Subject {
        self.pending.remove(&(channel, id)).unwrap_or_default()
    }
}
