import { randomBytes } from "node:crypto";

import { encodeItem, type Published } from "./codec.js";
import {
  BufferFullError,
  ClosedError,
  CloseError,
  NotStoredError,
  type PublishError,
} from "./errors.js";
import { FirstFailure } from "./failures.js";
import { checkKeyring, type Keyring } from "./keyring.js";
import { Lane, type LaneSettings, type Pending } from "./lane.js";
import { inRange, TIMER_MS_MAX, toError, within } from "./limits.js";
import type { Router } from "./routes.js";
import type { Transport } from "./transport.js";
import { WriterLane } from "./writer.js";

const MIB = 1024 * 1024;
const LANES = 4;
/** Keeps every retry inside the broker's two-minute deduplication window. */
const DELIVERY_TIMEOUT_MS_MAX = 100_000;
/** The memory that a buffered message is charged in addition to its encoded size. */
const MESSAGE_OVERHEAD_BYTES = 512;
const TRACE_HEADERS = ["traceparent", "tracestate"];

type Payload = string | Uint8Array | null;

export interface ProducerOptions {
  /** Time to wait for more messages before a batch is sent. Default: 5 ms. */
  lingerMs?: number | undefined;
  /** Most messages in a batch. Default: 1,000; at most 10,000. */
  batchMessages?: number | undefined;
  /** Most bytes in a batch; a larger message is sent alone. Default: 1 MiB. */
  batchBytes?: number | undefined;
  /** Memory for messages without a result. `ready()` waits at half of it. Default: 64 MiB. */
  bufferBytes?: number | undefined;
  /** Time after `send` at which retries stop. Default: 60 s; at most 100 s. */
  deliveryTimeoutMs?: number | undefined;
  /** Encrypts every payload except null. */
  keyring?: Keyring | undefined;
  /** Called during each `send` to put `traceparent` and `tracestate` into `carrier`. */
  traceContext?: ((carrier: Record<string, string>) => void) | undefined;
}

export interface SendOptions {
  /** Messages with the same topic and key are stored in the order of their sends. */
  key?: string | undefined;
  headers?: Readonly<Record<string, string>> | undefined;
  /** Id by which the broker detects duplicates. Default: a unique one. */
  id?: string | undefined;
  contentType?: string | undefined;
  /** Time after which the message is no longer delivered. */
  ttlMs?: number | undefined;
  /** Time before which the message is not delivered. */
  delayMs?: number | undefined;
  /** Schedules the message for a time on this machine's clock, instead of after `delayMs`. */
  deliverAt?: Date | undefined;
  /** 0 to 9. Default: 4. */
  priority?: number | undefined;
}

/** The client's record of its producers. It omits idle ones, so that they can be collected. */
export interface ProducerOwner {
  readonly busy: Set<Producer>;
  readonly unreported: Set<FirstFailure>;
  isClosed: boolean;
}

/** Publishes messages in batches, and retries them under the same ids. */
export class Producer {
  readonly #options: ProducerOptions;
  readonly #settings: LaneSettings;
  readonly #bufferBytes: number;
  readonly #lanes: Lane[];
  readonly #transport: Transport;
  readonly #owner: ProducerOwner;
  readonly #failure: FirstFailure;
  readonly #name = randomBytes(12).toString("hex");
  readonly #idPrefix = `${this.#name}-`;
  #sequence = 0;
  #bufferedBytes = 0;
  #room: PromiseWithResolvers<void> | undefined;
  /** The lane in which messages without a key are filling a batch. */
  #keyless: { lane: Lane; messages: number; bytes: number } | undefined;
  #isClosed = false;

  /** Use `Client.producer`. */
  constructor(
    transport: Transport,
    router: Router,
    options: ProducerOptions,
    owner: ProducerOwner,
  ) {
    const { lingerMs = 5, batchMessages = 1_000, batchBytes = MIB } = options;
    const { bufferBytes = 64 * MIB, deliveryTimeoutMs: timeoutMs = 60_000 } = options;
    this.#settings = {
      deliveryTimeoutMs: inRange("deliveryTimeoutMs", timeoutMs, 10, DELIVERY_TIMEOUT_MS_MAX),
      lingerMs: inRange("lingerMs", lingerMs, 0, Math.floor(timeoutMs / 2)),
      batchMessages: inRange("batchMessages", batchMessages, 1, 10_000),
      batchBytes: inRange("batchBytes", batchBytes, 1, 64 * MIB),
    };
    this.#bufferBytes = inRange("bufferBytes", bufferBytes, 1, Number.MAX_SAFE_INTEGER);
    checkKeyring(options.keyring);
    this.#options = { ...options };
    this.#transport = transport;
    this.#owner = owner;
    this.#failure = new FirstFailure(owner.unreported);
    const release = (message: Pending, error?: PublishError) => this.#release(message, error);
    let laneNumber = 0;
    this.#lanes = Array.from({ length: LANES }, () => {
      const writer = new WriterLane(this.#name, () => laneNumber++);
      return new Lane(transport, router, writer, this.#settings, release);
    });
  }

  /**
   * Copies a message into the buffer. Resolves once it is stored, or rejects with a
   * `NotStoredError` or an `OutcomeUnknownError`. A null payload is a tombstone, which needs a key,
   * and is sent empty and unencrypted.
   */
  send(topic: string, payload: Payload, options: SendOptions = {}): Promise<Published> {
    const sequence = this.#sequence++;
    const id = options.id ?? `${this.#idPrefix}${sequence.toString(36)}`;
    let item: Buffer;
    try {
      if (this.#isClosed || this.#owner.isClosed) throw new ClosedError("the producer is closed");
      item = this.#encode(topic, payload, id, options);
    } catch (error) {
      return this.#refuse(new NotStoredError(id, "message not stored", toError(error)));
    }
    const charge = item.length + MESSAGE_OVERHEAD_BYTES;
    if (this.#bufferedBytes > 0 && this.#bufferedBytes + charge > this.#bufferBytes) {
      const reason = "message not stored; the buffer is full: await ready() before each send";
      return this.#refuse(new BufferFullError(id, reason));
    }
    if (this.#bufferedBytes === 0) this.#owner.busy.add(this);
    this.#bufferedBytes += charge;
    const orderKey = options.key === undefined ? undefined : `${topic} ${options.key}`;
    const lane = orderKey === undefined ? this.#keylessLane(item) : this.#keyedLane(orderKey);
    return new Promise((resolve, reject) => {
      lane.push({
        topic,
        key: options.key,
        id,
        isResend: options.id?.startsWith(this.#idPrefix) ?? false,
        orderKey,
        item,
        sequence,
        acceptedAt: performance.now(),
        isAmbiguous: false,
        lastError: undefined,
        resolve,
        reject,
      });
    });
  }

  /** Resolves when the buffer is at most half full. Await it between sends for backpressure. */
  ready(): Promise<void> {
    if (this.#hasRoom()) return Promise.resolve();
    if (!this.#room) {
      this.#room = Promise.withResolvers();
      // No further sends will fill the batches, so there is no reason to linger.
      void this.drain();
    }
    return this.#room.promise;
  }

  /**
   * Waits until all earlier sends have a result. Rejects with the first `NotStoredError` or
   * `OutcomeUnknownError` since the previous flush.
   */
  async flush(): Promise<void> {
    await this.drain();
    const failure = this.#failure.take();
    if (failure) throw failure;
  }

  /** Waits like `flush`, but leaves a failure for the next `flush` or `close` to report. */
  async drain(): Promise<void> {
    await Promise.all(this.#lanes.map((lane) => lane.flush()));
  }

  /**
   * Rejects further sends, and flushes for up to `timeoutMs`, by default the client's
   * `closeTimeoutMs`. Then fails the remaining messages, and rejects with a `CloseError`.
   * Otherwise it rejects like `flush`.
   */
  async close(timeoutMs: number = this.#transport.closeTimeoutMs): Promise<void> {
    inRange("timeoutMs", timeoutMs, 0, TIMER_MS_MAX);
    this.#isClosed = true;
    await within(timeoutMs, this.drain());
    const unsent = this.#lanes.reduce((sum, lane) => sum + lane.abandon(), 0);
    const failure = this.#failure.take();
    if (unsent > 0) throw new CloseError(unsent, 0, failure);
    if (failure) throw failure;
  }

  /** Fails a message that was never queued. */
  #refuse(error: NotStoredError): Promise<never> {
    if (!(error.cause instanceof ClosedError)) this.#failure.record(error);
    return Promise.reject(error);
  }

  #encode(topic: string, payload: Payload, id: string, options: SendOptions): Buffer {
    const { key, contentType, ttlMs, priority } = options;
    const delayMs = delayOf(options);
    const isTombstone = payload === null;
    if (isTombstone && key === undefined) throw new TypeError("a null payload needs a key");
    const bytes = isTombstone || typeof payload === "string" ? Buffer.from(payload ?? "") : payload;
    if (!(bytes instanceof Uint8Array)) throw new TypeError("payload must be a string or bytes");
    checkString("topic", topic);
    checkString("id", id);
    if (key !== undefined) checkString("key", key);
    if (contentType !== undefined) checkString("contentType", contentType);
    if (ttlMs !== undefined) inRange("ttlMs", ttlMs, 0, Number.MAX_SAFE_INTEGER);
    if (delayMs !== undefined) inRange("delayMs", delayMs, 0, Number.MAX_SAFE_INTEGER);
    if (priority !== undefined) inRange("priority", priority, 0, 9);
    const headers = options.headers ? Object.entries(options.headers) : [];
    this.#addTraceContext(headers);
    for (const [, value] of headers) checkString("a header value", value);
    const body = isTombstone ? bytes : (this.#options.keyring?.encrypt(bytes, key) ?? bytes);
    return encodeItem({
      topic,
      id,
      key,
      contentType,
      headers,
      delayMs,
      ttlMs,
      priority,
      payload: body,
    });
  }

  #addTraceContext(headers: [string, string][]): void {
    const { traceContext } = this.#options;
    if (!traceContext) return;
    const has = (wanted: string) => headers.some(([name]) => name.toLowerCase() === wanted);
    // The hook's `tracestate` would belong to another trace.
    if (has("traceparent")) return;
    const carrier: Record<string, string> = {};
    traceContext(carrier);
    for (const name of TRACE_HEADERS) {
      const value = carrier[name];
      if (value && !has(name)) headers.push([name, value]);
    }
  }

  #keyedLane(orderKey: string): Lane {
    let hash = 0x811c9dc5; // FNV-1a.
    for (let index = 0; index < orderKey.length; index++) {
      hash = Math.imul(hash ^ orderKey.charCodeAt(index), 0x01000193);
    }
    return this.#lanes[((hash ^ (hash >>> 16)) >>> 0) % LANES] as Lane;
  }

  /** Fills one batch at a time, each in the lane with the least backlog. */
  #keylessLane(item: Buffer): Lane {
    const { batchMessages, batchBytes } = this.#settings;
    let batch = this.#keyless;
    if (!batch || batch.messages >= batchMessages || batch.bytes + item.length > batchBytes) {
      const lane = this.#lanes.reduce((best, next) => (next.bytes < best.bytes ? next : best));
      batch = this.#keyless = { lane, messages: 0, bytes: 0 };
    }
    batch.messages++;
    batch.bytes += item.length;
    return batch.lane;
  }

  #hasRoom(): boolean {
    return this.#bufferedBytes <= this.#bufferBytes / 2;
  }

  #release(message: Pending, error: PublishError | undefined): void {
    if (error) this.#failure.record(error);
    this.#bufferedBytes -= message.item.length + MESSAGE_OVERHEAD_BYTES;
    if (this.#bufferedBytes === 0) this.#owner.busy.delete(this);
    if (this.#room && this.#hasRoom()) {
      this.#room.resolve();
      this.#room = undefined;
    }
  }
}

function checkString(name: string, value: unknown): void {
  if (typeof value !== "string") throw new TypeError(`${name} must be a string`);
}

/** Converts a due time to a delay, because a binary batch has no field for the time. */
function delayOf({ delayMs, deliverAt }: SendOptions): number | undefined {
  if (deliverAt === undefined) return delayMs;
  if (delayMs !== undefined) throw new TypeError("give either delayMs or deliverAt");
  const remainingMs = deliverAt.getTime() - Date.now();
  if (Number.isNaN(remainingMs)) throw new RangeError("deliverAt is an invalid date");
  return remainingMs > 0 ? remainingMs : undefined;
}
