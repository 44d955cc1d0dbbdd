import { setImmediate as nextTick } from "node:timers/promises";

import type { Incoming } from "./codec.js";
import { ApiError } from "./errors.js";
import { toError } from "./limits.js";
import type { Settlement } from "./message.js";
import type { Transport } from "./transport.js";

/** The broker's limit for one ack, nack or extend. */
export const TOKENS_MAX = 10_000;
const RENEWAL_TIMEOUT_MS_MIN = 1_000;

/** A delivery that the broker expects to be settled. */
export interface Lease {
  incoming: Incoming;
  /** The path of the subscription or member that received it. */
  path: string;
  /** The same for all leases of one pull. */
  receivedAt: number;
  result?: Promise<boolean>;
}

interface Queued extends Settlement {
  lease: Lease;
  resolve: (isAccepted: boolean) => void;
}

interface Listener {
  /** Called for leases that are no longer extended. */
  onLost: (leases: Lease[]) => void;
  /** Called when the broker no longer knows the subscription or member at `path`. */
  onAbsent: (path: string) => void;
  /** Called when leases have ended. */
  onRoom: () => void;
  onError: (error: Error) => void;
}

/** Extends a consumer's leases, and sends their settlements in batches. */
export class Leases {
  readonly #active = new Set<Lease>();
  readonly #queue: Queued[] = [];
  readonly #stop = new AbortController();
  #sending: Promise<void> | undefined;
  #isExtending = false;
  /** The last error that made a settlement fail. */
  failure: Error | undefined;
  /** The number of settlements that failed. */
  failed = 0;

  constructor(
    private readonly transport: Transport,
    private readonly maxLeaseMs: number,
    private readonly listener: Listener,
  ) {}

  /** The number of leases that are being extended or settled. */
  get size(): number {
    return this.#active.size;
  }

  /** The number of settlements that are waiting for their result. */
  get queued(): number {
    return this.#queue.length;
  }

  /** Starts to extend the leases of one pull. */
  add(messages: Incoming[], path: string): Lease[] {
    const receivedAt = performance.now();
    const leases = messages.map((incoming) => ({ incoming, path, receivedAt }));
    for (const lease of leases) this.#active.add(lease);
    return leases;
  }

  /** Stops extending a lease that the broker has ended. */
  drop(lease: Lease): void {
    this.#active.delete(lease);
    this.listener.onRoom();
  }

  settle(lease: Lease, settlement: Settlement): Promise<boolean> {
    lease.result ??= new Promise((resolve) => {
      this.#queue.push({ ...settlement, lease, resolve });
      this.#sending ??= this.#sendQueued();
    });
    return lease.result;
  }

  /** Resolves when no settlement is waiting. */
  async flush(): Promise<void> {
    while (this.#sending) await this.#sending;
  }

  /** Cancels all requests. Settlements resolve to false from now on. */
  stop(): void {
    this.#stop.abort();
  }

  /** Renews the leases for `ackWaitMs`, unless the previous renewal is still running. */
  async extend(ackWaitMs: number): Promise<void> {
    if (this.#isExtending) return;
    this.#isExtending = true;
    const oldest = performance.now() - this.maxLeaseMs;
    // An ack that is still being retried needs its lease too.
    const acks = this.#queue.filter(({ action }) => action === "ack").map(({ lease }) => lease);
    const open = [...this.#active].filter((lease) => !lease.result);
    this.#lose(open.filter((lease) => lease.receivedAt <= oldest));
    const due = [...open, ...acks].filter((lease) => this.#active.has(lease));
    for (const path of new Set(due.map((lease) => lease.path))) {
      const leases = due.filter((lease) => lease.path === path);
      const timing = renewalTiming(this.transport, ackWaitMs);
      try {
        const expired = await this.#post(leases, "extend", { by: `${ackWaitMs}ms` }, timing);
        this.#lose(leases.filter((lease) => expired.has(lease.incoming.token)));
      } catch (error) {
        if (!this.#stop.signal.aborted) this.listener.onError(toError(error));
      }
    }
    this.#isExtending = false;
  }

  #lose(leases: Lease[]): void {
    const open = leases.filter((lease) => !lease.result);
    if (open.length === 0) return;
    for (const lease of open) this.#active.delete(lease);
    this.listener.onLost(open);
    this.listener.onRoom();
  }

  /** Sends settlements in the order of their calls, on which a group's key order depends. */
  async #sendQueued(): Promise<void> {
    await nextTick();
    for (let first = this.#queue[0]; first; first = this.#queue[0]) {
      const { action, delayMs, reason, lease } = first;
      const end = this.#queue.findIndex(
        (next) =>
          next.action !== action ||
          next.delayMs !== delayMs ||
          next.reason !== reason ||
          next.lease.path !== lease.path,
      );
      const batch = this.#queue.slice(0, Math.min(end < 0 ? Infinity : end, TOKENS_MAX));
      const leases = batch.map((queued) => queued.lease);
      let expired: Set<string> | undefined;
      try {
        expired = await this.#send(leases, first);
      } catch (error) {
        this.failure = toError(error);
        this.failed += batch.length;
        if (!this.#stop.signal.aborted) this.listener.onError(this.failure);
      }
      for (const queued of this.#queue.splice(0, batch.length)) {
        this.#active.delete(queued.lease);
        queued.resolve(expired !== undefined && !expired.has(queued.lease.incoming.token));
      }
      this.listener.onRoom();
    }
    this.#sending = undefined;
  }

  #send(leases: Lease[], { action, delayMs, reason }: Settlement): Promise<Set<string>> {
    return this.#post(leases, action === "dead-letter" ? "nack" : action, {
      dead_letter: action === "dead-letter" || undefined,
      delay: delayMs === undefined ? undefined : `${delayMs}ms`,
      error: reason,
    });
  }

  /** Sends the tokens of leases that have the same path, and returns the rejected ones. */
  async #post(leases: Lease[], verb: string, fields: object, timing = {}): Promise<Set<string>> {
    const { signal } = this.#stop;
    signal.throwIfAborted();
    const tokens = leases.map((lease) => lease.incoming.token);
    const owner = (leases[0] as Lease).path;
    const path = `${owner}/${verb}`;
    try {
      const call = { method: "POST", path, body: { tokens, ...fields }, signal, ...timing };
      return new Set((await this.transport.json<{ expired: string[] }>(call)).expired);
    } catch (error) {
      if (!isAbsent(error)) throw error;
      this.listener.onAbsent(owner);
      return new Set(tokens);
    }
  }
}

/** Returns timeouts that leave time to try another node before `periodMs` is over. */
export function renewalTiming(
  transport: Transport,
  periodMs: number,
): { timeoutMs: number; retryTimeoutMs: number } {
  const share = Math.max(Math.ceil(periodMs / 3), RENEWAL_TIMEOUT_MS_MIN);
  return { timeoutMs: Math.min(share, transport.requestTimeoutMs), retryTimeoutMs: periodMs };
}

export function isAbsent(error: unknown): boolean {
  return error instanceof ApiError && error.status === 404;
}
