//! Merges the delayed messages that fell due while a client was away into its backlog (rule H12).

use std::collections::VecDeque;

use sprawl_core::time::WallTime;

use super::outgoing::{Content, Origin, Outgoing};

/// The size of the waiting messages from which the oldest go ahead of the backlog.
const BYTES_MAX: usize = 1 << 20;

/// The messages that wait, by their due times and with their sizes.
#[derive(Default)]
pub(super) struct OverdueMessages {
    waiting: VecDeque<(WallTime, usize, Outgoing)>,
    bytes: usize,
}

impl OverdueMessages {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Keeps a queued delivery if it is a delayed message that was never sent.
    pub(super) fn push(&mut self, one: Outgoing, ready: &mut VecDeque<Outgoing>) {
        let (Content::Message(stored, _), Origin::Queue { is_duplicate: false, .. }) =
            (&one.content, &one.origin)
        else {
            return ready.push_back(one);
        };
        let Some(due) = stored.due() else { return ready.push_back(one) };
        self.bytes += stored.bytes();
        self.waiting.push_back((due, stored.bytes(), one));
        while self.bytes > BYTES_MAX && self.waiting.len() > 1 {
            self.release(self.waiting[0].0, ready);
        }
    }

    /// Passes on a part of the backlog, with the messages that were due before each of its own.
    pub(super) fn merge(&mut self, backlog: VecDeque<Outgoing>, ready: &mut VecDeque<Outgoing>) {
        ready.reserve(backlog.len());
        for one in backlog {
            if let Content::Message(stored, _) = &one.content {
                self.release(stored.stored_at, ready);
            }
            ready.push_back(one);
        }
    }

    pub(super) fn release(&mut self, until: WallTime, ready: &mut VecDeque<Outgoing>) {
        while let Some((_, bytes, one)) = self.waiting.pop_front_if(|(due, ..)| *due <= until) {
            self.bytes -= bytes;
            ready.push_back(one);
        }
    }
}
