// Measures, on three nodes with 1,000 ranges, the time until a view appears, and the CPU that an open view costs.
//
// One page costs less than the noise of an idle node. So its requests are recorded, and repeated at a higher rate.

import { readFileSync, readdirSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { launch, open, threeNodes } from "./harness.js";

const SECONDS = 60;
const REPEATS = 8;
/** Each view, and an element that shows its data. */
const VIEWS = {
  cluster: "meter",
  load: ".strip",
  ranges: ".pages",
  local: "td",
  "data?keyspace=many&key=a": ".agreement .good",
};

/** The CPU time of the threads of a process, in nanoseconds, by thread. */
function cpu(pid) {
  const time = (thread) => parseInt(readFileSync(`/proc/${pid}/task/${thread}/schedstat`, "utf8"));
  return new Map(readdirSync(`/proc/${pid}/task`).map((thread) => [thread, time(thread)]));
}

/** The CPU seconds of each node during `work`, and the duration of `work`. */
async function measure({ nodes }, work) {
  const [before, start] = [nodes.map(({ pid }) => cpu(pid)), performance.now()];
  await work();
  const used = ({ pid }, node) => [...cpu(pid)].reduce((sum, [id, ns]) => sum + ns - (before[node].get(id) ?? 0), 0);
  return { used: nodes.map((node, index) => used(node, index) / 1e9), seconds: (performance.now() - start) / 1000 };
}

/** The addresses that an open page requests in `SECONDS`, after its first requests. */
async function record(page) {
  await sleep(3000);
  const urls = [];
  page.on("request", (request) => urls.push(request.url()));
  await sleep(SECONDS * 1000);
  await page.close();
  return urls;
}

/** Sends one request at a time, so that no two share their work. */
async function replay(urls) {
  for (const url of Array(REPEATS).fill(urls).flat()) {
    const response = await fetch(url);
    const body = await response.text();
    if (!response.ok) throw new Error(`${url}: ${body}`);
    await sleep(10);
  }
}

const [browser, cluster] = [await launch(), await threeNodes()];
try {
  await cluster.run("admin keyspace create many --ranges 1000 --timeout 3m");
  await cluster.run("admin status --wait 3m");
  // New ranges take a while to become quiet.
  await sleep(60_000);
  const quiet = await measure(cluster, () => sleep(SECONDS * 1000));
  const idle = quiet.used.map((used) => used / quiet.seconds);
  console.log(`idle: ${(100 * idle[0]).toFixed(1)} % of a core`);
  for (const [view, element] of Object.entries(VIEWS)) {
    const page = await open(browser, cluster.nodes[0], view);
    const shown = await page.waitForFunction((of) => document.querySelector(of) && performance.now(), element);
    const [ms, urls] = [await shown.jsonValue(), await record(page)];
    const { used, seconds } = await measure(cluster, () => replay(urls));
    const [own, ...others] = used.map((all, node) => (100 * (all - idle[node] * seconds)) / REPEATS / SECONDS);
    const costs = `${own.toFixed(2)} % of a core, the others up to ${Math.max(...others).toFixed(2)} %`;
    console.log(`${view}: shown after ${ms.toFixed(0)} ms; ${urls.length} requests; costs its node ${costs}`);
  }
} finally {
  await browser.close();
  await cluster.stop();
}
