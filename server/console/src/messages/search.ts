// Searches a topic on the node, one bounded request after another.

import type { Message, Topic } from "../api/broker";
import { get, path, query, toError } from "../api/client";
import { byTime, getMessages } from "./reader";
import { CHARS_MAX, charsOf, MESSAGES_MAX } from "./useMessages";

const QUOTA_PAUSE_MS = 1000;

interface Scanned {
  messages: Message[];
  scanned: number;
  undecoded: number;
  next_offset: number;
}

/** The offsets that a partition had when its search began, and the position among them. */
interface Range {
  id: number;
  first: number;
  next: number;
  end: number;
}

/** A search that can be stopped, and continued where it was. */
export class Search {
  matches: Message[] = [];
  /** The number of matches, including those that have made room for later ones. */
  found = 0;
  scanned = 0;
  undecoded = 0;
  errors: string[] = [];
  isThrottled = false;
  isComplete = false;
  private readonly ranges = new Map<number, Range>();

  constructor(
    private readonly topic: string,
    private readonly partition: number | undefined,
    private readonly text: string,
  ) {}

  get isFull(): boolean {
    const chars = this.matches.reduce((sum, message) => sum + charsOf(message), 0);
    return this.matches.length >= MESSAGES_MAX || chars >= CHARS_MAX;
  }

  /** The share of the offsets that has been searched. */
  get progress(): number {
    const ranges = [...this.ranges.values()];
    const sum = (to: "next" | "end") => ranges.reduce((all, one) => all + one[to] - one.first, 0);
    return this.isComplete ? 1 : sum("next") / Math.max(sum("end"), 1);
  }

  /** Runs until the end, until the list is full or until `signal` aborts. */
  async run(signal: AbortSignal, onProgress: () => void): Promise<void> {
    if (this.isFull) this.matches = [];
    this.errors = [];
    const report = (prefix: string) => (thrown: unknown) => {
      if (!signal.aborted) this.errors.push(prefix + toError(thrown).message);
    };
    await this.addRanges(signal).catch(report(""));
    for (const [partition, range] of this.ranges)
      await this.scan(partition, range, signal, onProgress).catch(
        report(`Partition ${partition}: `),
      );
    if (signal.aborted || this.errors.length > 0) return;
    this.isComplete = [...this.ranges.values()].every(({ next, end }) => next >= end);
  }

  private async addRanges(signal: AbortSignal): Promise<void> {
    const topic = await get<Topic>(path`topics/${this.topic}`, signal);
    const selected = topic.partitions.filter(
      (one) => one.partition === (this.partition ?? one.partition),
    );
    if (selected.length === 0)
      throw new Error(`The topic has no partition ${this.partition ?? 0}.`);
    for (const { partition, id, serving, start_offset: first, end_offset: end } of selected) {
      if (this.ranges.has(partition)) continue;
      if (serving && first !== null && end !== null)
        this.ranges.set(partition, { id, first, next: first, end });
      else this.errors.push(`Partition ${partition}: its leader is unavailable`);
    }
  }

  private async scan(partition: number, range: Range, signal: AbortSignal, onProgress: () => void) {
    while (range.next < range.end && !this.isFull) {
      const max = MESSAGES_MAX - this.matches.length;
      const params = {
        text: this.text,
        partition,
        partition_id: range.id,
        offset: range.next,
        max,
      };
      const url = path`topics/${this.topic}/search` + query(params);
      const read = await getMessages<Scanned>(url, signal).catch((thrown: unknown) => {
        if (toError(thrown).status === 429) return null;
        throw thrown;
      });
      signal.throwIfAborted();
      this.isThrottled = !read;
      if (read) this.advance(range, read);
      onProgress();
      if (!read) await new Promise((resolve) => setTimeout(resolve, QUOTA_PAUSE_MS));
    }
  }

  private advance(range: Range, { messages, scanned, undecoded, next_offset }: Scanned): void {
    if (next_offset <= range.next)
      throw new Error(`offset ${range.next} is not readable yet; a transaction may be open`);
    range.next = Math.min(next_offset, range.end);
    this.matches = [...this.matches, ...messages].sort(byTime);
    this.found += messages.length;
    this.scanned += scanned;
    this.undecoded += undecoded;
  }
}
