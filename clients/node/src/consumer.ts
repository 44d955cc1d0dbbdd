import { setTimeout as sleep } from "node:timers/promises";
import { types } from "node:util";

import { decodePull } from "./codec.js";
import { ClosedError, CloseError } from "./errors.js";
import { checkKeyring } from "./keyring.js";
import { isAbsent, Leases, TOKENS_MAX, type Lease } from "./leases.js";
import { backoffMs, inRange, TIMER_MS_MAX, toError, within } from "./limits.js";
import { describe, OutageLog } from "./log.js";
import { Membership, type SubscribeOptions } from "./membership.js";
import { Message, NACK_DELAY_MS_MAX, type Decryption, type Settlement } from "./message.js";
import { BUFFER_WAIT_MS_MAX, Retries, Window } from "./pacing.js";
import * as subscriptions from "./subscriptions.js";
import type { Transport } from "./transport.js";

/** Consecutive joins without a successful pull, after which a member gives up. */
const REJOINS_MAX = 10;
/** The part of the close timeout that handlers may use. Acks need the rest. */
const DRAIN_SHARE = 0.75;
/** The longest time for which `close` waits for an open pull. */
const LAST_PULL_MS_MAX = 3_000;
const ACK_BEFORE_PULL_MS_MAX = 1_000;

export interface ConsumerOptions extends SubscribeOptions, Decryption {
  /** Applies the delivery settings to an existing subscription or group. Default: false. */
  updateExisting?: boolean | undefined;
  /** Handlers that `run` calls at once, but only one for each key. Default: 1; at most 1,000. */
  concurrency?: number | undefined;
  /** Delay after a handler's first failure, unless the subscription has a backoff. Default: 2 s. */
  retryDelayMs?: number | undefined;
  /** Limit of that delay, which is four times as long at each attempt. Default: 5 minutes. */
  maxRetryDelayMs?: number | undefined;
  /** Most messages in one pull; a slow consumer pulls fewer. Default: 100; at most 1,000. */
  batchMessages?: number | undefined;
  /** Unsettled messages at which pulling pauses. Default: 1,000; at most 10,000. */
  maxUnsettled?: number | undefined;
  /** Duration of a long poll. Default: 2 s; at most 30 s. */
  pollWaitMs?: number | undefined;
  /** Time after a delivery at which its lease is no longer extended. Default: 1 hour. */
  maxLeaseMs?: number | undefined;
  /** Time during which a failing pull is retried. Default: no limit. */
  outageTimeoutMs?: number | undefined;
  /** Time after which `close` gives up. Default: the client's. */
  closeTimeoutMs?: number | undefined;
  /** Receives the errors that the consumer survives. Default: the client's logger. */
  onError?: ((error: Error) => void) | undefined;
}

function readLimits(options: ConsumerOptions) {
  const { batchMessages = 100, maxUnsettled = 1_000, pollWaitMs = 2_000 } = options;
  const { maxLeaseMs = 3_600_000, outageTimeoutMs = Infinity } = options;
  const { concurrency = 1, retryDelayMs = 2_000, maxRetryDelayMs = 300_000 } = options;
  return {
    batchMessages: inRange("batchMessages", batchMessages, 1, 1_000),
    maxUnsettled: inRange("maxUnsettled", maxUnsettled, 1, TOKENS_MAX),
    pollWaitMs: inRange("pollWaitMs", pollWaitMs, 1, 30_000),
    maxLeaseMs: inRange("maxLeaseMs", maxLeaseMs, 0, Number.MAX_SAFE_INTEGER),
    outageTimeoutMs:
      outageTimeoutMs === Infinity
        ? Infinity
        : inRange("outageTimeoutMs", outageTimeoutMs, 0, TIMER_MS_MAX),
    concurrency: inRange("concurrency", concurrency, 1, 1_000),
    maxRetryDelayMs: inRange("maxRetryDelayMs", maxRetryDelayMs, 0, NACK_DELAY_MS_MAX),
    retryDelayMs: inRange("retryDelayMs", retryDelayMs, 0, maxRetryDelayMs),
  };
}

/** Receives the messages of a subscription, or a member's share of those of a group. */
export class Consumer implements AsyncIterable<Message> {
  /** The time after which `close` gives up. */
  readonly closeTimeoutMs: number;
  readonly #transport: Transport;
  readonly #options: ConsumerOptions;
  readonly #limits: ReturnType<typeof readLimits>;
  readonly #membership: Membership;
  readonly #leases: Leases;
  readonly #onClose: () => void;
  readonly #abortPull = new AbortController();
  readonly #window: Window;
  readonly #retries: Retries;
  readonly #outages: OutageLog;
  readonly #handlers = new Map<Lease, Promise<void>>();
  readonly #busyKeys = new Set<string>();
  /** Receivers that wait for a message, a free handler or room for a pull. */
  readonly #waiters = new Set<{ resolve: () => void; reject: (error: unknown) => void }>();
  /** Messages that were pulled, and not yet handed out. */
  #buffer: Lease[] = [];
  #pulling: Promise<void> | undefined;
  /** Ends the current pull after its open request. */
  #endRetries = new AbortController();
  #closing: Promise<void> | undefined;
  #extensions: NodeJS.Timeout | undefined;
  #hasBackoff = false;
  #settlesFirst = false;
  /** Whether a receiver or a free handler has found no message that it may take. */
  #isWanted = false;
  #giveBackAt = Infinity;
  #giveBackTimer: NodeJS.Timeout | undefined;
  #seeks = 0;

  private constructor(transport: Transport, options: ConsumerOptions, onClose: () => void) {
    const onError = (error: Error) => this.#report(error);
    const onAbsent = (path: string) => this.#drop((lease) => lease.path === path);
    this.#transport = transport;
    this.#options = { ...options };
    this.#onClose = onClose;
    this.#limits = readLimits(options);
    const { closeTimeoutMs = transport.closeTimeoutMs } = options;
    this.closeTimeoutMs = inRange("closeTimeoutMs", closeTimeoutMs, 1, TIMER_MS_MAX);
    this.#window = new Window(this.#limits.batchMessages);
    this.#retries = new Retries(this.#limits.retryDelayMs, this.#limits.maxRetryDelayMs);
    this.#outages = new OutageLog(transport.logger, "consuming");
    this.#membership = new Membership(transport, options, onError, onAbsent);
    this.#leases = new Leases(transport, this.#limits.maxLeaseMs, {
      onLost: (leases) => this.#withdraw(leases),
      onAbsent,
      onRoom: () => this.#wake(),
      onError,
    });
  }

  /** Use `Client.consumer`. */
  static async open(
    transport: Transport,
    options: ConsumerOptions,
    onClose: () => void,
  ): Promise<Consumer> {
    checkKeyring(options.keyring);
    const consumer = new Consumer(transport, options, onClose);
    const settings = subscriptions.namedSettings(options);
    try {
      if (options.updateExisting && Object.keys(settings).length > 0) {
        await subscriptions.update(transport, consumer.#membership.name, settings);
      }
    } catch (error) {
      if (!isAbsent(error)) throw error;
    }
    try {
      consumer.#adopt(await consumer.#membership.join());
    } catch (error) {
      // If leaving fails too, the session expires.
      const signal = AbortSignal.timeout(transport.requestTimeoutMs);
      await consumer.#membership.leave(signal).catch(() => undefined);
      throw error;
    }
    return consumer;
  }

  /** Waits for the next message. Returns null once the consumer is closed. */
  async receive(): Promise<Message | null> {
    while (!this.#isStopped()) {
      // A group holds back a key until its earlier messages are acked. With small pulls, a
      // caller that collects messages before it acks them would wait for ever.
      const lease = this.#take(() => true, !this.#membership.isGroup);
      if (lease) return this.#message(lease);
      await this.#changed();
    }
    return null;
  }

  /** Yields messages until the consumer is closed. Leaving the loop closes it. */
  async *[Symbol.asyncIterator](): AsyncGenerator<Message, void> {
    try {
      for (let next = await this.receive(); next; next = await this.receive()) yield next;
    } finally {
      await this.close();
    }
  }

  /**
   * Calls `handler` for `concurrency` messages at a time until the consumer is closed. A message
   * that the handler does not settle is acked if it returns, and nacked with a delay if it throws.
   */
  async run(handler: (message: Message) => unknown): Promise<void> {
    // Every message would be dead-lettered, or acked although no code has seen it.
    if (typeof handler !== "function" || types.isGeneratorFunction(handler)) {
      throw new TypeError("the handler must be a function, and not a generator");
    }
    const isFree = (lease: Lease) => !this.#busyKeys.has(handlerKey(lease));
    let active = 0;
    const start = (lease: Lease) => {
      active++;
      if (lease.incoming.key) this.#busyKeys.add(handlerKey(lease));
      // The handler starts after it is registered, so that a `close` inside it waits for it.
      const running = Promise.resolve().then(async () => {
        await this.#handle(this.#message(lease), handler);
        // A nack has dropped the key's revoked messages by now.
        this.#busyKeys.delete(handlerKey(lease));
        this.#handlers.delete(lease);
        active--;
        this.#wake();
      });
      this.#handlers.set(lease, running);
    };
    try {
      while (!this.#isStopped()) {
        const pauseMs = this.#retries.resumeAt - performance.now();
        const lease = pauseMs <= 0 && active < this.#limits.concurrency && this.#take(isFree, true);
        if (lease) start(lease);
        else await (pauseMs > 0 ? within(pauseMs, this.#changed()) : this.#changed());
      }
    } finally {
      await this.close();
    }
  }

  /** Works like `Client.seek`, and also discards this consumer's prefetched messages. */
  async seek(
    to: subscriptions.Position,
    options: subscriptions.SeekOptions = {},
  ): Promise<subscriptions.PartitionOffset[]> {
    this.#seeks++;
    try {
      if (this.#pulling) this.#endRetries.abort();
      await this.#pulling;
      if (this.#isStopped()) throw new ClosedError("the consumer is closed");
      this.#withdraw(this.#buffer);
      await this.#leases.flush();
      return await subscriptions.seek(this.#transport, this.#membership.name, to, options);
    } finally {
      this.#seeks--;
      this.#wake();
    }
  }

  /** Changes only the given delivery settings of the subscription or group. */
  async update(
    settings: subscriptions.SubscriptionSettings,
  ): Promise<subscriptions.SubscriptionDescription> {
    const updated = await subscriptions.update(this.#transport, this.#membership.name, settings);
    this.#adopt(updated);
    // The leases have the old duration, which may end before the next extension.
    void this.#leases.extend(Math.round(updated.ack_wait * 1000));
    return updated;
  }

  /**
   * Waits for the handlers of `run`, sends pending acks, returns the messages that were not handed
   * out, and leaves the group. Rejects with a `CloseError` if handlers or acks remain after
   * `timeoutMs`. A handler may call it, but not await it.
   */
  close(timeoutMs = this.closeTimeoutMs): Promise<void> {
    this.#closing ??= this.#close(inRange("timeoutMs", timeoutMs, 0, TIMER_MS_MAX));
    return this.#closing;
  }

  async #close(timeoutMs: number): Promise<void> {
    const deadline = performance.now() + timeoutMs;
    const failedBefore = this.#leases.failed;
    this.#endRetries.abort();
    this.#wake();
    const handlers = within(timeoutMs * DRAIN_SHARE, Promise.all(this.#handlers.values()));
    // Leaving a group returns all its messages, also those of an open pull.
    const { isGroup } = this.#membership;
    if (!isGroup && this.#pulling) {
      await within(Math.min(timeoutMs / 2, LAST_PULL_MS_MAX), this.#pulling);
    }
    this.#abortPull.abort();
    await handlers;
    if (!isGroup) this.#withdraw(this.#buffer);
    await within(deadline - performance.now(), this.#leases.flush());
    const running = [...this.#handlers.keys()].filter((lease) => !lease.result).length;
    const unsettled = running + this.#leases.queued + this.#leases.failed - failedBefore;
    const cause = this.#leases.failure;
    clearInterval(this.#extensions);
    this.#leases.stop();
    const remainingMs = Math.max(0, Math.floor(deadline - performance.now()));
    const leaving = this.#membership.leave(AbortSignal.timeout(remainingMs));
    await within(
      remainingMs,
      leaving.catch((error: unknown) => {
        this.#report(toError(error), "could not leave the group; the session will expire");
      }),
    );
    this.#onClose();
    if (unsettled > 0) throw new CloseError(0, unsettled, cause);
  }

  #isStopped(): boolean {
    return this.#closing !== undefined;
  }

  #adopt(settings: subscriptions.SubscriptionDescription): void {
    if (this.#isStopped()) return;
    const ackWaitMs = Math.round(settings.ack_wait * 1000);
    this.#hasBackoff = Boolean(settings.backoff?.length);
    clearInterval(this.#extensions);
    const extend = () => void this.#leases.extend(ackWaitMs);
    this.#extensions = setInterval(extend, ackWaitMs / 3).unref();
    this.#wake();
  }

  #message(lease: Lease): Message {
    return new Message(lease.incoming, this.#options, (how) => this.#settle(lease, how));
  }

  async #handle(message: Message, handler: (message: Message) => unknown): Promise<void> {
    try {
      await handler(message);
      void message.ack();
      this.#retries.onSuccess();
    } catch (error) {
      const { topic, partition, offset, attempt } = message;
      const now = performance.now();
      const delayMs = this.#hasBackoff ? undefined : this.#retries.onFailure(attempt, now);
      // The error may quote a decrypted payload.
      void message.nack(delayMs, this.#options.keyring ? undefined : toError(error));
      const position = `${topic}/${partition} offset ${offset}, attempt ${attempt}`;
      this.#report(toError(error), `the handler failed for ${position}`);
    }
  }

  /** Resolves at the next change of state. Rejects if a pull fails for good. */
  #changed(): Promise<void> {
    this.#extensions?.ref(); // There may be no open request that keeps the process alive.
    return new Promise((resolve, reject) => this.#waiters.add({ resolve, reject }));
  }

  #wake(): void {
    this.#extensions?.unref();
    for (const { resolve } of this.#waiters) resolve();
    this.#waiters.clear();
  }

  /** Removes the first eligible message from the buffer, or starts a pull. */
  #take(isEligible: (lease: Lease) => boolean, isAdaptive: boolean): Lease | undefined {
    if (this.#seeks > 0) return undefined;
    const index = this.#buffer.findIndex(isEligible);
    this.#isWanted = index < 0;
    if (index >= 0) {
      const [lease] = this.#buffer.splice(index, 1);
      // Handlers that never yield to the event loop keep the timer from firing.
      if (performance.now() >= this.#giveBackAt) this.#giveBack();
      return lease;
    }
    const { batchMessages, maxUnsettled } = this.#limits;
    const room = Math.min(batchMessages - this.#buffer.length, maxUnsettled - this.#leases.size);
    if (this.#pulling || room <= 0) return undefined;
    const max = isAdaptive ? Math.min(room, this.#window.nextSize(performance.now())) : room;
    const { signal } = (this.#endRetries = new AbortController());
    this.#pulling = this.#pull(max, signal)
      .catch((error: unknown) => {
        if (!signal.aborted) for (const { reject } of this.#waiters) reject(error);
      })
      .finally(() => {
        this.#pulling = undefined;
        this.#wake();
      });
    return undefined;
  }

  /** Makes one successful long poll, joining the group again if necessary. */
  async #pull(max: number, signal: AbortSignal): Promise<void> {
    const { pollWaitMs, outageTimeoutMs: retryTimeoutMs } = this.#limits;
    const onRetry = (error: Error) =>
      this.#options.onError ? this.#report(error) : this.#outages.failed(error);
    const retry = { signal: this.#abortPull.signal, retrySignal: signal, retryTimeoutMs, onRetry };
    const timeoutMs = pollWaitMs + this.#transport.requestTimeoutMs;
    // A message that came alone would pay an attempt if the next one crashed the process.
    if (this.#settlesFirst) await within(ACK_BEFORE_PULL_MS_MAX, this.#leases.flush());
    const isPrefetch = max > 1 || this.#leases.size > this.#leases.queued;
    const headers = { ...(isPrefetch && { "sprawl-prefetch": "true" }) };
    for (let rejoins = 0; !signal.aborted; rejoins++) {
      try {
        if (this.#membership.path === undefined) this.#adopt(await this.#membership.join(retry));
        const member = this.#membership.path as string;
        const path = `${member}/messages?max=${max}&wait=${pollWaitMs}ms`;
        const call = { ...retry, method: "GET", path, headers, binary: true, timeoutMs };
        const messages = await this.#transport.request(call, decodePull);
        this.#settlesFirst = messages.length === 1;
        this.#window.onResponse(messages.length, performance.now());
        this.#outages.succeeded();
        this.#buffer.push(...this.#leases.add(messages, member));
        // No other member could take the messages of this member's partitions.
        this.#scheduleGiveBack(isPrefetch && !this.#membership.isGroup);
        return;
      } catch (error) {
        if (!this.#membership.isGroup || !isAbsent(error) || rejoins === REJOINS_MAX) throw error;
        this.#drop(() => true);
        this.#membership.forget();
        await sleep(backoffMs(rejoins + 1, error), undefined, { signal });
      }
    }
  }

  #scheduleGiveBack(isShared: boolean): void {
    clearTimeout(this.#giveBackTimer);
    this.#giveBackAt = Infinity;
    if (!isShared || this.#buffer.length === 0) return;
    this.#giveBackAt = performance.now() + BUFFER_WAIT_MS_MAX;
    this.#giveBackTimer = setTimeout(() => this.#giveBack(), BUFFER_WAIT_MS_MAX).unref();
  }

  /** Releases the buffer to the other consumers if the application is busy, or tries later. */
  #giveBack(): void {
    if (this.#isStopped()) return;
    const isPaused = this.#retries.resumeAt > performance.now();
    // The messages of an open pull would overtake those that are given back.
    if (this.#buffer.length > 0 && (isPaused || !this.#isWanted) && !this.#pulling) {
      this.#withdraw(this.#buffer);
      this.#window.reset();
      this.#settlesFirst = true;
    }
    this.#scheduleGiveBack(true);
  }

  #settle(lease: Lease, settlement: Settlement): Promise<boolean> {
    if (lease.result) return lease.result;
    const result = this.#leases.settle(lease, settlement);
    if (settlement.action !== "ack") this.#dropSuccessors(lease);
    return result;
  }

  /** Releases those of `leases` that were not handed out, and drops the successors of all. */
  #withdraw(leases: Lease[]): void {
    const withdrawn = new Set(leases);
    this.#buffer = this.#buffer.filter((lease) => {
      if (withdrawn.has(lease)) void this.#leases.settle(lease, { action: "release" });
      return !withdrawn.has(lease);
    });
    for (const lease of leases) this.#dropSuccessors(lease);
  }

  /**
   * Drops the buffered messages that a group revokes together with `returned`. They come back with
   * the same tokens, so a nack could hit their next delivery.
   */
  #dropSuccessors(returned: Lease): void {
    const key = orderKey(returned);
    if (!this.#membership.isGroup || key === undefined) return;
    this.#drop(
      (lease) =>
        lease.receivedAt === returned.receivedAt &&
        lease.incoming.offset > returned.incoming.offset &&
        orderKey(lease) === key,
    );
  }

  /** Forgets buffered messages without settling them. */
  #drop(isEnded: (lease: Lease) => boolean): void {
    this.#buffer = this.#buffer.filter((lease) => {
      if (!isEnded(lease)) return true;
      this.#leases.drop(lease);
      return false;
    });
  }

  #report(error: Error, context?: string): void {
    try {
      if (this.#options.onError) this.#options.onError(error);
      else this.#transport.logger.warn(context ? `${context}: ${describe(error)}` : error.message);
    } catch (thrown) {
      process.emitWarning(toError(thrown));
    }
  }
}

/** Returns the scope in which handlers run one at a time. It is empty without a key. */
function handlerKey({ incoming: { topic, key } }: Lease): string {
  return key ? `${topic} ${key.toString("latin1")}` : "";
}

/** Returns the scope in which a group orders the message, unless it is unordered. */
function orderKey({ incoming }: Lease): string | undefined {
  const { topic, partition, priority, key, deliverAt } = incoming;
  if (!key || deliverAt) return undefined;
  return `${topic} ${partition} ${priority} ${key.toString("latin1")}`;
}
