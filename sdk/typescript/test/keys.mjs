// Checks `key` and `parseKey` against the vectors of all SDKs. Usage: node keys.mjs VECTORS

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import process from "node:process";
import { test } from "node:test";

import { key, parseKey } from "latitude";

const vectors = JSON.parse(readFileSync(process.argv[2], "utf8"));

test("parts and keys convert both ways", () => {
  for (const vector of [...vectors.keys, ...vectors.ascending]) {
    const parts = vector.parts.map((part) => part.text ?? BigInt(part.int));
    assert.deepEqual([key(...parts), parseKey(Buffer.from(vector.key))], [vector.key, parts]);
  }
  assert.equal(key(-42, -0, 2 ** 53 - 1), key(-42n, 0n, 2n ** 53n - 1n));
});

test("other keys and parts are rejected", () => {
  for (const encoded of [...vectors.invalid_keys, ...vectors.invalid_keys_hex.map((hex) => Buffer.from(hex, "hex"))]) {
    assert.throws(() => parseKey(encoded), /ARGUMENT_INVALID/);
  }
  for (const part of [...vectors.invalid_ints.map(BigInt), 2 ** 53, 1.5, NaN, true, undefined, Buffer.of(1)]) {
    assert.throws(() => key(part), /ARGUMENT_INVALID/);
  }
});
