import { useEffect, useRef, useState } from "preact/hooks";
import type { Message } from "../api/broker";
import { toError } from "../api/client";
import { type Batch, Reader, type Start } from "./reader";

/** Limits of the list that is kept in the browser. */
export const MESSAGES_MAX = 500;
export const CHARS_MAX = 64 << 20;
const TAIL_INTERVAL_MS = 1000;

interface State {
  messages: Message[];
  errors: string[];
  skipped: number;
  isLoading: boolean;
  hasMore: boolean;
  isFull: boolean;
}

const INITIAL: State = {
  messages: [],
  errors: [],
  skipped: 0,
  isLoading: true,
  hasMore: false,
  isFull: false,
};

export function charsOf({ payload, payload_base64, decoded }: Message): number {
  return (payload ?? payload_base64 ?? "").length + (decoded?.length ?? 0);
}

/** Keeps the front of the list, up to the limits. */
function bounded(all: Message[], wasFull: boolean) {
  let chars = 0;
  const messages = all.slice(0, MESSAGES_MAX).filter((message, index) => {
    chars += charsOf(message);
    return index === 0 || chars <= CHARS_MAX;
  });
  return {
    messages,
    isFull: wasFull || messages.length < all.length || messages.length === MESSAGES_MAX,
  };
}

function failed(thrown: unknown): Batch {
  return { messages: [], errors: [toError(thrown).message] };
}

/** Reads a page of messages, and new ones while `isLive`. A change of `version` starts again. */
export function useMessages(
  topic: string,
  partition: number | undefined,
  start: Start,
  isLive: boolean,
  version: string,
) {
  const [state, setState] = useState(INITIAL);
  const loadMore = useRef(() => {});
  const live = useRef(isLive);
  live.current = isLive;

  useEffect(() => {
    const controller = new AbortController();
    const { signal } = controller;
    const reader = new Reader(topic, partition, start, signal);
    let timer: number | undefined;
    const page = async () => {
      setState((old) => ({ ...old, isLoading: true }));
      const { messages, errors } = await reader.page().catch(failed);
      if (signal.aborted) return;
      setState((old) => ({
        ...old,
        ...bounded([...old.messages, ...messages], old.isFull),
        errors,
        isLoading: false,
        hasMore: reader.hasMore,
      }));
    };
    const tail = async () => {
      const batch = live.current && !document.hidden ? await reader.tail().catch(failed) : null;
      if (signal.aborted) return;
      if (batch) {
        setState((old) => ({
          ...old,
          ...bounded([...batch.messages, ...old.messages], old.isFull),
          errors: batch.errors,
          skipped: old.skipped + (batch.skipped ?? 0),
        }));
      }
      timer = window.setTimeout(() => void tail(), TAIL_INTERVAL_MS);
    };
    setState(INITIAL);
    loadMore.current = () => void page();
    void page().then(tail);
    return () => {
      controller.abort();
      clearTimeout(timer);
    };
  }, [topic, partition, JSON.stringify(start), version]);

  return { ...state, loadMore: () => loadMore.current() };
}
