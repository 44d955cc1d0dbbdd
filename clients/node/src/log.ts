import { ApiError } from "./errors.js";

const OUTAGE_REPORT_MS = 30_000;

/** The part of `console` that the client uses. */
export interface Logger {
  warn(message: string): void;
}

/** Writes process warnings, which Node.js prints to standard error. */
export const DEFAULT_LOGGER: Logger = {
  warn: (message) => process.emitWarning(message, "SprawlWarning"),
};

/** Returns the stacks of an error and its cause. Other fields often hold a request's secrets. */
export function describe(error: Error): string {
  const errors = error.cause instanceof Error ? [error, error.cause] : [error];
  return errors.map((one) => one.stack ?? String(one)).join("\ncaused by ");
}

/** Logs the start and end of an outage, and a reminder while it lasts. */
export class OutageLog {
  #nextReport = 0;
  #isReported = false;

  constructor(
    private readonly logger: Logger,
    private readonly activity: string,
  ) {}

  failed(error: Error): void {
    const isThrottled = error instanceof ApiError && error.status === 429;
    if (isThrottled || performance.now() < this.#nextReport) return;
    this.#nextReport = performance.now() + OUTAGE_REPORT_MS;
    this.#isReported = true;
    this.logger.warn(`the broker is unavailable for ${this.activity}; retrying: ${error.message}`);
  }

  succeeded(): void {
    if (this.#isReported) this.logger.warn(`the broker is available again for ${this.activity}`);
    this.#isReported = false;
  }
}
