// Scenarios for consumer groups and offsets.

import assert from "node:assert/strict";
import { eventually } from "./cluster.js";
import { cluster, HTML, row, scenario, ui } from "./session.js";

/** Creates a topic whose two partitions hold 10 and 20 messages. @param {string} topic */
async function fill(topic) {
  await cluster.call("PUT", `/topics/${topic}`, { partitions: 2 });
  for (const [partition, length] of [10, 20].entries()) {
    const messages = Array.from({ length }, (_, n) => ({ key: `k${n}`, payload: `job ${n}` }));
    await cluster.call("POST", `/topics/${topic}/partitions/${partition}/append`, { messages });
  }
}

/** Returns the committed offset in each partition. @param {string} id */
async function committed(id) {
  /** @type {{ offsets: { offset: number }[] }} */
  const { offsets } = await cluster.call("GET", `/offsets?group_id=${id}`);
  return offsets.map(({ offset }) => offset);
}

/** Waits until a row of the lag table has these cells. @param {string} name @param {RegExp} cells */
function lagRow(name, cells) {
  const partition = row(name).filter({ has: ui.page.getByRole("link", { name }) });
  return eventually(`${name} to match ${cells}`, async () =>
    cells.test((await partition.locator("td").allTextContents()).slice(1).join("|")),
  );
}

/** Submits the open reset or seek dialog. @param {string} id @param {string} position */
async function moveTo(id, position, fields = {}) {
  await ui.dialog.getByLabel("Move to").selectOption(position);
  await ui.submit({ ...fields, [`Type ${id} to confirm`]: id });
}

const closed = () => ui.dialog.waitFor({ state: "hidden" });

export function groupScenarios() {
  scenario("a consumer group is created and configured, and its metadata stays text", async () => {
    ui.expectFailure(/422.*consumer-groups$/);
    await fill("jobs");
    await ui.visit("consumer-groups");
    await ui.click("Create group");
    await ui.dialog.getByLabel("Start from").selectOption("earliest");
    await ui.submit({ Name: "workers", Topics: "jobs", "Session timeout": "2h" });
    await ui.dialog.getByRole("alert").getByText("session_timeout").waitFor();
    await ui.inspect("create-group");
    await ui.submit({ "Session timeout": "10m" });
    await ui.see("No members");

    await ui.click("Configure");
    await ui.submit({ Metadata: "team: ops" });
    await ui.see("Metadata must be a JSON object");
    await ui.inspect("configure-group");
    // A setting that changes while the dialog is open survives.
    await cluster.call("PUT", "/consumer-groups/workers", { session_timeout: "20m" });
    const metadata = { "<b>team</b>": HTML };
    await ui.submit({ Metadata: JSON.stringify(metadata), "Acknowledgement deadline": "5m" });
    await closed();
    await ui.see(HTML);
    assert.equal(await ui.page.locator("main :is(img, script, b)").count(), 0);
    const group = await cluster.call("GET", "/consumer-groups/workers");
    assert.deepEqual(
      [group.metadata, group.ack_wait, group.session_timeout],
      [metadata, 300, 1200],
    );
  });

  scenario(
    "a consumer group shows its members and their lag, and a member is removed",
    async () => {
      const join = (body = {}) => cluster.call("POST", "/subscribe", { group: "workers", ...body });
      const first = await join({ instance_id: "worker-a" });
      await join();
      await ui.visit("consumer-groups");
      await row(/workersStablejobs2/).waitFor();
      await ui.inspect("groups");
      await ui.page.getByRole("link", { name: "workers" }).click();
      const [{ partition }] = (await cluster.call("GET", `/subscriptions/${first.id}`)).partitions;
      await cluster.call("GET", `/subscriptions/${first.id}/messages?max=3&wait=10s`);
      await lagRow(`jobs/${partition}`, /^worker-a\|0\|([12]0)\|\1\|[\d.ms]+\|3\|/);
      await ui.inspect("group");
      await ui.page.setViewportSize({ width: 390, height: 800 });
      await ui.inspect("group-phone");
      await ui.page.setViewportSize({ width: 1360, height: 860 });

      await ui.click("Remove member worker-a");
      await ui.submit();
      await row(/None127\.0\.0\.1jobs\/0jobs\/1/).waitFor();
      await lagRow(`jobs/${partition}`, /^[\da-f]{16}\|0\|/);
    },
  );

  scenario("the offsets of a consumer group are reset, after a warning", async () => {
    ui.expectFailure(/422.*seek$/);
    await ui.visit("consumer-groups/workers");
    await ui.click("Reset offsets");
    assert.ok(await ui.dialog.getByRole("button", { name: "Reset" }).isDisabled());
    await ui.see("All stored messages are delivered again");
    await moveTo("workers", "latest");
    await ui.see("Moved workers in 2 partitions.");
    await lagRow("jobs/1", /\|20\|20\|0\|0s\|/);

    await ui.click("Reset jobs/1");
    await moveTo("workers", "offset", { Offset: "21" });
    await ui.dialog.getByRole("alert").getByText("beyond the end").waitFor();
    await ui.inspect("reset");
    await ui.submit({ Offset: "15" });
    await closed();
    assert.deepEqual(await committed("workers"), [10, 15]);

    await ui.click("Reset offsets");
    await moveTo("workers", "time", { Time: "2020-01-01T12:00:30" });
    await closed();
    assert.deepEqual(await committed("workers"), [0, 0]);
  });

  scenario("links and the keyboard lead to a consumer group, which is deleted", async () => {
    ui.expectFailure(/404.*workers/);
    const follow = async (/** @type {import("playwright-core").Locator} */ parent) => {
      await parent.getByRole("link", { name: "workers" }).click();
      await ui.page.waitForURL(/#\/consumer-groups\/workers$/);
    };
    await ui.visit("subscriptions");
    await follow(row("workers Group"));
    await ui.visit("topics/jobs?tab=groups");
    await row("workers30").waitFor();
    await ui.inspect("topic-groups");
    await follow(ui.page.locator(".stats"));
    await ui.page.goBack();
    await follow(row("workers30"));
    await ui.page.keyboard.type("gc");
    await ui.page.getByLabel("Filter groups").waitFor();
    await ui.page.keyboard.press("Control+k");
    await ui.dialog.getByRole("combobox").fill("work");
    await ui.dialog.getByRole("option", { name: "workers Consumer group" }).click();
    await ui.click("Delete");
    await ui.submit({ "Type workers to confirm": "workers" });
    await ui.see("No consumer groups yet");
  });

  scenario("a subscription shows its lag by partition, and seeks", async () => {
    await fill("events");
    await cluster.call("POST", "/subscribe", { id: "replay", topics: ["events"] });
    await ui.visit("subscriptions/replay");
    await lagRow("events/0", /^10\|10\|0\|/);
    await ui.click("Seek events/0");
    await moveTo("replay", "earliest");
    await lagRow("events/0", /^0\|10\|10\|/);
    assert.deepEqual(await committed("replay"), [0, 20]);
    await ui.inspect("subscription-lag");
    await ui.click("Seek");
    await ui.dialog.getByLabel("Move to").selectOption("time");
    await ui.inspect("seek");
  });
}
