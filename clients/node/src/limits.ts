import { ApiError, ConnectionError, ProtocolError, TokenError } from "./errors.js";

/** The longest delay that Node.js timers support. */
export const TIMER_MS_MAX = 2 ** 31 - 1;

const BACKOFF_FIRST_MS = 50;
const BACKOFF_MS_MAX = 2_000;
const TRANSIENT_STATUSES = new Set([408, 429, 502, 503, 504]);

/** Returns `value`, or throws unless it is an integer from `min` to `max`. */
export function inRange(name: string, value: number, min: number, max: number): number {
  if (!Number.isInteger(value) || value < min || value > max) {
    throw new RangeError(`${name} must be an integer from ${min} to ${max}`);
  }
  return value;
}

/** Reports whether repeating the request may succeed. */
export function isTransient(error: unknown): boolean {
  if (error instanceof ApiError) return TRANSIENT_STATUSES.has(error.status);
  return [ConnectionError, ProtocolError, TokenError].some((kind) => error instanceof kind);
}

/** Returns the jittered delay after `failures` consecutive failures, plus any `Retry-After`. */
export function backoffMs(failures: number, error: unknown): number {
  const ceiling = Math.min(BACKOFF_FIRST_MS * 2 ** (failures - 1), BACKOFF_MS_MAX);
  const retryAfterMs = error instanceof ApiError ? (error.retryAfterMs ?? 0) : 0;
  return retryAfterMs + (ceiling * (1 + Math.random())) / 2;
}

/** Waits for `work` for up to `ms`, and returns whether it finished. */
export async function within(ms: number, work: Promise<unknown>): Promise<boolean> {
  let timer: NodeJS.Timeout | undefined;
  const timeout = new Promise<boolean>((resolve) => {
    timer = setTimeout(resolve, Math.max(ms, 0), false);
  });
  try {
    return await Promise.race([work.then(() => true), timeout]);
  } finally {
    clearTimeout(timer);
  }
}

/** Wraps any thrown value. It takes only an object's `message`: other fields may be secret. */
export function toError(thrown: unknown): Error {
  if (thrown instanceof Error) return thrown;
  try {
    const { message } = Object(thrown) as { message?: unknown };
    return new Error(typeof message === "string" ? message : String(thrown));
  } catch {
    return new Error("a value without a text form was thrown");
  }
}
