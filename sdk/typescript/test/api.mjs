// Tests of what only JavaScript has: unchecked options and `JSON.stringify`. The conformance suite runs them.

import assert from "node:assert/strict";
import process from "node:process";
import { test } from "node:test";

import { create, equals } from "@bufbuild/protobuf";

import { GetResultSchema, ReplySchema } from "../dist/generated/latitude/v1/latitude_pb.js";
import { VersionSchema } from "../dist/generated/latitude/v1/types_pb.js";
import { connect, ops } from "../dist/index.js";
import { Pool } from "../dist/pool.js";
import { entry } from "../dist/results.js";
import { warn } from "../dist/warn.js";

test("an option that a call cannot apply is rejected by name", async () => {
  assert.throws(() => ops.add("k", -5n, { min: 0n }), /`add` has no option `min`: use `least`/);
  assert.throws(() => ops.put("k", "v", { ttl: 1 }), /use `ttlMs`/);
  assert.throws(() => ops.put("k", "v", 600), /must be an object/);
  assert.throws(() => ops.persist("k", { ttlMs: 1 }), /no option `ttlMs`/);
  assert.throws(() => ops.edit("k", { add: ["a"], ttlMs: 1 }), /not `ttlMs`/);
  assert.throws(() => ops.edit("k", { add: "abc" }), /must be a list/);
  await assert.rejects(connect("", { ttl: 600 }), /no option `ttl`/);
});

test("absent options and the index of `map` are accepted", () => {
  ops.put("k", "v", { least: undefined });
  for (const build of [ops.get, ops.delete, ops.reset, ops.enable, ops.disable]) ["a", "b"].map(build);
});

test("a harmless option warns once, and warnings are bounded", ({ mock }) => {
  const emitted = mock.method(process, "emitWarning", () => {}).mock;
  for (const key of ["a", "b"]) ops.get(key, { ttlMs: 1 });
  assert.equal(emitted.callCount(), 1);
  for (let count = 0; count < 200; count++) warn(`${count}`);
  assert.equal(emitted.callCount(), 100);
});

test("an entry passes through JSON, and its version still serves as a condition", () => {
  for (const writer of [
    { case: "node", value: 3 },
    { case: "client", value: new Uint8Array(16).fill(200) },
  ]) {
    const raw = create(GetResultSchema, { value: Uint8Array.of(255), version: { time: 2n ** 63n + 1n, writer } });
    const found = entry("k", raw, create(ReplySchema));
    const { key, value, counter, version } = JSON.parse(JSON.stringify(found));
    assert.deepEqual([key, value, counter], ["k", { base64: "/w==" }, "0"]);
    assert.equal(JSON.stringify(found.version), JSON.stringify(version));
    assert(equals(VersionSchema, ops.equals("k", version).expected.value, raw.version));
    assert.deepEqual(globalThis.structuredClone(found), found);
  }
});

test("watches share a connection up to its limit", () => {
  const pool = new Pool();
  const places = Array.from({ length: 513 }, () => pool.acquire({}, "a.invalid:1"));
  assert.equal(new Set(places).size, 2);
  for (const shared of places) pool.release(shared);
});
