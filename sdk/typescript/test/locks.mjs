// A caller that waits for a lock follows its key, and sends few requests. It starts its node from LATITUDE_BIN.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { connect, LatitudeError } from "latitude";
import * as testing from "latitude/testing";

import { Guard } from "../dist/lock.js";
import { Watch } from "../dist/watch.js";

const [limit, long] = [{ timeout: 60_000 }, { ttlMs: 600_000 }];
const node = await testing.node();

/** Another client holds the lock that has the name of the test. */
async function scene(t) {
  const [holder, db] = await Promise.all([1, 2].map(() => connect(node.url, { timeoutMs: 60_000 })));
  t.after(() => [holder, db].forEach((client) => client.close()));
  const guard = await holder.lock(t.name, long);
  const requests = t.mock.method(Guard, "take").mock;
  const [receive, close] = ["receive", "close"].map((name) => t.mock.method(Watch.prototype, name).mock);
  const watches = (method) => new Set(method.calls.map((call) => call.this)).size;
  return {
    holder,
    db,
    guard,
    requests,
    receive,
    take: async (options) => (await db.lock(t.name, { ...long, ...options })).release(),
    opened: () => watches(receive),
    closed: () => watches(close),
    /** Resolves once the callers have sent nothing for longer than any pause. */
    async quiet() {
      for (let before; before !== requests.callCount(); await sleep(1000, null, { signal: t.signal })) {
        before = requests.callCount();
      }
    },
  };
}

test("a free lock opens no watch", limit, async (t) => {
  const { db, opened } = await scene(t);
  await (await db.lock("free")).release();
  assert.equal(opened(), 0);
});

test("waiters share a watch, and all get the lock", limit, async (t) => {
  const { guard, take, quiet, opened, closed } = await scene(t);
  const waits = Array.from({ length: 50 }, take);
  await quiet();
  assert.equal(opened(), 1);
  await guard.release();
  await Promise.all(waits);
  assert.equal(closed(), opened());
});

// A release that is missed costs 5 s, so this would exceed the limit.
test("a release is seen before and after the watch begins", limit, async (t) => {
  const { holder, take, guard } = await scene(t);
  await guard.release();
  for (let round = 0; round < 40; round++) {
    const held = await holder.lock(t.name, long);
    await Promise.all([take(), sleep(round % 2 ? 50 : 0).then(() => held.release())]);
  }
});

test("a refused watch leaves the pauses", limit, async (t) => {
  const { guard, take, requests, receive } = await scene(t);
  receive.mockImplementation(() => Promise.reject(new LatitudeError("PERMISSION_DENIED", "no watches")));
  const wait = take();
  while (requests.callCount() < 4) await sleep(10, null, { signal: t.signal });
  await guard.release();
  await wait;
});

test("the limit, a signal and close end a wait", limit, async (t) => {
  const { db, take, quiet, opened, closed } = await scene(t);
  await assert.rejects(take({ waitMs: 200 }), { reason: "DEADLINE_EXCEEDED" });
  const { AbortSignal } = globalThis;
  await Promise.all([1, 2].map(() => assert.rejects(take({ signal: AbortSignal.timeout(200) }), { reason: "CANCELLED" })));
  const waits = [1, 2, 3].map(() => assert.rejects(take(), { reason: "CLIENT_CLOSED" }));
  await quiet();
  db.close();
  await Promise.all(waits);
  assert.equal(closed(), opened());
});
