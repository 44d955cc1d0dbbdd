//! Divides the buffer space of [`INPUTS_MAX`] pages among a larger number of inputs.

use super::inputs::INPUTS_MAX;
use crate::broker::delivery::DELIVERY_BYTES_MAX;
use crate::small_limits::Limit;

/// The maximum number of messages per fetch.
const PAGE_MESSAGES_MAX: Limit<usize> = Limit::new(1_024, "task-input-page", &[2, 8]);

/// The size of one input's pages. A fetch has no byte limit of its own, so the number of messages
/// starts at 1, and doubles while the pages fit.
#[derive(Debug, Default)]
pub(super) struct InputShare {
    messages: usize,
}

impl InputShare {
    /// Returns the number of messages to fetch, if the task has so many inputs.
    pub(super) fn messages(&self, inputs: usize) -> usize {
        if inputs <= INPUTS_MAX {
            return PAGE_MESSAGES_MAX.get();
        }
        let share = self.messages.min(PAGE_MESSAGES_MAX.normal() * INPUTS_MAX / inputs).max(1);
        share.min(PAGE_MESSAGES_MAX.get())
    }

    pub(super) fn on_page(&mut self, messages: usize, bytes: usize, inputs: usize) {
        let fitting =
            (DELIVERY_BYTES_MAX.normal() * INPUTS_MAX / inputs * messages).checked_div(bytes);
        self.messages = fitting.unwrap_or(usize::MAX).min(2 * self.messages(inputs));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(inputs: usize, message_bytes: usize) -> [usize; 8] {
        let mut share = InputShare::default();
        std::array::from_fn(|_| {
            let count = share.messages(inputs);
            share.on_page(count, count * message_bytes, inputs);
            count
        })
    }

    #[test]
    fn pages_grow_to_their_share_of_the_messages_and_bytes() {
        assert_eq!(counts(INPUTS_MAX, 1 << 20), [PAGE_MESSAGES_MAX.normal(); 8]);
        assert_eq!(counts(1_024, 100), [1, 2, 4, 8, 16, 32, 64, 64]);
        assert_eq!(counts(1_024, 50_000), [1, 2, 4, 5, 5, 5, 5, 5]);
        assert_eq!(counts(1_024, 1 << 20), [1; 8]);
    }
}
