// Runs one scenario with kafkajs: node kafkajs.mjs SCENARIO HOST:PORT NAME
// NAME is used for the topic, the group and the transactional id. NODE_PATH must lead to kafkajs.

import assert from "node:assert/strict";
import { createRequire } from "node:module";

const { CompressionTypes, ConfigResourceTypes, Kafka } = createRequire(import.meta.url)("kafkajs");

const [scenario, broker, topic] = process.argv.slice(2);
const groupId = topic;
const kafka = new Kafka({ brokers: [broker] });
const admin = kafka.admin();

/** Joins the group, receives `count` messages, and leaves. */
async function receive(count) {
  const consumer = kafka.consumer({ groupId });
  const messages = [];
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  await new Promise((resolve, reject) => {
    consumer.on(consumer.events.CRASH, (event) => reject(event.payload.error));
    consumer.on(consumer.events.END_BATCH_PROCESS, () => messages.length >= count && resolve());
    consumer.run({ eachMessage: async ({ message }) => messages.push(message) }).catch(reject);
  });
  await consumer.disconnect();
  return messages;
}

async function committedOffsets() {
  const [{ partitions }] = await admin.fetchOffsets({ groupId, topics: [topic] });
  return partitions.map(({ offset }) => offset);
}

async function records() {
  const producer = kafka.producer();
  const binary = Buffer.from([0xff, 0, 0xfe]);
  const messages = [
    { key: binary, value: binary, timestamp: "1700000000123", headers: { hop: [binary, binary] } },
    { key: binary, value: null, timestamp: "1700000000124", headers: {} },
  ];
  await producer.connect();
  await producer.send({ topic, messages });
  await producer.send({ topic, messages, compression: CompressionTypes.GZIP });
  await producer.disconnect();

  const received = await receive(4);
  assert.deepEqual(
    received.map(({ key, value, timestamp, headers }) => ({ key, value, timestamp, headers })),
    [...messages, ...messages],
  );
  assert.deepEqual(await committedOffsets(), ["4"]);
}

async function transactions() {
  const producer = kafka.producer({ transactionalId: topic, maxInFlightRequests: 1 });
  await producer.connect();
  for (const end of ["abort", "commit"]) {
    const transaction = await producer.transaction();
    await transaction.send({ topic, messages: [{ value: end }] });
    await transaction[end]();
  }
  await producer.disconnect();
  const received = await receive(1);
  assert.deepEqual(
    received.map(({ value }) => String(value)),
    ["commit"],
  );
}

async function administer() {
  const hasGroup = async () =>
    (await admin.listGroups()).groups.some((group) => group.groupId === groupId);
  assert.equal(await admin.createTopics({ topics: [{ topic }] }), false);

  await admin.setOffsets({ groupId, topic, partitions: [{ partition: 0, offset: "0" }] });
  assert.deepEqual(await committedOffsets(), ["0"]);
  assert.equal((await admin.describeGroups([groupId])).groups[0].state, "Empty");
  assert.ok(await hasGroup());
  await admin.deleteGroups([groupId]);
  assert.ok(!(await hasGroup()));

  await admin.createPartitions({ topicPartitions: [{ topic, count: 3 }] });
  const { topics } = await admin.fetchTopicMetadata({ topics: [topic] });
  assert.equal(topics[0].partitions.length, 3);

  const resource = { type: ConfigResourceTypes.TOPIC, name: topic };
  const retention = { name: "retention.ms", value: "3600000" };
  await admin.alterConfigs({ resources: [{ ...resource, configEntries: [retention] }] });
  const { resources } = await admin.describeConfigs({
    resources: [{ ...resource, configNames: [retention.name] }],
  });
  assert.equal(resources[0].configEntries[0].configValue, retention.value);
}

await admin.connect();
assert.equal(await admin.createTopics({ topics: [{ topic, numPartitions: 1 }] }), true);
await { records, transactions, admin: administer }[scenario]();
await admin.deleteTopics({ topics: [topic] });
assert.ok(!(await admin.listTopics()).includes(topic));
await admin.disconnect();
