import { decodeResults, encodeBatch, type Published } from "./codec.js";
import {
  ApiError,
  ConnectionError,
  NotStoredError,
  OutcomeUnknownError,
  type PublishError,
  TokenError,
} from "./errors.js";
import { backoffMs, toError } from "./limits.js";
import type { Transport } from "./transport.js";

/** The least time that an attempt gets, even if a message in it is about to time out. */
const ATTEMPT_MS_MIN = 1_000;

export interface LaneSettings {
  lingerMs: number;
  batchMessages: number;
  batchBytes: number;
  deliveryTimeoutMs: number;
}

/** An encoded message that has no final result yet. */
export interface Pending {
  id: string;
  /** The topic and key, if the message has a key. */
  orderKey: string | undefined;
  item: Buffer;
  /** Increases with each send. */
  sequence: number;
  acceptedAt: number;
  /** True once an attempt may have stored the message. */
  isAmbiguous: boolean;
  lastError: Error | undefined;
  resolve: (result: Published) => void;
  reject: (error: Error) => void;
}

/** A queue of messages that are published in order, with one request at a time. */
export class Lane {
  /** Includes the batch in flight, which is at the front. */
  #queue: Pending[] = [];
  #bytes = 0;
  /** Calls of `flush` in order, each with the sequence number of the last message it awaits. */
  #flushes: { sequence: number; resolve: () => void }[] = [];
  /** The batch size in effect, which is halved by a 413 and recovers gradually. */
  #batchMessages: number;
  #failures = 0;
  #lastError: Error | undefined;
  #retryAt = 0;
  #timer: NodeJS.Timeout | undefined;
  #inFlight: Pending[] = [];
  readonly #abandoned = new AbortController();

  constructor(
    private readonly transport: Transport,
    private readonly settings: LaneSettings,
    private readonly onDone: (message: Pending, error?: PublishError) => void,
  ) {
    this.#batchMessages = settings.batchMessages;
  }

  get bytes(): number {
    return this.#bytes;
  }

  push(message: Pending): void {
    const wasFull = this.#isFull();
    this.#queue.push(message);
    this.#bytes += message.item.length;
    if (this.#queue.length === 1 || (!wasFull && this.#isFull())) {
      this.#schedule({ isInSend: true });
    }
  }

  /** Resolves when every message that is queued now has its result. */
  flush(): Promise<void> {
    const newest = this.#queue.at(-1);
    if (!newest) return Promise.resolve();
    return new Promise((resolve) => {
      this.#flushes.push({ sequence: newest.sequence, resolve });
      this.#schedule();
    });
  }

  /** Fails the messages that have no result, and returns their number. */
  abandon(): number {
    for (const message of this.#inFlight.splice(0)) message.isAmbiguous = true;
    const messages = this.#queue.splice(0);
    for (const message of messages) this.#fail(message, "close timed out", this.#lastError);
    this.#abandoned.abort();
    this.#schedule();
    return messages.length;
  }

  #isFull(): boolean {
    return this.#queue.length >= this.#batchMessages || this.#bytes >= this.settings.batchBytes;
  }

  /** Sends the next batch if it is due, or sets the timer. */
  #schedule({ isInSend = false } = {}): void {
    if (this.#inFlight.length > 0) return;
    clearTimeout(this.#timer);
    const now = performance.now();
    const { lingerMs, deliveryTimeoutMs } = this.settings;
    const firstLive = this.#queue.findIndex((one) => one.acceptedAt + deliveryTimeoutMs > now);
    for (const message of this.#queue.splice(0, firstLive < 0 ? Infinity : firstLive)) {
      this.#fail(message, "the delivery timeout passed", message.lastError ?? this.#lastError);
    }
    const oldest = this.#queue[0];
    while (this.#flushes[0] && this.#flushes[0].sequence < (oldest?.sequence ?? Infinity)) {
      this.#flushes.shift()?.resolve();
    }
    if (!oldest) return;
    const deadline = oldest.acceptedAt + deliveryTimeoutMs;
    const isUrgent = this.#isFull() || this.#flushes.length > 0;
    const dueAt = Math.max(this.#retryAt, isUrgent ? 0 : oldest.acceptedAt + lingerMs);
    // The sends of one tick share a batch, even without linger or if a pause has used it up.
    if (dueAt <= now && (isUrgent || !isInSend)) {
      void this.#send(Math.ceil(deadline - now));
    } else {
      this.#timer = setTimeout(
        () => this.#schedule(),
        Math.max(1, Math.min(dueAt, deadline) - now),
      );
    }
  }

  async #send(remainingMs: number): Promise<void> {
    const batch = (this.#inFlight = this.#nextBatch());
    const node = this.transport.current;
    const outcomes = await this.#publish(batch, remainingMs);
    if (this.#abandoned.signal.aborted) return;
    if (outcomes instanceof ApiError && outcomes.status === 413 && batch.length > 1) {
      this.#batchMessages = Math.ceil(batch.length / 2);
    } else {
      const retries = this.#resolve(batch, outcomes);
      this.#queue = retries.concat(this.#queue.slice(batch.length));
      if (this.#lastError) this.transport.publishOutages.failed(this.#lastError);
      else if (Array.isArray(outcomes)) this.transport.publishOutages.succeeded();
      if (this.#lastError instanceof ApiError && this.#lastError.status >= 502) {
        this.transport.failOver(node);
      }
    }
    this.#inFlight = [];
    this.#schedule();
  }

  #nextBatch(): Pending[] {
    const batch: Pending[] = [];
    let bytes = 0;
    for (const message of this.#queue) {
      bytes += message.item.length;
      if (batch.length > 0 && bytes > this.settings.batchBytes) break;
      if (batch.push(message) === this.#batchMessages) break;
    }
    return batch;
  }

  /** Returns an outcome for each message, or the error of the whole request. */
  async #publish(batch: Pending[], remainingMs: number): Promise<(Published | Error)[] | Error> {
    const { signal } = this.#abandoned;
    const allowedMs = Math.max(remainingMs, ATTEMPT_MS_MIN);
    const timeoutMs = Math.min(this.transport.requestTimeoutMs, allowedMs);
    try {
      const body = encodeBatch(batch.map((message) => message.item));
      const results = await this.transport.attempt(
        { method: "POST", path: "/publish/batch", body, binary: true, timeoutMs, signal },
        (response) => decodeResults(response, batch.length),
      );
      return results.map((result) => ("status" in result ? new ApiError(result) : result));
    } catch (error) {
      return toError(error);
    }
  }

  /** Completes the messages that have a final result, and returns the others in order. */
  #resolve(batch: Pending[], outcomes: (Published | Error)[] | Error): Pending[] {
    const outcomeAt = (index: number) =>
      outcomes instanceof Error ? outcomes : (outcomes[index] as Published | Error);
    const overtaken = findOvertaken(batch, outcomeAt);
    const retries: Pending[] = [];
    let delayMs = 0;
    this.#lastError = undefined;
    for (const [index, message] of batch.entries()) {
      const outcome = outcomeAt(index);
      if (!(outcome instanceof Error)) {
        message.resolve(outcome);
        this.#finish(message);
        continue;
      }
      message.isAmbiguous ||= mayBeStored(outcome);
      message.lastError = outcome;
      if (!this.transport.isRetriable(outcome)) {
        this.#fail(message, "the publish failed", outcome);
        continue;
      }
      this.#lastError = outcome;
      delayMs = Math.max(delayMs, backoffMs(this.#failures + 1, outcome));
      if (overtaken.has(message)) this.#fail(message, "a retry would reorder its key", outcome);
      else retries.push(message);
    }
    this.#retryAt = performance.now() + delayMs;
    this.#failures = delayMs > 0 ? this.#failures + 1 : 0;
    if (delayMs === 0) {
      const grown = Math.ceil(this.#batchMessages * 1.05);
      this.#batchMessages = Math.min(grown, this.settings.batchMessages);
    }
    return retries;
  }

  #fail(message: Pending, reason: string, cause: Error | undefined): void {
    const error = message.isAmbiguous
      ? new OutcomeUnknownError(message.id, `message may be stored; ${reason}`, cause)
      : new NotStoredError(message.id, `message not stored; ${reason}`, cause);
    message.reject(error);
    this.#finish(message, error);
  }

  #finish(message: Pending, error?: PublishError): void {
    this.#bytes -= message.item.length;
    this.onDone(message, error);
  }
}

function mayBeStored(error: Error): boolean {
  if (error instanceof TokenError) return false;
  if (error instanceof ConnectionError) return error.phase === "request";
  if (!(error instanceof ApiError)) return true;
  // Authentication and size checks reject a request before it is read, and omit `stored`.
  return error.stored ? error.stored === "unknown" : error.status < 400 || error.status >= 500;
}

/**
 * Returns the failed messages that a retry could store behind a later message of their key: the
 * later one is stored, or this attempt rejected the earlier one and may have stored the later one.
 */
function findOvertaken(
  batch: Pending[],
  outcomeAt: (index: number) => Published | Error,
): Set<Pending> {
  const overtaken = new Set<Pending>();
  const stored = new Set<string>();
  const possiblyStored = new Set<string>();
  for (let index = batch.length - 1; index >= 0; index--) {
    const message = batch[index] as Pending;
    const [key, outcome] = [message.orderKey, outcomeAt(index)];
    if (key === undefined) continue;
    if (!(outcome instanceof Error)) stored.add(key);
    else if (stored.has(key)) overtaken.add(message);
    else if (mayBeStored(outcome)) possiblyStored.add(key);
    else if (possiblyStored.has(key)) overtaken.add(message);
  }
  return overtaken;
}
