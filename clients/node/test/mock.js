// A mock node, with its own implementation of the binary format.

import { once } from "node:events";
import http from "node:http";
import net from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import zlib from "node:zlib";

import { Client } from "sprawl-client";

const WAIT_MS_MAX = 20_000;

export const DECOMPRESS = { gzip: zlib.gunzipSync, zstd: zlib.zstdDecompressSync };

export function integer(bytes, value) {
  const buffer = Buffer.alloc(8);
  buffer.writeBigUInt64LE(BigInt(value));
  return buffer.subarray(0, bytes);
}

export const sized = (value) =>
  Buffer.concat([integer(4, Buffer.byteLength(value)), Buffer.from(value)]);
export const hex = (text) => Buffer.from(text.replace(/\s/g, ""), "hex");
export const batch = (kind, items, ...fields) =>
  Buffer.concat([Buffer.from([1, kind]), integer(4, items.length), ...fields, ...items.flat()]);

export const stored = ({ id }, offset = 0) => [
  hex("c800 0000 00000000"),
  integer(8, offset),
  sized(id),
];
export const failed = (status, { unknown = false, retryAfter = 0 } = {}) => [
  integer(2, status),
  integer(2, Number(unknown) | 4),
  integer(4, retryAfter),
  ...["urn:test", "Title", "the detail"].map(sized),
];
export const results = (items) => ({ body: batch(2, items) });
export const storeAll = ({ messages }) => results(messages.map(stored));
export const problem = (status, fields = {}, headers = {}) => ({
  status,
  headers,
  body: { type: "urn:test", detail: "the detail", ...fields },
});
export const DROP = Symbol("closes the connection");
export const HANG = Symbol("never responds");

/** Encodes a pull response. A message's token is `t` and its offset. */
export function pulled(messages) {
  const items = messages.map(({ offset, key, priority = 4, payload = "p", headers = {} }) => [
    integer(2, 0x491 | (key ? 0x4 : 0) | (payload === null ? 0 : 0x800)),
    ...[integer(4, 0), integer(8, offset), integer(8, 0), sized("t")],
    ...(key ? [sized(key)] : []),
    ...[integer(4, Object.keys(headers).length), ...Object.entries(headers).flat().map(sized)],
    ...[integer(1, priority), integer(4, 1), sized(`t${offset}`)],
    ...(payload === null ? [] : [sized(payload)]),
  ]);
  return { body: batch(4, items, integer(2, 0)) };
}

function decodePublish(body) {
  let at = 6;
  const take = (length) => body.subarray(at, (at += length));
  const bytes = () => take(take(4).readUInt32LE());
  const text = () => bytes().toString();
  const headers = () => Array.from({ length: take(4).readUInt32LE() }, () => [text(), text()]);
  return Array.from({ length: body.readUInt32LE(2) }, () => {
    const flags = take(2).readUInt16LE();
    const [topic, id, key] = [text(), text(), flags & 0x4 ? text() : undefined];
    return { topic, id, key, headers: flags & 0x10 ? headers() : [], payload: bytes() };
  });
}

/**
 * Starts a server that records requests, and answers with `respond(request, index)`. Lookups of
 * routes are recorded apart, and go to `respondToLookup`. By default they get 404, as from 0.3.0.
 */
export async function mockNode(t, respond, respondToLookup = () => problem(404)) {
  const requests = [];
  const lookups = [];
  const server = http.createServer(async (incoming, response) => {
    const wire = Buffer.concat(await incoming.toArray());
    const { method, url, headers } = incoming;
    const coding = headers["content-encoding"];
    const body = coding ? DECOMPRESS[coding](wire) : wire;
    const request = { method, url, headers, wire, at: performance.now() };
    if (url === "/publish/batch") request.messages = decodePublish(body);
    else if (body.length > 0) request.json = JSON.parse(body);
    const reply = url.endsWith("/routes")
      ? await respondToLookup(request, lookups.push(request) - 1)
      : await respond(request, requests.push(request) - 1);
    if (reply === DROP) incoming.socket.destroy();
    if (reply === DROP || reply === HANG) return;
    response.writeHead(reply.status ?? 200, reply.headers);
    response.end(Buffer.isBuffer(reply.body) ? reply.body : JSON.stringify(reply.body));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  const url = `http://127.0.0.1:${server.address().port}`;
  return { url, requests, lookups, client: new Client({ nodes: [url] }) };
}

/** Returns a URL that refuses connections. The client end of a connection keeps its port bound. */
export async function refusingUrl(t) {
  const server = net.createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { address, port } = server.address();
  const holder = net.connect({ host: address, port, localAddress: address });
  await once(holder, "connect");
  t.after(() => {
    holder.destroy();
    server.close();
  });
  return `http://${address}:${holder.localPort}`;
}

/** Returns a function that moves `performance.now()` forward. Running timers are unaffected. */
export function skippingClock(t) {
  const now = performance.now.bind(performance);
  let skippedMs = 0;
  t.mock.method(performance, "now", () => now() + skippedMs);
  return (ms) => (skippedMs += ms);
}

export async function until(condition) {
  const deadline = performance.now() + WAIT_MS_MAX;
  while (!condition()) {
    if (performance.now() > deadline) throw new Error(`timed out waiting for ${condition}`);
    await sleep(10);
  }
}
