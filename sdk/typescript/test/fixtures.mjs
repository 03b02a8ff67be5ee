// Tests of `latitude/testing`. They start their nodes from LATITUDE_BIN.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { after, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { URL } from "node:url";

import { install } from "@sinonjs/fake-timers";
import { connect, text } from "latitude";
import * as testing from "latitude/testing";

for (const name of ["TOKEN", "CA", "CERT", "KEY"]) process.env[`LATITUDE_${name}`] = "example";
const [limit, causal] = [{ timeout: 240_000 }, { level: "causal" }];
const open = (url) => connect(url, { timeoutMs: 60_000 });

const directory = mkdtempSync(join(tmpdir(), "fixtures-"));
const program = process.env.LATITUDE_BIN;
after(() => rmSync(directory, { recursive: true }));

test("a node works with fake timers, and needs no credentials only while it runs", limit, async () => {
  // Jest and Vitest use this library.
  const clock = install();
  const node = await testing.node();
  const db = await open(`${node.url}/default`);
  try {
    const guard = await db.lock("job", { ttlMs: 600_000 });
    clock.tick(3_600_000);
    await db.transaction(async (tx) => tx.put(db, "cart", "tea"));
    await assert.rejects(db.lock("job", { waitMs: 200 }), { reason: "DEADLINE_EXCEEDED" });
    assert(guard.held);
    await guard.release();
    await assert.rejects(open(`${node.url},${node.address.replace("127.0.0.1", "localhost")}`), /example/);
  } finally {
    await db.close();
    await node.stop();
    clock.runMicrotasks();
    clock.uninstall();
  }
  await assert.rejects(open(node.url), /example/);
});

test("a killed test leaves no files", limit, async ({ signal }) => {
  const env = { ...process.env, TMPDIR: mkdtempSync(join(directory, "files-")) };
  const script = `import("latitude/testing").then(({ node }) => node()).then(() => process.kill(-process.pid, 9))`;
  const options = { env, cwd: new URL(".", import.meta.url), detached: true, stdio: "inherit" };
  assert.deepEqual(await once(spawn(process.execPath, ["-e", script], options), "exit"), [null, "SIGKILL"]);
  while (readdirSync(env.TMPDIR).length) await setTimeout(20, undefined, { signal });
});

test("a failed start gives its reason", limit, async (context) => {
  context.after(() => (process.env.LATITUDE_BIN = program));
  for (const [path, words] of [[join(directory, "none"), /ENOENT/], ["false", /not start/]]) {
    process.env.LATITUDE_BIN = path;
    await assert.rejects(testing.cluster(), words);
  }
});

test("a cluster exposes a lost session, and a region works while it is cut off", limit, async (context) => {
  context.mock.timers.enable();
  const cluster = await testing.cluster();
  const [eu, ap] = [await open(cluster.url("eu")), await open(cluster.url("ap"))];
  context.after(() => Promise.all([eu.close(), ap.close(), cluster.stop()]));
  // A stall of this process can outlast the adversary's delay.
  for (let run = 1; ; run++) {
    await eu.put(`cart/${run}`, "tea", causal);
    if (!(await ap.session().get(`cart/${run}`, causal)).exists) break;
    assert(run < 3, "no read was stale");
  }
  await assert.rejects(cluster.cut("ap\nheal"), { reason: "ARGUMENT_INVALID" });
  await cluster.cut("ap");
  await ap.put("cart", "book", causal);
  await assert.rejects(ap.session().get("stock", { level: "strict", timeoutMs: 3000 }), { reason: "NO_QUORUM" });
  await cluster.heal();
  assert.equal(text((await eu.session(ap.token).get("cart", causal)).value), "book");
  await cluster.stop();
  await assert.rejects(cluster.heal(), /did not reply/);
});
