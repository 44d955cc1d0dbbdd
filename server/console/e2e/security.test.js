// Drives the login and the security pages against a node with authentication and encryption.

import assert from "node:assert/strict";
import { eventually } from "./cluster.js";
import { cluster, HTML, row, scenario, setUp, ui } from "./session.js";

const PASSWORD = "a password of some length";

setUp(() => cluster.start(true));

/** @param {Record<string, string>} fields */
async function signIn(fields) {
  for (const [label, value] of Object.entries(fields))
    await ui.page.getByLabel(label, { exact: true }).fill(value);
  await ui.click("Sign in");
}

/** @param {string} token */
async function signInWithToken(token) {
  await ui.click("Token");
  await signIn({ Token: token });
}

async function signOut() {
  ui.expectFailure(/401/);
  await ui.page.getByTitle("Account").click();
  await ui.click("Sign out");
  await ui.see("This cluster requires authentication.");
}

const closed = () => ui.dialog.waitFor({ state: "hidden" });

scenario("the login rejects a wrong token, and the right one survives a reload", async () => {
  ui.expectFailure(/401.*whoami$/);
  await ui.visit("access");
  await ui.see("This cluster requires authentication.");
  await ui.inspect("login");
  await signInWithToken("wrong");
  await ui.see("The token is wrong");
  await signInWithToken(cluster.adminToken);
  await ui.see("No tokens yet");
  await ui.page.reload();
  await ui.see("No tokens yet");
  assert.ok(!ui.page.url().includes(cluster.adminToken));
});

scenario("a role and a user are created, and their text stays text", async () => {
  await ui.visit("access?tab=roles");
  await ui.click("Create role");
  await ui.dialog.getByLabel("consume").check();
  await ui.inspect("create-role");
  await ui.dialog.getByLabel("MQTT topics").fill("devices/{username}/#\nall/cmd \n \n");
  await ui.submit({ Name: "reader", Description: HTML, Topics: "orders.>" });
  await row(/reader.*consume: topics orders\.>/).waitFor();
  assert.equal(await ui.page.locator("main :is(img, script, b)").count(), 0);
  const { grants } = await cluster.call("GET", "/auth/roles/reader");
  assert.deepEqual(grants[0].mqtt_topics.sort(), ["all/cmd", "devices/{username}/#"]);
  await ui.inspect("roles");
  await ui.click("Users");
  await ui.click("Create user");
  await ui.submit({ Name: "ann", Password: PASSWORD, Roles: "reader" });
  await row(/ann.*reader/).waitFor();
});

scenario("ACLs are listed, and their text stays text", async () => {
  await ui.visit("access?tab=acls");
  await ui.see("No ACLs yet");
  assert.equal(await ui.page.getByRole("button", { name: /^Create/ }).count(), 0);
  // Only a Kafka client can create an ACL; test_acl_listing.py checks the node's response.
  const resource = { resource_type: "Group", pattern_type: "Literal", name: HTML };
  const acl = { principal: `cert:${HTML}`, permission: "Deny", operation: "Read", host: "*" };
  const json = { count: 1, acls: [{ ...acl, ...resource }] };
  await ui.page.route("**/auth/acls", (route) => route.fulfill({ json }));
  await ui.page.reload();
  await row(/cert:<img.*Deny.*Read.*Group.*Literal.*<img/).waitFor();
  assert.equal(await ui.page.locator("main :is(img, script, b)").count(), 0);
  await ui.inspect("acls");
  await ui.page.unroute("**/auth/acls");
});

scenario("saving an old form restores neither a user's role nor a deleted role", async () => {
  ui.expectFailure(/409.*auth\/users\/bob$/);
  ui.expectFailure(/404.*auth\/roles\/gone$/);
  await cluster.call("POST", "/auth/roles", { name: "gone" }, 201);
  const bob = { name: "bob", password: PASSWORD, roles: ["admin"] };
  await cluster.call("POST", "/auth/users", bob, 201);
  await ui.visit("access?tab=users");
  await ui.click("Edit bob");
  await cluster.call("PATCH", "/auth/users/bob", { roles: [] });
  await ui.submit({ Roles: "admin, monitor" });
  await ui.dialog.getByRole("alert").getByText("has changed since it was read").waitFor();
  await ui.submit({ Roles: "admin", Password: `new ${PASSWORD}` });
  await closed();
  assert.deepEqual((await cluster.call("GET", "/auth/users/bob")).roles, []);

  await ui.visit("access?tab=roles");
  await ui.click("Edit gone");
  await cluster.call("DELETE", "/auth/roles/gone");
  await ui.submit({ Description: "edited" });
  await ui.dialog.getByRole("alert").getByText("does not exist").waitFor();
  await ui.click("Cancel");
});

scenario("a quota is created and edited, and the data key is rotated", async () => {
  await ui.visit("quotas");
  await ui.click("Create quota");
  await ui.submit({ Name: "fair", "Published bytes per second": "1MiB" });
  await row(/fair.*1 MiB\/s/).waitFor();
  await closed();
  await ui.click("Edit fair");
  await ui.submit({ "Number of topics": "50" });
  await row(/1 MiB\/s.*of 50/).waitFor();
  await ui.inspect("quotas");
  await ui.visit("encryption");
  await ui.click("Rotate keys");
  await ui.submit();
  await ui.see("n1 has a new data key.");
  await ui.inspect("encryption");
  await ui.visit("audit");
  await row(/admin:bootstrap.*role\.create.*reader/).waitFor();
  await ui.inspect("audit");
});

scenario("a token is shown once and rotated, and revoking it signs its holder out", async () => {
  await ui.visit("access");
  await ui.click("Create token");
  await ui.submit({ Name: "deploy", Roles: "admin" });
  await ui.click("Done");
  await ui.click("Rotate deploy");
  await ui.submit({ Overlap: "1h" });
  const token = await ui.dialog.getByLabel("The new token").inputValue();
  await ui.click("Done");
  await ui.click("End overlap of deploy");
  await ui.submit({ "Type deploy to confirm": "deploy" });
  await ui.see("Revoked the previous secrets of deploy.");
  await signOut();
  await signInWithToken(token);
  await ui.inspect("tokens");
  await ui.click("Revoke deploy");
  await ui.submit({ "Type deploy to confirm": "deploy" });
  await ui.see("The token is wrong, has expired or was revoked.");
});

scenario("a user sees only the granted topics, and causes no denials", async () => {
  ui.expectFailure(/401.*login$/);
  for (const topic of ["orders.paid", "salaries"])
    await cluster.call("PUT", `/topics/${topic}`, {});
  await ui.visit("");
  await signIn({ "User name": "ann", Password: "not the password" });
  await ui.page
    .getByRole("alert")
    .getByText(/password/)
    .waitFor();
  await signIn({ Password: PASSWORD });
  await row("orders.paid").waitFor();
  assert.equal(await row("salaries").count(), 0);
  assert.equal(await ui.page.getByRole("link", { name: /Access|Topology/ }).count(), 0);
  await ui.visit("topics/orders.paid?tab=traffic");
  await eventually("the topic's own rate", async () => {
    await cluster.call("POST", "/publish", { topic: "orders.paid", payload: "x" });
    return ui.page.locator(".legend", { hasText: /Published [1-9]/ }).count();
  });
  await ui.inspect("restricted");
  await signOut();
  assert.deepEqual((await cluster.call("GET", "/audit?outcome=denied")).events, []);
  assert.deepEqual((await cluster.call("GET", "/auth/tokens")).tokens, []);
});

scenario("a tenant's rates tell nothing about other topics", async () => {
  const grants = [{ actions: ["consume"], topics: ["orders.>"], groups: ["own", "mixed"] }];
  await cluster.call("POST", "/auth/roles", { name: "shop", grants }, 201);
  const { token } = await cluster.call(
    "POST",
    "/auth/tokens",
    { name: "shop", roles: ["shop"] },
    201,
  );
  const both = ["orders.paid", "salaries"];
  for (const [id, topics] of Object.entries({ own: [both[0]], other: [both[0]], mixed: both }))
    await cluster.call("POST", "/subscribe", { id, topics });
  await eventually("all rates", async () => {
    for (const topic of [...both, "salaries"])
      await cluster.call("POST", "/publish", { topic, payload: "x" });
    const { topics, subscriptions } = await cluster.call("GET", "/rates");
    return topics[0]?.topic === "salaries" && subscriptions.length === 3;
  });
  const headers = { authorization: `Bearer ${token}` };
  const rates = async (query = "") =>
    (await fetch(`${cluster.url}/rates${query}`, { headers })).json();
  assert.equal((await rates("?limit=1")).topics[0].topic, "orders.paid");
  const all = await rates();
  assert.doesNotMatch(JSON.stringify(all), /salaries|other|mixed|_audit/);
  assert.deepEqual([all.subscriptions[0].subscription, all.history.series], ["own", {}]);
  assert.ok((await rates("?subscription=own")).history.series.backlog);
  const mixed = await rates("?subscription=mixed");
  assert.deepEqual([mixed.subscriptions, mixed.history.series], [[], {}]);
  for (const query of ["?topic=salaries", "?topic=absent", "?subscription=other"])
    assert.equal((await rates(query)).status, 403, query);
  assert.equal((await rates("?node=n1")).status, 400);
});
