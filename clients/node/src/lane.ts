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
import type { Routable, Router } from "./routes.js";
import type { Transport } from "./transport.js";
import type { WriterLane } from "./writer.js";

/** The least time that an attempt gets, even if a message in it is about to time out. */
const ATTEMPT_MS_MIN = 1_000;

export interface LaneSettings {
  lingerMs: number;
  batchMessages: number;
  batchBytes: number;
  deliveryTimeoutMs: number;
}

/** An encoded message that has no final result yet. */
export interface Pending extends Routable {
  /** True if the application supplied an id that has the producer's own prefix. */
  isResend: boolean;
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

/** One request of an attempt, after its end. */
interface Part {
  node: number;
  messages: Pending[];
  /** An outcome for each message, or the error of the whole request. */
  outcomes: (Published | Error)[] | Error;
}

/** The messages of a part that need another attempt. */
interface Retries {
  retries: Pending[];
  delayMs: number;
  /** The last error that a retry may overcome. */
  lastError: Error | undefined;
}

/**
 * A queue of messages that are published in order, with one batch at a time. A batch keeps its
 * number until each of its messages has an outcome. That can take several attempts, and an attempt
 * has one request for each node that gets a part of it.
 */
export class Lane {
  /** Includes the batch in flight, which is at the front. */
  #queue: Pending[] = [];
  #bytes = 0;
  /** The number of messages at the front of the queue that remain of the current batch. */
  #batchRemaining = 0;
  /** The headers for every request of the current batch. */
  #headers: Record<string, string> = {};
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
    private readonly router: Router,
    private readonly writer: WriterLane,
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
    const attempt = (this.#inFlight = this.#nextAttempt());
    const requests = [...this.router.split(attempt)].map(([node, messages]) =>
      this.#publish(node, messages, remainingMs),
    );
    const parts = await Promise.all(requests);
    if (this.#abandoned.signal.aborted) return;
    const tooLarge = parts.filter(mustBeHalved).flatMap((part) => part.messages);
    const others = parts.filter((part) => !mustBeHalved(part));
    const failed = others.length > 0 ? this.#resolve(others) : [];
    if (tooLarge.length > 0) this.#batchMessages = Math.ceil(tooLarge.length / 2);
    const unfinished = new Set([...tooLarge, ...failed]);
    const retries = attempt.filter((message) => unfinished.has(message));
    this.#queue = retries.concat(this.#queue.slice(attempt.length));
    this.#inFlight = [];
    this.#schedule();
  }

  /** Returns messages that remain of the current batch, or else begins the next batch. */
  #nextAttempt(): Pending[] {
    if (this.#batchRemaining > 0) {
      return this.#peek(Math.min(this.#batchRemaining, this.#batchMessages));
    }
    const batch = this.#peek(this.#batchMessages);
    this.#batchRemaining = batch.length;
    this.#headers = this.writer.beginBatch({ hasResend: batch.some((one) => one.isResend) });
    return batch;
  }

  /** Returns the messages at the front of the queue that fit into one request. */
  #peek(messagesMax: number): Pending[] {
    const messages: Pending[] = [];
    let bytes = 0;
    for (const message of this.#queue) {
      bytes += message.item.length;
      if (messages.length > 0 && bytes > this.settings.batchBytes) break;
      if (messages.push(message) === messagesMax) break;
    }
    return messages;
  }

  async #publish(node: number, messages: Pending[], remainingMs: number): Promise<Part> {
    const allowedMs = Math.max(remainingMs, ATTEMPT_MS_MIN);
    try {
      const results = await this.transport.attempt(
        {
          method: "POST",
          path: "/publish/batch",
          node,
          headers: this.#headers,
          body: encodeBatch(messages.map((message) => message.item)),
          binary: true,
          timeoutMs: Math.min(this.transport.requestTimeoutMs, allowedMs),
          signal: this.#abandoned.signal,
        },
        (response) => decodeResults(response, messages.length),
      );
      const outcomes = results.map((one) => ("status" in one ? new ApiError(one) : one));
      return { node, messages, outcomes };
    } catch (error) {
      return { node, messages, outcomes: toError(error) };
    }
  }

  /** Completes the messages that have a final result, sets the backoff, and returns the others. */
  #resolve(parts: Part[]): Pending[] {
    const resolved = parts.map((part) => this.#resolvePart(part));
    const delayMs = Math.max(...resolved.map((part) => part.delayMs));
    this.#lastError = resolved.findLast((part) => part.lastError)?.lastError;
    this.#retryAt = performance.now() + delayMs;
    this.#failures = delayMs > 0 ? this.#failures + 1 : 0;
    if (delayMs === 0) {
      const grown = Math.ceil(this.#batchMessages * 1.05);
      this.#batchMessages = Math.min(grown, this.settings.batchMessages);
    }
    const { publishOutages } = this.transport;
    if (this.#lastError) publishOutages.failed(this.#lastError);
    else if (parts.some((part) => Array.isArray(part.outcomes))) publishOutages.succeeded();
    return resolved.flatMap((part) => part.retries);
  }

  /** Key order can be judged for each part, because no other part has messages of its keys. */
  #resolvePart({ node, messages, outcomes }: Part): Retries {
    const outcomeAt = (index: number) =>
      outcomes instanceof Error ? outcomes : (outcomes[index] as Published | Error);
    const overtaken = findOvertaken(messages, outcomeAt);
    const retries: Pending[] = [];
    let delayMs = 0;
    let lastError: Error | undefined;
    for (const [index, message] of messages.entries()) {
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
      lastError = outcome;
      delayMs = Math.max(delayMs, backoffMs(this.#failures + 1, outcome));
      if (overtaken.has(message)) this.#fail(message, "a retry would reorder its key", outcome);
      else retries.push(message);
    }
    // The transport has already handled the failure of a whole request.
    if (Array.isArray(outcomes) && lastError instanceof ApiError && lastError.status >= 502) {
      this.transport.failOver(node);
    }
    return { retries, delayMs, lastError };
  }

  #fail(message: Pending, reason: string, cause: Error | undefined): void {
    const error = message.isAmbiguous
      ? new OutcomeUnknownError(message.id, `message may be stored; ${reason}`, cause)
      : new NotStoredError(message.id, `message not stored; ${reason}`, cause);
    if (message.isAmbiguous) this.writer.retire();
    message.reject(error);
    this.#finish(message, error);
  }

  #finish(message: Pending, error?: PublishError): void {
    // Messages behind the current batch finish only after all of it.
    if (this.#batchRemaining > 0) this.#batchRemaining--;
    this.#bytes -= message.item.length;
    this.onDone(message, error);
  }
}

function mustBeHalved({ messages, outcomes }: Part): boolean {
  return outcomes instanceof ApiError && outcomes.status === 413 && messages.length > 1;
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
