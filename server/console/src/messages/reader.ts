// Reads messages by offset. This changes no state on the node, so no subscription is affected.

import type { Fetched, Message, Partition, Topic } from "../api/broker";
import { get, open, type Params, path, query, toError, withTimeout } from "../api/client";
import { fields, items } from "../lib/json";

export const PAGE_MESSAGES = 50;
/** Partitions that are read together. The others can be selected one at a time. */
export const PARTITIONS_MAX = 64;
/** Browsers open six connections to a host. The rest stay free for the page's other requests. */
const REQUESTS_MAX = 3;
/** Requests for one range of offsets. A response is cut short if its payloads are large. */
const ROUNDS_MAX = 10;

export type Start =
  { from: "newest" | "oldest" } | { from: "offset"; offset: number } | { from: "time"; at: string };

export interface Batch {
  messages: Message[];
  errors: string[];
  skipped?: number;
}

export function byTime(a: Message, b: Message): number {
  return (
    Date.parse(a.timestamp) - Date.parse(b.timestamp) ||
    a.partition - b.partition ||
    a.offset - b.offset
  );
}

/** Requests messages, and keeps each decoded payload as text, so that no digit is lost. */
export async function getMessages<T extends { messages: Message[] }>(
  url: string,
  signal: AbortSignal,
): Promise<T> {
  const text = await (await open("GET", url, undefined, withTimeout(signal))).text();
  const fetched = JSON.parse(text) as T;
  if (fetched.messages.some((message) => "decoded" in message)) {
    const texts = items(fields(text).get("messages") ?? "");
    for (const [index, message] of fetched.messages.entries())
      message.decoded = fields(texts[index] ?? "").get("decoded");
  }
  return fetched;
}

/** Reads the selected partitions of a topic, merged by time, one page after another. */
export class Reader {
  /** For each partition, the offset at which the next page starts, or ends if reading backwards. */
  private readonly cursors = new Map<number, number>();
  /** For each partition, the offset up to which the tail has read. */
  private readonly tails = new Map<number, number>();
  private readonly finished = new Set<number>();
  /** The ids of the selected partitions, in order. */
  private ids: number[] | undefined;

  constructor(
    private readonly topic: string,
    private readonly partition: number | undefined,
    private readonly start: Start,
    private readonly signal: AbortSignal,
  ) {}

  get hasMore(): boolean {
    return this.finished.size < this.cursors.size;
  }

  async page(): Promise<Batch> {
    const isBackwards = this.start.from === "newest";
    const reads: { number: number; messages: Message[]; next: number; isLast: boolean }[] = [];
    const errors = await this.each(async (partition, first, end) => {
      const number = partition.partition;
      if (this.finished.has(number)) return;
      if (!this.tails.has(number)) this.tails.set(number, end);
      const cursor = this.cursors.get(number) ?? (await this.seek(partition, first, end));
      this.cursors.set(number, cursor);
      if (isBackwards) {
        const next = Math.max(first, cursor - PAGE_MESSAGES);
        const { messages, isCut } = await this.range(partition, next, cursor);
        if (isCut)
          throw new Error("its messages are too large to list newest first; start from an offset");
        reads.push({ number, messages, next, isLast: next === first });
      } else {
        const read = await this.fetch(partition, { offset: cursor, max: PAGE_MESSAGES });
        reads.push({
          number,
          messages: read.messages,
          next: read.next_offset,
          isLast: read.next_offset >= read.end_offset,
        });
      }
    });
    const merged = reads.flatMap(({ messages }) => messages).sort(byTime);
    const messages = (isBackwards ? merged.reverse() : merged).slice(0, PAGE_MESSAGES);
    for (const read of reads) {
      const taken = messages.filter(({ partition }) => partition === read.number);
      const last = taken.at(-1);
      if (taken.length === read.messages.length) {
        this.cursors.set(read.number, read.next);
        if (read.isLast) this.finished.add(read.number);
      } else if (last) {
        this.cursors.set(read.number, last.offset + (isBackwards ? 0 : 1));
      }
    }
    return { messages, errors };
  }

  /** Returns what was published since the last call, newest first. Skips ahead on a busy topic. */
  async tail(): Promise<Batch> {
    const messages: Message[] = [];
    let skipped = 0;
    const errors = await this.each(async (partition, first, end) => {
      const seen = this.tails.get(partition.partition) ?? end;
      const from = Math.max(seen, first, end - PAGE_MESSAGES);
      const read = await this.range(partition, from, end);
      skipped += from - seen;
      messages.push(...read.messages);
      this.tails.set(partition.partition, read.next);
    });
    return { messages: messages.sort(byTime).reverse(), errors, skipped };
  }

  private async seek(partition: Partition, first: number, end: number): Promise<number> {
    switch (this.start.from) {
      case "newest":
        return end;
      case "oldest":
        return first;
      case "offset":
        return Math.min(this.start.offset, end);
      case "time": {
        const read = await this.fetch(partition, { at: this.start.at, max: 1 });
        return read.messages[0]?.offset ?? read.next_offset;
      }
    }
  }

  private async range(partition: Partition, from: number, to: number) {
    const messages: Message[] = [];
    let next = from;
    for (let round = 0; next < to; round++) {
      if (round === ROUNDS_MAX) return { messages, next, isCut: true };
      const read = await this.fetch(partition, { offset: next, max: to - next });
      messages.push(...read.messages.filter(({ offset }) => offset < to));
      if (read.next_offset <= next) break;
      next = Math.min(read.next_offset, to);
    }
    return { messages, next, isCut: false };
  }

  private fetch({ partition, id }: Partition, params: Params): Promise<Fetched> {
    const url =
      path`topics/${this.topic}/messages` +
      query({ partition, partition_id: id, decode: "true", ...params });
    return getMessages<Fetched>(url, this.signal);
  }

  /** Detects a re-created topic, and takes in the partitions that were added since the last read. */
  private track(partitions: Partition[]): void {
    const ids = partitions.map(({ id }) => id);
    const known = this.ids ?? ids;
    if (known.some((id, index) => id !== ids[index]))
      throw new Error("The topic was deleted and created again.");
    this.ids = ids;
    if (this.start.from !== "newest") return;
    // All messages of a new partition are newer than the first page, so only the tail reads them.
    for (const { partition } of partitions.slice(known.length)) {
      this.tails.set(partition, 0);
      this.cursors.set(partition, 0);
      this.finished.add(partition);
    }
  }

  /** Visits each selected partition with its current offsets, and returns the failures. */
  private async each(
    visit: (partition: Partition, first: number, end: number) => Promise<void>,
  ): Promise<string[]> {
    const { partitions } = await get<Topic>(path`topics/${this.topic}`, this.signal);
    const queue = partitions
      .filter(({ partition }) => partition === (this.partition ?? partition))
      .slice(0, PARTITIONS_MAX);
    if (queue.length === 0) throw new Error(`The topic has no partition ${this.partition ?? 0}.`);
    this.track(queue);
    const errors: string[] = [];
    const work = async () => {
      for (let next = queue.shift(); next; next = queue.shift()) {
        try {
          if (next.start_offset === null || next.end_offset === null)
            throw new Error("its leader is unavailable");
          await visit(next, next.start_offset, next.end_offset);
        } catch (thrown) {
          errors.push(`Partition ${next.partition}: ${toError(thrown).message}`);
        }
      }
    };
    await Promise.all(Array.from({ length: REQUESTS_MAX }, work));
    return errors;
  }
}
