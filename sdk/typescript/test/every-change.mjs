// Watches of every change. It starts its node from LATITUDE_BIN.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { connect, json, ops, text } from "latitude";
import * as testing from "latitude/testing";

const node = await testing.node();
const db = await connect(node.url, { timeoutMs: 60_000 });
const changes = (events) => events.map(({ kind, old, value }) => `${kind} ${text(old?.value) ?? ""}>${text(value) ?? ""}`);

after(() => db.close());

async function keeping(name, type) {
  const created = await db.createKeyspace(name, { type, group: "/", keepChangesMs: 3_600_000 });
  assert.equal(created.keepChangesMs, 3_600_000);
  return db.keyspace(name);
}

async function take(watch, count) {
  const events = [];
  while (events.length < count) events.push(await watch.receive(60_000));
  return events;
}

test("every change survives a pause", async () => {
  const keys = await keeping("paused");
  const watch = await keys.watch("o/", { everyChange: true }).ready();
  watch.close();
  const first = await keys.put("o/1", "1", { ttlMs: 3_600_000 });
  await keys.put("o/1", "2");
  await keys.delete("o/1");
  await keys.transact([], [ops.put("o/2", "3"), ops.put("o/3", "3")]);

  const events = await take(keys.watch("o/", { everyChange: true, position: watch.position }), 5);
  assert.deepEqual(changes(events), ["put >1", "put 1>2", "delete 2>", "put >3", "put >3"]);
  assert.equal(events[0].old, undefined);
  const { old } = events[1];
  assert.deepEqual([old.version, json(old), old.ttlMs > 0], [first.version, 1, true]);
  assert.equal(JSON.parse(JSON.stringify(events[2])).old.value, "2");
  assert.equal(events[3].changed, events[4].changed);
  assert(events[3].index < events[4].index);
  assert(!events.some(({ merged, partial }) => merged || partial));
});

test("the change of a set is partial", async () => {
  const keys = await keeping("sets", "set");
  await keys.edit("s", { add: ["a", "b"] });
  const watch = await keys.watchKey("s", { everyChange: true }).ready();
  await keys.edit("s", { add: ["c"], remove: ["a"] });
  const [{ partial, old, elements }] = await take(watch, 1);
  assert.deepEqual([partial, old.elements.map(text), elements.map(text)], [true, ["a"], ["c"]]);
});

test("`sinceMs` begins in the past, unless the watch resumes", async () => {
  const [keys, sinceMs] = [await keeping("past"), 600_000];
  await keys.put("k", "1");
  await keys.put("k", "2");
  const watch = keys.watchKey("k", { sinceMs });
  const early = watch.position;
  assert.deepEqual(changes(await take(watch, 2)), ["put >1", "put 1>2"]);
  const resumed = async (position, count) => changes(await take(keys.watchKey("k", { sinceMs, position }), count));
  await keys.put("k", "3");
  assert.deepEqual(await resumed(watch.position, 1), ["put 2>3"]);
  assert.deepEqual(await resumed(early, 3), ["put >1", "put 1>2", "put 2>3"]);
});

test("the initial content is merged", async () => {
  const keys = await keeping("initial");
  await keys.put("k", "1");
  const events = await take(keys.watch("", { everyChange: true, initial: true }), 2);
  assert.deepEqual(changes(events), ["put >1", "caughtUp >"]);
  assert(events[0].merged);
});

test("refusals", async () => {
  const [keys, invalid] = [await keeping("refused"), { reason: "ARGUMENT_INVALID" }];
  await assert.rejects(db.watch("", { everyChange: true }).ready(), invalid);
  await assert.rejects(keys.watch("", { everyChange: true, level: "causal" }).ready(), invalid);
  assert.throws(() => keys.watch("", { sinceMs: 0 }), invalid);
  assert.throws(() => keys.watch("", { sinceMs: 1, initial: true }), invalid);
  assert.throws(() => keys.watch("", { since: 1 }), /use `sinceMs`/);
});
