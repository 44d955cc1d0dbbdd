// Drives backups, restores and schedules against one node whose object store is a folder.

import assert from "node:assert/strict";
import { cluster, HTML, row, scenario, setUp, ui, visitWith } from "./session.js";

setUp(() => cluster.startWithStore("backups"));

/** @param {string} table @param {string | RegExp} hasText */
const rowOf = (table, hasText) =>
  ui.page.getByRole("group", { name: `Table of ${table}` }).locator("tbody tr", { hasText });
/** Waits for the end of an operation, before which no other can start. @param {RegExp} text */
const ended = (text) => rowOf("operations", text).waitFor();
/** @param {string} name */
const follow = (name) => ui.page.locator("main").getByRole("link", { name }).click();
const actions = () =>
  ui.page.getByRole("button", { name: /^(Back up|Verify|Delete|Edit|Create schedule|Restore)/ });

scenario("a backup is made, verified, restored under another name and deleted", async () => {
  await cluster.call("PUT", "/topics/orders", { partitions: 1 });
  for (const payload of ["first", "second", "third"])
    await cluster.call("POST", "/publish", { topic: "orders", payload });
  await ui.visit("backups");
  await ui.see("No backups yet");
  await ui.click("Back up");
  await ui.submit({ Name: "monday" });
  await ended(/Backupmonday.*Complete/);
  await ui.click("Verify monday");
  await ui.submit();
  await ended(/Verifymonday.*Complete/);

  await follow("monday");
  await ui.click("Restore orders");
  await ui.submit({
    "Restore as": "copy",
    Retention: "forever",
    "Type orders to confirm": "orders",
  });
  await ended(/Restoremonday.*Complete/);
  await ui.click("Restore the cluster");
  await ui.submit({ "Type monday to confirm": "monday" });
  await ended(/Restoremonday.*Failed.*empty cluster/);
  await ui.page.getByRole("alert").getByText("Restoring from monday failed").waitFor();
  await ui.inspect("backup");

  // The page may ask for the backup once more before it returns to the list.
  ui.expectFailure(/404.*backups\/monday/);
  await ui.click("Delete");
  await ui.submit({ "Type monday to confirm": "monday" });
  await ended(/Deletemonday.*Complete/);
  await ui.see("No backups yet");
  await ui.visit("messages/copy");
  await row("third").waitFor();
});

scenario("a schedule backs up to another location, and is changed and deleted", async () => {
  const location = cluster.createFolder("second place");
  await ui.visit("backups");
  await ui.click("Create schedule");
  await ui.submit({ Name: "daily", Location: location });
  await rowOf("schedules", /daily.*Healthy1d7/).waitFor();
  await follow(location);
  await rowOf("backups", "daily-").waitFor();

  await ui.click("Create schedule");
  await ui.submit({ Name: "daily", "Backups to keep": "1" });
  await ui.dialog.getByText("The schedule daily exists").waitFor();
  await ui.click("Cancel");
  await ui.click("Edit daily");
  await ui.submit({ "Backups to keep": "1" });
  await ui.dialog.getByText("deletes all but its newest 1 backup").waitFor();
  await ui.submit({ Interval: "12h", "Backups to keep": "7" });
  await rowOf("schedules", /daily.*Healthy12h7/).waitFor();
  await ui.inspect("backups");
  await ui.click("Delete daily");
  await ui.submit({ "Type daily to confirm": "daily" });
  await ui.see("No schedules yet");

  await follow("Show the object store");
  await ui.see("No backups yet");
  await ui.page.getByLabel("Location to list").fill(location);
  await ui.click("List");
  await follow("daily-");
  await rowOf("topics", "orders13").waitFor();
});

scenario("progress and failures are shown as text, and to a monitor without actions", async () => {
  const entry = { cluster_id: "0123456789abcdef", is_own: false, time: null, schedule: null };
  const [operation] = (await cluster.call("GET", "/backup-operations")).operations;
  const failed = { status: "failed", error: HTML, problems: [HTML], problem_count: 3 };
  const running = { status: "running", phase: "copying", done_bytes: 256, total_bytes: 1024 };
  const operations = [
    { ...operation, ...failed, location: HTML },
    { ...operation, ...running, number: 2, finished_at: null },
  ];
  const incidents = [{ code: "backups_failing", status: "warning", cause: "", symptoms: [] }];
  await visitWith("overview", {
    "/health": { version: "1", findings: [], incidents },
    "/backups": { backups: [{ ...entry, name: "broken", problem: HTML }] },
    "/backup-operations": { operations },
    "/backup-schedules": {
      schedules: [{ name: "hourly", every: 3600, keep: 1, location: HTML, failing: true }],
    },
  });
  await follow("Show the backups");
  await rowOf("backups", /broken Unreadable.*Other cluster/).waitFor();
  await rowOf("schedules", /hourly.*Failing/).waitFor();
  await ui.page.getByText("3 problems").click();
  await ui.see("and 2 more");
  await ui.see("Copying: 256 B of 1 KiB");
  assert.equal(await ui.page.getByRole("progressbar").getAttribute("value"), "256");
  assert.equal(await row(HTML).count(), 3);
  assert.equal(await ui.page.locator("main img, main b").count(), 0);
  await ui.inspect("backups-failing");

  const identity = await cluster.call("GET", "/auth/whoami");
  await visitWith("backups", { "/auth/whoami": { ...identity, cluster: "monitor" } });
  for (const text of ["Unreadable", "Failing", "3 problems"]) await row(text).first().waitFor();
  assert.equal(await actions().or(ui.page.getByLabel("Location to list")).count(), 0);
});

scenario("the page explains a missing object store", async () => {
  await ui.page.unroute(`${cluster.url}/auth/whoami`);
  ui.expectFailure(/409.*backups$/);
  await ui.page.route(`${cluster.url}/backups`, (request) =>
    request.fulfill({ status: 409, json: { detail: "this node has no object store" } }),
  );
  await visitWith("backups", { "/backup-operations": { operations: [] } });
  await ui.see("this node has no object store");
  await row("hourly").waitFor();
  await ui.inspect("backups-unavailable");
});
