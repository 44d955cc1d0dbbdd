/** The base class of the client's errors. Invalid options throw `TypeError` or `RangeError`. */
export class SprawlError extends Error {
  constructor(message: string, options?: ErrorOptions) {
    super(message, options);
    this.name = new.target.name;
  }
}

/** The fields of a problem document (RFC 9457). */
export interface Problem {
  status: number;
  type: string;
  detail: string;
  /** The outcome of a publish, if the node reported it. */
  stored?: "no" | "unknown" | undefined;
  retryAfterMs?: number | undefined;
}

/** An error response. Programs should use `status` and `type`; `detail` is prose. */
export class ApiError extends SprawlError implements Problem {
  readonly status: number;
  readonly type: string;
  readonly detail: string;
  readonly stored: "no" | "unknown" | undefined;
  readonly retryAfterMs: number | undefined;

  constructor(problem: Problem) {
    super(`status ${problem.status}: ${problem.detail}`);
    this.status = problem.status;
    this.type = problem.type;
    this.detail = problem.detail;
    this.stored = problem.stored;
    this.retryAfterMs = problem.retryAfterMs;
  }
}

/** A connection failure or a timeout. */
export class ConnectionError extends SprawlError {
  constructor(
    node: string,
    cause: Error,
    /** The last step that was reached. Only in `request` can the node have received anything. */
    readonly phase: "connect" | "certificate" | "request",
  ) {
    const kind = phase === "certificate" ? "certificate rejected: " : "";
    super(`request to ${node} failed: ${kind}${cause.message || cause.name}`, { cause });
  }
}

/** A response that cannot be decoded. */
export class ProtocolError extends SprawlError {}

/** A call on a closed client or producer. */
export class ClosedError extends SprawlError {}

/** A failure of the option `tokenProvider`. The request was not sent. */
export class TokenError extends SprawlError {}

/** `close` gave up on unfinished work. The object is closed nevertheless. */
export class CloseError extends SprawlError {
  constructor(
    /** Messages that failed at the deadline. Their promises tell whether they may be stored. */
    readonly unsent: number,
    /** Received messages whose handler or settlement did not finish. They may arrive again. */
    readonly unsettled: number,
    cause?: unknown,
  ) {
    super(`closed with ${unsent} messages unconfirmed and ${unsettled} not settled`, { cause });
  }
}

/** A failed publish. `cause` is the last failure; the problem fields are copied from it. */
export abstract class PublishError extends SprawlError {
  readonly status: number | undefined;
  readonly type: string | undefined;
  readonly detail: string | undefined;

  constructor(
    /** The message id. */
    readonly id: string,
    reason: string,
    cause?: Error,
  ) {
    super(cause ? `${reason}: ${cause.message}` : reason, cause && { cause });
    const problem = cause instanceof ApiError ? cause : undefined;
    this.status = problem?.status;
    this.type = problem?.type;
    this.detail = problem?.detail;
  }
}

/** The message was not stored, and will not be. */
export class NotStoredError extends PublishError {}

/** The producer's buffer had no room for the message. Await `ready()` before each send. */
export class BufferFullError extends NotStoredError {}

/** The message may have been stored. Sending it again with `id` is safe for two minutes. */
export class OutcomeUnknownError extends PublishError {}

/** A payload that the keyring cannot decrypt. */
export class DecryptionError extends SprawlError {
  constructor(
    readonly reason: "plaintext" | "unknown-version" | "unknown-key" | "tampered",
    message: string,
  ) {
    super(message);
  }
}
