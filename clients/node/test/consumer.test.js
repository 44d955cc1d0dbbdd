import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";

import { DecryptionError, Keyring } from "sprawl-client";

import { DROP, HANG, mockNode, problem, pulled, until } from "./mock.js";

const range = (count) => Array.from({ length: count }, (_, offset) => ({ offset }));

/**
 * Opens a consumer. Pulls get `pulls` and then hang; `replies` overrides others by verb. A short
 * `ackWait` or `session`, in seconds, starts renewals, which a pause can make time out.
 */
async function open(t, pulls, { replies = {}, ackWait = 600, session = 600, ...options } = {}) {
  let joins = 0;
  const verb = ({ url }) => url.split("?")[0].split("/").at(-1);
  const { client, requests } = await mockNode(t, (request) => {
    if (replies[verb(request)]) return replies[verb(request)];
    if (verb(request) === "messages") return pulls.shift() ?? HANG;
    if (verb(request) !== "subscribe") return { body: { ack_wait: ackWait, expired: [] } };
    if (!request.json.group) return { body: { id: "s" } };
    return { body: { id: `m${++joins}`, session_timeout: session } };
  });
  const errors = [];
  const group = options.subscription ? undefined : "g";
  const onError = (error) => errors.push(error);
  const consumer = await client.consumer({ topics: ["t"], group, onError, ...options });
  const sent = (wanted) => requests.filter((request) => verb(request) === wanted);
  const tokens = (wanted) => sent(wanted).map(({ json }) => json.tokens.join());
  return { consumer, requests, errors, sent, tokens };
}

test("close sends acks in a batch, and returns the rest by leaving", async (t) => {
  const { consumer, requests, tokens } = await open(t, [pulled(range(4))]);
  const acks = [];
  for await (const message of consumer) if (acks.push(message.ack()) === 2) break;
  assert.deepEqual(await Promise.all(acks), [true, true]);
  assert.deepEqual([tokens("ack"), tokens("nack")], [["t0,t1"], []]);
  assert.equal(requests.find(({ method }) => method === "DELETE").url, "/subscriptions/m1");
  assert.equal(await consumer.receive(), null);
});

test("close of a subscription releases what was not handed out", async (t) => {
  const { consumer, tokens } = await open(t, [pulled(range(3))], { subscription: "s" });
  await consumer.receive();
  await consumer.close();
  assert.deepEqual(tokens("release"), ["t1,t2"]);
});

test("close interrupts a long poll, and keeps a subscription", async (t) => {
  const { consumer, requests, sent } = await open(t, [], { subscription: "s" });
  const receiving = consumer.receive();
  await until(() => sent("messages").length > 0);
  await consumer.close(100);
  assert.equal(await receiving, null);
  assert.ok(requests.every(({ method }) => method !== "DELETE"));
});

test("close reports acks that could not be sent", async (t) => {
  const options = { replies: { ack: HANG }, closeTimeoutMs: 200, subscription: "s" };
  const { consumer } = await open(t, [pulled(range(1))], options);
  const ack = (await consumer.receive()).ack();
  await assert.rejects(consumer.close(), /not settled/);
  assert.equal(await ack, false);
});

test("leases of held and buffered messages are extended, with heartbeats", async (t) => {
  const options = { ackWait: 0.3, session: 1 };
  const { consumer, sent, tokens } = await open(t, [pulled(range(3))], options);
  await (await consumer.receive()).ack();
  await consumer.receive();
  await until(() => tokens("extend").includes("t1,t2") && sent("heartbeat").length > 0);
  assert.equal(sent("extend")[0].json.by, "300ms");
  await consumer.close();
});

for (const [name, options] of [
  ["reach maxLeaseMs", { maxLeaseMs: 150 }],
  ["have expired", { replies: { extend: { body: { expired: ["t0", "t1"] } } } }],
]) {
  test(`buffered messages are not handed out when their leases ${name}`, async (t) => {
    const pulls = [pulled(range(2)), pulled([{ offset: 9 }])];
    const { consumer, tokens } = await open(t, pulls, { ackWait: 0.3, ...options });
    await consumer.receive();
    await until(() => tokens("release").includes("t1"));
    assert.equal((await consumer.receive()).offset, 9);
    await consumer.close();
  });
}

test("nack and dead letter drop the revoked messages without a nack", async (t) => {
  const messages = [..."aabbb"].map((key, offset) => ({ key, offset }));
  messages[4].priority = 1;
  const { consumer, sent } = await open(t, [pulled(messages)]);
  (await consumer.receive()).nack(1_500);
  await (await consumer.receive()).deadLetter();
  assert.equal((await consumer.receive()).offset, 4);
  await consumer.close();
  assert.deepEqual(
    sent("nack").map(({ json }) => json),
    [
      { tokens: ["t0"], delay: "1500ms" },
      { tokens: ["t2"], dead_letter: true },
    ],
  );
});

for (const verb of ["ack", "heartbeat"]) {
  test(`member drops its buffer when its ${verb} gets 404`, async (t) => {
    const pulls = [pulled(range(2)), problem(404), pulled([{ offset: 9 }])];
    const replies = { [verb]: problem(404) };
    const { consumer, errors, sent } = await open(t, pulls, { replies, session: 1 });
    await (await consumer.receive()).ack();
    // A heartbeat starts only after the previous one has got its 404, or reported a timeout.
    const before = sent("heartbeat").length;
    await until(() => verb === "ack" || sent("heartbeat").length >= before + errors.length + 2);
    assert.equal((await consumer.receive()).offset, 9);
    await consumer.close();
  });
}

test("default warning has the stack of a handler's error", async (t) => {
  const warn = t.mock.method(process, "emitWarning", () => {});
  const { consumer } = await open(t, [pulled(range(1))], { onError: undefined });
  await consumer.run(() => {
    consumer.close();
    throw new SyntaxError("no database");
  });
  const warning = inspect(warn.mock.calls.map((call) => call.arguments));
  assert.match(warning, /SyntaxError: no database/);
  assert.match(warning, /consumer.test.js/);
});

test("member survives failures and joins again; a deleted subscription is an error", async (t) => {
  const { consumer, sent } = await open(t, [DROP, problem(503), problem(404), pulled(range(1))]);
  assert.equal(await (await consumer.receive()).ack(), true);
  assert.equal(sent("ack")[0].url, "/subscriptions/m2/ack");
  await consumer.close();

  const plain = await open(t, [problem(404)], { subscription: "s" });
  await assert.rejects(plain.consumer.run(assert.fail), { status: 404 });
});

test("run acks on return and nacks on throw, and close waits for the handler", async (t) => {
  const { consumer, errors, tokens } = await open(t, [pulled(range(3))], { ackWait: 0.3 });
  await consumer.run(async ({ offset }) => {
    if (offset === 0) throw new Error("handler failed");
    consumer.close();
    await until(() => tokens("extend").includes("t1,t2"));
  });
  assert.deepEqual([tokens("ack"), tokens("nack")], [["t1"], ["t0"]]);
  assert.equal(errors[0].message, "handler failed");
});

test("pulling pauses at maxUnsettled", async (t) => {
  const pulls = [pulled(range(1)), pulled([{ offset: 1 }])];
  const { consumer, sent } = await open(t, pulls, { ackWait: 0.3, maxUnsettled: 1 });
  const [first, second] = [await consumer.receive(), consumer.receive()];
  await until(() => sent("extend").length > 0);
  assert.equal(sent("messages").length, 1);
  first.ack();
  assert.equal((await second).offset, 1);
  await consumer.close();
});

for (const allowPlaintext of [false, true]) {
  test(`decryption errors affect one message, allowPlaintext ${allowPlaintext}`, async (t) => {
    const keyring = new Keyring([["k", Buffer.alloc(32)]]);
    const envelope = keyring.encrypt(Buffer.from("secret"), "a");
    const pull = pulled([
      { offset: 0, key: "b", payload: envelope },
      { offset: 1, payload: "plain" },
      { offset: 2, payload: null },
      { offset: 3, key: "a", payload: envelope, headers: { Traceparent: "parent" } },
    ]);
    const { consumer } = await open(t, [pull], { keyring, allowPlaintext });
    const [moved, plain, tombstone, good] = await Promise.all(
      range(4).map(() => consumer.receive()),
    );
    assert.throws(() => moved.payload, DecryptionError);
    assert.equal(await moved.deadLetter(), true);
    const seen = [plain, tombstone].map((message) => message.error?.reason ?? message.text);
    assert.deepEqual(seen, allowPlaintext ? ["plain", null] : ["plaintext", "plaintext"]);
    assert.deepEqual([good.text, good.traceparent], ["secret", "parent"]);
    assert.doesNotMatch(inspect(good), /secret|Buffer/);
    await consumer.close();
  });
}

test("close releases the messages of an open pull", async (t) => {
  let respond;
  const pulls = [new Promise((resolve) => (respond = resolve))];
  const { consumer, sent, tokens } = await open(t, pulls, { subscription: "s" });
  const receiving = consumer.receive();
  await until(() => sent("messages").length > 0);
  const closing = consumer.close();
  respond(pulled(range(1)));
  await closing;
  assert.deepEqual([await receiving, tokens("release")], [null, ["t0"]]);
});

test("an updated backoff replaces the default delay", async (t) => {
  const replies = { g: { body: { ack_wait: 30, backoff: [1] } } };
  const { consumer, sent } = await open(t, [pulled(range(1))], { replies });
  await assert.rejects(consumer.update({ max_deliver: 1 }), /not one of/);
  await consumer.update({ backoffMs: [1_000] });
  await consumer.run(() => {
    consumer.close();
    throw new Error("failed");
  });
  assert.deepEqual(sent("g")[0].json, { backoff: ["1000ms"] });
  assert.deepEqual(sent("nack")[0].json, { tokens: ["t0"], error: "Error: failed" });
});

test("run rejects an unusable handler before it pulls", async (t) => {
  const { consumer, sent } = await open(t, [pulled(range(1))]);
  for (const handler of [undefined, { eachMessage() {} }, function* () {}, async function* () {}]) {
    await assert.rejects(consumer.run(handler), TypeError);
  }
  await consumer.close();
  assert.deepEqual(sent("messages"), []);
});

test("run survives and reports thrown values that are not errors", async (t) => {
  const thrown = [Object.create(null), { message: "no database", password: "secret" }, null];
  const { consumer, errors } = await open(t, [pulled(range(3))]);
  await consumer.run(({ offset }) => {
    if (offset === 2) consumer.close();
    throw thrown[offset];
  });
  const texts = errors.map(({ message }) => message);
  assert.deepEqual(texts, ["a value without a text form was thrown", "no database", "null"]);
});

test("NaN and Infinity do not reset a setting", async (t) => {
  const { consumer, requests } = await open(t, []);
  for (const maxDeliver of [NaN, Infinity]) {
    await assert.rejects(consumer.update({ maxDeliver }), /max_deliver must be a finite number/);
  }
  await consumer.close();
  assert.ok(requests.every(({ method }) => method !== "PATCH"));
});
