// Starts clusters of the program in LATITUDE_BIN, and Chromium. Everything uses free ports of 127.0.0.1.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { chromium } from "playwright-core";

/** The limit of every wait, long enough for a busy machine. */
export const TIMEOUT = 60_000;

const PROGRAM = resolve(import.meta.dirname, process.env.LATITUDE_BIN ?? "../../../target/debug/latitude");
const ENVIRONMENT = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("LATITUDE_")));

/** Repeats a check until it neither throws nor returns a false value, and returns its result. */
export async function eventually(what, check) {
  for (const deadline = Date.now() + TIMEOUT; ; await sleep(100)) {
    let cause;
    try {
      const result = await check();
      if (result) return result;
    } catch (error) {
      cause = error;
    }
    if (Date.now() > deadline) throw new Error(`timed out until ${what}`, { cause });
  }
}

/** Processes of `latitude` in a temporary directory. */
class Cluster {
  /** Each has `address`, `url` and `pid`. */
  nodes = [];
  /** Flags for every command. */
  flags = [];
  #processes = [];

  constructor(dir) {
    this.dir = dir;
  }

  /** Starts a process. Its `find` waits for a pattern in its output. */
  spawn(words, input) {
    const child = spawn(PROGRAM, words, { cwd: this.dir, env: { ...ENVIRONMENT, TMPDIR: this.dir } });
    let output = "";
    for (const stream of [child.stdout, child.stderr])
      stream.on("data", (text) => (output = (output + text).slice(-65_536)));
    child.stdin.on("error", () => {}).end(input);
    this.#processes.push(child);
    const find = (pattern) =>
      eventually(`${words[0]} prints ${pattern}`, () => output.match(pattern) ?? Promise.reject(new Error(output)));
    return Object.assign(child, { find });
  }

  async exec(words, input) {
    const running = promisify(execFile)(PROGRAM, words, { cwd: this.dir, env: ENVIRONMENT, timeout: 5 * TIMEOUT });
    running.child.stdin.on("error", () => {}).end(input);
    return (await running).stdout;
  }

  /** Runs a command against a node. `words` is a list, or a line to split at its spaces. */
  run(words, { node = this.nodes[0], input } = {}) {
    const list = typeof words === "string" ? words.split(" ") : words;
    return this.exec([...list, "--to", node.address, ...this.flags], input);
  }

  /** Sends the lines of a script to a node, one after the other, until the returned process is killed. */
  load(node, line, count = 100_000) {
    const script = Array.from({ length: count }, (_, index) => `${line(index)}\n`).join("");
    return this.spawn(["shell", "--to", node.address, "--region", node.region, ...this.flags], script);
  }

  async stop() {
    for (const child of this.#processes.reverse().filter((of) => of.exitCode === null && of.signalCode === null)) {
      // A playground must get the chance to stop its nodes.
      child.kill(child.spawnargs[1] === "playground" ? "SIGINT" : "SIGKILL");
      await once(child, "exit");
    }
    await rm(this.dir, { recursive: true });
  }
}

async function start(setUp) {
  const cluster = new Cluster(await mkdtemp(join(tmpdir(), "latitude-console-")));
  try {
    await setUp(cluster);
    await cluster.run("admin status --wait 2m");
  } catch (error) {
    await cluster.stop();
    throw error;
  }
  return cluster;
}

/** `latitude playground`: three distant regions. Its `toggle` cuts off the third, or reconnects it. */
export function playground() {
  return start(async (cluster) => {
    const child = cluster.spawn(["playground"]);
    for (const region of ["eu", "us", "ap"]) {
      const [, url] = await child.find(new RegExp(`${region} +(http:\\S+/console)\\n`));
      const [, name, address, pid] = await child.find(new RegExp(`(n\\d) +${region} +(\\S+) +(\\d+)`));
      cluster.nodes.push({ name, region, address, url, pid: Number(pid) });
    }
    const [, pid] = await child.find(/kill -USR1 (\d+)\n/);
    cluster.toggle = () => process.kill(Number(pid), "SIGUSR1");
  });
}

/** An address that was free a moment ago. */
async function freeAddress() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return `127.0.0.1:${port}`;
}

/** One node without TLS. */
export const oneNode = (settings) => threeNodes({ settings, regions: ["eu"] });

/** Three nodes of `latitude start`, with or without TLS. Its `add` starts another. */
export function threeNodes({ tls = false, settings = [], regions = ["eu", "us", "ap"] } = {}) {
  return start(async (cluster) => {
    if (tls) {
      for (const line of ["init", "node 127.0.0.1 --out node", "client root"])
        await cluster.exec(["certs", ...line.split(" ")]);
      cluster.flags = ["--ca", "certs/ca.crt", "--cert", "certs/client.root.crt"];
    }
    const first = await freeAddress();
    cluster.add = async (region) => {
      const isFirst = cluster.nodes.length === 0;
      const flags = [
        "--store",
        `store${cluster.nodes.length}`,
        "--region",
        region,
        "--listen",
        isFirst ? first : "127.0.0.1:0",
        "--join",
        first,
        ...settings,
      ];
      const child = cluster.spawn(["start", ...flags, ...(tls ? ["--certs", "node"] : [])]);
      const [, url, address] = await child.find(/the console is at (https?:\/\/(\S+)\/console)/);
      cluster.nodes.push({ region, address, url, pid: child.pid });
      if (isFirst) await cluster.run("init");
      await cluster.run("admin status --wait 2m", { node: cluster.nodes.at(-1) });
      return cluster.nodes.at(-1);
    };
    for (const region of regions) await cluster.add(region);
  });
}

/** Chromium resolves only names in `.test`, and those to this machine. */
export function launch() {
  const rules = "--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1";
  return chromium.launch({
    executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
    args: [rules, "--no-proxy-server"],
  });
}

/**
 * Opens a view of a node's console. The page's `faults` lists its exceptions, its violations of the content security
 * policy, and its requests that leave the console or are not reads.
 */
export async function open(browser, node, view = "cluster", options = {}) {
  const page = await browser.newPage({ viewport: { width: 1024, height: 768 }, ignoreHTTPSErrors: true, ...options });
  page.setDefaultTimeout(TIMEOUT);
  page.faults = [];
  page.on("pageerror", (error) => page.faults.push(error.stack));
  page.on("console", (message) => {
    if (!message.text().startsWith("Failed to load resource")) page.faults.push(message.text());
  });
  page.on("request", (request) => {
    if (!request.url().startsWith(node.url) || request.method() !== "GET") page.faults.push(request.url());
  });
  await page.goto(`${node.url}#${view}`);
  return page;
}
