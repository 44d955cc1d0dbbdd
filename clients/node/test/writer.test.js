import assert from "node:assert/strict";
import { test } from "node:test";

import {
  DROP,
  failed,
  mockNode,
  problem,
  results,
  skippingClock,
  storeAll,
  stored,
} from "./mock.js";

/** Returns `LANE/NUMBER` of each request, or undefined if it had no header. */
const positions = (requests) =>
  requests.map(({ headers }) => headers["sprawl-writer"]?.replace(/^\w+\//, ""));

/** Sends messages of one key, which therefore share a lane. An undefined id is generated. */
const sendBatch = (producer, ids) =>
  Promise.allSettled(ids.map((id) => producer.send("t", "x", { key: "k", id })));
const generated = (count) => Array(count).fill(undefined);

/** Starts a node that gives the replies in order, and then stores everything. */
async function scripted(t, replies) {
  const node = await mockNode(t, (request, index) => replies[index] ?? storeAll(request));
  return { requests: node.requests, producer: node.client.producer() };
}

test("number is kept for retries and halves, and grows with each batch", async (t) => {
  const partly = results([stored({ id: "a" }), failed(503)]);
  const { producer, requests } = await scripted(t, [DROP, problem(413), partly]);
  await sendBatch(producer, generated(4));
  await sendBatch(producer, [undefined, "chosen"]);
  const sizes = requests.map(({ messages }) => messages.length);
  assert.deepEqual(sizes, [4, 4, 2, 2, 1, 2]);
  assert.deepEqual(positions(requests), [...Array(5).fill("0/1"), "0/2"]);
  const [name] = requests[0].messages[0].id.split("-");
  assert.equal(requests[0].headers["sprawl-writer"], `${name}/0/1`);
});

test("new messages do not join a retry", async (t) => {
  let later;
  const { client, requests } = await mockNode(t, (request, index) => {
    if (index > 0) return storeAll(request);
    later = sendBatch(producer, ["b"]);
    return problem(503);
  });
  const producer = client.producer();
  await sendBatch(producer, ["a"]);
  await later;
  const ids = requests.map(({ messages }) => messages.map(({ id }) => id).join(""));
  assert.deepEqual(ids, ["a", "a", "b"]);
  assert.deepEqual(positions(requests), ["0/1", "0/1", "0/2"]);
});

test("lanes of a producer have different numbers", async (t) => {
  const { client, requests } = await mockNode(t, storeAll);
  const producer = client.producer({ batchMessages: 1 });
  await Promise.all([..."abcd"].map((payload) => producer.send("t", payload)));
  assert.deepEqual(positions(requests).sort(), ["0/1", "1/1", "2/1", "3/1"]);
});

test("lane is replaced after an unknown outcome, once its batch is done", async (t) => {
  const reply = results([failed(504, { unknown: true }), stored({ id: "b" }), failed(503)]);
  const { producer, requests } = await scripted(t, [reply]);
  const [{ reason }] = await sendBatch(producer, generated(3));
  assert.equal(reason.name, "OutcomeUnknownError");
  await sendBatch(producer, generated(1));
  assert.deepEqual(positions(requests), ["0/1", "0/1", "1/1"]);
});

test("lane is replaced after a timeout with an unknown outcome", async (t) => {
  const skip = skippingClock(t);
  const { client, requests } = await mockNode(t, (request, index) => {
    if (index > 0) return storeAll(request);
    skip(61_000);
    return DROP;
  });
  const producer = client.producer();
  const [{ reason }] = await sendBatch(producer, generated(1));
  assert.equal(reason.name, "OutcomeUnknownError");
  await sendBatch(producer, generated(1));
  assert.deepEqual(positions(requests), ["0/1", "1/1"]);
});

test("lane is kept after a refusal", async (t) => {
  const { producer, requests } = await scripted(t, [results([failed(422)])]);
  await sendBatch(producer, generated(1));
  await sendBatch(producer, generated(1));
  assert.deepEqual(positions(requests), ["0/1", "0/2"]);
});

test("batch with a resend has no header in any request", async (t) => {
  const { producer, requests } = await scripted(t, [DROP, problem(403), problem(413)]);
  const [{ reason }] = await sendBatch(producer, generated(1));
  await sendBatch(producer, [undefined, reason.id]);
  await sendBatch(producer, generated(1));
  assert.deepEqual(positions(requests), ["0/1", "0/1", undefined, undefined, undefined, "1/1"]);
});
