export { Client } from "./client.js";
export type { Compression } from "./compression.js";
export type { Consumer, ConsumerOptions } from "./consumer.js";
export * from "./errors.js";
export { Keyring } from "./keyring.js";
export type { Logger } from "./log.js";
export type { Message } from "./message.js";
export type { Producer, ProducerOptions, SendOptions } from "./producer.js";
export type { Published } from "./codec.js";
export type {
  PartitionOffset,
  Position,
  SeekOptions,
  SubscriptionDescription,
  SubscriptionSettings,
} from "./subscriptions.js";
export type * from "./topics.js";
export type { ClientOptions } from "./transport.js";
