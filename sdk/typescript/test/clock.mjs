// Tests of the clock that need control of time. The conformance suite runs them after a build.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Ids } from "../dist/ids.js";
import { real } from "../dist/wait.js";

const START = 1_000_000;

test("a lower reading moves the estimate only a little, and does not hide a sleep", ({ mock }) => {
  let [monotonic, wall] = [0, 0];
  mock.method(real, "monotonic", () => monotonic);
  mock.method(real, "wall", () => wall);
  for (const { after, slept = 0, behind, lowered, epoch = 0 } of [
    { after: 320, behind: 500, lowered: 10 },
    { after: 60_000, behind: 500, lowered: 50 },
    { after: 60_000, behind: 501, lowered: 0 },
    { after: 400_000, behind: 60_000, lowered: 200, epoch: 1 },
    { after: 0, slept: 101, behind: 0, lowered: 0, epoch: 1 },
  ]) {
    const ids = new Ids();
    ids.observe(BigInt(START) << 22n);
    monotonic += after;
    wall += after + slept;
    ids.observe(BigInt(START + after - behind) << 22n);
    assert.deepEqual([Number(ids.begin().birth >> 22n), ids.epoch()], [START + after - lowered, epoch]);
  }
});
