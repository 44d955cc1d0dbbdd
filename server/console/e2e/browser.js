// The console in Chromium, with the checks that apply to every page.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { OUTPUT, WAIT_MS } from "./cluster.js";

function findChromium() {
  const folders = (process.env.PATH ?? "").split(delimiter);
  const names = ["chromium", "chromium-browser", "google-chrome"];
  const found = names
    .flatMap((name) => folders.map((folder) => join(folder, name)))
    .find(existsSync);
  return (
    process.env.CHROMIUM ||
    found ||
    assert.fail("chromium is not on PATH; install it, or set CHROMIUM")
  );
}

/** @param {string} url */
export async function openConsole(url) {
  const browser = await chromium.launch({
    executablePath: findChromium(),
    args: ["--disable-gpu", "--disable-quic"],
  });
  const page = await browser.newPage({
    viewport: { width: 1360, height: 860 },
    reducedMotion: "reduce",
    // The tests issue their own certificates.
    ignoreHTTPSErrors: url.startsWith("https:"),
  });
  page.setDefaultTimeout(WAIT_MS);
  /** @type {string[]} */
  const problems = [];
  /** @type {RegExp[]} */
  const expected = [];
  const origins = new Set([url]);
  page.on("pageerror", (error) => problems.push(String(error.stack)));
  page.on("console", (message) => {
    if (message.type() === "error") problems.push(`${message.text()} ${message.location().url}`);
  });
  page.on("request", (request) => {
    if (!origins.has(new URL(request.url()).origin))
      problems.push(`external request: ${request.url()}`);
  });
  await page.addInitScript(() => {
    addEventListener("securitypolicyviolation", (event) =>
      console.error(`CSP violation: ${event.violatedDirective}`),
    );
  });
  const dialog = page.getByRole("dialog");

  return {
    page,
    dialog,
    /** The origins to which the browser may send requests. */
    origins,
    close: () => browser.close(),
    /** @param {string} route */
    visit: (route) => page.goto(`${url}/#/${route}`),
    /** @param {string | RegExp} text */
    see: (text) => page.getByText(text).first().waitFor(),
    /** @param {string} name */
    click: (name) => page.getByRole("button", { name, exact: true }).click(),

    /** Fills in the open dialog and submits it. @param {Record<string, string>} fields */
    async submit(fields = {}) {
      for (const [label, value] of Object.entries(fields))
        await dialog.getByLabel(label, { exact: true }).fill(value);
      await dialog.locator("[type=submit]").click();
    },

    /** Allows the browser to log this failed request during the current test. @param {RegExp} pattern */
    expectFailure: (pattern) => expected.push(pattern),

    /** Fails on the errors and CSP violations since the last call. */
    assertClean() {
      const allowed = expected.splice(0);
      const isExpected = (/** @type {string} */ text) =>
        text.startsWith("Failed to load resource") && allowed.some((pattern) => pattern.test(text));
      assert.deepEqual(
        problems.splice(0).filter((text) => !isExpected(text)),
        [],
      );
    },

    /** Runs axe-core on the page and takes a screenshot, in both themes. @param {string} name */
    async inspect(name) {
      await page.waitForFunction(() => !document.querySelector(".skeleton"));
      assert.deepEqual(await page.locator(".failed").allTextContents(), []);
      if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
      for (const colorScheme of /** @type {const} */ (["dark", "light"])) {
        await page.emulateMedia({ colorScheme });
        await page.locator(`html[data-theme=${colorScheme}]`).waitFor();
        /** @type {axe.AxeResults["violations"]} */
        const violations = await page.evaluate(
          "axe.run({ preload: false, resultTypes: ['violations'] }).then((all) => all.violations)",
        );
        await page.evaluate(() => document.querySelector(".toast")?.setAttribute("hidden", ""));
        await page.screenshot({
          path: join(OUTPUT, `${name}-${colorScheme}.png`),
          fullPage: true,
          caret: "initial",
        });
        await page.evaluate(() => document.querySelector(".toast")?.removeAttribute("hidden"));
        const serious = violations.filter(
          ({ impact }) => impact === "serious" || impact === "critical",
        );
        assert.deepEqual(
          serious.map(({ id, nodes }) => `${id}: ${nodes[0]?.html}`),
          [],
          `${name}, ${colorScheme}`,
        );
      }
      assert.ok(
        await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth),
        `${name} is wider than the window`,
      );
      const hidden = await page.evaluate(() => {
        const list = document.querySelector(".sidebar nav");
        return list && innerHeight >= 860 ? list.scrollHeight - list.clientHeight : 0;
      });
      assert.equal(hidden, 0, `${name}: the navigation does not fit the window`);
    },
  };
}
