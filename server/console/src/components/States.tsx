// What a page shows in place of data, or next to data that is stale or incomplete.

import type { ComponentChildren } from "preact";
import type { Coverage } from "../api/insight";
import { type Polled, refreshAll } from "../lib/poll";
import type { Tone } from "./Badge";

export function Empty({ title, children }: { title: string; children?: ComponentChildren }) {
  return (
    <div class="empty">
      <strong>{title}</strong>
      {children && <div class="muted">{children}</div>}
    </div>
  );
}

interface NoticeProps {
  tone: Tone;
  /** While a `connection` notice is shown, it stands for all `request` notices. */
  about?: "connection" | "request";
  children: ComponentChildren;
}

export function Notice({ tone, about, children }: NoticeProps) {
  return (
    <div class={`notice ${tone}`} data-about={about} role={tone === "bad" ? "alert" : "status"}>
      {children}
    </div>
  );
}

export function Loading() {
  return (
    <div class="skeleton" role="status" aria-label="Loading">
      <span />
      <span />
      <span />
    </div>
  );
}

export function PartialNotice({ of }: { of: Coverage | undefined }) {
  if (!of?.partial) return null;
  const missing = of.missing_nodes?.join(", ") || "some nodes";
  return (
    <Notice tone="warn">
      <strong>Partial data.</strong> No response from {missing}.
    </Notice>
  );
}

interface LoadedProps<T> {
  from: Polled<T>;
  what: string;
  children: (data: T) => ComponentChildren;
}

/** Renders the data of a poll, or its loading or error state. */
export function Loaded<T>({ from: { data, error }, what, children }: LoadedProps<T>) {
  if (data === undefined && !error) return <Loading />;
  if (error?.status === 403) return <Empty title="Not permitted">{error.message}</Empty>;
  if (data === undefined) {
    return (
      <div class="empty failed" role="alert">
        <strong>{error?.status === 404 ? "Not found" : `Could not load ${what}`}</strong>
        <div class="muted">{error?.message}</div>
        <button onClick={refreshAll}>Try again</button>
      </div>
    );
  }
  return (
    <>
      {error && (
        <Notice tone="warn" about="request">
          <strong>Could not refresh {what}.</strong> {error.message} Showing the last response.
        </Notice>
      )}
      {children(data)}
    </>
  );
}
