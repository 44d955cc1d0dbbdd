//! The size of the next pull.

use std::time::Duration;

use tokio::time::Instant;

/// The amount of work that a consumer takes in one pull.
const TARGET: Duration = Duration::from_millis(100);

/// Sizes pulls by the application's pace, so that a slow consumer leaves the backlog to others.
pub(super) struct Window {
    size: usize,
    max: usize,
    /// The previous response, until the next pull is sized.
    last: Option<Response>,
}

struct Response {
    count: usize,
    received: Instant,
}

impl Window {
    pub(super) fn new(max: usize) -> Self {
        Self { size: 1, max, last: None }
    }

    pub(super) fn on_response(&mut self, count: usize, received: Instant) {
        if count == 0 {
            // The pace before a pause says little about the messages after it.
            return self.reset();
        }
        self.last = Some(Response { count, received });
    }

    /// Starts again with one message.
    pub(super) fn reset(&mut self) {
        *self = Self::new(self.max);
    }

    /// Returns the size of a pull that the application needs at `now`.
    pub(super) fn resize(&mut self, now: Instant) -> usize {
        if let Some(Response { count, received }) = self.last.take() {
            let paced = (count as f64 * TARGET.div_duration_f64(now - received)) as usize;
            self.size = paced.clamp(1, self.size.max(2 * count).min(self.max));
        }
        self.size
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_follows_the_pace_of_the_application() {
        let mut window = Window::new(6);
        let now = Instant::now();
        assert_eq!(window.resize(now), 1);
        for (count, millis, expected) in [
            (1, 0, 2),
            (2, 1, 4),
            (4, 1, 6),
            (1, 1, 6),
            (6, 190, 3),
            (1, 900, 1),
            (1, 1, 2),
            (0, 1, 1),
        ] {
            window.on_response(count, now);
            assert_eq!(window.resize(now + Duration::from_millis(millis)), expected);
        }
    }
}
