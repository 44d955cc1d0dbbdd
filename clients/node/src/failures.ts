import type { PublishError } from "./errors.js";

/** The most producers whose failures a client keeps. One is enough to make its `close` reject. */
const PRODUCERS_MAX = 64;

/** A producer's first failed message since its last flush. */
export class FirstFailure {
  readonly #unreported: Set<FirstFailure>;
  #error: PublishError | undefined;

  /** The client's `close` reports what is in `unreported`, even for a dropped producer. */
  constructor(unreported: Set<FirstFailure>) {
    this.#unreported = unreported;
  }

  record(error: PublishError): void {
    this.#error ??= error;
    if (this.#unreported.size < PRODUCERS_MAX) this.#unreported.add(this);
  }

  /** Returns the failure, which then counts as reported. */
  take(): PublishError | undefined {
    const error = this.#error;
    this.#error = undefined;
    this.#unreported.delete(this);
    return error;
  }
}
