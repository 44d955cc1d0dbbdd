// Drives the pages for SQL, jobs, connectors, schemas and mirrors against one node.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { Cluster, eventually } from "./cluster.js";
import { cluster, HTML, row, scenario, setUp, ui, visitWith } from "./session.js";

/** An integer that a JavaScript number would round. */
const BIG = "9007199254740993";

let destination = "";
let deliveries = 0;

setUp(async () => {
  const webhook = createServer((request, response) => {
    if (request.url === "/busy") response.statusCode = 503;
    else deliveries += 1;
    request.resume().on("end", () => response.end());
  });
  await once(webhook.listen(0, "127.0.0.1").unref(), "listening");
  destination = `127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (webhook.address()).port}`;
  await cluster.startForConnectors(destination);
});

const editor = () => ui.page.getByLabel("Statement");

/** @param {string} sql */
async function run(sql) {
  await editor().fill(sql);
  await editor().press("Control+Enter");
}

scenario("a query keeps text and digits, and an error selects its position", async () => {
  const payload = `{"id":${BIG},"note":${JSON.stringify(HTML)},"customer":"ada","7":null}`;
  await cluster.call("POST", "/publish", { topic: "orders", payload });
  await ui.visit("sql");
  await run('SELECT id, note, "7" FROM orders');
  await row(BIG).waitFor();
  assert.deepEqual(await ui.page.locator("th").allTextContents(), ["id", "note", "7"]);
  assert.deepEqual(await ui.page.locator("td").allTextContents(), [BIG, HTML, "NULL"]);
  await ui.inspect("sql");

  ui.expectFailure(/422.*sql$/);
  await run("SELECT id,\n  '😀' AS face, uper(note) FROM orders");
  await ui.see(/^Hint: .*upper/i);
  assert.equal(await ui.page.locator("mark").textContent(), "uper");
  assert.equal(await ui.page.evaluate(() => getSelection()?.toString()), "uper");
  await ui.inspect("sql-error");
});

scenario("a live query keeps its newest rows until it is stopped", async () => {
  await cluster.call("PUT", "/topics/ticks", {});
  await run("SELECT n FROM ticks EMIT CHANGES");
  await ui.see("Waiting for rows");
  const ticks = Array.from({ length: 600 }, (_, n) => ({ topic: "ticks", payload: { n } }));
  await cluster.call("POST", "/publish/batch", ticks);
  await ui.see("600 rows; showing the newest 500");
  assert.equal(await ui.page.locator("td").first().textContent(), "599");
  await ui.click("Stop");
  await ui.see("Stopped.");
});

scenario("a table is created, looked up, paused, resumed and dropped", async () => {
  await run("CREATE TABLE totals AS SELECT customer, COUNT(*) AS n FROM orders GROUP BY customer");
  await ui.page.getByRole("link", { name: "totals" }).click();
  await ui.see("from 1 in");
  await ui.inspect("job");
  await ui.click("Look up rows");
  await ui.page.getByLabel("Key", { exact: true }).fill("ada");
  await ui.click("Look up");
  await row("ada1").waitFor();

  await ui.visit("jobs");
  await row(/totalsRunningTableorders0/)
    .getByRole("link", { name: "totals" })
    .click();
  await ui.click("Pause");
  await ui.click("Resume");
  await ui.see("Resumed totals.");
  ui.expectFailure(/404.*jobs\/totals$/);
  await ui.click("Drop");
  await ui.submit({ "Type totals to confirm": "totals" });
  await ui.see("No jobs yet");
});

scenario("the editor drops a job only after a confirmation", async () => {
  await cluster.call("POST", "/sql", { sql: "CREATE STREAM copy AS SELECT n FROM ticks" }, 201);
  await ui.visit("sql");
  await run("-- tidy up\n/* 'x' */ drop stream if exists copy");
  await ui.dialog.getByText("Permanently deletes the job").waitFor();
  await ui.inspect("sql-drop");
  await ui.click("Cancel");
  assert.equal((await cluster.call("GET", "/jobs")).jobs.length, 1);
  await ui.click("Run");
  await ui.submit({ "Type copy to confirm": "copy" });
  await eventually("the drop", async () => (await cluster.call("GET", "/jobs")).jobs.length === 0);
});

scenario("a typed table keeps its decimals, is replaced, and says when it is stale", async () => {
  await ui.visit("sql");
  await run(
    "CREATE TABLE fees AS SELECT customer, SUM(id * 0.10) AS fee FROM orders (id BIGINT, customer TEXT) GROUP BY 1",
  );
  await ui.page.getByRole("link", { name: "fees" }).click();
  await ui.see("from 1 in");
  await ui.see(/^(decimal|numeric)/i);
  await ui.click("Replace");
  await ui.page.getByRole("heading", { name: "SQL" }).waitFor();
  await run((await editor().inputValue()).replace("0.10", "0.20"));
  await ui.page.getByRole("link", { name: "fees" }).click();
  await ui.see("1 time");
  await eventually("the new result", async () => {
    const { rows, stale } = await cluster.call("GET", "/tables/fees/rows");
    return !stale && rows[0]?.fee > 1e15;
  });
  await ui.click("Pause");
  await ui.see("Paused fees.");
  await ui.click("Look up rows");
  await ui.click("Look up");
  await row("ada1801439850948198.60").waitFor();
  await ui.see(/^Warning: .*paused/);
  await ui.inspect("stale-table");

  const job = await cluster.call("GET", "/jobs/fees");
  const notices = { advice: "the job ignores deletes", waiting_for: "disk space for its state" };
  await visitWith("jobs/old", { "/jobs/old": { ...job, ...notices, stalled: true } });
  await ui.see(notices.advice);
  await ui.see(notices.waiting_for);
  await ui.see("Stalled");
  await ui.inspect("job-advice");
});

scenario(
  "a connector is created, says why it waits, and is edited, paused and deleted",
  async () => {
    await ui.visit("connectors");
    await ui.click("Create connector");
    const config = { url: `http://${destination}/`, signing_secret: "hook-key" };
    const busy = { ...config, url: `${config.url}busy`, headers: { "x-team": "shop" } };
    await ui.submit({ Name: "hook", Topic: "orders", Settings: JSON.stringify(busy) });
    await ui.see(/tries again: .*503/);
    await ui.click("Edit");
    await ui.inspect("connector-edit");
    await ui.submit({ Settings: JSON.stringify(config) });
    await eventually("a delivery", () => deliveries > 0);
    await ui.click("Pause");
    await ui.page.getByRole("button", { name: "Resume" }).waitFor();
    await ui.inspect("connector");
    const sink = await cluster.call("GET", "/connectors/hook");
    assert.equal(sink.config.headers?.["x-team"], undefined);
    ui.expectFailure(/404.*connectors\/hook$/);
    await ui.click("Delete");
    await ui.submit({ "Type hook to confirm": "hook" });
    await ui.see("No connectors yet");

    const tables = ["orders", "customers", "products", "returns"];
    const topics = tables.map((table) => `shop.${table}`);
    const source = { ...sink, type: "postgres_source", config: { tables }, topics };
    await visitWith("connectors/shop", { "/connectors/shop": source });
    await ui.page.getByRole("link", { name: "shop.returns" }).waitFor();
    await ui.inspect("source");
  },
);

scenario("a schema is registered and evolved, and decodes messages", async () => {
  /** @param {string} type */
  const avro = (type) =>
    JSON.stringify({ type: "record", name: "R", fields: [{ name: "n", type }] });
  await ui.visit("schemas");
  await ui.click("Register schema");
  await ui.submit({ Subject: "levels-value", Schema: avro("long") });
  ui.expectFailure(/409.*versions$/);
  await ui.click("Add version");
  await ui.submit({ Schema: avro("string") });
  await ui.dialog
    .getByRole("alert")
    .getByText(/compatible/)
    .waitFor();
  await ui.click("Cancel");
  await ui.click("Compatibility: Backward");
  await ui.dialog.getByLabel("Level").selectOption("NONE");
  await ui.submit();
  await ui.see("Compatibility: None");
  await ui.click("Add version");
  await ui.submit({ Schema: avro("string") });
  await ui.page.getByLabel("Schema text").getByText('"string"').waitFor();
  await ui.page.getByLabel("Version", { exact: true }).selectOption("1");
  await ui.page.getByLabel("Schema text").getByText('"long"').waitFor();
  await ui.inspect("subject");

  const bytes = [0, 0, 0, 0, 1, 0x82, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x20];
  const payload_base64 = Buffer.from(bytes).toString("base64");
  await cluster.call("POST", "/publish", { topic: "levels", payload_base64 });
  await ui.visit("messages/levels");
  await row(`Schema 1{"n":${BIG}}`).waitFor();
  await ui.click("Offset 0 of partition 0");
  await ui.see(`"n": ${BIG}`);
});

scenario("a mirror shows its lag, and is paused, resumed and promoted", async () => {
  const source = new Cluster();
  try {
    await source.startAsSource();
    const message = { topic: "invoices", payload: "x" };
    await eventually(
      "the source to be ready",
      async () => (await fetch(`${source.url}/health/ready`)).ok,
    );
    await source.call("PUT", "/topics/invoices", { partitions: 1 });
    await source.call("POST", "/publish", message);
    const body = JSON.stringify({ name: "dr", source: [source.url], topics: ["invoices"] });
    assert.equal((await fetch(`${cluster.url}/mirrors`, { method: "POST", body })).status, 201);
    await ui.visit("mirrors");
    await row("drRunning").getByRole("link", { name: "dr" }).click();
    await row("invoicesMirroring10").waitFor();
    await ui.click("Pause");
    await ui.page.getByRole("button", { name: "Resume" }).waitFor();
    await source.call("POST", "/publish/batch", [message, message]);
    await row("invoicesPaused12").waitFor();
    await ui.inspect("mirror");
    await ui.click("Resume");
    await ui.see("Resumed dr.");
    await ui.click("Promote");
    await ui.submit({ "Type dr to confirm": "dr" });
    await ui.see("Promoted as planned");
    assert.equal((await cluster.call("POST", "/publish", message)).offset, 3);
  } finally {
    await source.stop();
  }
});
