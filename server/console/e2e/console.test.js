// Drives every page against three real nodes. The tests run in order, and share the cluster.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { eventually } from "./cluster.js";
import { groupScenarios } from "./groups.js";
import { mqttScenarios } from "./mqtt.js";
import { outageScenarios } from "./outage.js";
import { partitionScenarios } from "./partitions.js";
import { cluster, HTML, row, scenario, setUp, ui, visitWith } from "./session.js";

const FIRST_FORECAST_MS = 120_000;

const offsets = async () => (await ui.page.locator("button.expand").allTextContents()).map(Number);

setUp();

scenario("a new cluster explains its empty pages", async () => {
  const response = await ui.visit("topics");
  assert.match(response?.headers()["content-security-policy"] ?? "", /default-src 'none'/);
  assert.match((await response?.headerValue("vary")) ?? "", /accept(?!-)/);
  assert.equal((await cluster.call("GET", "/")).name, "sprawl");
  await ui.see("No topics yet");
  await ui.inspect("empty");
  await ui.visit("subscriptions");
  await ui.see("No subscriptions yet");
  await ui.visit("consumer-groups");
  await ui.see("No consumer groups yet");
  await ui.visit("dead-letters");
  await ui.see("No dead letters");
  await cluster.startTraffic();
});

scenario("a topic is created and configured, and bad input is explained", async () => {
  ui.expectFailure(/404.*topics\/mail$/);
  ui.expectFailure(/4(00|22).*topics\/mail$/);
  await ui.visit("topics");
  await ui.click("Change defaults");
  await ui.submit({ "Unused Kafka groups expire after": "30d" });
  await ui.see("Saved the cluster defaults.");
  assert.equal((await cluster.call("GET", "/cluster/defaults")).group_expires, 30 * 86_400);
  await cluster.call("PATCH", "/cluster/defaults", { reset: ["group_expires"] });
  await ui.click("Create topic");
  await ui.submit({ Name: "orders.paid" });
  await ui.see("Topic orders.paid already exists.");
  await ui.submit({ Name: "mail", Retention: "soon" });
  await ui.dialog
    .getByRole("alert")
    .getByText(/retention/)
    .waitFor();
  await ui.inspect("create-topic");
  await ui.submit({ Retention: "36h" });
  await ui.see("Kept for 1d12h");
  await ui.click("Configure");
  await ui.submit({ "Size limit per partition": "1GiB" });
  await ui.click("Settings");
  await ui.see("1 GiB");
  const { config } = await cluster.call("GET", "/topics/mail");
  assert.deepEqual([config.retention, config.retention_bytes], [36 * 3600, 2 ** 30]);
  await ui.inspect("topic-settings");
});

scenario("HTML in a message stays text, and the live tail consumes nothing", async () => {
  await cluster.call("POST", "/subscribe", { id: "post", topics: ["mail"] });
  await ui.visit("messages/mail");
  await ui.click("Publish");
  await ui.see(/time zone, \w+/);
  await ui.submit({
    Payload: HTML,
    Key: "<b>key</b>",
    Headers: "note: <b>header</b>",
    "Content type": "text/html",
  });
  await ui.click("Offset 0 of partition 0");
  assert.equal(await ui.page.getByLabel("Payload", { exact: true }).textContent(), HTML);
  await ui.see("<b>header</b>");
  assert.equal(await ui.page.locator("main :is(img, script, b)").count(), 0);
  assert.equal(await ui.page.title(), "Messages · Sprawl");

  await ui.click("Live tail");
  await cluster.call("POST", "/publish", {
    topic: "mail",
    payload: '{"id":12345678901234567890,"to":["a, b"]}',
  });
  await cluster.call("POST", "/publish", { topic: "mail", payload_base64: "/wAK" });
  await ui.click("Offset 1 of partition 0");
  await ui.see('"id": 12345678901234567890,');
  await ui.click("Offset 2 of partition 0");
  await ui.see("ff 00 0a");
  const downloading = ui.page.waitForEvent("download");
  await ui.page.getByRole("button", { name: "Download" }).first().click();
  assert.equal(readFileSync(await (await downloading).path(), "hex"), "ff000a");
  await ui.inspect("messages");
  const { pending, in_flight } = await cluster.call("GET", "/subscriptions/post");
  assert.deepEqual([pending, in_flight], [3, 0]);
});

scenario("messages are paged without gaps, and found by offset and time", async () => {
  await cluster.call("PUT", "/topics/audit", { partitions: 2 });
  const batch = Array.from({ length: 140 }, (_, n) => ({
    topic: "audit",
    key: `k${n}`,
    payload: `entry ${n}`,
  }));
  await cluster.call("POST", "/publish/batch", batch);
  for (const from of ["newest", "oldest"]) {
    await ui.visit(`topics/audit?from=${from}`);
    for (const loaded of [50, 100]) {
      await ui.see(`${loaded} messages loaded`);
      await ui.click("Load more");
    }
    await ui.see("140 messages loaded");
    assert.equal(new Set(await ui.page.locator(".preview").allTextContents()).size, 140);
  }
  await ui.page.getByLabel("Partition", { exact: true }).selectOption("1");
  await ui.page.getByLabel("Start position").selectOption("offset");
  await ui.page.getByLabel("Offset", { exact: true }).fill("7");
  await eventually("offsets from 7", async () => (await offsets()).slice(0, 3).join() === "7,8,9");
  const { messages } = await cluster.call("GET", "/topics/mail/messages?offset=1");
  await ui.visit(`topics/mail?from=time&at=${messages[0].timestamp}`);
  await eventually("the later messages", async () => (await offsets()).join() === "1,2");
});

scenario("a dead letter is shown and redriven", async () => {
  const { messages } = await cluster.call("GET", "/subscriptions/post/messages?max=1&wait=5s");
  await cluster.call("POST", "/subscriptions/post/nack", {
    tokens: [messages[0].ack_token],
    dead_letter: true,
    error: "no such mailbox ".repeat(20),
  });
  await eventually(
    "the dead letter",
    async () =>
      (await (await fetch(`${cluster.url}/topics/_dead.mail`)).json()).message_count === 1,
  );
  await ui.visit("dead-letters");
  await row("_dead.mail").waitFor();
  await ui.inspect("dead-letters");
  await ui.page.getByRole("link", { name: "_dead.mail" }).click();
  const error = ui.page.getByTitle("no such mailbox");
  assert.equal(await error.evaluate((line) => getComputedStyle(line).textOverflow), "ellipsis");
  await ui.click("Offset 0 of partition 0");
  await ui.see("Sprawl-Dead-Reason");
  await ui.inspect("dead-letter");
  await ui.click("Redrive");
  await ui.submit();
  await ui.see("Redrove 1 message; 0 left.");
  assert.equal(
    (await cluster.call("GET", "/topics/mail/messages?offset=3&wait=5s")).messages[0].payload,
    HTML,
  );
});

scenario("subscriptions show their lag, and are created, changed and deleted", async () => {
  await ui.visit("subscriptions");
  await ui.click("Create subscription");
  await ui.dialog.getByLabel("Start from").selectOption("earliest");
  await ui.submit({ Name: "auditor", Topics: "audit" });
  await ui.click("Configure");
  await ui.submit({ "Redelivery delays": "1s, 2m" });
  await ui.see("1s, 2m");
  await ui.visit("subscriptions");
  await row(/auditor.*140/).waitFor();
  await ui.inspect("subscriptions");
  await ui.visit("subscriptions/billing");
  await ui.see("Matching topics");
  await ui.inspect("subscription");
  ui.expectFailure(/404.*auditor/);
  await ui.visit("subscriptions/auditor");
  await ui.click("Delete");
  await ui.submit({ "Type auditor to confirm": "auditor" });
  await row("billing").waitFor();
  assert.equal(await row("auditor").count(), 0);
});

groupScenarios();
partitionScenarios();
mqttScenarios();
outageScenarios();

scenario("a limit that deletes messages is explained, and must be confirmed", async () => {
  const save = ui.dialog.getByRole("button", { name: "Save" });
  await ui.visit("topics");
  await ui.click("Change defaults");
  await ui.submit({ Retention: "7" });
  await ui.see("Without a unit, this is 7 seconds.");
  await ui.see("Retention: 7 seconds. This may delete messages");
  assert.ok(await save.isDisabled());
  await ui.dialog.getByLabel("Type defaults to confirm").fill("defaults");
  await ui.submit({ Retention: "PT5S" });
  await ui.see("Retention: PT5S. This may delete messages");
  assert.ok(await save.isDisabled(), "an edit withdraws the confirmation");
  await ui.click("Cancel");
  assert.equal((await cluster.call("GET", "/cluster/defaults")).retention, 7 * 86_400);

  const config = async () => (await cluster.call("GET", "/topics/audit")).config;
  await ui.visit("topics/audit?tab=settings");
  await ui.click("Configure");
  await ui.submit({ Retention: "1ms" });
  await ui.see("This deletes about 140 of 140 messages in topic audit.");
  await ui.submit({ Retention: "1d", "Size limit per partition": "1" });
  await ui.see(/This deletes about 140 of 140 messages/);
  await ui.dialog.getByLabel("Compaction").selectOption("true");
  await ui.submit({ "Size limit per partition": "" });
  await ui.see(/compaction deletes all but the newest/);
  await ui.dialog.getByLabel("Compaction").selectOption("false");
  await ui.submit({ Retention: "P1D" });
  await ui.see("The lower limit shortens the life of 140 messages");
  assert.equal((await config()).retention, 7 * 86_400);
  await ui.submit({ "Type audit to confirm": "audit" });
  await ui.see("Kept for 1d");
});

scenario("a topic is purged and deleted only after its name is typed", async () => {
  ui.expectFailure(/404.*audit/);
  await ui.visit("topics/audit?tab=settings");
  await ui.click("Purge messages");
  await ui.submit({ "Type audit to confirm": "audit" });
  await ui.see(/Messages0Kept/);
  await ui.click("Delete topic");
  assert.ok(await ui.dialog.getByRole("button", { name: "Delete" }).isDisabled());
  await ui.submit({ "Type audit to confirm": "audit" });
  await row(/orders\.paid.*\/s/).waitFor();
  await ui.inspect("topics");
  await ui.visit("topics/audit");
  await ui.see("Not found");
});

scenario("the keyboard reaches pages, topics and filters", async () => {
  await ui.visit("overview");
  await ui.page.keyboard.type("gt");
  await row("orders.paid").waitFor();
  await ui.page.keyboard.type("/sensor");
  await row("orders.paid").waitFor({ state: "detached" });
  await ui.page.keyboard.press("Control+k");
  await ui.dialog.waitFor();
  await ui.page.keyboard.type("paid");
  await ui.dialog.getByRole("option", { name: "orders.paid" }).waitFor();
  await ui.inspect("search");
  await ui.page.keyboard.press("Enter");
  await ui.click("Partitions");
  await row(/Partition 2.*In sync/).waitFor();
  await ui.inspect("partitions");
  await ui.click("Traffic");
  await ui.page.locator(".legend", { hasText: /Published [1-9]/ }).waitFor();
});

scenario("a list of 10,000 topics is paged and filtered", async () => {
  // Only this response is substituted, because creating the topics would take too long.
  const [sample] = (await cluster.call("GET", "/topics")).topics;
  const topics = Array.from({ length: 10_000 }, (_, n) => ({ ...sample, name: `device.${n}` }));
  await ui.page.route("**/topics?internal=true", (route) => route.fulfill({ json: { topics } }));
  try {
    await ui.visit("topics");
    await ui.click("Next");
    await ui.see("51–100 of 10,000");
    assert.equal(await row("device").count(), 50);
    await ui.page.getByLabel("Filter topics").fill("9999");
    await row("device.9999").waitFor();
  } finally {
    await ui.page.unroute("**/topics?internal=true");
  }
});

scenario("thresholds are changed; anomalies and advice are listed", async () => {
  await ui.visit("thresholds");
  await ui.click("Edit cpu_scale_up_threshold");
  await ui.submit({ "Scale up above this CPU use (%)": "75" });
  await row(/cpu_scale_up_threshold75.*api/).waitFor();
  assert.equal((await cluster.call("GET", "/ai/thresholds")).cpu_scale_up_threshold, 75);
  await ui.inspect("thresholds");
  await ui.visit("anomalies");
  await ui.page.getByLabel("Filter anomalies").waitFor();
  await ui.inspect("anomalies");
  await ui.visit("advice");
  await ui.see(/Current nodes3/);
  await ui.inspect("advice");
});

scenario("the topology shows zones and nodes, and starts a rebalance", async () => {
  await ui.visit("topology");
  await ui.click("Rebalance");
  await ui.submit();
  await ui.see(/already balanced|Rebalancing has started/);
  await row(/n3Healthyeu-west-c/).waitFor();
  await row(/Any one zone/).waitFor();
  await row(/gRPC127\.0\.0\.1:\d+Off/).waitFor();
  await ui.page.getByLabel("Busiest links").getByText("n1 ↔ n2").waitFor();
  await ui.inspect("topology");
  await row("n2").getByRole("link").click();
  await ui.see("Network interfaces");
  await ui.inspect("node");
});

scenario("the overview draws live traffic, also on a phone", async () => {
  await ui.visit("overview");
  await ui.see("3 of 3");
  await ui.page.locator(".legend", { hasText: /Published [1-9]/ }).waitFor();
  await ui.page.setViewportSize({ width: 390, height: 800 });
  await ui.inspect("phone");
  await ui.page.setViewportSize({ width: 1360, height: 860 });

  await ui.inspect("overview");
  await ui.click("Switch to the dark theme");
  await ui.page.reload();
  await ui.page.locator("html[data-theme=dark]").waitFor();
  await ui.page.evaluate(() => localStorage.clear());
});

scenario("a forecast appears with its interval", async () => {
  await ui.visit("forecasts?horizon=1m");
  await ui.page.getByText("Expected in 1m").waitFor({ timeout: FIRST_FORECAST_MS });
  await ui.page.locator(".legend", { hasText: /Upper \d.*Lower \d/ }).waitFor();
  await ui.inspect("forecasts");
  await ui.click("Retrain");
  await ui.submit();
  await ui.see(/Refitted \d+ series/);
});

scenario("a warning shows its cause and remedy as text", async () => {
  await ui.visit("warnings");
  await ui.page.getByLabel("Filter warnings").waitFor();
  // A real warning takes more than a minute to appear.
  const warning = {
    kind: "consumer_stalled",
    topic: "orders.paid",
    subscription: "billing",
    node: null,
    since: new Date(),
    seconds_left: null,
    summary: "billing has stalled",
    cause: HTML,
    remedy: "start a consumer",
  };
  await visitWith("warnings", { "/warnings": { warnings: [warning], partial: false } });
  await row(/Consumer stalled.*Cause: <img.*Remedy: start/).waitFor();
  await ui.inspect("warnings");
});

scenario("a failed node is shown, and can be decommissioned", async () => {
  await cluster.stopTraffic();
  ui.expectFailure(/status of 50[34]/);
  await ui.visit("topology");
  await cluster.nodes.find(({ name }) => name === "n3")?.kill();
  await row(/n3Down/).waitFor();
  await ui.see("1 of 3 nodes down: n3");
  await ui.inspect("node-down");
  await ui.visit("topics");
  await ui.see(/Partial data.*n3/);
  await ui.visit("topology");
  await ui.click("Decommission n3");
  await ui.submit({ "Type n3 to confirm": "n3" });
  await ui.see("n3 is leaving the cluster.");
  await ui.visit("overview");
  await ui.see(/2 of [23]/);
});

scenario("a lost connection is reported, and the last data stays", async () => {
  ui.expectFailure(/net::ERR_|status of 50[34]/);
  await ui.visit("topology");
  await cluster.nodes[0]?.kill();
  await ui.see("Connection lost.");
  await row("n2").waitFor();
  await ui.inspect("disconnected");
});
