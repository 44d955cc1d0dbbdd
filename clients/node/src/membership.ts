import { randomUUID } from "node:crypto";

import { ProtocolError } from "./errors.js";
import { isAbsent, renewalTiming } from "./leases.js";
import { toError } from "./limits.js";
import { duration, encode, subscriptionPath } from "./subscriptions.js";
import type { Condition, SubscriptionDescription } from "./subscriptions.js";
import type { Call, Transport } from "./transport.js";

export interface SubscribeOptions {
  /** Topic names or patterns. */
  topics: readonly string[];
  /** Id of a subscription, whose consumers share its messages. Excludes `group`. */
  subscription?: string | undefined;
  /** Id of a consumer group, whose members divide the partitions and keep keys in order. */
  group?: string | undefined;
  /** Start position of a new subscription or group. Default: `"latest"`. */
  from?: "earliest" | "latest" | number | Date | undefined;
  filter?: { key?: Condition; headers?: Record<string, Condition> } | undefined;
  /** Time after which a message whose lease is not extended is redelivered. Default: 30 s. */
  ackWaitMs?: number | undefined;
  /** Deliveries before a message is dead-lettered. Default: 5. */
  maxDeliver?: number | undefined;
  /** Delays before the second delivery, the third, and so on. */
  backoffMs?: readonly number[] | undefined;
  /**
   * Idle time after which the subscription is deleted, or null for never. Default: never, or 7 days
   * if the node generates the id.
   */
  expiresMs?: number | null | undefined;
  /** Name of a static group member, which replaces the previous member of that name. */
  instanceId?: string | undefined;
  /** Time without heartbeats after which a member is removed. Default: 30 s. */
  sessionTimeoutMs?: number | undefined;
}

interface Joined {
  id: string;
  session_timeout?: number;
  ignored?: string[];
}

/** A consumer's registration with the broker: a subscription, or membership of a group. */
export class Membership {
  /** The id of the subscription or group. */
  readonly name: string;
  readonly isGroup: boolean;
  /** The path of the subscription or member; undefined until it has joined. */
  path: string | undefined;
  readonly #body: object;
  #heartbeats: NodeJS.Timeout | undefined;
  readonly #left = new AbortController();

  constructor(
    private readonly transport: Transport,
    options: SubscribeOptions,
    private readonly onError: (error: Error) => void,
    private readonly onAbsent: (path: string) => void,
  ) {
    const { subscription, group } = options;
    if ((subscription === undefined) === (group === undefined)) {
      throw new TypeError("exactly one of subscription and group is required");
    }
    this.name = (subscription ?? group) as string;
    this.isGroup = group !== undefined;
    this.#body = {
      id: subscription,
      group,
      topics: options.topics,
      from: options.from,
      ...encode(options),
      session_timeout: duration(options.sessionTimeoutMs),
      // With a name, a retried join replaces the member whose response was lost.
      instance_id: options.instanceId ?? (this.isGroup ? randomUUID() : undefined),
    };
  }

  /** Subscribes or joins, and returns the settings in effect. */
  async join(retry: Partial<Call> = {}): Promise<SubscriptionDescription> {
    const call = { ...retry, method: "POST", path: "/subscribe", body: this.#body };
    const joined = await this.transport.json<Joined>(call);
    const path = subscriptionPath(joined.id);
    this.path = path;
    if (joined.session_timeout) this.#startHeartbeats(path, joined.session_timeout * 1000);
    // An existing subscription or group has its own setting.
    const read = { ...retry, method: "GET", path };
    const settings = await this.transport.json<SubscriptionDescription>(read);
    if (!(settings.ack_wait > 0)) throw new ProtocolError("the subscription has no ack_wait");
    if (joined.ignored?.length) {
      this.transport.logger.warn(
        `group "${this.name}" has other settings, and ignored ${joined.ignored.join(", ")}; ` +
          "set updateExisting to change them",
      );
    }
    return settings;
  }

  /** Notes that the broker no longer knows the member. */
  forget(): void {
    clearInterval(this.#heartbeats);
    this.path = undefined;
  }

  /** Leaves the group. A subscription is durable, and stays. */
  async leave(signal: AbortSignal): Promise<void> {
    const { path } = this;
    this.forget();
    this.#left.abort();
    if (!this.isGroup || path === undefined) return;
    try {
      await this.transport.json({ method: "DELETE", path, signal });
    } catch (error) {
      if (!isAbsent(error)) throw error;
    }
  }

  #startHeartbeats(path: string, sessionMs: number): void {
    const { signal } = this.#left;
    const timing = renewalTiming(this.transport, sessionMs);
    let isRunning = false;
    const beat = async () => {
      if (isRunning) return;
      isRunning = true;
      try {
        await this.transport.json({ method: "POST", path: `${path}/heartbeat`, signal, ...timing });
      } catch (error) {
        // After a 404, the next pull joins again.
        if (isAbsent(error)) this.onAbsent(path);
        else if (!signal.aborted) this.onError(toError(error));
      }
      isRunning = false;
    };
    clearInterval(this.#heartbeats);
    this.#heartbeats = setInterval(() => void beat(), sessionMs / 3).unref();
  }
}
