// Drives the search, publishing with a schema and the redrive of chosen messages on one node.

import assert from "node:assert/strict";
import { eventually } from "./cluster.js";
import { cluster, HTML, row, scenario, setUp, ui } from "./session.js";

const NODE = "broker-12.eu-west.example.org";

setUp(() => cluster.startAlone(NODE));

/** @param {string} text */
async function search(text) {
  await ui.page.getByLabel("Filter or search messages").fill(text);
  await ui.click("Search all");
}

/** @param {string} topic @param {number} partition @param {object[]} messages */
const append = (topic, partition, messages) =>
  cluster.call("POST", `/topics/${topic}/partitions/${partition}/append`, { messages });
const previews = () => ui.page.locator(".preview code").allTextContents();

scenario("a search finds text in every part of a message, in all partitions", async () => {
  await cluster.call("PUT", "/topics/log", { partitions: 2 });
  await append("log", 0, [{ payload: `Zürich ${HTML}` }, { key: "ZÜRICH" }]);
  await append(
    "log",
    1,
    Array.from({ length: 2500 }, (_, n) => ({ payload: `${n % 4 ? "info" : "warn"} ${n}` })),
  );
  const binary = Buffer.concat([Buffer.of(0xff), Buffer.from("zürich")]).toString("base64");
  await append("log", 1, [
    { id: "zürich-1" },
    { headers: { city: "Zürich" } },
    { payload_base64: binary },
  ]);
  await ui.visit("topics/log");
  await search("zÜrich");
  await ui.see("Search complete: 5 found in 2,505 messages.");
  await row("bold").locator("time").click();
  await ui.page.getByLabel("Payload", { exact: true }).waitFor();
  assert.equal(await ui.page.locator("main :is(img, script, b)").count(), 0);
  await ui.inspect("topic-search");
  await ui.page.getByLabel("Partition", { exact: true }).selectOption("0");
  await ui.see("Search complete: 2 found in 2 messages.");
  await search("a&b=%");
  await ui.see("No id, key, header or payload contains “a&b=%”.");
  await cluster.call("GET", `/topics/log/search?text=${"x".repeat(1025)}`, undefined, 422);
});

scenario("a search with many matches continues without gaps", async () => {
  await ui.visit("topics/log?search=warn");
  await ui.see("The list is full: 500 found");
  const first = await previews();
  await ui.click("Next matches");
  await ui.see("Search complete: 625 found in 2,505 messages.");
  assert.deepEqual(
    [...first, ...(await previews())],
    Array.from({ length: 625 }, (_, n) => `warn ${4 * n}`),
  );
});

scenario("a search is stopped, reports a failed partition, and continues", async () => {
  const second = /search\?.*partition=1/;
  // The request is held, as if the partition were large.
  await ui.page.route(second, () => {});
  const held = ui.page.waitForRequest(second);
  await search("zürich");
  await held;
  await ui.see("Searching: 2 found in 2 messages.");
  const cancelled = ui.page.waitForEvent("requestfailed", (request) => second.test(request.url()));
  await ui.click("Stop");
  await cancelled;
  ui.expectFailure(/503/);
  await ui.page.route(second, (route) =>
    route.fulfill({ status: 503, json: { detail: "no leader" } }),
  );
  await ui.click("Continue");
  await ui.see("Partition 1: no leader");
  await ui.see("Stopped: 2 found");
  await ui.page.unroute(second);
  await ui.click("Continue");
  await ui.see("Search complete: 5 found in 2,505 messages.");
});

scenario("JSON is published with each kind of schema to a partition, and found", async () => {
  ui.expectFailure(/422.*encode$/);
  const schemas = {
    AVRO: '{"type":"record","name":"Order","fields":[{"name":"total","type":"long"}]}',
    PROTOBUF: 'syntax = "proto3"; message Order { int64 total = 1; }',
    JSON: '{"properties":{"total":{"type":"integer"}}}',
  };
  for (const [schemaType, schema] of Object.entries(schemas)) {
    const subject = `order-${schemaType}`;
    await cluster.call("POST", `/registry/subjects/${subject}/versions`, { schemaType, schema });
    await cluster.call("PUT", `/topics/${schemaType}`, { partitions: 3, schema: { subject } });
    await ui.visit(`messages/${schemaType}?search=9007199254740993`);
    await ui.see("0 found in 0 messages");
    await ui.click("Publish");
    await ui.dialog.getByLabel("Encoding").selectOption("schema");
    await ui.dialog.getByRole("region", { name: "Schema" }).waitFor();
    await ui.submit({ Partition: "2", Payload: '{"total":"much"}' });
    await ui.dialog.getByRole("alert").getByText(/total/).waitFor();
    if (schemaType === "AVRO") await ui.inspect("publish-schema");
    await ui.submit({ Payload: '{"total":9007199254740993}' });
    await row(/Schema \d\{"total":9007199254740993\}/)
      .getByLabel("Offset 0 of partition 2")
      .waitFor();
  }
});

scenario("only the chosen dead letters are redriven", async () => {
  await cluster.call("POST", "/subscribe", { id: "post", topics: ["mail"] });
  await append(
    "mail",
    0,
    ["one", "two", "three", "four"].map((payload) => ({ payload })),
  );
  /** @type {{ messages: { ack_token: string }[] }} */
  const { messages } = await cluster.call("GET", "/subscriptions/post/messages?wait=5s");
  const tokens = messages.map((message) => message.ack_token);
  await cluster.call("POST", "/subscriptions/post/nack", { tokens, dead_letter: true });
  await eventually(
    "the dead letters",
    async () =>
      (await (await fetch(`${cluster.url}/topics/_dead.mail`)).json()).message_count === 4,
  );
  await ui.visit("dead-letters/_dead.mail");
  for (const payload of ["two", "four"]) await row(payload).getByRole("checkbox").check();
  await ui.inspect("redrive-chosen");
  await ui.click("Redrive 2 selected");
  await ui.submit();
  await ui.see("Redrove 2 messages; 2 left.");
  await ui.see("2 messages loaded");
  assert.deepEqual((await previews()).sort(), ["one", "three"]);
  assert.equal(await ui.page.getByRole("checkbox", { checked: true }).count(), 0);
  await ui.visit("messages/mail?from=offset&offset=4");
  await row("four").waitFor();
  assert.deepEqual((await previews()).sort(), ["four", "two"]);
});

scenario("topics show their size, counts agree, and a long node name has room", async () => {
  await ui.visit("topics");
  await row(/log.*2,505[\d.]+ KiB/).waitFor();
  await ui.see("5 topics with 12 partitions");
  await ui.visit("overview");
  await ui.see(/Partitions12and \d+ internal/);
  await ui.visit("topology");
  const [name, role, frame] = await Promise.all(
    [".name", ".role", "rect"].map((part) => ui.page.locator(`.map .node ${part}`).boundingBox()),
  );
  assert.ok(name && role && frame);
  assert.ok(name.y + name.height <= role.y && name.x + name.width <= frame.x + frame.width);
});

scenario("a repeated header keeps its values, and a search finds text as it is shown", async () => {
  await cluster.call("PUT", "/topics/traced", { partitions: 1 });
  await ui.visit("topics/traced");
  for (const Partition of ["", "0"]) {
    await ui.click("Publish");
    await ui.submit({ Partition, Payload: '{"region":"eu"}', Headers: "via: a\nvia: b" });
    await ui.dialog.waitFor({ state: "hidden" });
  }
  /** @type {{ messages: { headers: object }[] }} */
  const { messages } = await cluster.call("GET", "/topics/traced/search");
  assert.deepEqual(
    messages.map(({ headers }) => headers),
    [{ via: "a, b" }, { via: "a, b" }],
  );
  for (const text of ['"region": "eu"', "region: eu", "via: b"]) {
    await search("absent");
    await ui.see("No id, key, header or payload contains “absent”.");
    await search(text);
    await ui.see("Search complete: 2 found in 2 messages.");
  }
});
