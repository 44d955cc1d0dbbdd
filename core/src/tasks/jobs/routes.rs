//! The owners of keys by which a task routes its results, and their change after a move (rule V11).
//!
//! An append ignores ranges, so results may reach a donor after it has ceded their keys. The task
//! therefore keeps its routes until its outbox is empty, and gives each receiver another barrier.
//!
//! # V11. A task that appends by key adds its own barrier
//!
//! *Without it:* a result reaches the donor after `Ceded`, and a reader gets the key's next result
//! from the receiver first.

use super::exchange::{Exchange, end_in};
use super::rows;
use crate::broker::command::RangeCommand;
use crate::broker::log::Cession;
use crate::broker::request::Response;
use crate::cluster::layout::KeyOwners;
use crate::ids::{Offset, RequestId, TopicName};
use crate::key_order::{barriers_in, end_request, range_request};
use crate::tasks::runtime::TaskContext;
use crate::wire;
use crate::zoo::is_planted;

/// The routes to an output topic of a job or a connector.
#[derive(Debug, Default)]
pub(in crate::tasks) struct Routes {
    /// The owners in use. Without them, a result goes where the view would send a publish.
    pub(in crate::tasks) current: Option<KeyOwners>,
    /// The owners in the view.
    wanted: Option<KeyOwners>,
    /// The donors and receivers between which a barrier is missing.
    moves: Vec<(u32, u32)>,
    step: Step,
    /// The end of the key of the stored routes, for a task with several outputs.
    suffix: Vec<u8>,
    pub(super) exchange: Exchange,
}

/// The next request for the last of the moves.
#[derive(Clone, Copy, Debug, Default)]
enum Step {
    #[default]
    ReadEnd,
    /// The clock is read after the end, so the stamp exceeds those of all barriers below the end.
    ReadClock(Offset),
    Follow(Cession),
}

impl Routes {
    pub(in crate::tasks) fn of_topic(topic: &TopicName) -> Self {
        Self { suffix: topic.as_str().as_bytes().to_vec(), ..Self::default() }
    }

    pub(in crate::tasks) fn on_response(&mut self, id: RequestId, response: &Response) {
        self.exchange.on_response(id, response);
    }

    pub(in crate::tasks) fn on_view(&mut self, topic: &TopicName, ctx: &TaskContext<'_>) {
        let is_kept = !is_planted("job-output-ignores-move");
        let wanted = if is_kept { ctx.view.key_owners(topic) } else { None };
        if wanted == self.wanted {
            return;
        }
        // The stored routes may be those of a deleted topic of the same name.
        let count = ctx.view.topics.get(topic).map_or(0, |found| found.partitions.len() as u32);
        let stored = match wanted {
            Some(KeyOwners::Ranges(_)) => {
                rows::read(&self.key(rows::ROUTES), ctx).map(KeyOwners::Ranges)
            }
            Some(KeyOwners::Modulo(_)) => {
                rows::read(&self.key(rows::MODULO_ROUTES), ctx).map(KeyOwners::Modulo)
            }
            None => None,
        };
        let stored = stored
            .filter(|stored| ctx.view.settings.has_moved_ranges(topic) && stored.is_valid(count));
        let moves = stored.iter().zip(&wanted).flat_map(|(old, new)| old.changes_to(new)).collect();
        *self = Self { wanted, moves, suffix: self.suffix.clone(), ..Self::default() };
    }

    /// Continues a change of the routes. Returns whether the task may write results.
    pub(in crate::tasks) fn poll(&mut self, topic: &TopicName, ctx: &mut TaskContext<'_>) -> bool {
        while let Some(&(donor, receiver)) = self.moves.last() {
            if ctx.outbox_bytes() > 0 {
                return false;
            }
            let request = match self.step {
                Step::ReadEnd => end_request(topic, donor),
                Step::ReadClock(_) => range_request(topic, donor, RangeCommand::ReadBarriers),
                Step::Follow(at) => range_request(topic, receiver, RangeCommand::Follow(at)),
            };
            let Some(responses) = self.exchange.poll([request], ctx) else { return false };
            match self.step_after(donor, &responses[0]) {
                Some(step) => self.step = step,
                None => self.exchange.pause(false, ctx.now.since_start),
            }
        }
        if let (None, Some(wanted)) = (&self.current, &self.wanted) {
            let (prefix, row) = match wanted {
                KeyOwners::Ranges(table) => (rows::ROUTES, wire::encode(table)),
                KeyOwners::Modulo(count) => (rows::MODULO_ROUTES, wire::encode(count)),
            };
            if ctx.put(&self.key(prefix), row).is_err() {
                return false;
            }
            self.current = Some(wanted.clone());
        }
        true
    }

    pub(in crate::tasks) fn is_changing(&self) -> bool {
        !self.moves.is_empty()
    }

    fn key(&self, prefix: &[u8]) -> Vec<u8> {
        [prefix, self.suffix.as_slice()].concat()
    }

    fn step_after(&mut self, donor: u32, response: &Response) -> Option<Step> {
        match self.step {
            Step::ReadEnd => end_in(response).map(Step::ReadClock),
            Step::ReadClock(offset) => {
                let stamp = barriers_in(response)?.clock.saturating_add(1);
                Some(Step::Follow(Cession { donor, offset, stamp }))
            }
            Step::Follow(_) => {
                self.moves.pop_if(|_| matches!(response, Response::Command(_)))?;
                Some(Step::ReadEnd)
            }
        }
    }
}
