//! A publisher's lane, which it names in the header `Sprawl-Writer` as the SDKs do (rule D9).

use super::message::OutgoingMessage;
use crate::client::ClientContext;

/// Below the number of a writer's lanes that a lookup by id searches.
const LANES_PER_WRITER: u64 = 32;

pub(super) struct Lane {
    publisher: usize,
    /// The number of lanes that the publisher has given up.
    lane: u64,
    /// The number and the ids of the newest batch.
    number: u64,
    ids: Vec<String>,
}

impl Lane {
    pub(super) fn new(publisher: usize) -> Self {
        Self { publisher, lane: 0, number: 0, ids: Vec::new() }
    }

    /// Begins the next batch, in a new lane if an outcome of the last one is unknown. Returns the
    /// writer's name, with which the ids must start.
    pub(super) fn begin_batch(&mut self, ctx: &ClientContext) -> String {
        let now_ms = ctx.now_ms();
        let ids = std::mem::take(&mut self.ids);
        let mut history = ctx.history();
        let mut last_batch = ids.iter().map(|id| &history.published[id]);
        if last_batch.all(|message| message.position().is_some() || message.is_rejected()) {
            for id in &ids {
                let message = history.published.get_mut(id).expect("it is in the history");
                message.finished_ms = Some(now_ms);
            }
        } else {
            self.lane += 1;
        }
        self.number += 1;
        self.writer()
    }

    /// Makes messages part of the newest batch.
    pub(super) fn add(&mut self, messages: &mut [OutgoingMessage]) {
        let value = format!("{}/{}/{}", self.writer(), self.lane, self.number);
        for outgoing in messages {
            outgoing.lane = Some(("sprawl-writer".to_owned(), value.clone()));
            self.ids.push(outgoing.id.clone());
        }
    }

    fn writer(&self) -> String {
        format!("p{}w{}", self.publisher, self.lane / LANES_PER_WRITER)
    }
}
