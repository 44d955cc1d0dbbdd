import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { createHash } from "node:crypto";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { promisify } from "node:util";

import { Client } from "sprawl-client";

import { murmur2, Router, Routes, slot } from "../dist/routes.js";
import { Transport } from "../dist/transport.js";
import {
  DROP,
  failed,
  HANG,
  mockNode,
  problem,
  results,
  skippingClock,
  storeAll,
  stored,
  until,
} from "./mock.js";

const HALVES = [
  { start: "0000000000000000", partition: 1 },
  { start: "8000000000000000", partition: 0 },
];
// Keys of topic `t` that share a lane. Their slots are in the lower and in the upper half.
const LOW = "e";
const HIGH = "a";

/**
 * Starts three nodes. The first is the current one; the second leads `LOW`, and the third `HIGH`.
 * A node gives its `replies` and `lookupReplies` first.
 */
async function startCluster(t, routes = {}) {
  const document = { routing: "range", leaders: ["n2", "n1"], ranges: HALVES, ...routes };
  const nodes = [];
  for (const name of ["n0", "n1", "n2"]) {
    const replies = [];
    const lookupReplies = [];
    const node = await mockNode(
      t,
      (request) => {
        const reply = replies.shift() ?? storeAll;
        return typeof reply === "function" ? reply(request) : reply;
      },
      () => lookupReplies.shift() ?? { body: { node: name, ...document } },
    );
    nodes.push({ ...node, replies, lookupReplies });
  }
  const warnings = [];
  const logger = { warn: (message) => warnings.push(message) };
  const client = new Client({ nodes: nodes.map(({ url }) => url), logger });
  t.after(() => client.close().catch(() => {}));
  const producer = client.producer();
  const attempts = t.mock.method(Transport.prototype, "attempt");

  /** Waits until no request is running, including those that follow from a response. */
  async function settle() {
    let count;
    do {
      count = attempts.mock.callCount();
      await Promise.allSettled(attempts.mock.calls.map((call) => call.result));
      await nextTurn();
    } while (count < attempts.mock.callCount());
  }

  /** Sends a message that starts a lookup if one is due, and returns the lookups per node. */
  async function warmUp(topic = "t") {
    await producer.send(topic, "x");
    await settle();
    for (const node of nodes) node.requests.length = 0;
    return nodes.map((node) => node.lookups.splice(0).length);
  }

  /** Sends messages with the ids 0, 1, 2…, and checks that each gets its own result. */
  async function sendKeys(keys) {
    const ids = keys.map((_, index) => String(index));
    const sends = keys.map((key, index) => producer.send("t", "x", { key, id: ids[index] }));
    const publishedIds = (await Promise.all(sends)).map(({ id }) => id);
    assert.deepEqual(publishedIds, ids);
  }

  const idsOf = ({ messages }) => messages.map(({ id }) => id).join("");
  const received = () => nodes.map(({ requests }) => requests.map(idsOf));
  return { nodes, document, client, producer, warnings, settle, warmUp, sendKeys, received };
}

const firstWriters = (nodes) => nodes.map(({ requests }) => requests[0].headers["sprawl-writer"]);

test("murmur2 is that of Kafka", () => {
  for (const [key, expected] of [
    ["21", -973932308],
    ["foobar", -790332482],
    ["abc", 479470107],
    ["a-little-bit-long-string", -985981536],
    ["a-little-bit-longer-string", -1486304829],
  ]) {
    assert.equal(murmur2(Buffer.from(key)), expected);
  }
});

test("range includes its start", () => {
  assert.equal(slot("abc"), 0xba7816bf8f01cfean);
  for (const [start, leader] of [
    ["ba7816bf8f01cfea", "upper"],
    ["ba7816bf8f01cfeb", "lower"],
  ]) {
    const starts = ["0000000000000000", "1000000000000000", start, "f000000000000000"];
    const ranges = starts.map((one, partition) => ({ start: one, partition }));
    const leaders = ["first", "lower", "upper", "last"];
    const routes = new Routes({ node: "n", routing: "range", leaders, ranges });
    assert.equal(routes.leaderOf({ key: "abc" }), leader);
  }
});

test("batch is split by ranges into concurrent parts with one number", async (t) => {
  const { nodes, warmUp, sendKeys, received } = await startCluster(t);
  assert.deepEqual(await warmUp(), [1, 1, 1]);
  const leaders = nodes.slice(1);
  const storeWithTheOtherPart = async (request) => {
    await until(() => leaders.every(({ requests }) => requests.length > 0));
    return storeAll(request);
  };
  for (const node of leaders) node.replies.push(storeWithTheOtherPart);
  await sendKeys([HIGH, LOW, HIGH, LOW]);
  assert.deepEqual(received(), [[], ["13"], ["02"]]);
  const [first, second] = firstWriters(leaders);
  assert.match(first, /^\w+\/\d+\/\d+$/);
  assert.equal(first, second);
});

test("messages are split by modulo", async (t) => {
  // Without the sign bit, the hashes are 1173551340 and 1357151166: partitions 3 and 0 of 7.
  const leaders = ["n1", "n0", "n0", "n2", "n0", "n0", "n0"];
  const cluster = await startCluster(t, { routing: "modulo", leaders, ranges: [] });
  await cluster.warmUp();
  await cluster.sendKeys(["21", "foobar", "21"]);
  assert.deepEqual(cluster.received(), [[], ["1"], ["02"]]);
});

for (const routing of ["range", "modulo"]) {
  test(`message without a key follows its id with ${routing}`, async (t) => {
    const { warmUp, sendKeys, received } = await startCluster(t, { routing });
    await warmUp();
    await sendKeys(Array(10).fill(undefined));
    const expected = ["", ""];
    for (const id of "0123456789") {
      const digest = createHash("sha256").update(id).digest();
      expected[routing === "modulo" ? digest[7] % 2 : Number(digest[0] < 0x80)] += id;
    }
    assert.deepEqual(received(), [[], [expected[1]], [expected[0]]]);
  });
}

test("topic with one leader needs no hash", async (t) => {
  const leaderOf = t.mock.method(Routes.prototype, "leaderOf");
  const { warmUp, sendKeys, received } = await startCluster(t, { leaders: ["n1", "n1"] });
  await warmUp();
  await sendKeys([HIGH, LOW]);
  assert.deepEqual(received(), [[], ["01"], []]);
  assert.equal(leaderOf.mock.callCount(), 0);
});

test("leader without a URL is reached through the current node", async (t) => {
  const { warmUp, sendKeys, received } = await startCluster(t, { leaders: ["elsewhere", "n1"] });
  await warmUp();
  await sendKeys([HIGH, LOW]);
  assert.deepEqual(received(), [["0"], ["1"], []]);
});

for (const [name, failure] of [
  ["a lost response", DROP],
  ["a 503", problem(503)],
  ["a 503 in a result", results([failed(503)])],
]) {
  test(`leader is avoided after ${name}, until a later lookup`, async (t) => {
    const skip = skippingClock(t);
    const { nodes, warmUp, sendKeys, received } = await startCluster(t);
    await warmUp();
    nodes[2].replies.push(failure);
    await sendKeys([HIGH, LOW]);
    await sendKeys([HIGH, LOW]);
    assert.deepEqual(received(), [["0", "0"], ["1", "1"], ["0"]]);
    assert.equal(new Set(firstWriters(nodes)).size, 1);
    assert.deepEqual(await warmUp("other"), [1, 0, 0]);
    skip(31_000);
    assert.deepEqual(await warmUp(), [0, 0, 1]);
    await sendKeys([HIGH, LOW]);
    assert.deepEqual(received(), [[], ["1"], ["0"]]);
  });
}

test("413 halves only the refused part", async (t) => {
  const { nodes, warmUp, sendKeys, received } = await startCluster(t);
  await warmUp();
  nodes[2].replies.push(problem(413));
  await sendKeys([HIGH, LOW, HIGH, HIGH, LOW, HIGH]);
  assert.deepEqual(received(), [[], ["14"], ["0235", "02", "35"]]);
});

test("key order is kept in each part", async (t) => {
  const { nodes, producer, warmUp, sendKeys, received } = await startCluster(t);
  await warmUp();
  nodes[1].replies.push(results([stored({ id: "1" }), failed(429)]));
  nodes[2].replies.push(results([failed(429), stored({ id: "2" })]));
  await assert.rejects(sendKeys([HIGH, LOW, HIGH, LOW]), { name: "NotStoredError", id: "0" });
  await producer.drain();
  assert.deepEqual(received(), [[], ["13", "3"], ["02"]]);
});

test("close gives up on all parts", async (t) => {
  const { nodes, producer, warmUp, settle } = await startCluster(t);
  await warmUp();
  for (const node of nodes) node.replies.push(HANG);
  const sends = Promise.allSettled([HIGH, LOW].map((key) => producer.send("t", "x", { key })));
  await until(() => nodes[1].requests.length > 0 && nodes[2].requests.length > 0);
  await assert.rejects(producer.close(0), { name: "CloseError", unsent: 2 });
  for (const { reason } of await sends) assert.equal(reason.name, "OutcomeUnknownError");
  await settle();
});

const unusable = (fields) => ({
  body: { node: "n1", routing: "range", leaders: ["n1"], ranges: [], ...fields },
});
for (const [name, reply] of [
  ["404", problem(404)],
  ["503", problem(503)],
  ["a lost response", DROP],
  ["garbage", { body: Buffer.from("garbage") }],
  ["an unknown routing", unusable({ routing: "future" })],
  ["no leaders", unusable({ routing: "modulo", leaders: [] })],
  ["no ranges", unusable({})],
  ["an unknown partition", unusable({ ranges: HALVES })],
]) {
  test(`lookup that ends with ${name} is kept, and is no outage`, async (t) => {
    const skip = skippingClock(t);
    const { nodes, warnings, warmUp, sendKeys, received } = await startCluster(t);
    nodes[0].lookupReplies.push(reply);
    for (const node of nodes.slice(1)) node.lookupReplies.push(problem(404));
    assert.deepEqual(await warmUp(), [1, 1, 1]);
    await sendKeys([HIGH, LOW]);
    assert.deepEqual(received(), [["01"], [], []]);
    assert.deepEqual(await warmUp(), [0, 0, 0]);
    assert.deepEqual(warnings, []);
    skip(31_000);
    assert.deepEqual(await warmUp(), [1, 1, 1]);
  });
}

test("routes are refreshed although a node stays down", async (t) => {
  const skip = skippingClock(t);
  const { nodes, document, warmUp, sendKeys, received } = await startCluster(t);
  nodes[2].lookupReplies.push(DROP, DROP);
  await warmUp();
  document.leaders = ["n1", "n1"];
  skip(31_000);
  assert.deepEqual(await warmUp(), [1, 0, 1]);
  await sendKeys([HIGH, LOW]);
  assert.deepEqual(received(), [[], ["01"], []]);
});

test("stale routes serve during the only lookup, which close ends", async (t) => {
  const skip = skippingClock(t);
  const { nodes, client, producer, warmUp, settle, sendKeys, received } = await startCluster(t);
  await warmUp();
  nodes[0].lookupReplies.push(HANG);
  skip(31_000);
  await sendKeys([HIGH, LOW]);
  await producer.send("other", "x", { id: "other" });
  await sendKeys([HIGH, LOW]);
  assert.deepEqual(received(), [["other"], ["1", "1"], ["0", "0"]]);
  await until(() => nodes[0].lookups.length > 0);
  await client.close();
  await settle();
  const paths = nodes[0].lookups.map(({ url }) => url);
  assert.deepEqual(paths, ["/topics/t/routes"]);
});

test("lookup does not keep a process alive", async (t) => {
  const hang = () => HANG;
  const silent = await mockNode(t, storeAll, hang);
  const storeDuringTheLookup = async (request) => {
    await until(() => silent.lookups.length > 0);
    return storeAll(request);
  };
  const current = await mockNode(t, storeDuringTheLookup);
  const source = `
    import { Client } from "sprawl-client";
    await new Client({ nodes: process.argv.slice(1) }).producer().send("t", "x");
    setImmediate(() => console.log(JSON.stringify(process.getActiveResourcesInfo())));
  `;
  const args = ["--input-type=module", "--eval", source, current.url, silent.url];
  const { stdout } = await promisify(execFile)(process.execPath, args, {
    cwd: import.meta.dirname,
  });
  assert.doesNotMatch(stdout, /TCP|Timeout/);
});

test("full cache takes a topic only after an expiry", async (t) => {
  const skip = skippingClock(t);
  const attempt = t.mock.fn(() => Promise.reject(new Error("not found")));
  const router = new Router({ current: 0, nodeCount: 2, failedAt: () => -Infinity, attempt });
  async function isLookedUp(topic) {
    attempt.mock.resetCalls();
    router.split([{ topic, id: "a" }]);
    await nextTurn();
    return attempt.mock.callCount() > 0;
  }
  for (let number = 0; number < 1_000; number++) assert.ok(await isLookedUp(`t${number}`));
  assert.equal(await isLookedUp("other"), false);
  skip(31_000);
  assert.equal(await isLookedUp("other"), true);
});

test("client with one URL looks nothing up", async (t) => {
  const attempts = t.mock.method(Transport.prototype, "attempt");
  const { client, lookups } = await mockNode(t, storeAll);
  await client.producer().send("t", "x");
  assert.deepEqual([attempts.mock.callCount(), lookups], [1, []]);
});
