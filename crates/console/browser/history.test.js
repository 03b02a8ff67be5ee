// The arithmetic behind the charts. It needs no browser.

import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";

import { allSamples, clear, histogram, percentile, record, recordPast, samples, total } from "../web/history.js";

/** A report in which each node has counted so many causal reads, or is silent. */
const report = (...counts) => ({
  ranges: [],
  nodes: counts.map((count, node) => ({
    node,
    answered: count !== null,
    latencies: [{ level: "causal", writes: false, buckets: [count] }],
  })),
});
const counted = () => samples.map((sample) => total(histogram([sample], "causal")));

beforeEach(clear);

test("a node that was silent or has restarted causes no spike and no negative rate", () => {
  [
    [100, 100],
    [110, null],
    [120, 900],
    [3, 901],
  ].forEach((counts, index) => record(report(...counts), 2000 * (index + 1)));
  assert.deepEqual(counted(), [0, 10, 10, 4]);
});

test("a day of reports keeps all requests in few samples of similar length", () => {
  for (let index = 1; index <= 43_200; index++) record(report(index), 2000 * index);
  assert.deepEqual([samples.length, total(counted()), counted().at(-1)], [240, 43_199, 1]);
  assert.ok(Math.max(...counted()) <= 2 * (43_200 / 240));
});

test("a percentile is the upper bound of its bucket", () => {
  const buckets = [98, 0, 0, 0, 1, 0, 0, 0, 1];
  assert.deepEqual(
    [0.5, 0.99, 1].map((share) => percentile(buckets, share)),
    [0.025, 0.05, 0.1],
  );
  assert.equal(percentile([], 0.5), undefined);
});

test("the past follows the browser's clock, and ends where the page's own samples begin", () => {
  record(report(7), 130_000);
  const { latencies } = report(5).nodes[0];
  const intervals = [0, 15_000, 30_000].map((from) => ({ from_unix_ms: from, to_unix_ms: from + 15_000, latencies }));
  recordPast({ unix_ms: 45_000, samples: intervals }, 145_000);
  assert.deepEqual(
    allSamples().map(({ from }) => from),
    [100_000, 115_000, 130_000],
  );
  assert.equal(total(histogram(allSamples(), "causal")), 10);
});
