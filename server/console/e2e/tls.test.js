// Drives the pages for access, connectors and mirrors over TLS, as an admin from single sign-on.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { after } from "node:test";
import { Cluster, eventually } from "./cluster.js";
import { IdentityProvider } from "./provider.js";
import { cluster, row, scenario, setUp, ui } from "./session.js";

const provider = new IdentityProvider();
const source = new Cluster();
const secrets = cluster.createFolder("secrets");
const webhook = { address: "", status: 500, deliveries: 0 };

/** The browser and the mirror use TLS. The test's own requests use plain HTTP on the same port. */
const secureUrl = (/** @type {Cluster} */ { url }) => url.replace("http:", "https:");

/** Issues a CA and a certificate for loopback, and returns the flags that serve it. */
function issueCertificate() {
  /** @param {string} name @param {string} options */
  const issue = (name, options) => {
    const key = `-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ${name}.key`;
    const command = `req -x509 -days 365 ${key} -out ${name}.crt -subj /CN=${name} ${options}`;
    execFileSync("openssl", command.split(" "), { cwd: secrets, stdio: "pipe" });
  };
  issue("ca", "-addext keyUsage=keyCertSign");
  issue(
    "node",
    "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1",
  );
  const [cert, key] = [join(secrets, "node.crt"), join(secrets, "node.key")];
  return { "tls-cert": cert, "tls-key": key, "tls-mode": "optional" };
}

async function startWebhook() {
  const server = createServer((request, response) => {
    response.statusCode = webhook.status;
    if (webhook.status === 200) webhook.deliveries += 1;
    request.resume().on("end", () => response.end());
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());
  webhook.address = `127.0.0.1:${port}`;
}

async function start() {
  await Promise.all([provider.listen(), startWebhook()]);
  source.flags = issueCertificate();
  cluster.flags = {
    ...source.flags,
    "oidc-issuer": provider.issuer,
    "oidc-audience": "sprawl",
    "oidc-client-id": "console",
    "oidc-scopes": "groups",
    "connector-allow": webhook.address,
    "connector-secrets-dir": secrets,
  };
  await Promise.all([cluster.start(true), source.start(true)]);
  for (const node of [...cluster.nodes, ...source.nodes])
    node.url = node.url.replace("https:", "http:");
  provider.register(secureUrl(cluster), "none");
  writeFileSync(join(secrets, "hook-key"), randomBytes(32).toString("base64"), { mode: 0o600 });
  writeFileSync(join(secrets, "mirror-east"), source.adminToken, { mode: 0o600 });
}

setUp(start, () => secureUrl(cluster));
after(async () => {
  provider.close();
  await source.stop();
});

scenario("an admin signs on, and a list is not taken for one member of a role", async () => {
  const role = { name: "ops", cluster: "admin", members: ["oidc-group:Sales"] };
  await cluster.call("POST", "/auth/roles", role, 201);
  ui.expectFailure(/401/);
  ui.expectFailure(/422.*(auth\/roles|quotas)$/);
  ui.origins.add(provider.issuer);
  await ui.visit("access?tab=roles");
  await ui.click("Continue with localhost");
  await ui.click("Create role");
  await ui.submit({ Name: "pair", Members: "user:ann, user:bob" });
  await ui.dialog.getByRole("alert").getByText("is not one principal").waitFor();
  await ui.submit({ Members: "user:ann\nuser:bob" });
  await row(/pair.*user:ann, user:bob/).waitFor();
  await ui.visit("quotas");
  await ui.click("Create quota");
  await ui.submit({ Name: "pair", Principals: "user:ann, user:bob" });
  await ui.dialog.getByRole("alert").getByText("is not one principal").waitFor();
});

scenario("old forms restore neither a role's members nor a token's roles", async () => {
  ui.expectFailure(/409.*auth\/(roles|tokens)\//);
  await ui.visit("access?tab=roles");
  await ui.click("Edit pair");
  await cluster.call("PUT", "/auth/roles/pair", { members: ["user:ann"] });
  await ui.submit({ Description: "edited" });
  await ui.dialog.getByRole("alert").getByText("has changed since it was read").waitFor();
  await ui.click("Cancel");
  assert.deepEqual((await cluster.call("GET", "/auth/roles/pair")).members, ["user:ann"]);

  await cluster.call("POST", "/auth/tokens", { name: "deploy", roles: ["admin"] }, 201);
  await ui.visit("access");
  await ui.click("Edit deploy");
  await cluster.call("PATCH", "/auth/tokens/deploy", { roles: [] });
  await ui.submit({ Roles: "admin, monitor" });
  await ui.dialog.getByRole("alert").getByText("has changed since it was read").waitFor();
  assert.deepEqual((await cluster.call("GET", "/auth/tokens/deploy")).roles, []);
});

scenario("a connector that dead-letters everything says so, and is redriven", async () => {
  await cluster.call("PUT", "/topics/orders", { dead_letter_topic: "rejects" });
  await cluster.call("PUT", "/topics/rejects", {});
  await cluster.call("POST", "/publish", { topic: "orders", payload: "x" });
  await ui.visit("connectors");
  await ui.click("Create connector");
  const config = { url: `http://${webhook.address}/`, signing_secret: "hook-key", max_attempts: 1 };
  await ui.submit({ Name: "hook", Topic: "orders", Settings: JSON.stringify(config) });
  await ui.see("its latest messages became dead letters");
  await ui.inspect("connector-degraded");
  await ui.visit("overview");
  await ui.see("connectors_failing");
  await ui.visit("dead-letters");
  await row(/^rejectsorders/).waitFor();
  await row(/^_dead\.connectors\.hookordershook1/).waitFor();

  webhook.status = 200;
  await ui.visit("connectors");
  await row("hookDegraded").getByRole("link", { name: "hook" }).click();
  await ui.page.getByRole("link", { name: "Show the dead letters" }).click();
  await ui.click("Redrive");
  await ui.submit();
  await ui.see("Redrove 1 message");
  await eventually("the delivery", () => webhook.deliveries === 1);
  await ui.visit("connectors");
  await row("hookRunning").waitFor();
});

scenario("a mirror of a secured cluster is created, checked, paused and deleted", async () => {
  await source.call("PUT", "/topics/invoices", { partitions: 1 });
  await source.call("POST", "/publish", { topic: "invoices", payload: "x" });
  await ui.visit("mirrors");
  await ui.click("Create mirror");
  await ui.inspect("create-mirror");
  await ui.submit({
    Name: "dr",
    Topics: "invoices",
    Source: secureUrl(source),
    "Token secret": "mirror-east",
    "Trusted CAs": readFileSync(join(secrets, "ca.crt"), "utf8"),
  });
  await row("invoicesMirroring10").waitFor();

  ui.expectFailure(/409.*mirrors\/dr(\/promote)?$/);
  await ui.click("Promote");
  await ui.dialog.getByLabel("Dry run").check();
  await ui.submit({ "Type dr to confirm": "dr" });
  await eventually("the audit event", async () => {
    return (await cluster.call("GET", "/audit?action=mirror.promote.dry_run")).events.length;
  });
  assert.deepEqual((await cluster.call("GET", "/audit?action=mirror.promote")).events, []);
  await ui.page.keyboard.press("Escape");
  await ui.click("Pause");
  await row("invoicesPaused").waitFor();

  ui.expectFailure(/404.*mirrors\/dr$/);
  await ui.click("Delete");
  await ui.submit({ "Type dr to confirm": "dr" });
  await ui.dialog.getByRole("alert").getByText("has read-only topics").waitFor();
  await ui.dialog.getByLabel("Make its topics writable").check();
  await ui.submit();
  await ui.see("No mirrors yet");
  await cluster.call("POST", "/publish", { topic: "invoices", payload: "y" });
});

scenario("the audit log's filter reaches beyond the loaded rows, and stays", async () => {
  const update = () => cluster.call("PATCH", "/topics/rejects", {});
  for (let round = 0; round < 52; round++) await Promise.all(Array.from({ length: 10 }, update));
  await ui.visit("audit");
  const filter = ui.page.getByLabel("Filter events");
  await filter.fill("ROLES/PAIR");
  await row(/oidc:ann.*role\.create/).waitFor();
  await filter.fill("topics/rejects");
  await ui.click("Load the next part");
  await ui.page.getByRole("button", { name: "Load the first part" }).waitFor();
  await row("topic.update").first().waitFor();
  assert.equal(await filter.inputValue(), "topics/rejects");
  assert.equal(await row("role.create").count(), 0);
});
