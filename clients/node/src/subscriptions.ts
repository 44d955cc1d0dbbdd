/** Requests that change and move subscriptions and groups. */

import type { Transport } from "./transport.js";

/** A string, one of several strings, a prefix, or mere presence. */
export type Condition = string | string[] | { prefix: string } | { exists: boolean };

/** The oldest message, the end, an offset or a time. */
export type Position = "earliest" | "latest" | number | Date;

/** Changes to a subscription or group. Null restores a default, or removes the expiry. */
export interface SubscriptionSettings {
  filter?: { key?: Condition; headers?: Record<string, Condition> } | null | undefined;
  ackWaitMs?: number | null | undefined;
  maxDeliver?: number | null | undefined;
  backoffMs?: readonly number[] | null | undefined;
  expiresMs?: number | null | undefined;
}

/** A subscription or group, with the fields of the HTTP API. Durations are in seconds. */
export interface SubscriptionDescription {
  id: string;
  ack_wait: number;
  max_deliver: number;
  backoff?: number[];
  [field: string]: unknown;
}

/** Limits a seek to one topic or partition. */
export interface SeekOptions {
  topic?: string | undefined;
  partition?: number | undefined;
}

export interface PartitionOffset {
  topic: string;
  partition: number;
  offset: number | null;
  [field: string]: unknown;
}

const SETTINGS = new Set(["filter", "ackWaitMs", "maxDeliver", "backoffMs", "expiresMs"]);

export async function update(
  transport: Transport,
  id: string,
  settings: SubscriptionSettings,
): Promise<SubscriptionDescription> {
  const unknown = Object.keys(settings).find((name) => !SETTINGS.has(name));
  if (unknown) throw new TypeError(`${unknown} is not one of ${[...SETTINGS].join(", ")}`);
  return transport.json({ method: "PATCH", path: subscriptionPath(id), body: encode(settings) });
}

export async function seek(
  transport: Transport,
  id: string,
  to: Position,
  options: SeekOptions,
): Promise<PartitionOffset[]> {
  const call = { method: "POST", path: `${subscriptionPath(id)}/seek`, body: { ...options, to } };
  return (await transport.json<{ offsets: PartitionOffset[] }>(call)).offsets;
}

/** Returns the delivery settings that `options` names. */
export function namedSettings(options: SubscriptionSettings): SubscriptionSettings {
  return Object.fromEntries(
    Object.entries(options).filter(([name, value]) => SETTINGS.has(name) && value !== undefined),
  );
}

export function encode(settings: SubscriptionSettings): object {
  return {
    filter: settings.filter,
    ack_wait: duration(settings.ackWaitMs),
    max_deliver: settings.maxDeliver,
    backoff: settings.backoffMs && settings.backoffMs.map(duration),
    expires: duration(settings.expiresMs),
  };
}

export function duration(ms: number | null | undefined): string | null | undefined {
  return ms == null ? ms : `${ms}ms`;
}

export function subscriptionPath(id: string): string {
  if (typeof id !== "string" || /^\.*$/.test(id)) throw new TypeError("invalid subscription id");
  return `/subscriptions/${encodeURIComponent(id)}`;
}
