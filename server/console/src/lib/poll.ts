import { useEffect, useState } from "preact/hooks";
import { ApiError, get, toError } from "../api/client";
import { hasAccess } from "./session";

/** A slow endpoint is polled less often: the pause is at least this many times its latency. */
const PAUSE_PER_LATENCY = 5;
const PAUSE_MAX_MS = 30_000;
const REFRESH = "sprawl:refresh";
/** The endpoints that need monitor access. Polling them without it would fill the audit log. */
const MONITORING = /^(cluster|health|ai|status|metrics|mqtt|connectors|functions|backups?)\b/;
const NO_MONITORING = new ApiError(403, "This needs a role with monitor access to the cluster.");

/** The latest response of an endpoint. After a failure, `data` is the last good response. */
export interface Polled<T> {
  data?: T;
  error?: ApiError;
}

/** Reloads everything on the page now, such as after a change. */
export function refreshAll(): void {
  dispatchEvent(new Event(REFRESH));
}

/** Polls `url` while the tab is visible, with one request at a time. `read` may replace the GET. */
export function usePoll<T>(
  url: string,
  intervalMs: number,
  read: (url: string, signal: AbortSignal) => Promise<T> = get,
): Polled<T> {
  const [state, setState] = useState<Polled<T> & { url?: string }>({});
  const isDenied = MONITORING.test(url) && !hasAccess("monitor");
  useEffect(() => {
    if (isDenied) return;
    let timer: number | undefined;
    let current: AbortController | undefined;
    const stop = () => {
      clearTimeout(timer);
      current?.abort();
    };
    const load = async () => {
      const { signal } = (current = new AbortController());
      const began = performance.now();
      const result: Polled<T> = await read(url, signal).then(
        (data) => ({ data }),
        (thrown: unknown) => ({ error: toError(thrown) }),
      );
      if (signal.aborted) return;
      const status = result.error?.status;
      const isGone = status === 404 || status === 403;
      setState((old) => ({
        url,
        data: old.url === url && !isGone ? old.data : undefined,
        ...result,
      }));
      if (status === 401 || status === 403) return;
      const pause = Math.min((performance.now() - began) * PAUSE_PER_LATENCY, PAUSE_MAX_MS);
      timer = window.setTimeout(restart, Math.max(intervalMs, pause));
    };
    const restart = () => {
      stop();
      if (!document.hidden) void load();
    };
    void load();
    addEventListener(REFRESH, restart);
    document.addEventListener("visibilitychange", restart);
    return () => {
      stop();
      removeEventListener(REFRESH, restart);
      document.removeEventListener("visibilitychange", restart);
    };
  }, [url, intervalMs, isDenied]);
  if (isDenied) return { error: NO_MONITORING };
  return state.url === url ? state : {};
}
