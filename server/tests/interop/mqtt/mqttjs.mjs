// Runs a scenario with mqtt.js: node mqttjs.mjs URL PROTOCOL_LEVEL NAME [CA_FILE]
// NAME is used for the topics and client ids. NODE_PATH must lead to the package mqtt.

import assert from "node:assert/strict";
import { on, once } from "node:events";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";

const mqtt = createRequire(import.meta.url)("mqtt");

const [url, level, name, caFile] = process.argv.slice(2);
const protocolVersion = Number(level);
const ca = caFile ? readFileSync(caFile) : undefined;

/** Returns a connected client, its CONNACK, and a function that awaits its next message. */
async function connect(options) {
  const client = mqtt.connect(url, { protocolVersion, ca, reconnectPeriod: 0, ...options });
  const messages = on(client, "message");
  const [connack] = await once(client, "connect");
  return { client, connack, receive: async () => (await messages.next()).value[2] };
}

const session = { clientId: name, clean: false, properties: { sessionExpiryInterval: 600 } };
const will = { topic: `${name}/will`, payload: "gone", qos: 1 };
const { client: publisher } = await connect({ will });
const first = await connect(session);
await first.client.subscribeAsync(`${name}/+`, { qos: 2 });

for (const qos of [0, 1, 2]) {
  const payload = Buffer.from([qos, 0, 0xff]);
  const properties = { userProperties: { hop: ["1", "2"] } };
  await publisher.publishAsync(`${name}/live`, payload, { qos, properties });
  const message = await first.receive();
  assert.deepEqual([message.topic, message.payload, message.qos], [`${name}/live`, payload, qos]);
  if (protocolVersion === 5) {
    assert.deepEqual(message.properties.userProperties.hop, ["1", "2"]);
  }
}
await first.client.endAsync();

await publisher.publishAsync(`${name}/queued`, "queued", { qos: 1 });
const resumed = await connect(session);
assert.equal(resumed.connack.sessionPresent, true);
assert.equal(String((await resumed.receive()).payload), "queued");

await publisher.endAsync(true);
assert.equal(String((await resumed.receive()).payload), "gone");
await resumed.client.endAsync();
console.log("passed");
