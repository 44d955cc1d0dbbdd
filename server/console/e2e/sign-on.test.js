// Drives single sign-on against three providers, one for each way in which a client authenticates.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after } from "node:test";
import { eventually } from "./cluster.js";
import { IdentityProvider, newKey } from "./provider.js";
import { cluster, scenario, setUp, ui } from "./session.js";

const SECRET = "a+secret: with/100% & more";
const [main, form, open] = [new IdentityProvider(), new IdentityProvider(), new IdentityProvider()];
const providers = [main, form, open];
const secretFile = join(cluster.createFolder("secrets"), "client");

setUp(async () => {
  await Promise.all(providers.map((one) => one.listen()));
  writeFileSync(secretFile, `${SECRET}\n`);
  const shared = "audience=sprawl client-id=console";
  cluster.flags = {
    "oidc-issuer": main.issuer,
    "oidc-audience": "sprawl",
    "oidc-client-id": "console",
    "oidc-client-secret-file": secretFile,
    "oidc-scopes": "groups",
    "oidc-provider": [
      `form issuer=${form.issuer} ${shared} client-secret-file=${secretFile}`,
      `open issuer=${open.issuer} ${shared}`,
    ].join(),
  };
  await cluster.start(true);
  main.register(cluster.url, "client_secret_basic", SECRET);
  form.register(cluster.url, "client_secret_post", SECRET);
  open.register(cluster.url, "none");
});
after(() => providers.forEach((one) => one.close()));

async function signOn(name = "localhost") {
  ui.expectFailure(/401/);
  for (const { issuer } of providers) ui.origins.add(issuer);
  await ui.page.context().clearCookies();
  await ui.click(`Continue with ${name}`);
}

/** @param {string} principal */
async function signOut(principal) {
  await ui.page.getByTitle("Account").click();
  await ui.dialog.getByText(principal, { exact: true }).waitFor();
  await ui.click("Sign out");
  await ui.see("This cluster requires authentication.");
}

const sessions = async () => (await cluster.call("GET", "/auth/tokens")).tokens.length;
/** @param {object} grant */
const redeem = async (grant) =>
  (await fetch(`${cluster.url}/auth/sso`, { method: "POST", body: JSON.stringify(grant) })).status;

scenario("a user signs in, gets the group's role and returns to the page", async () => {
  const grants = [{ actions: ["consume"], topics: ["orders"] }];
  await cluster.call(
    "POST",
    "/auth/roles",
    { name: "sales", grants, members: ["oidc-group:Sales"] },
    201,
  );
  await cluster.call("POST", "/publish", { topic: "orders", payload: "for sales" });
  await ui.visit("messages/orders");
  await ui.see("Continue with open");
  await ui.inspect("sign-on");
  const exchange = ui.page.waitForRequest((request) => request.method() === "POST");
  await signOn();
  await ui.see("for sales");
  assert.equal(ui.page.url(), `${cluster.url}/#/messages/orders`);
  assert.equal(await redeem((await exchange).postDataJSON()), 401, "a code works once");
  const headers = { authorization: `Bearer ${main.lastIdToken}` };
  assert.equal((await fetch(`${cluster.url}/auth/whoami`, { headers })).status, 401);
  assert.equal(await sessions(), 1);
  await signOut("oidc:ann");
  assert.equal(await sessions(), 0);
  const logins = () => cluster.call("GET", "/audit?action=login&outcome=success");
  await eventually("the audit event", async () => (await logins()).events.length);
  assert.equal((await logins()).events[0].principal, "oidc:ann");
});

scenario("named providers work with a secret in the form, and without one", async () => {
  await ui.visit("topics");
  for (const name of ["form", "open"]) {
    await signOn(name);
    await signOut(`oidc:@${name}/ann`);
  }
});

scenario("an ID token that is not for this sign-in gives no session", async () => {
  const faults = {
    "another sign-in": { claims: { nonce: "other" } },
    "another audience": { claims: { aud: "sprawl" } },
    "another client": { claims: { azp: "other" } },
    "another issuer": { claims: { iss: open.issuer } },
    "has expired": { claims: { exp: 1 } },
    signature: { key: newKey() },
  };
  for (const [reason, fault] of Object.entries(faults)) {
    main.fault = fault;
    await signOn();
    await ui.see(new RegExp(`Single sign-on failed.*${reason}`));
  }
  main.fault = null;
  assert.equal(await sessions(), 0);
});

scenario("a denial, a foreign response and a wrong client secret are explained", async () => {
  form.user = "";
  await signOn("form");
  await ui.see("Single sign-on failed: access_denied");
  await ui.page.goto(`${cluster.url}/?code=c&state=s`);
  await ui.see("it was not started in this tab");
  ui.expectFailure(/503.*sso$/);
  writeFileSync(secretFile, "wrong");
  await signOn();
  await ui.see("the identity provider is not usable");
});

scenario("a verifier is required, and wrong codes are rate-limited", async () => {
  const grant = { issuer: open.issuer, code: "c", redirect_uri: `${cluster.url}/`, nonce: "n" };
  assert.equal(await redeem({ ...grant, code_verifier: "" }), 422);
  const attempts = Array.from({ length: 60 }, () =>
    redeem({ ...grant, code_verifier: "v".repeat(43) }),
  );
  assert.deepEqual(new Set(await Promise.all(attempts)), new Set([401, 429]));
});
