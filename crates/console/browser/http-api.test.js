// The HTTP API in a browser: a page can neither read nor write, and a stored value is never rendered.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, before, test } from "node:test";

import { launch, oneNode, TIMEOUT } from "./harness.js";

const VALUES = {
  "v.html": "<!doctype html><title>rendered</title>",
  "v.js": "window.leaked = true",
  "v.svg": '<svg xmlns="http://www.w3.org/2000/svg" width="1" height="1"/>',
};

let cluster, browser, site, port;

const keysAt = (host) => `http://${host}:${port}/v1/kv/default`;

async function visit(url) {
  const page = await browser.newPage();
  page.setDefaultTimeout(TIMEOUT);
  await page.goto(url);
  return page;
}

/** Runs in a page. Tries each way to read and write, and returns the ways that gave the page a value. */
async function tryAll(keys) {
  const add = (tag, properties, parent = document.body) =>
    parent.appendChild(Object.assign(document.createElement(tag), properties));
  const succeeds = (target, event = "load") =>
    new Promise((resolve) => {
      target.addEventListener(event, () => resolve(true));
      target.addEventListener("error", () => resolve(false));
    });
  const fetches = async (key, options) => (await fetch(`${keys}/${key}`, options).catch(() => null))?.ok;
  const body = '{"put":"x"}';
  const results = {
    get: await fetches("v.js"),
    put: await fetches("put", { method: "PUT", body }),
    delete: await fetches("v.html", { method: "DELETE" }),
    json: await fetches("json", { method: "POST", body, headers: { "content-type": "application/json" } }),
    simple: await fetches("simple", { method: "POST", body, mode: "no-cors" }),
    script: await succeeds(add("script", { src: `${keys}/v.js` })),
    image: await succeeds(add("img", { src: `${keys}/v.svg` })),
    watch: await succeeds(new EventSource(keys.replace("/kv/", "/watch/")), "message"),
  };
  const frame = add("iframe", { name: "result" });
  const form = add("form", { action: `${keys}/form`, method: "POST", enctype: "text/plain", target: "result" });
  add("input", { name: '{"put":"', value: '"}' }, form);
  form.submit();
  await succeeds(frame);
  return Object.keys(results).filter((way) => results[way]);
}

async function assertShutOut(pageUrl, host) {
  const page = await visit(pageUrl);
  assert.deepEqual(await page.evaluate(tryAll, keysAt(host)), []);
  const { rows } = await (await fetch(keysAt("127.0.0.1"))).json();
  assert.deepEqual(Object.fromEntries(rows.map(({ key, value }) => [key, value])), VALUES);
}

before(async () => {
  browser = await launch();
  cluster = await oneNode(["--http-host", "db.test"]);
  port = new URL(cluster.nodes[0].url).port;
  for (const [key, value] of Object.entries(VALUES)) await cluster.run(["put", key, value]);
  site = createServer((_, response) => response.setHeader("content-type", "text/html").end("<body>"));
  await once(site.listen(0, "127.0.0.1"), "listening");
});

after(async () => {
  await browser?.close();
  site?.close();
  await cluster?.stop();
});

test("a page of another origin can neither read nor write", async () => {
  // A browser sends no Sec-Fetch-Site to a name without TLS, so there the response headers must do the work.
  for (const host of ["127.0.0.1", "db.test"]) await assertShutOut(`http://127.0.0.1:${site.address().port}`, host);
});

test("a page of the node's origin can neither read nor write, also after DNS rebinding", async () => {
  for (const host of ["127.0.0.1", "other.test"]) await assertShutOut(`http://${host}:${port}/healthz`, host);
});

test("a stored page is downloaded, and not rendered", async () => {
  const page = await visit("about:blank");
  const download = page.waitForEvent("download");
  await assert.rejects(page.goto(`${keysAt("127.0.0.1")}/v.html`));
  assert.equal((await download).suggestedFilename(), "value.bin");
  assert.equal(await page.title(), "");
});
