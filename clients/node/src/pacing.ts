/** The size of a consumer's pulls, and the timing of its retries. Callers pass in the time. */

/** A pull asks for about this much work, so that other consumers can take the rest. */
const PULL_WORK_MS = 100;
/** A busy consumer gives its prefetched messages back to the subscription after this time. */
export const BUFFER_WAIT_MS_MAX = 250;
const RETRY_FACTOR = 4;
/** This many consecutive failures suggest an outage rather than bad messages. */
const FAILURES_BEFORE_PAUSE = 10;

/** The number of messages to pull, which follows the speed of the application. */
export class Window {
  #size = 1;
  #count = 0;
  #receivedAt = 0;

  constructor(private readonly limit: number) {}

  onResponse(count: number, now: number): void {
    this.#count = count;
    this.#receivedAt = now;
    // The pace before a pause says little about the messages after it.
    if (count === 0) this.reset();
  }

  /** Starts again with one message. */
  reset(): void {
    this.#size = 1;
    this.#count = 0;
  }

  nextSize(now: number): number {
    if (this.#count > 0) {
      const fitting = Math.floor((this.#count * PULL_WORK_MS) / (now - this.#receivedAt));
      const ceiling = Math.min(this.limit, Math.max(this.#size, 2 * this.#count));
      this.#size = Math.max(1, Math.min(fitting, ceiling));
      this.#count = 0;
    }
    return this.#size;
  }
}

/** The reaction of `run` to failed handlers, if the subscription has no backoff. */
export class Retries {
  /** No handler starts before this time. */
  resumeAt = 0;
  #failures = 0;

  constructor(
    private readonly firstMs: number,
    private readonly longestMs: number,
  ) {}

  onSuccess(): void {
    this.#failures = this.resumeAt = 0;
  }

  /** Returns the delay before the next attempt. */
  onFailure(attempt: number, now: number): number {
    if (++this.#failures >= FAILURES_BEFORE_PAUSE) this.resumeAt = now + this.firstMs;
    return Math.min(this.firstMs * RETRY_FACTOR ** Math.min(attempt - 1, 32), this.longestMs);
  }
}
