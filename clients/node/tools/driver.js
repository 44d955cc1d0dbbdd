// The conformance driver; see ../../README.md.

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, CloseError, Keyring, NotStoredError } from "sprawl-client";

const ms = (seconds) => seconds && Math.round(seconds * 1000);
const print = (line) => process.stdout.write(`${JSON.stringify(line)}\n`);

async function admin(client, { topic, partitions }) {
  const names = async () => (await client.listTopics()).map(({ name }) => name);
  await client.createTopic(topic, { partitions });
  assert.equal((await client.describeTopic(topic)).partitions.length, partitions);
  const temporary = `${topic}.temporary`;
  await client.createTopic(temporary);
  assert.equal((await client.updateTopic(temporary, { retention: "1h" })).retention, 3600);
  await client.deleteTopic(temporary);
  const listed = await names();
  assert.ok(listed.includes(topic) && !listed.includes(temporary));
}

async function produce(client, { topic, count, keys, rate, traceparent, keyring, deliver_at }) {
  const deliverAt = deliver_at && new Date(deliver_at * 1000);
  const traceContext = traceparent && ((carrier) => (carrier.traceparent = traceparent));
  const producer = client.producer({ keyring, traceContext });
  const start = performance.now();
  for (let index = 0; index < count; index++) {
    const earlyMs = rate ? start + (index * 1000) / rate - performance.now() : 0;
    if (earlyMs > 0) await sleep(earlyMs);
    await producer.ready();
    const key = keys ? `k${index % keys}` : undefined;
    producer.send(topic, String(index), { key, deliverAt }).then(
      ({ id, partition, offset }) => print({ index, id, partition, offset }),
      (error) => {
        print({ index, error: error instanceof NotStoredError ? "not_stored" : "unknown" });
        console.error(error.message);
        process.exitCode = 1;
      },
    );
  }
}

async function unobserved(client, { topic, payload }) {
  const isReported = (finished) =>
    finished.then(
      () => false,
      (error) => error instanceof NotStoredError,
    );
  const producer = client.producer();
  const send = () => producer.send(topic, payload).catch(() => {});
  send();
  const flush = await isReported(producer.flush());
  const secondFlush = await isReported(producer.flush());
  send();
  print({ flush, second_flush: secondFlush, close: await isReported(producer.close()) });
}

async function manage(client, { topic, partitions, subscription, max_deliver, seek }) {
  await client.createTopic(topic, { partitions });
  await client.updateSubscription(subscription, { maxDeliver: max_deliver });
  await client.seek(subscription, seek);
}

function openConsumer(client, { topic, group, subscription, keyring, concurrency, ...settings }) {
  return client.consumer({
    topics: [topic],
    group,
    subscription,
    keyring,
    concurrency,
    from: "earliest",
    pollWaitMs: 200,
    ackWaitMs: ms(settings.ack_wait),
    sessionTimeoutMs: ms(settings.session_timeout),
    retryDelayMs: ms(settings.retry_delay),
    backoffMs: settings.backoff?.map(ms),
    maxDeliver: settings.max_deliver,
    updateExisting: settings.update_existing,
  });
}

async function work(client, settings) {
  const consumer = await openConsumer(client, settings);
  const running = consumer.run(async ({ key, text: payload, attempt }) => {
    const request = http.request(settings.handler, { method: "POST", agent: false });
    request.on("socket", (socket) => socket.unref());
    request.end(JSON.stringify({ key, payload, attempt }));
    const [response] = await once(request, "response");
    const body = await text(response);
    if (response.statusCode !== 200) throw new Error(body);
  });
  await Promise.race([running, text(process.stdin)]);
}

async function consume(client, { count, hold, seek, ...settings }) {
  const [consumer, seen] = [await openConsumer(client, settings), new Set()];
  for await (const message of consumer) {
    const { key, partition, offset, attempt, traceparent = null } = message;
    if (message.error) print({ partition, offset, error: "decryption" });
    else print({ key, payload: message.text, partition, offset, attempt, traceparent });
    if (hold) await sleep(hold * 1000);
    message.ack();
    if (seen.add(`${partition}/${offset}`).size < count) continue;
    if (seek === undefined) break;
    await consumer.seek(seek);
    seek = undefined;
  }
}

async function bench(client, { topic, seconds, keyring }) {
  const producer = client.producer({ keyring });
  const payload = Buffer.alloc(1024, "x");
  let messages = 0;
  const count = () => messages++;
  const start = performance.now();
  while (performance.now() - start < seconds * 1000) {
    await producer.ready();
    for (let index = 0; index < 100; index++) producer.send(topic, payload).then(count);
  }
  await producer.close();
  print({ messages, seconds: (performance.now() - start) / 1000 });
}

const command = { admin, manage, produce, unobserved, consume, work, bench }[process.argv[2]];
if (!command || process.argv.length !== 4) {
  console.error("usage: driver.js COMMAND JSON");
  process.exit(2);
}
const settings = JSON.parse(process.argv[3], (_, value) => value ?? undefined);
const keyring = settings.keyring && Keyring.fromFile(settings.keyring);
const { nodes, token, ca_cert: caFile, client_cert: certFile, client_key: keyFile } = settings;
const { tokens, compression } = settings;
const tokenProvider = tokens && (() => (tokens.length > 1 ? tokens.shift() : tokens[0]));
const credentials = { token, tokenProvider, caFile, certFile, keyFile };
const closeTimeoutMs = ms(settings.close_timeout);
const client = new Client({ nodes, ...credentials, closeTimeoutMs, compression });
try {
  await command(client, { ...settings, keyring }).finally(() => client.close());
} catch (error) {
  if (!(error instanceof CloseError)) throw error;
  print({ unsent: error.unsent, unsettled: error.unsettled });
  process.exitCode = 1;
}
