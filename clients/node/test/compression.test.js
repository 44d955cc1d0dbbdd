import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import zlib from "node:zlib";

import { Client } from "sprawl-client";

import { DECOMPRESS, mockNode, problem, storeAll } from "./mock.js";

const TEXT = Buffer.from("compressible ".repeat(1000));
const MIB = 1024 * 1024;
const COMPRESS = {
  gzip: (body) => zlib.gzipSync(body, { level: 1 }),
  zstd: (body) =>
    zlib.zstdCompressSync(body, { params: { [zlib.constants.ZSTD_c_compressionLevel]: 1 } }),
};

function compressed(coding, { status, body }) {
  const plain = Buffer.isBuffer(body) ? body : JSON.stringify(body);
  return { status, headers: { "content-encoding": coding }, body: COMPRESS[coding](plain) };
}

const header = (requests, name) => requests.map(({ headers }) => headers[name]);

for (const coding of ["gzip", "zstd"]) {
  async function start(t, respond) {
    const { url, requests } = await mockNode(t, respond);
    const client = new Client({ nodes: [url], compression: coding, retryTimeoutMs: 0 });
    return { client, requests };
  }

  test(`${coding}: a batch and its response are compressed`, async (t) => {
    const { client, requests } = await start(t, (request) => compressed(coding, storeAll(request)));
    assert.equal((await client.producer().send("t", TEXT, { id: "a" })).id, "a");
    const [{ headers, wire, messages }] = requests;
    assert.equal(headers["accept-encoding"], coding);
    assert.equal(headers["content-encoding"], coding);
    assert.equal(headers["content-length"], String(wire.length));
    assert.deepEqual(messages[0].payload, TEXT);
    assert.ok(wire.length < TEXT.length / 10);
    assert.deepEqual(wire, COMPRESS[coding](DECOMPRESS[coding](wire)));
  });

  test(`${coding}: compression starts at 1,024 bytes`, async (t) => {
    const { client, requests } = await start(t, () => ({ body: {} }));
    for (const size of [1023, 1024]) {
      // The threshold counts bytes, and "é" has two.
      await client.updateTopic("t", { note: "é" + "x".repeat(size - 2 - '{"note":""}'.length) });
    }
    await client.listTopics();
    assert.equal(requests[0].wire.length, 1023);
    assert.equal(DECOMPRESS[coding](requests[1].wire).length, 1024);
    assert.deepEqual(header(requests, "content-encoding"), [undefined, coding, undefined]);
    assert.deepEqual(header(requests, "accept-encoding"), [coding, coding, coding]);
  });

  test(`${coding}: an incompressible body is sent plain`, async (t) => {
    const { client, requests } = await start(t, storeAll);
    const payload = randomBytes(16 * 1024);
    await client.producer().send("t", payload, { id: "a" });
    assert.deepEqual(header(requests, "content-encoding"), [undefined]);
    assert.deepEqual(header(requests, "accept-encoding"), [coding]);
    assert.deepEqual(requests[0].wire.subarray(-payload.length), payload);
  });

  test(`${coding}: a small batch does not overtake one that is being compressed`, async (t) => {
    const { client, requests } = await start(t, storeAll);
    const producer = client.producer({ batchMessages: 1 });
    const payloads = [Buffer.alloc(MIB), "small", TEXT, "small"];
    await Promise.all(payloads.map((one, n) => producer.send("t", one, { key: "k", id: `${n}` })));
    assert.equal(requests.map(({ messages }) => messages[0].id).join(), "0,1,2,3");
    assert.deepEqual(header(requests, "content-encoding"), [coding, undefined, coding, undefined]);
  });

  test(`${coding}: an error response is decompressed`, async (t) => {
    const { client } = await start(t, () => compressed(coding, problem(403)));
    await assert.rejects(client.listTopics(), { status: 403, detail: "the detail" });
  });

  test(`${coding}: 415 is permanent`, async (t) => {
    const { client, requests } = await start(t, () => problem(415));
    const expected = { name: "NotStoredError", status: 415 };
    await assert.rejects(client.producer().send("t", TEXT), expected);
    assert.equal(requests.length, 1);
  });

  test(`${coding}: the size limit applies to the decompressed response`, async (t) => {
    // Frames of spaces keep the JSON valid, and the test need not hold it in memory.
    const { headers, body: json } = compressed(coding, { body: { topics: [] } });
    const spaces = COMPRESS[coding](Buffer.alloc(MIB, " "));
    const padded = (mib) => ({ headers, body: Buffer.concat([...Array(mib).fill(spaces), json]) });
    const replies = [padded(2), padded(256)];
    const { client } = await start(t, () => replies.shift());
    assert.deepEqual(await client.listTopics(), []);
    const expected = { name: "ProtocolError", message: /exceeds 268435456 bytes/ };
    await assert.rejects(client.listTopics(), expected);
  });

  const refusal = problem(400, { stored: "no" });
  const valid = compressed(coding, refusal);
  const malformed = {
    corrupt: { ...valid, body: Buffer.from(valid.body).fill(0xff, 4) },
    truncated: { ...valid, body: valid.body.subarray(0, -1) },
    empty: { ...valid, body: Buffer.alloc(0) },
    plain: { ...valid, body: refusal.body },
    "in another coding": compressed(coding === "gzip" ? "zstd" : "gzip", refusal),
  };
  for (const [fault, reply] of Object.entries(malformed)) {
    test(`${coding}: a refusal that is ${fault} leaves the outcome unknown`, async (t) => {
      const { client, requests } = await start(t, (_, index) => (index === 0 ? reply : refusal));
      await assert.rejects(client.producer().send("t", "hello"), { name: "OutcomeUnknownError" });
      assert.equal(requests.length, 2);
    });
  }
}

test("nothing is compressed by default", async (t) => {
  const { client, requests } = await mockNode(t, storeAll);
  await client.producer().send("t", TEXT);
  assert.deepEqual(header(requests, "content-encoding"), [undefined]);
  assert.deepEqual(header(requests, "accept-encoding"), [undefined]);
  assert.deepEqual(requests[0].wire.subarray(-TEXT.length), TEXT);
});

test("a compressed response is malformed without the option", async (t) => {
  const { url } = await mockNode(t, () => compressed("gzip", { body: { topics: [] } }));
  const client = new Client({ nodes: [url], retryTimeoutMs: 0 });
  await assert.rejects(client.listTopics(), { name: "ProtocolError", message: /not requested/ });
});

test("an unknown compression is rejected", async (t) => {
  const { url } = await mockNode(t, storeAll);
  for (const compression of ["br", "GZIP", "", "toString", true, ["gzip"]]) {
    assert.throws(() => new Client({ nodes: [url], compression }), TypeError);
  }
});
