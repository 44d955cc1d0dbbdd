// Drives the scrubber, a salvage and the health findings against one node with a damaged file.

import assert from "node:assert/strict";
import { eventually } from "./cluster.js";
import { cluster, HTML, row, scenario, setUp, ui, visitWith } from "./session.js";

const DOOMED = "the-message-that-loses-a-bit";

setUp(() => cluster.startAlone("storage"));

/** @param {string} label */
const button = (label) => ui.page.getByRole("button", { name: label });
const damage = async () => (await cluster.call("GET", "/store/damage")).replicas;

scenario("a scrub finds a flipped bit, and a salvage accepts the loss", async () => {
  await cluster.call("PUT", "/topics/orders", { partitions: 1 });
  for (const payload of ["first", DOOMED, "last"])
    await cluster.call("POST", "/publish", { topic: "orders", payload });
  await ui.visit("storage");
  await ui.see("No known damage");
  await eventually("the cache has no copy to repair from", async () => {
    return (await cluster.call("GET", "/store")).memory.message_count === 0;
  });
  cluster.flipBit(DOOMED);
  await ui.click("Scrub");
  await ui.submit();
  await row("No copy left").waitFor();
  await ui.page.locator(".sidebar").getByText("Critical").waitFor();
  await ui.inspect("storage-damage");

  ui.expectFailure(/503.*health$/);
  await ui.visit("overview");
  const finding = ui.page.getByRole("alert").filter({ hasText: "partitions_damaged" });
  await finding.getByRole("link", { name: "Show the damage" }).click();

  await button("Salvage").click();
  await ui.submit();
  await ui.dialog.getByText(/offsets? 1/).waitFor();
  assert.equal((await damage()).length, 1, "the dry run changes nothing");
  assert.ok(await button("Accept the loss").isDisabled());
  await ui.inspect("storage-salvage");
  await ui.submit({ "Type orders/0 to confirm": "orders/0" });
  await ui.see("No known damage");
  assert.deepEqual(await damage(), []);
});

scenario("damage is shown as text, and a failed dry run offers no confirmation", async () => {
  const replica = { topic: "orders", reason: HTML, entries: 3, unavailable: 3, lost: [] };
  const replicas = [
    { ...replica, partition: 0, lost: [{ entries: "7-9", description: HTML }] },
    { ...replica, partition: 1, offline: true },
    { ...replica, partition: 2, unavailable: 0 },
    { ...replica, partition: 3, entries: 0, unavailable: 0 },
  ];
  const report = await cluster.call("GET", "/store/damage");
  await visitWith("storage", { "/store/damage": { ...report, replicas } });
  await row(/orders\/1.*Waiting for a copy Offline/).waitFor();
  await row(/orders\/2.*Repairing/).waitFor();
  await row(/orders\/3.*Needs a snapshot/).waitFor();
  assert.equal(await row(HTML).count(), 5);

  ui.expectFailure(/409.*salvage$/);
  await button("Salvage").click();
  await ui.submit();
  await ui.dialog.getByRole("alert").waitFor();
  assert.equal(await button("Accept the loss").count(), 0);
});

scenario("a monitor sees the damage without the actions", async () => {
  const identity = await cluster.call("GET", "/auth/whoami");
  await visitWith("storage", { "/auth/whoami": { ...identity, cluster: "monitor" } });
  await row("7-9").waitFor();
  assert.equal(await button("Salvage").or(button("Scrub")).count(), 0);
});

scenario("critical findings come first, and unknown codes are shown", async () => {
  const incidents = [
    { code: "jobs_failed", status: "warning", cause: HTML, symptoms: [] },
    { code: "added_later", status: "warning", cause: "long".repeat(100), symptoms: [] },
    { code: "partitions_damaged", status: "critical", cause: "1 damaged", symptoms: [] },
  ];
  await visitWith("overview", { "/health": { version: "1", findings: [], incidents } });
  await ui.see(HTML);
  const codes = await ui.page.locator(".notice code").allTextContents();
  assert.deepEqual(codes, ["partitions_damaged", "jobs_failed", "added_later"]);
  await ui.inspect("findings");
});

scenario("an incident is one notice, with its symptoms under it", async () => {
  const symptom = {
    code: "no_cluster_leader",
    status: "critical",
    subject: "cluster",
    detail: HTML,
  };
  const texts = { cause: "2 of 3 nodes down", effect: "publishes fail", remedy: "start them" };
  const incidents = [{ code: "nodes_down", status: "critical", ...texts, symptoms: [symptom] }];
  await visitWith("overview", { "/health": { version: "1", findings: [symptom], incidents } });
  await ui.page.getByText("1 symptom").click();
  await ui.see(HTML);
  const text = await ui.page.getByRole("alert").textContent();
  assert.match(text ?? "", /^2 of 3 nodes down.*publishes fail.*start them/);
  await ui.inspect("incident");
});
