import assert from "node:assert/strict";
import { test } from "node:test";

import { BufferFullError, Client, Keyring, NotStoredError } from "sprawl-client";

import {
  DROP,
  failed,
  mockNode,
  problem,
  refusingUrl,
  results,
  skippingClock,
  storeAll,
  stored,
  until,
} from "./mock.js";

const payloads = ({ messages }) => messages.map(({ payload }) => payload.toString()).join("");
const outcomes = async (sends) =>
  (await Promise.allSettled(sends)).map(({ reason }) => reason?.name ?? "stored");
const sendAll = (producer, texts, key) => [...texts].map((one) => producer.send("t", one, { key }));

test("retry on the next node repeats the ids, order and ciphertext", async (t) => {
  const [first, second] = [await mockNode(t, () => DROP), await mockNode(t, storeAll)];
  const keyring = new Keyring([["k", Buffer.alloc(32)]]);
  const producer = new Client({ nodes: [first.url, second.url] }).producer({ keyring });
  const published = await Promise.all(sendAll(producer, "abc", "key"));
  const { messages } = second.requests[0];
  assert.deepEqual(messages, first.requests[0].messages);
  assert.equal(messages.map(({ payload }) => keyring.decrypt(payload, "key")).join(""), "abc");
  assert.deepEqual(published[2], { id: messages[2].id, partition: 0, offset: 2, duplicate: false });
  assert.equal(new Set(messages.map(({ id }) => id)).size, 3);
});

for (const lingerMs of [0, 5]) {
  test(`sends of one tick share a batch despite pauses, lingerMs ${lingerMs}`, async (t) => {
    const { client, requests } = await mockNode(t, storeAll);
    let now = 0;
    // The process seems to be descheduled between any two readings of the clock.
    t.mock.method(performance, "now", () => (now += 100));
    await Promise.all(sendAll(client.producer({ lingerMs }), "abc", "key"));
    assert.deepEqual(requests.map(payloads), ["abc"]);
  });
}

test("Retry-After is honoured in a header and in a result", async (t) => {
  const replies = [
    problem(429, { stored: "no" }, { "retry-after": "1" }),
    results([failed(503, { retryAfter: 1 })]),
  ];
  const { client, requests } = await mockNode(t, (one, index) => replies[index] ?? storeAll(one));
  await client.producer().send("t", "a");
  assert.ok(requests[1].at - requests[0].at >= 1_000 && requests[2].at - requests[1].at >= 1_000);
});

const unknown = failed(504, { unknown: true });
for (const [name, reply, expected, retried] of [
  ["rejected, stored", [failed(503), stored({ id: "b" })], ["NotStoredError", "stored"], []],
  ["unknown, stored", [unknown, stored({ id: "b" })], ["OutcomeUnknownError", "stored"], []],
  ["rejected, unknown", [failed(503), unknown], ["NotStoredError", "stored"], ["b"]],
  ["unknown, rejected", [unknown, failed(503)], ["stored", "stored"], ["ab"]],
  ["invalid, rejected", [failed(422), failed(503)], ["NotStoredError", "stored"], ["b"]],
]) {
  test(`key order is kept after the results: ${name}`, async (t) => {
    const node = await mockNode(t, (one, index) => (index ? storeAll(one) : results(reply)));
    assert.deepEqual(await outcomes(sendAll(node.client.producer(), "ab", "key")), expected);
    assert.deepEqual(node.requests.slice(1).map(payloads), retried);
  });
}

test("message without a key is retried after a later one is stored", async (t) => {
  const reply = results([failed(503), stored({ id: "b" })]);
  const { client } = await mockNode(t, (one, index) => (index ? storeAll(one) : reply));
  assert.deepEqual(await outcomes(sendAll(client.producer(), "ab")), ["stored", "stored"]);
});

test("failure is unknown after any ambiguous attempt", async (t) => {
  for (const [first, name] of [
    [problem(503, { stored: "no" }), "NotStoredError"],
    [problem(502), "OutcomeUnknownError"],
    [{ body: Buffer.from("garbage") }, "OutcomeUnknownError"],
    [DROP, "OutcomeUnknownError"],
  ]) {
    const { client } = await mockNode(t, (_, index) => (index ? problem(403) : first));
    const send = client.producer().send("t", "a", { id: "mine" });
    await assert.rejects(send, { name, id: "mine", status: 403, type: "urn:test" });
  }
});

test("delivery timeout ends retries, and cuts a long Retry-After short", async (t) => {
  const skip = skippingClock(t);
  const node = await mockNode(t, () => {
    skip(29_000);
    return problem(503, { stored: "no" }, { "retry-after": "3600" });
  });
  const producer = node.client.producer({ deliveryTimeoutMs: 30_000 });
  await assert.rejects(producer.send("t", "a"), { name: "NotStoredError", status: 503 });
  const nodes = [await refusingUrl(t)];
  const unreachable = new Client({ nodes }).producer({ deliveryTimeoutMs: 300 });
  await assert.rejects(unreachable.send("t", "a"), NotStoredError);
});

test("batch is halved after a 413, and bad messages fail alone", async (t) => {
  const respond = (one) => (payloads(one).includes("X") ? problem(413) : storeAll(one));
  const { client, requests } = await mockNode(t, respond);
  const producer = client.producer();
  const invalid = [{ priority: 10 }, { ttlMs: -1 }, { key: 7 }, { headers: { a: null } }];
  const bad = [producer.send("t", {}), ...invalid.map((one) => producer.send("t", "z", one))];
  const all = await outcomes([...bad, ...sendAll(producer, "Xabc", "key")]);
  assert.deepEqual(all, [...Array(6).fill("NotStoredError"), ...Array(3).fill("stored")]);
  assert.deepEqual(requests.slice(0, 3).map(payloads), ["Xabc", "Xa", "X"]);
  assert.equal(requests.slice(3).map(payloads).join(""), "abc");
});

test("four requests are in flight, and a full buffer pushes back", async (t) => {
  let release;
  const gate = new Promise((resolve) => (release = resolve));
  const { client, requests } = await mockNode(t, (one) => gate.then(() => storeAll(one)));
  const producer = client.producer({ batchMessages: 1, bufferBytes: 110_000 });
  const payload = Buffer.alloc(10_000);
  const sends = Array.from({ length: 10 }, () => producer.send("t", payload));
  await assert.rejects(producer.send("t", payload), BufferFullError);
  let isReady = false;
  const ready = producer.ready().then(() => (isReady = true));
  await until(() => requests.length >= 4);
  assert.deepEqual([requests.length, isReady], [4, false]);
  release();
  await Promise.all([ready, ...sends]);
  await producer.send("t", payload);
});

test("close flushes lingering batches, and rejects further sends", async (t) => {
  const { client, requests } = await mockNode(t, storeAll);
  const producer = client.producer({ lingerMs: 30_000, batchBytes: 100 });
  let done = 0;
  for (const send of sendAll(producer, "abcde", "key")) send.then(() => done++);
  await client.close();
  assert.equal(done, 5);
  assert.deepEqual(requests.map(payloads), ["ab", "cd", "e"]);
  await assert.rejects(producer.send("t", "f"), NotStoredError);
});

test("tombstone needs a key, and is empty despite a keyring", async (t) => {
  const { client, requests } = await mockNode(t, storeAll);
  const producer = client.producer({ keyring: new Keyring([["k", Buffer.alloc(32)]]) });
  await assert.rejects(producer.send("t", null), NotStoredError);
  await Promise.all([null, ""].map((payload) => producer.send("t", payload, { key: "a" })));
  const sizes = requests.flatMap(({ messages }) => messages.map(({ payload }) => payload.length));
  assert.deepEqual(sizes, [0, 35]);
});

test("trace context is injected, and never overwrites a header", async (t) => {
  const { client, requests } = await mockNode(t, storeAll);
  const context = { traceparent: "parent", tracestate: "state" };
  const traceContext = (carrier) => Object.assign(carrier, context, { baggage: "no" });
  const producer = client.producer({ traceContext });
  await producer.send("t", "a");
  await producer.send("t", "b", { headers: { TraceParent: "mine" } });
  const headers = requests.map(({ messages }) => Object.fromEntries(messages[0].headers));
  assert.deepEqual(headers, [context, { TraceParent: "mine" }]);
});

test("close of the client reports the failure of an idle producer once", async (t) => {
  const { url } = await mockNode(t, () => problem(403));
  const client = new Client({ nodes: [url] });
  await assert.rejects(client.producer().send("t", "x", { id: "lost" }), NotStoredError);
  await assert.rejects(client.close(), { name: "NotStoredError", id: "lost" });
  await client.close();
});

test("empty token, file name or keyring is rejected", async (t) => {
  const nodes = [(await mockNode(t, storeAll)).url];
  for (const option of ["token", "caFile", "certFile"]) {
    assert.throws(() => new Client({ nodes, [option]: "" }), TypeError);
  }
  const client = new Client({ nodes });
  assert.throws(() => client.producer({ keyring: "" }), /must be a Keyring/);
  const options = { topics: ["t"], subscription: "s", keyring: "" };
  await assert.rejects(client.consumer(options), /must be a Keyring/);
});
