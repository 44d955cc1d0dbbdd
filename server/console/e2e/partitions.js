// Scenarios for key ranges, and for the messages that only an append can store.

import assert from "node:assert/strict";
import { cluster, row, scenario, ui } from "./session.js";

export function partitionScenarios() {
  scenario("key ranges are split, merged and grown, and a refusal is explained", async () => {
    ui.expectFailure(/409.*topics\/clicks/);
    await cluster.call("PUT", "/topics/clicks", { partitions: 1, routing: "range" });
    await ui.visit("topics/clicks?tab=ranges");
    await ui.click("Merge partition 0");
    await ui.submit();
    await ui.dialog.getByRole("alert").getByText("no partition to merge it into").waitFor();
    await ui.inspect("merge-refused");
    await ui.click("Cancel");
    await ui.click("Split partition 0");
    await ui.submit();
    await row(/Partition 1 8000000000000000–ffffffffffffffff50%/).waitFor();

    await ui.click("Add partitions");
    await ui.submit({ "Total number of partitions": "1" });
    await ui.dialog.getByRole("alert").waitFor();
    await ui.submit({ "Total number of partitions": "4" });
    await row(/Partition 3 [\da-f–]{33}25%/).waitFor();
    await ui.dialog.waitFor({ state: "hidden" });
    await ui.click("Merge partition 3");
    await ui.dialog.getByLabel("Merge into").selectOption({ index: 1 });
    await ui.submit();
    await row("Partition 3 Emptied").waitFor();
    await ui.inspect("key-ranges");
  });

  scenario("key ranges show hot partitions and pending moves", async () => {
    // Only this response is substituted, because a real move ends within milliseconds.
    const topic = await cluster.call("GET", "/topics/clicks");
    topic.partitions[1].hot = true;
    topic.moves = [{ from: 0, to: 3, key_range: topic.partitions[0].key_range }];
    await ui.page.route("**/topics/clicks", (route) => route.fulfill({ json: topic }));
    try {
      await ui.visit("topics/clicks?tab=ranges");
      await ui.see("of the keys, from partition 0 to partition 3");
      await row("Partition 1 Hot").waitFor();
      await row("Partition 3 Moving keys").waitFor();
      await ui.inspect("key-ranges-moving");
    } finally {
      await ui.page.unroute("**/topics/clicks");
    }
  });

  scenario(
    "automatic splits are turned on and off, and a new topic has modulo routing",
    async () => {
      ui.expectFailure(/404.*topics\/ledger$/);
      const setting = async () => (await cluster.call("GET", "/topics/clicks")).auto_split;
      await ui.visit("topics/clicks?tab=ranges");
      await ui.click("Automatic splits: off");
      await ui.dialog.getByRole("checkbox").check();
      await ui.submit({ "Maximum partitions": "8", "Split above (bytes/s)": "1MiB" });
      await ui.click("Automatic splits: on");
      const { max_partitions, split_bytes_per_second } = await setting();
      assert.deepEqual([max_partitions, split_bytes_per_second], [8, 2 ** 20]);
      await ui.inspect("auto-split");
      await ui.dialog.getByRole("checkbox").uncheck();
      await ui.submit();
      await ui.see("Automatic splits: off");
      assert.equal(await setting(), false);

      await ui.visit("topics");
      await ui.click("Create topic");
      await ui.submit({ Name: "ledger" });
      await ui.click("Key ranges");
      await ui.see("This topic has no key ranges");
      await ui.click("Add partitions");
      await ui.see("Most keys change their partition.");
      await ui.inspect("grow-modulo");
      await ui.submit();
      await ui.see("ledger has 2 partitions.");
    },
  );

  scenario("null and binary fields are shown, and the live tail follows a split", async () => {
    const append = (/** @type {number} */ partition, /** @type {object} */ message) =>
      cluster.call("POST", `/topics/table/partitions/${partition}/append`, { messages: [message] });
    await cluster.call("PUT", "/topics/table", { partitions: 1, routing: "range" });
    await append(0, {
      key_base64: "/wAK",
      payload: null,
      create_time: "2020-06-15T12:00:00Z",
      header_list: [
        { name: "tag", value: "<b>one</b>" },
        { name: "tag", value_base64: "/g==" },
        { name: "tag", value: null },
      ],
    });
    await ui.visit("topics/table");
    await row(/Binary\/wAKNull/).waitFor();
    await ui.click("Offset 0 of partition 0");
    await ui.see("this is a tombstone");
    await ui.see(/KeyBase64 \/wAKCreated2020-06-1[56]/);
    await ui.see("tag<b>one</b>tagBase64 /g==tagNull");
    await ui.inspect("tombstone");

    await ui.click("Live tail");
    await cluster.call("POST", "/topics/table/partitions/0/split");
    await append(1, { payload: "after the split" });
    await row("after the split").waitFor();
    await ui.page.getByLabel("Filter or search messages").fill("/wak");
    await ui.see("1 of 2 messages loaded");
  });
}
