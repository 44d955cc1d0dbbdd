// Requests to the node that served the page. Paths are relative, so a proxy may add a prefix.

import { credential, setToken } from "./credential";

const TIMEOUT_MS = 30_000;

/** The body of an error. The registry has `message` for `detail`, and bad SQL has a position. */
interface Problem {
  detail?: string;
  message?: string;
  line?: number;
  column?: number;
  hint?: string | null;
}

/** A failed request. `status` is 0 if the node did not respond. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    message: string,
    readonly problem: Problem = {},
  ) {
    super(message);
  }
}

export function toError(thrown: unknown): ApiError {
  if (thrown instanceof ApiError) return thrown;
  return new ApiError(0, thrown instanceof Error ? thrown.message : String(thrown));
}

/** A template tag that percent-encodes each value. */
export function path(parts: TemplateStringsArray, ...values: (string | number)[]): string {
  return String.raw({ raw: parts }, ...values.map((value) => encodeURIComponent(value)));
}

export type Params = Record<string, string | number | undefined>;

/** Builds a query string, without empty parameters. */
export function query(params: Params): string {
  const given = Object.entries(params).filter(([, value]) => value !== undefined && value !== "");
  const text = given.map(([name, value]) => path`${name}=${value ?? ""}`).join("&");
  return text && `?${text}`;
}

/** A value to send as JSON, or JSON text. */
type Body = object | string;

export function get<T>(url: string, signal?: AbortSignal): Promise<T> {
  return send<T>("GET", url, undefined, signal);
}

export async function send<T>(
  method: string,
  url: string,
  body?: Body,
  signal?: AbortSignal,
): Promise<T> {
  const response = await open(method, url, body, withTimeout(signal));
  if (response.status === 204) return undefined as T;
  const json = (await response.json().catch(() => null)) as T | null;
  if (json === null) throw problemError(response.status, {});
  return json;
}

/** Sends a request that creates something, and fails if that exists. */
export async function create<T>(method: string, url: string, body: object): Promise<T> {
  const response = await open(method, url, body, withTimeout(), { "if-none-match": "*" });
  return (await response.json()) as T;
}

/** Returns a signal that also aborts after the time limit of a request. */
export function withTimeout(signal?: AbortSignal): AbortSignal {
  const timeout = AbortSignal.timeout(TIMEOUT_MS);
  return signal ? AbortSignal.any([signal, timeout]) : timeout;
}

/** Sends a request without a time limit, and leaves the body of a successful response unread. */
export async function open(
  method: string,
  url: string,
  body: Body | undefined,
  signal: AbortSignal,
  headers: Record<string, string> = {},
): Promise<Response> {
  const { token } = credential.get();
  let response: Response;
  try {
    response = await fetch(url, {
      method,
      headers: {
        ...headers,
        accept: "application/json",
        ...(body && { "content-type": "application/json" }),
        ...(token && { authorization: `Bearer ${token}` }),
      },
      body: typeof body === "object" ? JSON.stringify(body) : body,
      signal,
      cache: "no-store",
    });
  } catch {
    const outcome = method === "GET" ? "" : " The change may or may not have been applied.";
    throw new ApiError(0, `The node did not respond.${outcome}`);
  }
  if (response.status === 401 && token && token === credential.get().token) setToken("", true);
  if (response.ok) return response;
  const problem = ((await response.json().catch(() => null)) ?? {}) as Problem;
  // An unhealthy node answers /health with 503 and its findings, which is not a problem document.
  if (url === "health" && "findings" in problem) return Response.json(problem);
  throw problemError(response.status, problem);
}

function problemError(status: number, problem: Problem): ApiError {
  const message = problem.detail ?? problem.message ?? `Unexpected response (HTTP ${status}).`;
  // The user has filled in a form, and has not seen the JSON.
  const ofField = /^the JSON does not have the expected form: (.*?)(?: at line \d+ column \d+)?$/;
  return new ApiError(status, ofField.exec(message)?.[1] ?? message, problem);
}
