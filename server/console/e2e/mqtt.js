// Scenarios for MQTT sessions and retained messages.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { eventually } from "./cluster.js";
import { cluster, row, scenario, ui } from "./session.js";

const CLIENT_ID = "<b>pump</b> #1";
const NAME = "plant/<b>level</b>";

/** @param {string} value */
const text = (value) => [0, Buffer.byteLength(value), ...Buffer.from(value)];
/** Encodes a packet of less than 128 bytes. @param {number} first @param {number[]} body */
const packet = (first, body) => Buffer.from([first, body.length, ...body]);

/** Opens a persistent MQTT 3.1.1 session that subscribes, and publishes a retained message. */
async function connectDevice() {
  /** @type {{ listeners: { protocol: string, address: string }[] }} */
  const { listeners } = await cluster.call("GET", "/status");
  const { address = "" } = listeners.find(({ protocol }) => protocol === "mqtt") ?? {};
  const socket = connect(Number(address.split(":")[1]), "127.0.0.1").unref();
  /** @param {Buffer} request @param {number[]} response */
  const exchange = async (request, response) => {
    socket.write(request);
    const [received] = await once(socket, "data", { signal: AbortSignal.timeout(30_000) });
    assert.deepEqual([...received], response);
  };
  await exchange(packet(0x10, [...text("MQTT"), 4, 0, 2, 0, ...text(CLIENT_ID)]), [0x20, 2, 0, 0]);
  await exchange(packet(0x82, [0, 1, ...text("commands/+"), 1]), [0x90, 3, 0, 1, 1]);
  await exchange(packet(0x33, [...text(NAME), 0, 2, ...Buffer.from("42")]), [0x40, 2, 0, 2]);
  return socket.on("error", () => socket.destroy()).resume();
}

export function mqttScenarios() {
  scenario("MQTT sessions and retained messages stay text, and are deleted", async () => {
    await ui.visit("mqtt");
    await ui.see("No MQTT sessions");
    const device = await connectDevice();
    await ui.page.reload();
    await row(/Connectedn1/).waitFor();
    await ui.inspect("mqtt-sessions");
    await ui.page.getByRole("link", { name: CLIENT_ID }).click();
    await row("commands/+").waitFor();
    assert.equal(await ui.page.locator("main b").count(), 0);
    await ui.inspect("mqtt-session");

    await ui.visit("mqtt");
    await ui.click(`Delete ${CLIENT_ID}`);
    await ui.submit({ [`Type ${CLIENT_ID} to confirm`]: CLIENT_ID });
    await ui.see("No MQTT sessions");
    await eventually("the connection to close", () => device.closed);

    await ui.click("Retained messages");
    await row(NAME).waitFor();
    await ui.inspect("mqtt-retained");
    await ui.page.getByLabel("Filter retained messages").fill("absent");
    await ui.see("No retained messages contain “absent”.");
    await ui.page.getByLabel("Filter retained messages").fill("");
    await ui.click(`Show ${NAME}`);
    assert.equal(await ui.page.getByRole("group", { name: "Payload" }).textContent(), "42");
    await ui.inspect("mqtt-retained-payload");
    await ui.click("Close");
    await ui.click(`Delete ${NAME}`);
    await ui.submit({ [`Type ${NAME} to confirm`]: NAME });
    await ui.see("No retained messages");
  });

  scenario("A connected client is found and disconnected", async () => {
    const device = await connectDevice();
    await ui.visit("clients");
    await row(CLIENT_ID).waitFor();
    assert.equal(await ui.page.locator("main b").count(), 0);
    await ui.inspect("clients");
    await ui.page.getByLabel("Name contains").fill("pump");
    await ui.page.keyboard.press("Enter");
    await ui.click(`Disconnect ${CLIENT_ID}`);
    await ui.submit({});
    await eventually("the connection to close", () => device.closed);
    await ui.see("No matching connections");
  });
}
