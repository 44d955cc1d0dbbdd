/**
 * Finds the node that leads a message's partition. Routes are only a hint, because every node
 * accepts every message and forwards it.
 */

import { hash } from "node:crypto";

import { ProtocolError } from "./errors.js";
import { topicPath, type Transport } from "./transport.js";

/** The time for which the result of a lookup is fresh, and for which a failed node is avoided. */
const REFRESH_MS = 30_000;
const LOOKUP_MS_MAX = 2_000;
const TOPICS_MAX = 1_000;

const MURMUR_SEED = 0x9747b28c;
const MURMUR_MULTIPLIER = 0x5bd1e995;

/** The fields of a message that decide its partition. */
export interface Routable {
  topic: string;
  key: string | undefined;
  id: string;
}

interface RoutesDocument {
  node: string;
  routing: string;
  leaders: string[];
  ranges: { start: string; partition: number }[];
}

interface Range {
  start: bigint;
  leader: string;
}

/** A client's cache of routes. It never waits for a node. Nodes are indexes into the URLs. */
export class Router {
  /** In the order of expiry. A failed lookup has no routes. */
  readonly #entries = new Map<string, { routes: Routes | undefined; expiresAt: number }>();
  readonly #identities = new Map<number, { nodeId: string; askedAt: number }>();
  #isLookingUp = false;

  constructor(private readonly transport: Transport) {}

  /**
   * Returns the messages that each node should get, in order. The messages of one topic and key go
   * to the same node.
   */
  split<T extends Routable>(batch: T[]): Map<number, T[]> {
    const { current, nodeCount } = this.transport;
    if (nodeCount === 1) return new Map([[current, batch]]);
    const known = this.#knownNodes();
    const targetOf = (leader: string) => known.get(leader) ?? current;
    const choosers = new Map<string, (message: Routable) => number>();
    return Map.groupBy(batch, (message) => {
      let choose = choosers.get(message.topic);
      if (!choose) {
        const routes = this.#useRoutes(message.topic);
        choose = routes ? routes.chooser(targetOf) : () => current;
        choosers.set(message.topic, choose);
      }
      return choose(message);
    });
  }

  /** Returns the cached routes, and starts a lookup if one is due. */
  #useRoutes(topic: string): Routes | undefined {
    const entry = this.#entries.get(topic);
    if (!this.#isLookingUp) {
      const isDue = entry ? entry.expiresAt <= performance.now() : this.#makeRoom();
      if (isDue) void this.#refresh(topic);
    }
    return entry?.routes;
  }

  /** Reports whether the cache can take another topic. */
  #makeRoom(): boolean {
    if (this.#entries.size < TOPICS_MAX) return true;
    const [oldest] = this.#entries;
    if (!oldest) return true;
    const [topic, { expiresAt }] = oldest;
    if (expiresAt > performance.now()) return false;
    this.#entries.delete(topic);
    return true;
  }

  /** Returns the nodes by their ids. */
  #knownNodes(): Map<string, number> {
    const known = new Map<string, number>();
    for (const [node, { nodeId }] of this.#identities) {
      if (this.#isKnown(node)) known.set(nodeId, node);
    }
    return known;
  }

  /** A failure voids a node's id until a lookup that is late enough. */
  #isKnown(node: number): boolean {
    const identity = this.#identities.get(node);
    return identity !== undefined && !this.#hasFailedRecently(node, identity.askedAt);
  }

  #hasFailedRecently(node: number, at: number): boolean {
    return at < this.transport.failedAt(node) + REFRESH_MS;
  }

  async #refresh(topic: string): Promise<void> {
    this.#isLookingUp = true;
    const routes = await this.#lookUp(topic);
    this.#entries.delete(topic);
    this.#entries.set(topic, { routes, expiresAt: performance.now() + REFRESH_MS });
    this.#isLookingUp = false;
  }

  async #lookUp(topic: string): Promise<Routes | undefined> {
    const now = performance.now();
    const nodes = Array.from({ length: this.transport.nodeCount }, (_, node) => node);
    const unknown = nodes.filter(
      (node) => !this.#isKnown(node) && !this.#hasFailedRecently(node, now),
    );
    const answers = await Promise.all(unknown.map((node) => this.#ask(node, topic)));
    const routes = answers.find((answer) => answer !== undefined);
    const { current } = this.transport;
    if (routes || unknown.includes(current)) return routes;
    // A node that stays down must not keep the routes from being refreshed.
    return this.#ask(current, topic);
  }

  async #ask(node: number, topic: string): Promise<Routes | undefined> {
    const askedAt = performance.now();
    const timeoutMs = Math.min(this.transport.requestTimeoutMs, LOOKUP_MS_MAX);
    try {
      const path = `${topicPath(topic)}/routes`;
      const text = await this.transport.attempt(
        { method: "GET", path, node, timeoutMs, isBackground: true },
        (body) => body.toString(),
      );
      const routes = new Routes(JSON.parse(text) as RoutesDocument);
      this.#identities.set(node, { nodeId: routes.nodeId, askedAt });
      return routes;
    } catch {
      // Without routes, the messages go to the current node.
      return undefined;
    }
  }
}

/** A response of `GET /topics/{topic}/routes`. */
export class Routes {
  readonly nodeId: string;
  readonly #leaders: string[];
  readonly #distinctLeaders: string[];
  /** Undefined if the routing is `modulo`. */
  readonly #ranges: Range[] | undefined;

  /** Throws if the document is invalid. */
  constructor({ node, routing, leaders, ranges }: RoutesDocument) {
    if (!Array.isArray(leaders) || leaders.length === 0) throw invalid("no partitions");
    if (routing !== "range" && routing !== "modulo") throw invalid("unknown routing");
    this.nodeId = node;
    this.#leaders = leaders;
    this.#distinctLeaders = [...new Set(leaders)];
    if (routing === "modulo") return;
    this.#ranges = ranges.map(({ start, partition }) => {
      const leader = leaders[partition];
      if (leader === undefined) throw invalid("a range has an unknown partition");
      return { start: BigInt(`0x${start}`), leader };
    });
    if (this.#ranges[0]?.start !== 0n) throw invalid("the first range does not start at 0");
  }

  /** Returns a function that finds a message's target. It hashes only if there are several. */
  chooser(targetOf: (leader: string) => number): (message: Routable) => number {
    const [first, ...others] = new Set(this.#distinctLeaders.map(targetOf));
    if (first !== undefined && others.length === 0) return () => first;
    return (message) => targetOf(this.leaderOf(message));
  }

  leaderOf({ key, id }: Routable): string {
    if (this.#ranges) return findRange(this.#ranges, slot(key ?? id)).leader;
    const count = this.#leaders.length;
    const partition =
      key === undefined
        ? Number(slot(id) % BigInt(count))
        : (murmur2(Buffer.from(key)) & 0x7fffffff) % count;
    return this.#leaders[partition] as string;
  }
}

/** Returns the position of a key or id among the ranges. */
export function slot(value: string): bigint {
  return BigInt(`0x${hash("sha256", value, "hex").slice(0, 16)}`);
}

/** Returns the 32-bit MurmurHash2 with Kafka's seed, as a signed number. */
export function murmur2(key: Buffer): number {
  const tailLength = key.length % 4;
  const tailStart = key.length - tailLength;
  let state = MURMUR_SEED ^ key.length;
  for (let at = 0; at < tailStart; at += 4) {
    let mixed = Math.imul(key.readInt32LE(at), MURMUR_MULTIPLIER);
    mixed = Math.imul(mixed ^ (mixed >>> 24), MURMUR_MULTIPLIER);
    state = Math.imul(state, MURMUR_MULTIPLIER) ^ mixed;
  }
  if (tailLength > 0) {
    state = Math.imul(state ^ key.readUIntLE(tailStart, tailLength), MURMUR_MULTIPLIER);
  }
  state = Math.imul(state ^ (state >>> 13), MURMUR_MULTIPLIER);
  return state ^ (state >>> 15);
}

/** Returns the last range that starts at or before `position`. */
function findRange(ranges: Range[], position: bigint): Range {
  let low = 0;
  let high = ranges.length - 1;
  while (low < high) {
    const middle = Math.ceil((low + high) / 2);
    if ((ranges[middle] as Range).start <= position) low = middle;
    else high = middle - 1;
  }
  return ranges[low] as Range;
}

function invalid(reason: string): ProtocolError {
  return new ProtocolError(`invalid routes: ${reason}`);
}
