// Keyv's own suite, and tests of the cases that it lacks. The node starts from LATITUDE_BIN.

import { once } from "node:events";
import { createServer } from "node:net";
import { setTimeout } from "node:timers/promises";

import keyvTestSuite, { keyvIteratorTests } from "@keyv/test-suite";
import Keyv from "keyv";
import Keyv6 from "keyv6";
import { connect, LatitudeError, text } from "latitude";
import { KeyvLatitude } from "latitude/keyv";
import * as testing from "latitude/testing";
import * as vitest from "vitest";

const { afterAll, describe, expect, test, vi } = vitest;
const [DAY_MS, timeoutMs] = [86_400_000, 60_000];
vi.setConfig({ testTimeout: 4 * timeoutMs, hookTimeout: 4 * timeoutMs });

const node = await testing.node();
const stores = [];
const makeStore = () => stores[stores.push(new KeyvLatitude({ url: node.url, timeoutMs, valueLimit: 1000 })) - 1];
const open = (options) => new Keyv({ store: makeStore(), throwOnErrors: true, ...options });
const db = await connect(`${node.url}/keyv`, { timeoutMs });
afterAll(async () => {
  db.close();
  await Promise.all(stores.map((store) => store.disconnect()));
  await node.stop();
});

// Some of its tests must read a key within a TTL of one second, and others leave a write in flight.
describe("Keyv's suite", { retry: 3 }, () => {
  keyvTestSuite(vitest, Keyv, makeStore);
  keyvIteratorTests(vitest, Keyv, makeStore);
});

test("the calls for many keys take more than one batch, and the last write of a key wins", async () => {
  const [keyv, keys] = [open({ namespace: "many" }), Array.from({ length: 300 }, (_, index) => `é${index}`)];
  const entries = [{ key: keys[0], value: "lost" }, ...keys.map((key) => ({ key, value: key }))];
  expect(await keyv.setMany(entries)).toEqual(entries.map(() => true));
  expect(await keyv.getMany([...keys, "none"])).toEqual([...keys, undefined]);
  expect([await keyv.deleteMany(keys), await keyv.deleteMany(keys)]).toEqual([true, false]);
});

test("a key expires only with a TTL that the nodes accept, and one of 0 or less deletes it", async () => {
  const store = makeStore();
  for (const [ttl, expires] of [[3650 * DAY_MS, true], [3650 * DAY_MS + 1, false], [undefined, false], [Infinity, false]]) {
    await store.set("ttl", "v", ttl);
    const entry = await db.get("/ttl");
    expect([text(entry.value), entry.ttlMs !== undefined]).toEqual(["v", expires]);
  }
  for (const ttl of [0, -1]) {
    await store.set("ttl", "v");
    await store.set("ttl", "w", ttl);
    expect(await store.get("ttl")).toBeUndefined();
  }
});

test("a value that is too large is an error, and removes the old one", async () => {
  const keyv = open({ namespace: "large" });
  await keyv.set("k", "old");
  await expect(keyv.set("k", "x".repeat(1000))).rejects.toMatchObject({ reason: "VALUE_TOO_LARGE" });
  expect(await keyv.get("k")).toBeUndefined();
});

test("namespaces are separate, even with a common start or without Keyv's prefix", async () => {
  const all = ["a", "a:b", "a/b", undefined].map((namespace) => open({ namespace, useKeyPrefix: false }));
  for (const [index, keyv] of all.entries()) await keyv.set("k", index);
  await all[0].clear();
  await all[3].clear();
  expect(await Promise.all(all.map((keyv) => keyv.get("k")))).toEqual([undefined, 1, 2, undefined]);
});

// The suite above supports only Keyv 5.
test("Keyv 6 reads, writes, expires, lists and clears the keys of its own namespace", async () => {
  const [keyv, other] = ["six", "six:b"].map((namespace) => new Keyv6({ store: makeStore(), namespace }));
  await other.set("k", "other");
  expect(await keyv.set("k", { n: 1 }, DAY_MS)).toBe(true);
  const { ttlMs } = await db.get("six/k");
  expect(ttlMs > DAY_MS - timeoutMs && ttlMs <= DAY_MS).toBe(true);
  expect(await keyv.setMany([{ key: "a", value: 1, ttl: DAY_MS }, { key: "b", value: 2 }])).toEqual([true, true]);
  expect((await db.get("six/a")).ttlMs).toBeLessThanOrEqual(DAY_MS);
  expect(await keyv.getMany(["k", "a", "none"])).toEqual([{ n: 1 }, 1, undefined]);
  expect([await keyv.has("b"), await keyv.delete("b"), await keyv.has("b")]).toEqual([true, true, false]);
  expect(await Array.fromAsync(keyv.iterator())).toEqual([["a", 1], ["k", { n: 1 }]]);
  expect(await keyv.deleteMany(["a", "none"])).toEqual([true, false]);
  await new Keyv6({ store: makeStore() }).clear();
  expect(await keyv.hasMany(["k", "a"])).toEqual([true, false]);
  await keyv.clear();
  expect([await keyv.get("k"), await other.get("k")]).toEqual([undefined, "other"]);
});

test("a call is repeated after the client has given up its session", async () => {
  const keyv = open({ namespace: "reset" });
  const batch = vi.spyOn(Object.getPrototypeOf(db), "batch");
  for (const [call, result] of [[() => keyv.set("k", "v"), true], [() => keyv.get("k"), "v"], [() => keyv.delete("k"), true]]) {
    batch.mockResolvedValueOnce([new LatitudeError("SESSION_RESET", "")]);
    expect(await call()).toBe(result);
  }
  batch.mockRestore();
});

test.each(["cleared", "evicted"])("a new session misses a value that was %s, until its replica is fresh", async (way) => {
  const [store, neighbour] = [0, 1].map(() => new KeyvLatitude({ url: `${node.url}/${way}`, timeoutMs }));
  stores.push(store, neighbour);
  neighbour.namespace = "other";
  await neighbour.set("kept", "v");
  await store.set("gone", "old");
  const entry = await db.keyspace(way).get("/gone");
  const client = Object.getPrototypeOf(db);
  const [batch, scan] = [vi.spyOn(client, "batch"), vi.spyOn(client, "scan")];
  if (way === "cleared") await store.clear();
  else {
    await store.delete("gone");
    batch.mockImplementationOnce(async (writes) => writes.map(() => ({ version: { time: 1n } })));
    await store.setMany(Array.from({ length: 10_000 }, (_, index) => ({ key: `${index}`, value: "" })));
  }
  expect(await neighbour.get("kept")).toBe("v");

  const progress = Object.getOwnPropertyDescriptor(client, "progress").get;
  const reset = vi.spyOn(client, "progress", "get").mockImplementation(function () {
    return { ...progress.call(this), resets: 1 };
  });
  let proofs = 0;
  batch.mockImplementation(async (_, options) => (options ? (proofs++, [new LatitudeError("STALENESS_UNPROVED", "")]) : [entry]));
  scan.mockImplementation(() => [entry]);
  expect(await Array.fromAsync(store.iterator())).toEqual([]);
  do {
    expect(await store.get("gone")).toBeUndefined();
    await setTimeout(50);
    // A proof follows a pause of 5 s, so only one of the two tests waits for it.
  } while (way === "cleared" && !proofs);
  [batch, scan].forEach((method) => method.mockRestore());
  await store.set("new", "v");
  expect(await store.get("new")).toBe("v");
  if (way === "cleared") await expect.poll(() => neighbour.get("kept"), { timeout: timeoutMs }).toBe("v");
  reset.mockRestore();
});

test("a read that overlaps a write of its key is no miss", async () => {
  const store = makeStore();
  await store.set("overlap", "old");
  const entry = await db.get("/overlap");
  const batch = vi.spyOn(Object.getPrototypeOf(db), "batch");
  batch.mockImplementationOnce(async () => (await store.set("overlap", "new"), [entry]));
  expect([await store.get("overlap"), await store.get("overlap")]).toEqual(["old", "new"]);
  batch.mockRestore();
});

describe("during an outage", async () => {
  const server = createServer((socket) => socket.destroy()).listen(0, "127.0.0.1");
  await once(server, "listening");
  afterAll(() => server.close());
  const unreachable = () => new KeyvLatitude({ url: `latitude://127.0.0.1:${server.address().port}`, timeoutMs: 200 });

  test.each([[5, Keyv], [6, Keyv6]])("Keyv %i reports each failed call once to its listener", async (_, Class) => {
    const keyv = new Class({ store: unreachable() });
    const errors = [];
    keyv.on("error", (error) => errors.push(error.name));
    expect([await keyv.get("k"), errors.splice(0)]).toEqual([undefined, ["LatitudeError"]]);
    expect([await keyv.set("k", "v"), errors.splice(0)]).toEqual([false, ["LatitudeError"]]);
  });

  test("without a listener, only Keyv 6 throws", async () => {
    const [five, six] = [Keyv, Keyv6].map((Class) => new Class({ store: unreachable() }));
    expect([await five.get("k"), await five.set("k", "v")]).toEqual([undefined, false]);
    await expect(six.get("k")).rejects.toBeInstanceOf(LatitudeError);
    await expect(six.set("k", "v")).rejects.toBeInstanceOf(LatitudeError);
  });
});
