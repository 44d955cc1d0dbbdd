import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";

import { Client, ClosedError } from "sprawl-client";

import { DROP, HANG, mockNode, problem } from "./mock.js";

const TOPICS = { body: { topics: [{ name: "a" }] } };

test("requests fail over, and stay with the node that works", async (t) => {
  const replies = [DROP, HANG, problem(502), problem(503), problem(504), TOPICS];
  const nodes = await Promise.all(replies.map((reply) => mockNode(t, () => reply)));
  const urls = nodes.map(({ url }) => url);
  const client = new Client({ nodes: urls, token: "secret", requestTimeoutMs: 5_000 });
  assert.deepEqual(await client.listTopics(), [{ name: "a" }]);
  await client.listTopics();
  assert.deepEqual(
    nodes.map(({ requests }) => requests.length),
    [1, 1, 1, 1, 1, 2],
  );
  assert.equal(nodes[5].requests[0].headers.authorization, "Bearer secret");
  assert.doesNotMatch(inspect(client, { depth: null, showHidden: true }), /secret/);
  await client.close();
  await assert.rejects(client.listTopics(), ClosedError);
});

test("errors carry the problem document, and retries end", async (t) => {
  const { url } = await mockNode(t, () => problem(503));
  const expected = { name: "ApiError", status: 503, type: "urn:test", detail: "the detail" };
  await assert.rejects(new Client({ nodes: [url], retryTimeoutMs: 200 }).listTopics(), expected);
});

test("redirects are not followed", async (t) => {
  const target = await mockNode(t, () => TOPICS);
  const { client } = await mockNode(t, () => problem(307, {}, { location: target.url }));
  await assert.rejects(client.listTopics(), { status: 307 });
  assert.deepEqual(target.requests, []);
});

test("delete accepts a 404 only after a lost response", async (t) => {
  const { client, requests } = await mockNode(t, (_, index) => (index ? problem(404) : DROP));
  await client.deleteTopic("a/b");
  await assert.rejects(client.deleteTopic("a"), { status: 404 });
  assert.equal(requests[0].url, "/topics/a%2Fb");
});

test("invalid options are rejected without showing secrets", async (t) => {
  const { client, url } = await mockNode(t, () => TOPICS);
  const lists = [[], url, ["host:1"], [url.replace("//", "//user:secret@")]];
  for (const options of [
    ...lists.map((nodes) => ({ nodes })),
    { nodes: [url], token: "secret\n" },
  ]) {
    const isSafe = (error) => error instanceof TypeError && !inspect(error).includes("secret");
    assert.throws(() => new Client(options), isSafe);
  }
  assert.throws(() => client.producer({ deliveryTimeoutMs: 100_001 }), RangeError);
  await assert.rejects(client.consumer({ topics: ["t"] }), /exactly one/);
});

test("createTopic updates an existing topic", async (t) => {
  const replies = [problem(412), TOPICS];
  const { client, requests } = await mockNode(t, () => replies.shift());
  await client.createTopic("t");
  assert.equal(requests.map(({ method }) => method).join(), "PUT,PATCH");
  assert.equal(requests[0].headers["if-none-match"], "*");
});

test("a failed token provider is retried, and its token is shared", async (t) => {
  const { url, requests } = await mockNode(t, () => TOPICS);
  const tokens = ["", "first", "second"];
  const client = new Client({ nodes: [url], tokenProvider: async () => tokens.shift() });
  await Promise.all([client.listTopics(), client.listTopics()]);
  assert.equal(
    requests.map(({ headers }) => headers.authorization).join(),
    "Bearer first,Bearer first",
  );
});

test("Infinity removes a topic's limit, and NaN does not", async (t) => {
  const { client, requests } = await mockNode(t, () => ({ body: {} }));
  await assert.rejects(client.updateTopic("t", { retention: NaN }), RangeError);
  await client.updateTopic("t", { retention: Infinity });
  assert.deepEqual([requests.length, requests[0].json], [1, { retention: null }]);
});
