// Calls appear in the traces of OpenTelemetry's SDK. It starts its node from LATITUDE_BIN.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import process from "node:process";
import { after, test } from "node:test";

import { SpanKind, SpanStatusCode } from "@opentelemetry/api";
import { AlwaysOffSampler, InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import { connect } from "latitude";
import { instrument } from "latitude/otel";
import * as testing from "latitude/testing";

const TRACEPARENT = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

const node = await testing.node();
const clients = await Promise.all([1, 2, 3].map(() => connect(node.url, { timeoutMs: 60_000 })));
const [db, plain, unsampled] = clients;
after(() => clients.forEach((client) => client.close()));
// The application may register its provider later.
instrument(db);
const exporter = new InMemorySpanExporter();
const provider = new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] });
provider.register();

async function expect(expected, work) {
  exporter.reset();
  await provider.getTracer("shop").startActiveSpan("checkout", (span) => work().finally(() => span.end()));
  const spans = exporter.getFinishedSpans();
  const tree = (span) => {
    const children = spans.filter((child) => child.parentSpanContext?.spanId === span.spanContext().spanId);
    const failure = span.status.code === SpanStatusCode.ERROR ? ` ${span.attributes["error.type"]}` : "";
    return span.name + failure + (children.length ? `(${children.map(tree).join(", ")})` : "");
  };
  assert.equal(tree(spans.at(-1)), `checkout(${expected})`);
  assert.doesNotMatch(JSON.stringify(spans.map(({ attributes, events, status }) => [attributes, events, status])), /secret/);
  return spans;
}

test("a request has its levels, node, retries and stages", async () => {
  await plain.createKeyspace("likes", { type: "counter" });
  let written;
  const spans = await expect("put default, delete likes, take default, lock locks, unlock locks", async () => {
    written = await db.put("secret", "secret");
    // The node rejects the first attempt, because the delete of a counter needs the log.
    await db.keyspace("likes", { level: "causal" }).delete("secret");
    await db.take("secret", 9);
    await (await db.lock("secret", { ttlMs: 60_000 })).release();
  });
  const [put, deleted] = spans.map(({ attributes }) => attributes);
  const expected = { "db.system.name": "latitude", "db.namespace": "default", "db.operation.name": "put" };
  assert.deepEqual(put, { ...put, ...expected, "latitude.node": 1, "latitude.level.asked": "strict" });
  assert.equal(`${put["server.address"]}:${put["server.port"]}`, node.address);
  assert.equal(`${put["network.peer.address"]}:${put["network.peer.port"]}`, node.address);
  assert.equal(put["latitude.stage.other_us"] / 1000, written.receipt.stagesMs.other);
  assert.equal(spans[0].kind, SpanKind.CLIENT);
  assert.deepEqual([deleted["latitude.level.asked"], deleted["latitude.level.given"]], ["causal", "strict"]);
  assert(deleted["latitude.retries"] > 0);
});

test("a function has a child for each run", async () => {
  const run = "transaction run(get_many default, commit default)";
  const spans = await expect(`transaction(${run}, ${run}), read(read run(get_many default))`, async () => {
    await db.transaction(async (tx) => {
      if (!(await tx.get(db, "secret rival"))) await plain.put("secret rival", "v");
      tx.put(db, "secret", "v");
    });
    await db.read((view) => view.get(db, "secret"));
  });
  assert.equal(spans.find(({ name }) => name === "transaction").attributes["latitude.retries"], 1);
});

test("a failure has only its reason", async () => {
  const run = "(transaction run)";
  await expect(`get absent KEYSPACE_UNKNOWN, transaction ARGUMENT_INVALID${run}, transaction _OTHER${run}`, async () => {
    await assert.rejects(db.keyspace("absent").get("secret"));
    await assert.rejects(db.transaction((tx) => [1n, 2n].map((amount) => tx.add(db, "secret", amount))), /secret/);
    await assert.rejects(db.transaction(() => BigInt("secret")), SyntaxError);
  });
});

test("only a sampled span or a full receipt requests stages", async () => {
  instrument(unsampled, new NodeTracerProvider({ sampler: new AlwaysOffSampler() }));
  for (const client of [unsampled, plain]) {
    assert.equal((await client.get("k")).receipt.stagesMs, undefined);
    assert.match(JSON.stringify(await client.get("k", { fullReceipt: true })), /"stagesMs":{"/);
  }
});

test("the slow log names the span or the given traceparent", async () => {
  const admin = (...words) => String(execFileSync(process.env.LATITUDE_BIN, ["admin", ...words, "--to", node.address]));
  const writeMany = (tx) => Array.from({ length: 500 }, (_, key) => tx.put(db, String(key), "v"));
  admin("settings", "--slow-request", "1ms");
  await plain.transaction(writeMany, { traceparent: TRACEPARENT });
  const [commit] = await expect("transaction(transaction run(commit default))", () => db.transaction(writeMany));
  const [events, { traceId, spanId }] = [admin("events", "--kind", "slow"), commit.spanContext()];
  assert(events.includes(TRACEPARENT) && events.includes(`${traceId}-${spanId}`), events);
});
