// The pages while only one node runs.

import assert from "node:assert/strict";
import { cluster, row, scenario, ui, visitWith } from "./session.js";

export function outageScenarios() {
  // The responses are substituted, because the real ones wait for timeouts.
  scenario("an outage is explained on every page, also while it loads", async () => {
    const status = await cluster.call("GET", "/cluster/status");
    for (const node of status.nodes) {
      node.leads = 7;
      if (node.node_id !== "n1") node.state = "failed";
    }
    Object.assign(status.partitions, { unwritable: 1, unwritable_partitions: ["mail/0"] });
    const texts = { cause: "2 of 3 nodes down", effect: "publishes fail", remedy: "start them" };
    const incidents = [
      { code: "nodes_down", status: "critical", ...texts, symptoms: [] },
      { code: "disk_nearly_full", status: "warning", cause: "85 % full", symptoms: [] },
    ];
    const { offsets } = await cluster.call("GET", "/offsets?group_id=replay");
    for (const offset of offsets) offset.error = "no response";
    try {
      await visitWith("topology", {
        "/cluster/status": status,
        "/health": { version: "1", findings: [], incidents },
      });
      await ui.see("Remedy: start them");
      await row(/n3Downeu-west-c0/).waitFor();
      await ui.see("1 unwritable partition");
      assert.equal(await ui.page.locator(".notice").count(), 1);

      await ui.visit("topics");
      await row(/^mail Publishes fail/).waitFor();
      assert.equal(await row("Publishes fail").count(), 1);
      await ui.visit("topics/mail?tab=partitions");
      await row(/Commits blocked.*n\d \(down\)/).waitFor();

      await ui.page.route(/\/offsets\?/, (route) => route.fulfill({ json: { offsets } }));
      await ui.visit("subscriptions/replay");
      await ui.see("events/0, events/1: no response");

      await ui.page.route(`${cluster.url}/consumer-groups/slow`, () => {});
      await ui.visit("consumer-groups/slow");
      await ui.page.getByRole("heading", { name: "slow" }).waitFor();
      await ui.page.getByLabel("Loading").waitFor();
      await ui.see("Remedy: start them");
    } finally {
      await ui.visit("overview");
      await ui.page.getByRole("heading", { name: "Overview" }).waitFor();
      await ui.page.unrouteAll();
      await ui.page.reload();
    }
  });
}
