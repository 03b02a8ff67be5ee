// The second run of a transaction sees the plain writes of its session, and keeps its moment beside other writes. It
// starts its node from LATITUDE_BIN.

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { connect, ops, text } from "latitude";
import * as testing from "latitude/testing";

// The runs of a transaction whose second run has kept its moment, or has been checked.
const [KEPT, CHECKED] = [2, 3];

const db = await connect((await testing.node()).url, { timeoutMs: 60_000 });
await db.createKeyspace("counters", { type: "counter" });
const counters = db.keyspace("counters");
after(() => db.close());

/**
 * Runs a transaction whose first two runs conflict. Its second run awaits `write` and then `read`. Returns the result of
 * `read`, and the number of runs.
 */
async function secondRun(keys, write, read) {
  let [runs, seen] = [0, undefined];
  await keys.transaction(async (tx) => {
    await tx.getMany(keys, ["hot"]);
    if (++runs <= 2) await (keys === counters ? keys.session().add("hot", 1n) : keys.session().put("hot", "v"));
    if (runs !== 2) return;
    await write();
    seen = await read(tx);
  });
  return [seen, runs];
}

async function sees(keys, key, write) {
  assert.deepEqual([key, ...(await secondRun(keys, write, async (tx) => text(await tx.get(keys, key))))], [key, "v", CHECKED]);
}

test("each kind of write is seen", async () => {
  await sees(db, "put", () => db.putIfAbsent("put", "v"));
  await sees(db, "causal", () => db.keyspace("default").put("causal", "v", { level: "causal" }));
  await sees(db, "batch", () => db.batch([ops.put("a", "v"), ops.put("batch", "v")]));
  const writes = [ops.put("g/b", "v"), ops.put("g/c", "v")];
  await sees(db, "g/c", () => db.commit([{ keyspace: db, conditions: [ops.absent("g/a")], writes }]));
  await sees(db, "transact", () => db.transact([], [ops.put("transact", "v")]));
  await sees(db, "taken", () => db.session().put("taken", "v").then(() => db.putIfAbsent("taken", "late")));

  const guards = [await db.lock("creates the keyspace", { ttlMs: 60_000 })];
  await sees(db.keyspace("locks"), "job", async () => guards.push(await db.lock("job", { value: "v", ttlMs: 60_000 })));
  for (const guard of guards) await guard.release();
});

test("a write is seen after its key's buffer was reused", async () => {
  await sees(db, "reused", () => {
    const key = Buffer.from("reused");
    const put = db.put(key, "v");
    key.fill(0);
    return put;
  });
});

test("a cancelled write ends the moment", async () => {
  const write = () => {
    const cancel = new globalThis.AbortController();
    const put = db.put("cancelled", "v", { signal: cancel.signal });
    cancel.abort();
    return assert.rejects(put);
  };
  assert.equal((await secondRun(db, write, (tx) => tx.get(db, "cancelled")))[1], CHECKED);
});

test("each kind of read sees it", async () => {
  const rows = async (tx) => (await tx.scan(db, "row/")).length;
  assert.deepEqual(await secondRun(db, () => db.put("row/1", "v"), rows), [1, CHECKED]);
  assert.deepEqual(await secondRun(counters, () => counters.add("sum", 7n), (tx) => tx.counter(counters, "sum")), [7n, CHECKED]);
  // The run keeps the value of its first read, so it must be checked.
  assert.equal((await secondRun(db, () => db.put("hot", "v"), (tx) => tx.get(db, "hot")))[1], CHECKED);
});

/** Writes more keys than the memory of a run's record holds. */
async function flood(prefix) {
  const keys = Array.from({ length: 300 }, (_, n) => `${prefix}${n}`.padEnd(4000, "x"));
  await Promise.all(keys.map((key) => db.put(key, "v")));
}

test("a full record misses no key", async () => {
  const key = "full/0".padEnd(4000, "x");
  await sees(db, key, () => flood("full/"));
  const last = "more/299".padEnd(4000, "x");
  assert.deepEqual(await secondRun(db, () => flood("more/"), async (tx) => (await tx.scan(db, last)).length), [1, CHECKED]);
});

test("other writes keep the moment", async () => {
  const write = async () => {
    await flood("log/");
    await db.put("cold0", "v");
    await counters.add("cold", 1n);
    await db.commit([{ keyspace: db, conditions: [ops.absent("cold")], writes: [ops.put("checked", "v")] }]);
    await db.session().put("cold", "v");
  };
  const read = async (tx) => [await tx.scan(db, "cold/"), await tx.get(db, "cold")];
  assert.deepEqual(await secondRun(db, write, read), [[[], undefined], KEPT]);
});

test("a call commits although each run meets a local write", async () => {
  const disturb = async () => {
    await db.session().put("steady", "local", { level: "causal" });
    await sleep(100); // The fold takes less.
    return "v";
  };
  await db.transaction(async (tx) => tx.put(db, "report", await tx.get(db, "steady").then(disturb)));
  assert.deepEqual([text((await db.get("report")).value), text(await db.update("steady", disturb))], ["v", "v"]);
});
