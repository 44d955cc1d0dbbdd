import http from "node:http";
import https from "node:https";
import { readFileSync } from "node:fs";
import type { Socket } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { createSecureContext, TLSSocket } from "node:tls";

import { MEDIA_TYPE } from "./codec.js";
import { Compressor, type Compression, type Content } from "./compression.js";
import { Credentials, type TokenProvider } from "./credentials.js";
import { ApiError, ClosedError, ConnectionError, ProtocolError } from "./errors.js";
import { backoffMs, inRange, isTransient, TIMER_MS_MAX } from "./limits.js";
import { DEFAULT_LOGGER, OutageLog, type Logger } from "./log.js";

/** Below the 30 s after which a node closes an idle connection. */
const IDLE_CONNECTION_MS = 15_000;
const RESPONSE_BYTES_MAX = 256 * 1024 * 1024;

export interface ClientOptions {
  /**
   * Node URLs, such as `http://127.0.0.1:9070`. They are tried in order, but a producer
   * prefers the leader of a message's partition.
   */
  nodes: readonly string[];
  /** Bearer token. */
  token?: string | undefined;
  /** Returns the current token. Called once a minute, and when a node rejects the token. */
  tokenProvider?: TokenProvider | undefined;
  /** PEM file of the CAs to trust, instead of those of Node.js. */
  caFile?: string | undefined;
  /** PEM file of the client certificate. */
  certFile?: string | undefined;
  /** PEM file of the client certificate's key. Default: `certFile`. */
  keyFile?: string | undefined;
  /** Time for one attempt, in addition to a long poll's wait. Default: 10 s. */
  requestTimeoutMs?: number | undefined;
  /** Time during which administration, joins and acks are retried. Default: 30 s. */
  retryTimeoutMs?: number | undefined;
  /** Time after which `close` gives up, also that of producers and consumers. Default: 20 s. */
  closeTimeoutMs?: number | undefined;
  /** Receives reports of outages and failed handlers. Default: `process.emitWarning`. */
  logger?: Logger | undefined;
  /**
   * Compresses request and response bodies of at least 1 KiB. Nodes of release 0.3.0 refuse a
   * compressed request with status 415. Default: none.
   */
  compression?: Compression | undefined;
}

export interface Call {
  method: string;
  path: string;
  /** A binary batch, or a value to send as JSON. */
  body?: Buffer | object;
  /** Requests a binary response. */
  binary?: boolean;
  headers?: Record<string, string>;
  /** The index of the node to ask. Default: the current one. */
  node?: number;
  /** The request neither selects another node when it fails, nor keeps the process alive. */
  isBackground?: boolean;
  timeoutMs?: number;
  retryTimeoutMs?: number;
  signal?: AbortSignal;
  /** Ends the retries, but lets the current attempt finish. Default: `signal`. */
  retrySignal?: AbortSignal;
  onRetry?: (error: Error) => void;
}

interface Reply {
  status: number;
  retryAfter: string | undefined;
  contentEncoding: string | undefined;
  body: Buffer;
}

/** HTTP requests to a list of nodes, with failover. Redirects are errors. */
export class Transport {
  readonly requestTimeoutMs: number;
  readonly closeTimeoutMs: number;
  readonly logger: Logger;
  readonly publishOutages: OutageLog;
  readonly #retryTimeoutMs: number;
  readonly #nodes: URL[];
  readonly #credentials: Credentials;
  readonly #compressor: Compressor;
  /** The nodes whose last attempt ended with a certificate error. */
  readonly #untrusted = new Set<number>();
  readonly #failedAt = new Map<number, number>();
  readonly #http = new http.Agent({ keepAlive: true, timeout: IDLE_CONNECTION_MS });
  readonly #https: https.Agent;
  #current = 0;
  #isClosed = false;

  constructor(options: ClientOptions) {
    const { nodes, token, caFile, certFile, keyFile = certFile } = options;
    const { requestTimeoutMs = 10_000, retryTimeoutMs = 30_000, closeTimeoutMs = 20_000 } = options;
    if (typeof nodes !== "object" || nodes.length === 0) {
      throw new TypeError("nodes must be an array of at least one URL");
    }
    if (keyFile !== undefined && certFile === undefined) {
      throw new TypeError("keyFile requires certFile");
    }
    this.#nodes = nodes.map(parseNode);
    this.requestTimeoutMs = inRange("requestTimeoutMs", requestTimeoutMs, 1, 3_600_000);
    this.#retryTimeoutMs = inRange("retryTimeoutMs", retryTimeoutMs, 0, TIMER_MS_MAX);
    this.closeTimeoutMs = inRange("closeTimeoutMs", closeTimeoutMs, 1, TIMER_MS_MAX);
    this.#credentials = new Credentials(token, options.tokenProvider, requestTimeoutMs);
    this.#compressor = new Compressor(options.compression);
    this.logger = options.logger ?? DEFAULT_LOGGER;
    this.publishOutages = new OutageLog(this.logger, "publishing");
    const files = { ca: readPem(caFile), cert: readPem(certFile), key: readPem(keyFile) };
    this.#https = new https.Agent({
      keepAlive: true,
      timeout: IDLE_CONNECTION_MS,
      secureContext: (files.ca ?? files.cert) ? createSecureContext(files) : undefined,
    });
  }

  /** Sends one attempt and decodes its response. A node's failure selects the next node. */
  async attempt<T>(call: Call, decode: (body: Buffer) => T): Promise<T> {
    this.checkOpen();
    const index = call.node ?? this.#current;
    try {
      const content = await this.#compressor.encodeRequest(serialize(call.body));
      const [node, token] = [this.#nodes[index] as URL, await this.#credentials.token()];
      let reply = await this.#exchange(node, call, content, token);
      const fresh = reply.status === 401 ? await this.#credentials.token(token) : token;
      if (fresh !== token) reply = await this.#exchange(node, call, content, fresh);
      this.#untrusted.delete(index);
      if (reply.status < 200 || reply.status > 299) throw parseProblem(reply);
      return decode(reply.body);
    } catch (error) {
      if (isCertificateError(error)) this.#untrusted.add(index);
      else this.#untrusted.delete(index);
      const isNodeFailure =
        isTransient(error) && !(error instanceof ApiError && error.status < 500);
      if (isNodeFailure && !call.signal?.aborted) {
        if (call.isBackground) this.#failedAt.set(index, performance.now());
        else this.failOver(index);
      }
      throw error;
    }
  }

  /** Repeats an idempotent request until it succeeds, fails for good, or runs out of time. */
  async request<T>(call: Call, decode: (body: Buffer) => T): Promise<T> {
    const deadline = performance.now() + (call.retryTimeoutMs ?? this.#retryTimeoutMs);
    const signal = call.retrySignal ?? call.signal;
    for (let failures = 1; ; failures++) {
      try {
        return await this.attempt(call, decode);
      } catch (error) {
        if (!this.isRetriable(error) || signal?.aborted) throw error;
        const delayMs = backoffMs(failures, error);
        const isLate = performance.now() + delayMs > deadline;
        // Nodes that cannot be reached do not use up the turn of the others.
        const hasUntriedNodes = error instanceof ConnectionError && failures < this.#nodes.length;
        if (isLate && !hasUntriedNodes) throw error;
        call.onRetry?.(error as Error);
        await sleep(delayMs, undefined, { signal });
      }
    }
  }

  /** Reports whether another attempt may succeed. Waiting does not repair a certificate. */
  isRetriable(error: unknown): boolean {
    if (isCertificateError(error)) return this.#untrusted.size < this.#nodes.length;
    return isTransient(error);
  }

  /** Like `request`, for a JSON response. */
  json<T>(call: Call): Promise<T> {
    return this.request(call, (body) => {
      const value = parseObject(body);
      if (!value) throw new ProtocolError("the response is not a JSON object");
      return value as T;
    });
  }

  /** The index of the node that receives the next attempt, unless that names another. */
  get current(): number {
    return this.#current;
  }

  get nodeCount(): number {
    return this.#nodes.length;
  }

  /** Returns the time of a node's last failure, after which routing avoids it. */
  failedAt(node: number): number {
    return this.#failedAt.get(node) ?? -Infinity;
  }

  /** Notes a node failure, and selects the next node if the failed one is the current one. */
  failOver(failed: number): void {
    this.#failedAt.set(failed, performance.now());
    if (this.#current === failed) this.#current = (failed + 1) % this.#nodes.length;
  }

  checkOpen(): void {
    if (this.#isClosed) throw new ClosedError("the client is closed");
  }

  close(): void {
    this.#isClosed = true;
    this.#http.destroy();
    this.#https.destroy();
  }

  async #exchange(
    node: URL,
    call: Call,
    content: Content,
    token: string | undefined,
  ): Promise<Reply> {
    this.checkOpen();
    const isTls = node.protocol === "https:";
    const isBatch = Buffer.isBuffer(call.body);
    const request = (isTls ? https : http).request(node, {
      method: call.method,
      path: node.pathname.replace(/\/+$/, "") + call.path,
      agent: isTls ? this.#https : this.#http,
      signal: call.signal,
      headers: {
        ...call.headers,
        ...content.headers,
        ...(token !== undefined && { authorization: `Bearer ${token}` }),
        accept: call.binary ? MEDIA_TYPE : "application/json",
        ...(content.body && { "content-type": isBatch ? MEDIA_TYPE : "application/json" }),
      },
    });
    const timeoutMs = call.timeoutMs ?? this.requestTimeoutMs;
    const reply = await complete(request, content.body, node, timeoutMs, call.isBackground);
    const body = await this.#compressor.decodeResponse(
      reply.body,
      reply.contentEncoding,
      RESPONSE_BYTES_MAX,
    );
    return { ...reply, body };
  }
}

export function topicPath(name: string): string {
  if (typeof name !== "string" || /^\.*$/.test(name)) throw new TypeError("invalid topic name");
  return `/topics/${encodeURIComponent(name)}`;
}

function serialize(body: Call["body"]): Buffer | undefined {
  if (!body) return undefined;
  return Buffer.isBuffer(body) ? body : Buffer.from(JSON.stringify(body, finite));
}

const UNLIMITED_IF_NULL = new Set(["retention", "retention_bytes", "ttl", "max_message_bytes"]);

/** Rejects NaN and Infinity. JSON would turn them into null, which resets a setting. */
function finite(name: string, value: unknown): unknown {
  if (value === Infinity && UNLIMITED_IF_NULL.has(name)) return null;
  if (typeof value === "number" && !Number.isFinite(value)) {
    throw new RangeError(`${name} must be a finite number`);
  }
  return value;
}

/** Sends the body and collects the response, noting whether the connection was established. */
function complete(
  request: http.ClientRequest,
  body: Buffer | undefined,
  node: URL,
  timeoutMs: number,
  isBackground = false,
): Promise<Reply> {
  return new Promise((resolve, reject) => {
    let phase: ConnectionError["phase"] = "connect";
    const fail = (cause: Error) => {
      clearTimeout(timer);
      const socket = request.socket;
      const isUntrusted = socket instanceof TLSSocket && Boolean(socket.authorizationError);
      if (phase === "connect" && isUntrusted) phase = "certificate";
      // In TLS 1.3, the node's verdict on the client's certificate follows the handshake.
      if (/ alert (\w+ )?(certificate|unknown ca)/.test(cause.message)) phase = "certificate";
      reject(new ConnectionError(node.origin, cause, phase));
      request.destroy();
    };
    const timer = setTimeout(() => fail(new Error(`no response in ${timeoutMs} ms`)), timeoutMs);
    if (isBackground) timer.unref();
    request.on("error", fail);
    request.on("socket", (socket: Socket) => {
      // The agent references the socket again when it reuses it.
      if (isBackground) socket.unref();
      const event = socket instanceof TLSSocket ? "secureConnect" : "connect";
      if (request.reusedSocket || !socket.connecting) phase = "request";
      else socket.once(event, () => (phase = "request"));
    });
    request.on("response", (response) => {
      const chunks: Buffer[] = [];
      let size = 0;
      response.on("error", fail);
      response.on("data", (chunk: Buffer) => {
        size += chunk.length;
        if (size <= RESPONSE_BYTES_MAX) chunks.push(chunk);
        else fail(new Error(`the response exceeds ${RESPONSE_BYTES_MAX} bytes`));
      });
      response.on("end", () => {
        clearTimeout(timer);
        resolve({
          status: response.statusCode ?? 0,
          retryAfter: response.headers["retry-after"],
          contentEncoding: response.headers["content-encoding"],
          body: Buffer.concat(chunks),
        });
        if (!request.writableFinished) request.destroy();
      });
    });
    request.end(body);
  });
}

function readPem(path: string | undefined): Buffer | undefined {
  if (path === undefined) return undefined;
  if (path === "") throw new TypeError("caFile, certFile and keyFile must not be empty");
  const content = readFileSync(path);
  if (content.length === 0) throw new TypeError(`${path} is empty`);
  return content;
}

function isCertificateError(error: unknown): boolean {
  return error instanceof ConnectionError && error.phase === "certificate";
}

function parseNode(text: string, index: number): URL {
  const url = URL.canParse(text) ? new URL(text) : undefined;
  if (!url || !/^https?:$/.test(url.protocol) || url.username || url.password || url.search) {
    throw new TypeError(`nodes[${index}] must be an HTTP(S) URL without credentials or a query`);
  }
  return url;
}

function parseObject(body: Buffer): Record<string, unknown> | undefined {
  try {
    const value: unknown = JSON.parse(body.toString());
    return typeof value === "object" && value ? (value as Record<string, unknown>) : undefined;
  } catch {
    return undefined;
  }
}

function parseProblem({ status, retryAfter = "", body }: Reply): ApiError {
  const { type, detail, stored, retry_after: seconds } = parseObject(body) ?? {};
  const headerMs = /^\d+$/.test(retryAfter)
    ? Number(retryAfter) * 1000
    : Date.parse(retryAfter) - Date.now();
  const delays = [headerMs, typeof seconds === "number" ? seconds * 1000 : NaN];
  const known = delays.filter((delay) => delay >= 0);
  return new ApiError({
    status,
    type: typeof type === "string" ? type : "about:blank",
    detail: typeof detail === "string" ? detail : (http.STATUS_CODES[status] ?? "unknown status"),
    stored: stored === "no" || stored === "unknown" ? stored : undefined,
    retryAfterMs: known.length > 0 ? Math.max(...known) : undefined,
  });
}
