//! The workers of a source connector. They all run at once, as a deposed worker and its successor
//! can. The source is the sequence of numbers, and the checkpoint is the next one to read.

use sprawl_core::broker::command::CommandResponse;
use sprawl_core::broker::log::Message;
use sprawl_core::broker::request::Response;
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::tasks::connectors::{
    ConnectorCommit, ConnectorReply, ConnectorRequest, ConnectorState, OutboxMessage,
};

use super::client::{BACKOFF_MS, Client};
use super::{CHANGES, CONNECTOR_TOPIC, topic_name};

/// Most positions per commit.
const BATCH_MAX: u64 = 4;
/// Number of message keys.
const KEYS: u64 = 5;
/// Percentage of confirmed commits that a worker repeats, as if the response had been lost.
const REPEATED_PERCENT: u64 = 20;

impl Client {
    /// Commits batches from its own copy of the state, and reads the state again after a conflict.
    pub(super) async fn run_source_worker(mut self) {
        while self.pause(BACKOFF_MS).await {
            if self.shared.partitions(CONNECTOR_TOPIC).is_empty() {
                continue;
            }
            let Some(mut state) = self.read_connector().await else { continue };
            while self.next_round().await {
                let commit = self.next_commit(&state);
                if !self.commit(&commit).await {
                    break;
                }
                state.version += 1;
                state.checkpoint = commit.checkpoint;
            }
        }
    }

    pub(super) async fn read_connector(&mut self) -> Option<ConnectorState> {
        let ConnectorReply::State(state) = self.call(ConnectorRequest::Read).await? else {
            return None;
        };
        Some(state)
    }

    fn next_commit(&mut self, state: &ConnectorState) -> ConnectorCommit {
        let first = next_position(state);
        let count = self.rng.range(1, BATCH_MAX);
        let message = |position: u64| {
            let key = Some(format!("k{}", position % KEYS).into());
            let payload = Some(position.to_string().into());
            let message = Message { key, payload, ..Message::default() };
            OutboxMessage { topic: topic_name(CHANGES), message }
        };
        ConnectorCommit {
            partition: state.partition,
            expected_version: state.version,
            id: self.rng.range(1, u64::MAX),
            checkpoint: (first + count).to_be_bytes().to_vec().into(),
            messages: (first..first + count).map(message).collect(),
            transferred: count,
            dead_letters: 0,
        }
    }

    /// Repeats a commit until the task answers. Returns whether it confirmed the commit.
    async fn commit(&mut self, commit: &ConnectorCommit) -> bool {
        loop {
            match self.call(ConnectorRequest::Commit(commit.clone())).await {
                Some(ConnectorReply::Done) if !self.rng.percent(REPEATED_PERCENT) => return true,
                Some(ConnectorReply::Done) | None => {}
                Some(reply) => {
                    let is_conflict = reply == ConnectorReply::Conflict;
                    self.shared.count("source conflicts", is_conflict.into());
                    return false;
                }
            }
            if !self.pause(BACKOFF_MS).await {
                return false;
            }
        }
    }

    async fn call(&mut self, request: ConnectorRequest) -> Option<ConnectorReply> {
        let response =
            self.request(request.to_request(&topic_name(CONNECTOR_TOPIC), OLDEST_LEVEL)).await;
        let Response::Command(response) = response? else { return None };
        let CommandResponse::Task(reply) = *response else { return None };
        let reply = reply.decode::<ConnectorReply>().expect("the task's reply is valid");
        self.log(&format!("connector: {reply:?}"));
        Some(reply)
    }
}

/// Returns the source position that follows the committed ones.
pub(super) fn next_position(state: &ConnectorState) -> u64 {
    state.checkpoint[..].try_into().map_or(0, u64::from_be_bytes)
}
