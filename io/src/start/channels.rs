//! Creates the input channels of a node's shards.

use sprawl_core::broker::event::Message;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::ids::ShardId;
use tokio::sync::mpsc;

use crate::call::{Call, ExitReason};
use crate::driver::inbound::{PEER_REQUESTS_MAX, ShardInbound};
use crate::driver::tasks::AnswerSink;
use crate::driver::{control, shard};
use crate::handle::INBOX_REQUESTS_MAX;
use crate::sync::watch::WatchSender;

/// Both ends of the shards' channels. Each vector has one element per shard.
pub(super) struct ShardChannels {
    pub(super) control_updates: Vec<mpsc::UnboundedSender<control::ControlUpdate>>,
    pub(super) requests: Vec<mpsc::Sender<Call<Request, Response>>>,
    pub(super) local_messages: Vec<mpsc::UnboundedSender<(ShardId, Message)>>,
    pub(super) inbound: Vec<ShardInbound>,
    pub(super) inboxes: Vec<(shard::Inbox, mpsc::UnboundedSender<shard::Completion>)>,
}

impl ShardChannels {
    pub(super) fn open(shards: u16, stop: &WatchSender<Option<ExitReason>>) -> Self {
        // The unbounded channels are bounded by their senders: messages and completions by the work
        // that the shards have in flight (core's `*_MAX`), views by the changes that the disk can
        // commit while a shard is busy, and replication messages by their lane's inbox size.
        let mut views = Vec::new();
        let mut request_senders = Vec::new();
        let mut message_senders = Vec::new();
        let mut inbound = Vec::new();
        let mut inboxes = Vec::new();
        for _ in 0..shards {
            let (view, control) = mpsc::unbounded_channel();
            let (message_sender, received) = mpsc::unbounded_channel();
            let (request_sender, requests) = mpsc::channel(INBOX_REQUESTS_MAX.get());
            let (peer_sender, peers) = mpsc::channel(PEER_REQUESTS_MAX.get());
            let (replica_sender, replicas) = mpsc::unbounded_channel();
            let (complete, completions) = mpsc::unbounded_channel();
            let stopped = stop.subscribe();
            views.push(view);
            request_senders.push(request_sender);
            message_senders.push(message_sender);
            inbound.push(ShardInbound { requests: peer_sender, replicas: replica_sender });
            let inbox = shard::Inbox {
                control,
                completions,
                local_messages: received,
                requests,
                peers,
                replicas,
                stopped,
            };
            inboxes.push((inbox, complete));
        }
        Self {
            control_updates: views,
            requests: request_senders,
            local_messages: message_senders,
            inbound,
            inboxes,
        }
    }
}

/// Returns the function through which the task loop answers the shards.
pub(super) fn task_answers(
    inboxes: &[(shard::Inbox, mpsc::UnboundedSender<shard::Completion>)],
) -> AnswerSink {
    let shards: Vec<_> = inboxes.iter().map(|(_, completions)| completions.clone()).collect();
    Box::new(move |to, id, outcome| {
        // A shard stops only when the node does.
        let _ = shards[usize::from(to.0)].send(shard::Completion::Task(id, outcome));
    })
}
