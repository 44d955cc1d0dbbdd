// The cluster and the browser that all scenarios share.

import { after, before, test } from "node:test";
import { openConsole } from "./browser.js";
import { Cluster } from "./cluster.js";

export const HTML = `<img src="x" onerror="document.title='ran'"><script>document.title='ran'</script><b>bold</b>`;

export const cluster = new Cluster();
/** @type {Awaited<ReturnType<typeof openConsole>>} */
export let ui;

/** Starts the cluster and the browser before the first scenario. */
export function setUp(start = () => cluster.start(), url = () => cluster.url) {
  before(async () => {
    await start();
    ui = await openConsole(url());
  });
}

after(async () => {
  await ui?.close();
  await cluster.stop();
});

/** @param {string} name @param {() => Promise<void>} body */
export function scenario(name, body) {
  test(name, async () => {
    try {
      await body();
    } finally {
      await ui.page.keyboard.press("Escape");
      ui.assertClean();
    }
  });
}

/** @param {string | RegExp} hasText */
export const row = (hasText) => ui.page.locator("tbody tr", { hasText });

/**
 * Loads a page with fixed responses, for states that one node does not reach.
 * @param {string} route @param {Record<string, object>} responses
 */
export async function visitWith(route, responses) {
  for (const [path, json] of Object.entries(responses))
    await ui.page.route(cluster.url + path, (request) => request.fulfill({ json }));
  await ui.visit(route);
  await ui.page.reload();
}
