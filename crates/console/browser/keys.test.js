// How keys and values become text. It needs no browser.

import assert from "node:assert/strict";
import { test } from "node:test";

import { abridger, hex, spelled, valueParts, visible } from "../web/keys.js";

const UUID = "3f2a9c1e-7b4d-4e8a-9c55-0d1e2f3a4b5c";

const line = (value, type = "register", cut = false) => valueParts({ value, cut }, type, "line").join("");
const block = (value, type = "register") => valueParts({ value, cut: false }, type, "block").join("");
const abridged = (keys, room) => keys.map(abridger(keys, room));

test("blank and direction characters are escaped, and other text stays", () => {
  assert.deepEqual(["a\u202eb", "a\0", "a\u00a0b", "a\u200b", "\u3164", "1\ufe0f", "a\u2028"].map(visible), [
    "a\\xe2\\x80\\xaeb",
    "a\\x00",
    "a\\xc2\\xa0b",
    "a\\xe2\\x80\\x8b",
    "\\xe3\\x85\\xa4",
    "1\\xef\\xb8\\x8f",
    "a\\xe2\\x80\\xa8",
  ]);
  for (const text of ["grüne tür", "שלום", "東京", "❤\ufe0f", "👩\u200d💻", "é\n\tb"])
    assert.equal(visible(text), text);
});

test("a key shows its bounds, and its text names the same bytes", () => {
  const keys = [" a b ", "hq\\ada", "a\\\u202e", "a\tb", "\\x00\\\\"];
  const texts = ["\\x20a b\\x20", "hq\\\\ada", "a\\\\\\xe2\\x80\\xae", "a\\tb", "\\x00\\\\"];
  assert.deepEqual(keys.map(spelled), texts);
  assert.deepEqual(texts.map(spelled), texts);
  assert.deepEqual(texts.map(hex), keys.map(hex));
});

test("a long key keeps its start, its end, and the place where it differs", () => {
  const orders = [1, 2].map((order) => `tenant/${UUID}/order/${order}`);
  assert.deepEqual(abridged(orders, 100), orders);
  assert.deepEqual(abridged(orders, 40), ["tenant/3f2…5c/order/1", "tenant/3f2…5c/order/2"]);
  const middles = ["eu", "us"].map((region) => `${UUID}/${region}/${UUID}`);
  assert.deepEqual(abridged(middles, 40), ["3f2a9c1e-7…b5c/eu/3f…1e2f3a4b5c", "3f2a9c1e-7…b5c/us/3f…1e2f3a4b5c"]);
  assert.deepEqual(abridged(["\\xff".repeat(9), "😀".repeat(9)], 8), ["\\xff\\xff…\\xff\\xff", "😀😀…😀😀"]);
});

test("keys that would be abridged alike stay whole", () => {
  const keys = [50, 60, 70].map((length) => "a".repeat(length));
  assert.equal(new Set(abridged(keys, 40)).size, 3);
});

test("the members of a collection have bounds", () => {
  assert.deepEqual(
    ["green tea", "green\ntea", 'green", "tea', ""].map((value) => line(value, "set")),
    ['{"green tea"}', '{"green", "tea"}', '{"green\\", \\"tea"}', '{""}'],
  );
  assert.equal(line("a b\tc\nd\t", "map"), '{"a b": "c", "d": ""}');
  assert.equal(line("a\u202e\n\\x00", "siblings"), '["a\\xe2\\x80\\xae", "\\x00"]');
  assert.equal(line("green\nte", "set", true), '{"green", "te…');
  assert.equal(block("green\ntea", "set"), '{\n  "green",\n  "tea"\n}');
});

test("a register shows its line breaks, its outer spaces and its hidden characters", () => {
  const values = ["a b", "a\nb", "a\tb", "a↵b", " a ", "a \nb\n", "abc\u202edef"];
  const hidden = "abc\\xe2\\x80\\xaedef";
  const arrow = "a\\xe2\\x86\\xb5b";
  assert.deepEqual(
    values.map((value) => line(value)),
    ["a b", "a↵b", "a⇥b", arrow, "\\x20a\\x20", "a\\x20↵b↵", hidden],
  );
  assert.deepEqual(
    values.map((value) => block(value)),
    ["a b", "a\nb", "a\tb", arrow, "\\x20a\\x20", "a\\x20\nb↵", hidden],
  );
  assert.equal(block('{\n  "a": "\\""\n}'), '{\n  "a": "\\""\n}');
});
