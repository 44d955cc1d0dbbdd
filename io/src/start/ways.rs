//! Creates the input channels of a node's shards.

use sprawl_core::broker::event::Message;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::ids::ShardId;
use tokio::sync::mpsc;

use crate::call::{Asked, Ended};
use crate::driver::data::{Ears, PEER_REQUESTS_MAX};
use crate::driver::{control, shard};
use crate::handle::INBOX_REQUESTS_MAX;
use crate::sync::watch::Signal;

/// Both ends of the shards' channels. Each vector has one element per shard.
pub(super) struct Ways {
    pub(super) views: Vec<mpsc::UnboundedSender<control::Told>>,
    pub(super) doors: Vec<mpsc::Sender<Asked<Request, Response>>>,
    pub(super) neighbours: Vec<mpsc::UnboundedSender<(ShardId, Message)>>,
    pub(super) ears: Vec<Ears>,
    pub(super) inboxes: Vec<(shard::Inbox, mpsc::UnboundedSender<shard::Completion>)>,
}

impl Ways {
    pub(super) fn open(shards: u16, stop: &Signal<Option<Ended>>) -> Self {
        // The unbounded channels are bounded by their senders: messages and completions by the work
        // that the shards have in flight (core's `*_MAX`), views by the changes that the disk can
        // commit while a shard is busy, and replication messages by their lane's inbox size.
        let (mut views, mut doors, mut neighbours) = (Vec::new(), Vec::new(), Vec::new());
        let (mut ears, mut inboxes) = (Vec::new(), Vec::new());
        for _ in 0..shards {
            let (view, told) = mpsc::unbounded_channel();
            let (neighbour, received) = mpsc::unbounded_channel();
            let (door, requests) = mpsc::channel(INBOX_REQUESTS_MAX);
            let (asks, peers) = mpsc::channel(PEER_REQUESTS_MAX);
            let (said, replicas) = mpsc::unbounded_channel();
            let (complete, completions) = mpsc::unbounded_channel();
            let stopped = stop.follow();
            views.push(view);
            doors.push(door);
            neighbours.push(neighbour);
            ears.push(Ears { asks, replicas: said });
            let inbox = shard::Inbox {
                told,
                completions,
                neighbours: received,
                requests,
                peers,
                replicas,
                stopped,
            };
            inboxes.push((inbox, complete));
        }
        Self { views, doors, neighbours, ears, inboxes }
    }
}
