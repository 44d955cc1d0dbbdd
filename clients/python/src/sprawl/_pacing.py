"""The size of a consumer's pulls, and the timing of its retries. Callers pass in the time."""

from ._options import ConsumerOptions

#: A pull asks for about this much work, so that other consumers can take the rest.
PULL_WORK_SECONDS = 0.1
#: A busy consumer gives its prefetched messages back to the subscription after this time.
BUFFER_WAIT_SECONDS_MAX = 0.25
RETRY_FACTOR = 4.0
#: This many consecutive failures suggest an outage rather than bad messages.
FAILURES_BEFORE_PAUSE = 10


class Window:
    """The number of messages to pull, which follows the speed of the application."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._size = 1
        self._count = 0
        self._received_at = 0.0

    def on_response(self, count: int, now: float) -> None:
        self._count = count
        self._received_at = now
        if not count:
            # The pace before a pause says little about the messages after it.
            self.reset()

    def reset(self) -> None:
        """Starts again with one message."""
        self._size = 1
        self._count = 0

    def next_size(self, now: float) -> int:
        if count := self._count:
            fitting = int(count * PULL_WORK_SECONDS / max(now - self._received_at, 1e-6))
            self._size = max(1, min(fitting, self._limit, max(self._size, 2 * count)))
            self._count = 0
        return self._size


class Retries:
    """The reaction of `run` to failed handlers, if the subscription has no backoff."""

    def __init__(self, options: ConsumerOptions) -> None:
        self._options = options
        self._failures = 0
        #: No handler starts before this time.
        self.resume_at = 0.0

    def on_success(self) -> None:
        self._failures = 0
        self.resume_at = 0.0

    def on_failure(self, attempt: int, now: float) -> float:
        """Returns the delay before the next attempt."""
        first = self._options.retry_delay
        longest = self._options.max_retry_delay
        self._failures += 1
        if self._failures >= FAILURES_BEFORE_PAUSE:
            self.resume_at = now + first
        return min(first * RETRY_FACTOR ** min(attempt - 1, 32), longest)
