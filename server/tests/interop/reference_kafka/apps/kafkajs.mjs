// The application of application.py, on kafkajs.

import { randomBytes } from "node:crypto";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

// Unlike import, require looks in NODE_PATH.
const { Kafka, logLevel } = createRequire(import.meta.url)("kafkajs");

const [address, password] = process.argv.slice(2);
const kafka = new Kafka({
  brokers: address.split(","),
  sasl: { mechanism: "plain", username: "root", password },
  logLevel: logLevel.NOTHING,
});
const stops = new Map();

function say(id, text) {
  process.stdout.write(`${id} ${text}\n`);
}

async function send(id, topic, keys, size) {
  const messages = keys.split(",").map((key) => ({ key, value: randomBytes(Number(size)) }));
  const producer = kafka.producer();
  await producer.connect();
  try {
    await producer.send({ topic, messages });
    say(id, messages.length);
  } catch (error) {
    if (error.type !== "MESSAGE_TOO_LARGE") throw error;
    say(id, 0);
  }
  await producer.disconnect();
}

async function join(id, topic, groupId, fatalKey) {
  const consumer = kafka.consumer({ groupId });
  const stopped = new Promise((resolve) => {
    stops.set(id, resolve);
    consumer.on(consumer.events.CRASH, ({ payload }) => payload.restart || resolve(payload.error));
  });
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  await consumer.run({
    eachMessage: async ({ partition, message }) => {
      if (String(message.key) === fatalKey) process.exit(1);
      say(id, `${message.key} ${partition} ${message.value.length}`);
    },
  });
  const error = await stopped;
  if (error) throw error;
  await consumer.disconnect();
}

async function leave(id, member) {
  stops.get(member)();
}

async function rewind(id, topic, groupId) {
  const admin = kafka.admin();
  await admin.connect();
  await admin.resetOffsets({ groupId, topic, earliest: true });
  await admin.disconnect();
}

const commands = { send, join, leave, rewind };
for await (const line of createInterface({ input: process.stdin })) {
  const [id, command, ...words] = line.split("\t");
  commands[command](id, ...words).then(
    () => say(id, "done"),
    (error) => say(id, `failed: ${error}`),
  );
}
process.exit(0);
