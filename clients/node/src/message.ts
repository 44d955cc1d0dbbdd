import type { Incoming } from "./codec.js";
import { DecryptionError } from "./errors.js";
import type { Keyring } from "./keyring.js";
import { inRange } from "./limits.js";

export const NACK_DELAY_MS_MAX = 7 * 24 * 3_600_000;
/** The node keeps no more of the error in a nack. */
const ERROR_BYTES_MAX = 1_024;

export interface Settlement {
  /** A release returns a message without using up a delivery attempt. */
  action: "ack" | "nack" | "dead-letter" | "release";
  delayMs?: number | undefined;
  /** The error that a dead letter carries. */
  reason?: string | undefined;
}

export interface Decryption {
  /** Decrypts every payload. */
  keyring?: Keyring | undefined;
  /** With a keyring, also accepts payloads that are not encrypted, and null payloads. */
  allowPlaintext?: boolean | undefined;
}

/**
 * A received message. Its lease is extended until `ack`, `nack` or `deadLetter` is called.
 *
 * These methods resolve to true once the broker has accepted the settlement, and to false if the
 * message may be delivered again. They never reject, so they need not be awaited. Only the first
 * call has an effect; later ones return its result.
 */
export class Message {
  readonly topic: string;
  readonly partition: number;
  readonly offset: number;
  readonly id: string | null;
  /** The key as text. */
  readonly key: string | null;
  readonly contentType: string | null;
  /** The first value of each header that has one, as text. */
  readonly headers: Readonly<Record<string, string>>;
  /** The time at which the message was stored. */
  readonly timestamp: Date;
  readonly createTime: Date | null;
  readonly deliverAt: Date | null;
  readonly expiresAt: Date | null;
  readonly priority: number;
  readonly producer: { name: string; sequence: bigint } | null;
  /** The number of this delivery, from 1. */
  readonly attempt: number;
  /** Set if the payload cannot be decrypted. The message can still be settled. */
  readonly error: DecryptionError | undefined;
  readonly #incoming: Incoming;
  readonly #payload: Buffer | null = null;
  readonly #settle: (settlement: Settlement) => Promise<boolean>;

  constructor(
    incoming: Incoming,
    { keyring, allowPlaintext }: Decryption,
    settle: (settlement: Settlement) => Promise<boolean>,
  ) {
    this.topic = incoming.topic;
    this.partition = incoming.partition;
    this.offset = incoming.offset;
    this.id = incoming.id;
    this.key = incoming.key?.toString() ?? null;
    this.contentType = incoming.contentType;
    this.headers = Object.fromEntries(
      incoming.headers
        .flatMap(([name, value]) => (value ? [[name, value.toString()] as const] : []))
        .filter(([name], index, all) => all.findIndex(([other]) => other === name) === index),
    );
    this.timestamp = incoming.timestamp;
    this.createTime = incoming.createTime;
    this.deliverAt = incoming.deliverAt;
    this.expiresAt = incoming.expiresAt;
    this.priority = incoming.priority;
    this.producer = incoming.producer;
    this.attempt = incoming.attempt;
    this.#incoming = incoming;
    this.#settle = settle;
    try {
      this.#payload = keyring ? keyring.decrypt(incoming.payload, incoming.key) : incoming.payload;
    } catch (error) {
      if (!(error instanceof DecryptionError)) throw error;
      if (allowPlaintext && error.reason === "plaintext") this.#payload = incoming.payload;
      else this.error = error;
    }
  }

  /** The payload, or null for a tombstone. Throws `error` if that is set. */
  get payload(): Buffer | null {
    if (this.error) throw this.error;
    return this.#payload;
  }

  /** The payload as UTF-8 text. Throws `error` if that is set. */
  get text(): string | null {
    return this.payload?.toString() ?? null;
  }

  /** The key as stored; Kafka clients can write keys that are not text. */
  get keyBytes(): Buffer | null {
    return this.#incoming.key;
  }

  /** The headers as stored, with repeated names and binary or null values. */
  get headerList(): readonly (readonly [string, Buffer | null])[] {
    return this.#incoming.headers;
  }

  get traceparent(): string | undefined {
    return this.header("traceparent");
  }

  get tracestate(): string | undefined {
    return this.header("tracestate");
  }

  /** Returns a header's value, ignoring the case of its name. */
  header(name: string): string | undefined {
    const wanted = name.toLowerCase();
    return Object.entries(this.headers).find(([other]) => other.toLowerCase() === wanted)?.[1];
  }

  ack(): Promise<boolean> {
    return this.#settle({ action: "ack" });
  }

  /**
   * Returns the message for redelivery after `delayMs`, or the subscription's backoff. If this was
   * its last attempt, the dead letter carries `error`.
   */
  nack(delayMs?: number, error?: string | Error): Promise<boolean> {
    if (delayMs !== undefined) inRange("delayMs", delayMs, 0, NACK_DELAY_MS_MAX);
    return this.#settle({ action: "nack", delayMs, reason: errorText(error) });
  }

  /** Moves the message to the dead-letter topic, where it carries `error`. */
  deadLetter(error?: string | Error): Promise<boolean> {
    return this.#settle({ action: "dead-letter", reason: errorText(error) });
  }
}

/** Returns the text that a nack carries for an error. */
function errorText(error: string | Error | undefined): string | undefined {
  if (!error) return undefined;
  const bytes = Buffer.alloc(ERROR_BYTES_MAX);
  // `write` stops before a character that does not fit.
  return bytes.toString("utf8", 0, bytes.write(String(error)));
}
