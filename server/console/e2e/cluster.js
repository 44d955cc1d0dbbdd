// Real nodes on loopback ports, and traffic for them.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import {
  closeSync,
  createWriteStream,
  existsSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
  writeSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

const ROOT = resolve(import.meta.dirname, "../../..");
const BINARY = resolve(ROOT, process.env.SPRAWL_BINARIES ?? "target/debug", "sprawl");
/** The folder for screenshots and the nodes' logs. */
export const OUTPUT = join(ROOT, "target/console");
export const WAIT_MS = 30_000;

/** @typedef {{ name: string, url: string, address: string, kill: () => Promise<void> }} Node */

/**
 * Polls until a condition holds.
 * @param {string} what
 * @param {() => Promise<unknown> | unknown} condition
 */
export async function eventually(what, condition, timeoutMs = WAIT_MS) {
  const deadline = Date.now() + timeoutMs;
  while (!(await condition())) {
    assert.ok(Date.now() < deadline, `timed out waiting for ${what}`);
    await sleep(100);
  }
}

export class Cluster {
  /** @type {Node[]} */
  nodes = [];
  adminToken = "";
  /** The only destination of connectors, as HOST:PORT. */
  connectorAllow = "";
  /** Further flags for every node. @type {Record<string, string>} */
  flags = {};
  #folder = mkdtempSync(join(tmpdir(), "sprawl-console-"));
  #traffic = { isRunning: false, done: Promise.resolve() };

  /** The address of the node that serves the console. */
  get url() {
    return this.nodes[0]?.url ?? assert.fail("no node is running");
  }

  /** Starts one node whose connectors may reach `destination`, and sign with `hook-key`. @param {string} destination */
  async startForConnectors(destination) {
    this.connectorAllow = destination;
    writeFileSync(join(this.#folder, "hook-key"), randomBytes(32).toString("base64"), {
      mode: 0o600,
    });
    await this.start();
  }

  /** Starts one node, as the source of another cluster's mirror. */
  async startAsSource() {
    await this.#startNode("source", "us-east-a");
  }

  /** Starts one node with the default settings. @param {string} name */
  async startAlone(name) {
    mkdirSync(OUTPUT, { recursive: true });
    await this.#startNode(name, "eu-west-a", { "memory-to-disk-age": "1s" });
  }

  /** Starts one node whose object store is a folder. @param {string} name */
  async startWithStore(name) {
    mkdirSync(OUTPUT, { recursive: true });
    const store = { "storage-type": "folder", "archive-folder": this.createFolder("objects") };
    await this.#startNode(name, "eu-west-a", store);
  }

  /** Returns the path of a new folder, which is removed with the cluster. @param {string} name */
  createFolder(name) {
    const folder = join(this.#folder, name);
    mkdirSync(folder);
    return folder;
  }

  /** Damages a stored payload in the nodes' segment files. @param {string} payload */
  flipBit(payload) {
    const names = readdirSync(this.#folder, { recursive: true, encoding: "utf8" });
    let flips = 0;
    for (const name of names.filter((one) => one.includes("/segments/"))) {
      const file = openSync(join(this.#folder, name), "r+");
      const at = readFileSync(file).indexOf(payload);
      if (at >= 0) flips += writeSync(file, Buffer.of(payload.charCodeAt(0) ^ 1), 0, 1, at);
      closeSync(file);
    }
    assert.ok(flips > 0, `no segment file holds ${payload}`);
  }

  /** Starts three nodes or, if `isSecure`, one with authentication and encryption at rest. */
  async start(isSecure = false) {
    if (isSecure) {
      this.adminToken = randomBytes(24).toString("hex");
      writeFileSync(join(this.#folder, "root.key"), randomBytes(32).toString("hex"), {
        mode: 0o600,
      });
    }
    assert.ok(existsSync(BINARY), `${BINARY} does not exist; build it, or set SPRAWL_BINARIES`);
    const isSingle = Boolean(this.adminToken || this.connectorAllow);
    if (!isSingle) rmSync(OUTPUT, { recursive: true, force: true });
    mkdirSync(OUTPUT, { recursive: true });
    await this.#startNode(this.connectorAllow ? "streams" : "n1", "eu-west-a");
    if (isSingle) return;
    await Promise.all([this.#startNode("n2", "eu-west-b"), this.#startNode("n3", "eu-west-c")]);
    await eventually("three voters", async () => {
      /** @type {{ nodes?: { role: string }[] }} */
      const { nodes = [] } = await (await fetch(`${this.url}/cluster/status`)).json();
      return nodes.filter(({ role }) => role === "leader" || role === "voter").length === 3;
    });
  }

  /** @param {string} name @param {string} zone @param {Record<string, string>} extraFlags */
  async #startNode(name, zone, extraFlags = {}) {
    const flags = {
      ...this.flags,
      ...extraFlags,
      "node-id": name,
      zone,
      "data-dir": join(this.#folder, name),
      shards: "1",
      "bind-addr": "127.0.0.1",
      "http-addr": "127.0.0.1",
      "bind-port": "0",
      "http-port": "0",
      "health-port": "0",
      ...(this.nodes[0]
        ? { seeds: this.nodes[0].address }
        : { "mqtt-port": "0", "grpc-port": "0" }),
      ...(this.connectorAllow && {
        "connector-allow": this.connectorAllow,
        "connector-secrets-dir": this.#folder,
      }),
      ...(this.adminToken && {
        "admin-token": this.adminToken,
        "encryption-key-file": join(this.#folder, "root.key"),
      }),
    };
    // Variables such as SPRAWL_BINARIES are not meant for the node.
    const env = { PATH: process.env.PATH };
    const child = spawn(
      BINARY,
      Object.entries(flags).map(([flag, value]) => `--${flag}=${value}`),
      { env },
    );
    const exited = once(child, "exit");
    process.once("exit", () => child.kill("SIGKILL"));
    const kill = async () => {
      child.kill("SIGKILL");
      await exited;
    };
    const node = { name, url: "", address: "", kill };
    this.nodes.push(node);
    const log = createWriteStream(join(OUTPUT, `${name}${this.adminToken && "-secure"}.log`));
    let printed = "";
    for (const stream of [child.stdout, child.stderr]) {
      stream.on("data", (chunk) => {
        log.write(chunk);
        if (!node.url) printed += chunk;
      });
    }
    await eventually(`${name} to start`, () => {
      assert.equal(child.exitCode, null, printed);
      [, node.address = "", node.url = ""] = / at (\S+), HTTP on (\S+),/.exec(printed) ?? [];
      return node.url;
    });
  }

  /** Sends a request that must succeed. @param {string} method @param {string} path @param {object} [body] */
  async call(method, path, body, status = 200) {
    const headers = this.adminToken ? { authorization: `Bearer ${this.adminToken}` } : undefined;
    const response = await fetch(this.url + path, {
      method,
      headers,
      body: body && JSON.stringify(body),
    });
    const text = await response.text();
    assert.equal(response.status, status, `${method} ${path}: ${text}`);
    return JSON.parse(text);
  }

  /** Publishes at a periodic rate. `billing` keeps up, and `analytics` falls behind. */
  async startTraffic() {
    const topics = [
      "orders.paid",
      "orders.paid",
      "orders.paid",
      "page.views",
      "page.views",
      "sensor.kitchen",
    ];
    for (const topic of new Set(topics))
      await this.call("PUT", `/topics/${topic}`, { partitions: 3 });
    await this.call("POST", "/subscribe", { id: "billing", topics: ["orders.*"] });
    await this.call("POST", "/subscribe", { id: "analytics", topics: ["sensor.*"] });
    let order = 0;
    const run = async () => {
      while (this.#traffic.isRunning) {
        const length = Math.round(24 + 12 * Math.sin((Date.now() / 20_000) * 2 * Math.PI));
        await this.call(
          "POST",
          "/publish/batch",
          Array.from({ length }, (_, index) => ({
            topic: topics[index % topics.length],
            key: `customer-${++order % 97}`,
            headers: { region: "eu" },
            payload: { order, total: (order % 900) / 10, currency: "EUR" },
          })),
        );
        /** @type {{ messages: { ack_token: string }[] }} */
        const { messages } = await this.call("GET", "/subscriptions/billing/messages?max=100");
        const tokens = messages.map((message) => message.ack_token);
        if (tokens.length > 0) await this.#acknowledge(tokens);
        await sleep(250 - (Date.now() % 250));
      }
    };
    this.#traffic.isRunning = true;
    this.#traffic.done = run();
  }

  /** Repeats the request if its outcome is unknown, as a client must. @param {string[]} tokens */
  async #acknowledge(tokens) {
    await eventually("an acknowledgement", async () => {
      const request = { method: "POST", body: JSON.stringify({ tokens }) };
      const response = await fetch(`${this.url}/subscriptions/billing/ack`, request);
      assert.ok([200, 504].includes(response.status), await response.text());
      return response.ok;
    });
  }

  async stopTraffic() {
    this.#traffic.isRunning = false;
    await this.#traffic.done;
  }

  async stop() {
    await this.stopTraffic().catch(() => {});
    await Promise.all(this.nodes.map((node) => node.kill()));
    rmSync(this.#folder, { recursive: true, force: true });
  }
}
