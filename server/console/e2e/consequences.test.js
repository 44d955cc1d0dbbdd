// What the console says before it deletes, and what it offers to whom, on a node with
// authentication. The tests run in order.

import assert from "node:assert/strict";
import { Cluster, eventually } from "./cluster.js";
import { cluster, row, scenario, setUp, ui, visitWith } from "./session.js";

const LONG = `team.${"a-long-level-of-a-name.".repeat(6)}end`;

setUp(() => cluster.start(true));

/** @param {string} token */
async function signIn(token) {
  ui.expectFailure(/401/);
  await ui.visit("topics");
  await ui.page.evaluate(() => sessionStorage.clear());
  await ui.page.reload();
  await ui.click("Token");
  await ui.page.getByLabel("Token", { exact: true }).fill(token);
  await ui.click("Sign in");
  await ui.page.getByRole("heading", { name: "Topics" }).waitFor();
}

/** @param {string | RegExp} text */
const told = (text) => ui.dialog.getByText(text).first().waitFor();
/** @param {string} name */
const button = (name) => ui.page.getByRole("button", { name, exact: true });
/** @param {string} topic @param {number} length */
const publish = (topic, length, to = cluster) =>
  to.call(
    "POST",
    "/publish/batch",
    Array.from({ length }, () => ({ topic, payload: {} })),
  );

/** @param {import("playwright-core").Locator} element */
async function isInWindow(element) {
  const box = (await element.boundingBox()) ?? assert.fail("the element is hidden");
  const { width, height } = ui.page.viewportSize() ?? assert.fail("no window");
  return box.x + box.width <= width && box.y + box.height <= height;
}

scenario("dialogs name what depends on a token, a role, a subject and a topic", async () => {
  await cluster.call("PUT", "/topics/orders", { partitions: 1 });
  await cluster.call("POST", "/subscribe", { id: "billing", topics: ["orders"] });
  await publish("orders", 3);
  await cluster.call("POST", "/auth/roles", { name: "operators", cluster: "admin" }, 201);
  const { token } = await cluster.call(
    "POST",
    "/auth/tokens",
    { name: "app", roles: ["operators"] },
    201,
  );
  const created = await fetch(`${cluster.url}/sql`, {
    method: "POST",
    headers: { authorization: `Bearer ${token}` },
    body: JSON.stringify({ sql: "CREATE STREAM copied AS SELECT 1 AS one FROM orders" }),
  });
  assert.ok(created.ok, await created.text());
  await cluster.call("POST", "/registry/subjects/shape/versions", { schema: '"int"' });
  await cluster.call("PUT", "/topics/strict", { schema: { subject: "shape" } });
  await signIn(cluster.adminToken);

  await ui.visit("access");
  await ui.click("Revoke app");
  await told("Job copied is suspended");
  await ui.click("Cancel");
  await ui.visit("access?tab=roles");
  await ui.click("Delete operators");
  await told("This takes role operators from 1 token.");
  await told("Job copied is suspended");
  await ui.click("Cancel");
  await ui.visit("schemas/shape");
  await ui.click("Delete");
  await told("Topic strict requires this subject, and refuses every publish");
  await ui.click("Cancel");
  await ui.visit("topics/orders?tab=settings");
  await ui.click("Delete topic");
  await told("This deletes 3 of 3 messages in topic orders.");
  await told("Subscription billing loses 3 unread messages.");
  await told("Job copied reads this topic");
  await ui.inspect("delete-topic");
});

scenario("a lower retention is reviewed although no message is that old yet", async () => {
  await ui.page.setViewportSize({ width: 1366, height: 650 });
  await ui.click("Configure");
  await ui.submit({ Retention: "1h" });
  await told("Subscription billing has 3 unread messages");
  assert.ok(await ui.dialog.getByRole("button", { name: "Save" }).isDisabled());

  ui.expectFailure(/400.*topics\/orders$/);
  await ui.dialog.getByLabel("Retention", { exact: true }).fill("forever");
  await ui.dialog.getByLabel("Replication factor").fill("many");
  await ui.page.keyboard.press("Enter");
  await told(/^replication: /);
  assert.ok(await isInWindow(ui.dialog.getByRole("alert")));
  await ui.submit({ "Replication factor": "1", "Maximum message size": "10,000" });
  await ui.see("No age limit");
  assert.equal((await cluster.call("GET", "/topics/orders")).config.max_message_bytes, 10_000);
});

scenario("a lifetime names its unit, and takes the words of its hint", async () => {
  await ui.visit("access");
  await ui.click("Create token");
  await ui.dialog.getByLabel("Expires in").fill("30");
  await told("Without a unit, this is 30 seconds.");
  await ui.submit({ Name: LONG.slice(0, 60), "Expires in": "never" });
  await ui.click("Done");
  await row(/team\..*Never/).waitFor();
  await ui.visit("thresholds");
  await ui.click("Edit cpu_scale_up_threshold");
  await ui.submit({ "Scale up above this CPU use (%)": "70%" });
  await row(/cpu_scale_up_threshold70.*api/).waitFor();
});

scenario("long names leave the columns and buttons in view", async () => {
  await ui.page.setViewportSize({ width: 1280, height: 860 });
  await cluster.call("POST", "/subscribe", { id: LONG, topics: [LONG] });
  for (const list of ["topics", "subscriptions", "access"]) {
    await ui.visit(list);
    await ui.page.reload();
    const last = row("team.a-long").locator("td").last();
    await last.waitFor();
    await ui.inspect(`long-${list}`);
    assert.ok(await isInWindow(last), list);
  }
});

scenario("an existing subscription is not created, and a stall is explained", async () => {
  ui.expectFailure(/412.*subscribe$/);
  await ui.visit("subscriptions");
  await ui.click("Create subscription");
  await ui.dialog.getByLabel("Start from").selectOption("earliest");
  await ui.submit({ Name: "billing", Topics: "orders" });
  await told("subscription 'billing' already exists");
  await ui.click("Cancel");

  // A real warning takes more than a minute to appear.
  const texts = {
    summary: "billing has stalled",
    cause: "nobody pulls",
    remedy: "run `a command`",
  };
  const warnings = [{ kind: "consumer_stalled", subscription: "billing", ...texts }];
  await visitWith("subscriptions/billing", { "/warnings": { warnings, partial: false } });
  await ui.see("Cause: nobody pulls.");
  await ui.page.locator(".notice code", { hasText: /^a command$/ }).waitFor();
  await ui.click("Delete");
  await told("Subscription billing has 3 unread messages.");
});

scenario("a group loses a topic only after its name is typed", async () => {
  const group = { id: "workers", topics: ["orders", "strict"] };
  await cluster.call("POST", "/consumer-groups", group, 201);
  await ui.visit("consumer-groups/workers");
  await ui.click("Configure");
  await ui.submit({ Topics: "strict, team.>" });
  await told("Group workers stops reading orders, and loses its offsets there.");
  assert.deepEqual((await cluster.call("GET", "/consumer-groups/workers")).topics, [
    "orders",
    "strict",
  ]);
  await ui.submit({ "Type workers to confirm": "workers" });
  await ui.see("Saved the settings of workers.");
});

scenario("the list of backups returns to the folder of the latest one", async () => {
  ui.expectFailure(/409.*backups$/);
  const location = cluster.createFolder("vault");
  await ui.visit("backups");
  await ui.click("Back up");
  await ui.submit({ Name: "monday", Location: location });
  await row(/Backupmonday.*Complete/).waitFor();
  await ui.visit("topics");
  await ui.visit("backups");
  await ui.see(`Backups in ${location}`);
});

scenario("a mirrored topic is read-only, and a gap is skipped only with consent", async () => {
  const source = new Cluster();
  try {
    await source.startAsSource();
    await eventually("the source", async () => (await fetch(`${source.url}/health/ready`)).ok);
    await source.call("PUT", "/topics/invoices", { partitions: 1 });
    await publish("invoices", 1, source);
    const mirror = { name: "dr", source: [source.url], topics: ["invoices"] };
    await cluster.call("POST", "/mirrors", mirror, 201);
    await ui.visit("mirrors/dr");
    await row("invoicesMirroring10").waitFor();
    await ui.visit("topics/invoices");
    await ui.see("This topic is read-only.");
    await ui.see(/Messages1Kept/);
    assert.equal(await button("Publish").count(), 0);

    await cluster.call("POST", "/mirrors/dr/pause");
    await ui.visit("mirrors/dr");
    await row("invoicesPaused").waitFor();
    // A fetch that was waiting at the pause may still copy the first batch.
    for (const length of [1, 5]) await publish("invoices", length, source);
    await source.call("DELETE", "/topics/invoices/messages");
    await publish("invoices", 1, source);
    await ui.click("Resume");
    await row("invoicesFailed").waitFor();
    await ui.click("Resume");
    await told(/invoices: .*continue without them/);
    await ui.submit({ "Type dr to confirm": "dr" });
    await row("invoicesMirroring").waitFor();
  } finally {
    await source.stop();
  }
});

scenario("a user is offered only the controls that the grants allow", async () => {
  const grants = [
    { actions: ["consume"], topics: ["orders"], groups: ["billing"] },
    { actions: ["publish", "consume"], topics: ["strict"] },
  ];
  await cluster.call("POST", "/auth/roles", { name: "reader", cluster: "monitor", grants }, 201);
  const { token } = await cluster.call(
    "POST",
    "/auth/tokens",
    { name: "reader", roles: ["reader"] },
    201,
  );
  await signIn(token);
  await ui.visit("topics/strict");
  await button("Publish").waitFor();
  for (const [route, text, controls] of /** @type {const} */ ([
    ["topics", "orders", /^Create/],
    ["topics/orders?tab=settings", "Routing", /^(Publish|Configure|Purge|Delete)/],
    ["subscriptions/billing", "orders/0", /^(Seek|Configure|Delete)/],
    ["jobs/copied", "Owner", /^(Replace|Pause|Drop)/],
  ])) {
    await ui.visit(route);
    const answered = ui.page.waitForResponse(/auth\/actions/);
    await ui.page.reload();
    await answered;
    await ui.page.locator("main").getByText(text).first().waitFor();
    assert.equal(await ui.page.getByRole("button", { name: controls }).count(), 0, route);
  }
  await ui.visit("topology");
  await row("n1").waitFor();
  assert.equal(await ui.page.getByRole("button", { name: /^(Rebalance|Decommission)/ }).count(), 0);
});
