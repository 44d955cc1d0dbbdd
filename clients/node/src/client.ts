import { Consumer, type ConsumerOptions } from "./consumer.js";
import { ApiError, CloseError } from "./errors.js";
import { inRange, TIMER_MS_MAX } from "./limits.js";
import { Producer, type ProducerOptions, type ProducerOwner } from "./producer.js";
import { Router } from "./routes.js";
import * as subscriptions from "./subscriptions.js";
import type { TopicConfig, TopicDescription, TopicSettings, TopicSummary } from "./topics.js";
import { topicPath, Transport, type ClientOptions } from "./transport.js";

/** A connection to a cluster: administers topics, and creates producers and consumers. */
export class Client {
  readonly #transport: Transport;
  readonly #router: Router;
  readonly #producers: ProducerOwner = { busy: new Set(), unreported: new Set(), isClosed: false };
  readonly #consumers = new Set<Consumer>();

  constructor(options: ClientOptions) {
    this.#transport = new Transport(options);
    this.#router = new Router(this.#transport);
  }

  producer(options: ProducerOptions = {}): Producer {
    this.#transport.checkOpen();
    return new Producer(this.#transport, this.#router, options, this.#producers);
  }

  /** Creates or resumes a subscription, or joins a consumer group. */
  async consumer(options: ConsumerOptions): Promise<Consumer> {
    const forget = () => this.#consumers.delete(consumer);
    const consumer: Consumer = await Consumer.open(this.#transport, options, forget);
    this.#consumers.add(consumer);
    return consumer;
  }

  /** Changes only the given delivery settings of a subscription or group. */
  updateSubscription(
    id: string,
    settings: subscriptions.SubscriptionSettings,
  ): Promise<subscriptions.SubscriptionDescription> {
    return subscriptions.update(this.#transport, id, settings);
  }

  /** Moves a subscription or group, and returns its new offsets. */
  seek(
    id: string,
    to: subscriptions.Position,
    options: subscriptions.SeekOptions = {},
  ): Promise<subscriptions.PartitionOffset[]> {
    return subscriptions.seek(this.#transport, id, to, options);
  }

  /** Creates a topic. If it exists, changes only the given settings. */
  async createTopic(name: string, settings: TopicSettings = {}): Promise<TopicConfig> {
    try {
      const [path, headers] = [topicPath(name), { "if-none-match": "*" }];
      return await this.#transport.json({ method: "PUT", path, headers, body: settings });
    } catch (error) {
      if (!(error instanceof ApiError && error.status === 412)) throw error;
    }
    return this.updateTopic(name, settings);
  }

  /** Changes only the given settings. */
  async updateTopic(name: string, settings: TopicSettings): Promise<TopicConfig> {
    return this.#transport.json({ method: "PATCH", path: topicPath(name), body: settings });
  }

  async describeTopic(name: string): Promise<TopicDescription> {
    return this.#transport.json({ method: "GET", path: topicPath(name) });
  }

  async listTopics(): Promise<TopicSummary[]> {
    const call = { method: "GET", path: "/topics" };
    return (await this.#transport.json<{ topics: TopicSummary[] }>(call)).topics;
  }

  /** Deletes a topic with all of its messages. */
  async deleteTopic(name: string): Promise<void> {
    let retries = 0;
    const onRetry = () => retries++;
    try {
      await this.#transport.json({ method: "DELETE", path: topicPath(name), onRetry });
    } catch (error) {
      // An attempt whose response was lost may have deleted it.
      if (!(retries > 0 && error instanceof ApiError && error.status === 404)) throw error;
    }
  }

  /**
   * Closes the consumers, then the producers that their handlers may use, then all connections.
   * Rejects with a `CloseError` if work remains after `timeoutMs`, by default `closeTimeoutMs`.
   * Otherwise it rejects with the first failure of a message that no flush has reported.
   */
  async close(timeoutMs?: number): Promise<void> {
    const allowedMs = timeoutMs ?? this.#transport.closeTimeoutMs;
    // A consumer's own `closeTimeoutMs` may be longer than the client's.
    const ownMs = [...this.#consumers].map((one) => timeoutMs ?? one.closeTimeoutMs);
    const totalMs = Math.max(inRange("timeoutMs", allowedMs, 0, TIMER_MS_MAX), ...ownMs);
    const deadline = performance.now() + totalMs;
    const errors: unknown[] = [];
    const closeAll = (children: Iterable<Consumer | Producer>, ms?: number) =>
      Promise.all([...children].map((one) => one.close(ms).catch((e: unknown) => errors.push(e))));
    for (const producer of this.#producers.busy) void producer.drain();
    await closeAll(this.#consumers, timeoutMs);
    this.#producers.isClosed = true;
    await closeAll(this.#producers.busy, Math.max(0, Math.floor(deadline - performance.now())));
    this.#transport.close();
    for (const failure of this.#producers.unreported) errors.push(failure.take());
    const late = errors.filter((error) => error instanceof CloseError);
    const sum = (field: "unsent" | "unsettled") => late.reduce((all, one) => all + one[field], 0);
    if (late[0]) throw new CloseError(sum("unsent"), sum("unsettled"), late[0].cause);
    if (errors.length > 0) throw errors[0];
  }
}
