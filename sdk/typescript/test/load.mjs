// Tests of queueing, retries and slow links, on a virtual clock. The conformance suite runs them after a build.

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import { serialize } from "../dist/arguments.js";
import { Context } from "../dist/call.js";
import { Failure } from "../dist/failure.js";
import { ReplyFrameSchema } from "../dist/generated/latitude/v1/latitude_pb.js";
import { Outcome } from "../dist/generated/latitude/v1/types_pb.js";
import { Link } from "../dist/link.js";
import { Nodes } from "../dist/nodes.js";
import { Session } from "../dist/session.js";
import { real } from "../dist/wait.js";

const REFUSAL = { code: 8, reason: "TOO_MANY_REQUESTS", outcome: Outcome.NOT_APPLIED, retryAfterMs: 200 };

/** A client whose link has no connection. The test supplies the frames of the node. */
class Scene {
  time = 0;
  sent = 0;
  /** The commands that were sent to a second node, which never replies. */
  diverted = 0;
  /** The results of the calls that have ended. */
  results = [];
  session = new Session(false);
  #stream = Object.assign(new EventEmitter(), { write() {} });
  #timers = new Set();

  constructor(maxInFlight, seeds = ["a", "b"]) {
    real.monotonic = real.wall = () => this.time;
    real.clearTimeout = (timer) => this.#timers.delete(timer);
    real.setTimeout = (fire, ms) => {
      const timer = { fire, due: this.time + ms };
      this.#timers.add(timer);
      return timer;
    };
    this.nodes = new Nodes({ seeds }, maxInFlight);
    this.link = new Link({ commands: () => this.#stream, close() {} }, { sessionSlots: 2 }, this.nodes.ids);
    this.nodes.usableLink = () => (this.link.hasFailed ? undefined : this.link);
    this.nodes.connect = () => Failure.unsent("no node");
    const other = { isDetour: true, progress: this.link.progress, patienceMs: this.link.patienceMs };
    other.send = () => ({ tag: ++this.diverted, outcome: new Promise(() => {}) });
    this.nodes.detour.usableLink = this.nodes.detour.connect = () => other;
    const send = this.link.send.bind(this.link);
    this.link.send = (...args) => {
      const sent = send(...args);
      if (sent.tag) this.sent++;
      return sent;
    };
    this.receive({ framesRead: 1n });
  }

  call({ kind = "put", bytes = 0, timeoutMs = 60_000, signal } = {}) {
    const operation = { case: kind, value: { key: new Uint8Array(bytes) } };
    new Context(this.nodes, this.session).execute({ operation }, this.time + timeoutMs, signal).then(
      () => this.results.push("ok"),
      (error) => this.results.push(`${error.reason} ${error.outcome}`),
    );
  }

  receive(frame) {
    this.#stream.emit("data", serialize(ReplyFrameSchema, frame));
  }

  reply(tag, error) {
    this.receive({ replies: [{ tag: BigInt(tag), result: error && { case: "error", value: error } }] });
  }

  /** Lets time pass, with progress if `framesRead` is given. The first commands are in frame 2. */
  async pass(ms, framesRead) {
    await setImmediate();
    for (const end = this.time + ms; this.time < end; await setImmediate()) {
      this.time += 50;
      if (framesRead) this.receive({ framesRead });
      for (const timer of this.#timers) if (timer.due <= this.time && this.#timers.delete(timer)) timer.fire();
    }
  }

  async expect(sent, results = []) {
    await this.pass(0);
    assert.deepEqual([this.sent, this.results, this.link.hasFailed], [sent, results, false]);
  }
}

test("a slow upload and a slow reply cross once", async () => {
  const scene = new Scene(1);
  scene.call();
  await scene.pass(20_000, 1n);
  const whole = serialize(ReplyFrameSchema, { replies: [{ tag: 1n, token: new Uint8Array(20) }] });
  for (const [index, byte] of whole.entries()) {
    await scene.pass(900);
    scene.receive({ framesRead: 2n, part: Uint8Array.of(byte), lastPart: index === whole.length - 1 });
  }
  await scene.expect(1, ["ok"]);
});

test("a silent node is left", async () => {
  const scene = new Scene(1);
  scene.call();
  await scene.pass(5000, 1n);
  await scene.pass(1250);
  assert(scene.link.hasFailed);
});

test("a stuck node is left only for another", async () => {
  const scene = new Scene(1);
  scene.call();
  await scene.pass(2000, 2n);
  await scene.expect(1);
  assert.equal(scene.diverted, 1);

  const alone = new Scene(1, ["a"]);
  alone.call();
  await alone.pass(61_000, 2n);
  await alone.expect(1, ["DEADLINE_EXCEEDED unknown"]);
});

test("a node gets time to replicate a large write", async () => {
  const scene = new Scene(1);
  scene.call({ bytes: 4 << 20 });
  await scene.pass(8000, 2n);
  await scene.expect(1);
  assert.equal(scene.diverted, 0);
  await scene.pass(2000, 2n);
  assert.equal(scene.diverted, 1);
});

test("one timeout does not restart an upload", async () => {
  const scene = new Scene(2);
  scene.call();
  scene.call({ bytes: 1 << 20 });
  await scene.pass(1000, 2n);
  scene.reply(1, { code: 4, reason: "DEADLINE_EXCEEDED" });
  await scene.pass(1000, 2n);
  await scene.expect(3);
});

test("calls beyond the window wait unsent", async () => {
  for (const [commands, bytes] of [
    [1024, 0],
    [2, 4 << 20],
  ]) {
    const [scene, aborting] = [new Scene(), new globalThis.AbortController()];
    for (let count = 0; count < commands; count++) scene.call({ bytes });
    for (const options of [{ signal: aborting.signal }, { timeoutMs: 500 }, { bytes }, {}]) scene.call(options);
    await scene.pass(500);
    scene.reply(1);
    aborting.abort();
    await scene.pass(0);
    scene.results.sort();
    await scene.expect(commands + 1, ["CANCELLED notApplied", "TOO_MANY_REQUESTS notApplied", "ok"]);
  }
});

test("a queued call that is about to expire is not sent", async () => {
  const scene = new Scene(1);
  scene.call();
  scene.call({ timeoutMs: 1200 });
  await scene.pass(1000);
  scene.reply(1);
  await scene.expect(1, ["ok", "TOO_MANY_REQUESTS notApplied"]);
});

test("a renewal needs no place and no slot", async () => {
  const scene = new Scene(2);
  for (const kind of ["put", "put", "renewLock"]) {
    scene.session = new Session(false);
    scene.call({ kind });
  }
  await scene.expect(3);
});

test("an expired upload keeps its place", async () => {
  const scene = new Scene(1);
  scene.call({ timeoutMs: 1000 });
  scene.call();
  await scene.pass(5000, 1n);
  assert.equal(scene.sent, 1);
  await scene.pass(300, 2n);
  assert.equal(scene.sent, 2);
});

test("refusals draw on the budget, and all calls recover", async () => {
  const scene = new Scene(500);
  for (let count = 0; count < 1000; count++) scene.call();
  let answered = 0;
  const answer = async (error, rounds) => {
    for (; rounds--; await scene.pass(100)) while (answered < scene.sent) scene.reply(++answered, error);
  };
  await answer(REFUSAL, 1);
  await scene.expect(500);
  await answer(REFUSAL, 9);
  assert(scene.sent <= 500 + 110);
  await answer(undefined, 100);
  assert.deepEqual(scene.results, Array(1000).fill("ok"));
});
