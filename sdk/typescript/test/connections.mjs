// How a client finds a node behind a balancer, and how clients spread. The nodes are fakes in this process.

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";

import { fromBinary } from "@bufbuild/protobuf";
import * as grpc from "@grpc/grpc-js";

import { serialize } from "../dist/arguments.js";
import { Context } from "../dist/call.js";
import { RETURN_MS } from "../dist/detour.js";
import * as pb from "../dist/generated/latitude/v1/latitude_pb.js";
import { take } from "../dist/limiter.js";
import { Link } from "../dist/link.js";
import { Nodes } from "../dist/nodes.js";
import { Session } from "../dist/session.js";
import { now, real } from "../dist/wait.js";

const TIMEOUT_MS = 60_000;
// Longer than all periods that a test skips.
const AGES_MS = 1e8;
const NEVER = new Promise(() => {});
const { monotonic } = real;
let skippedMs = 0;
real.monotonic = () => monotonic() + skippedMs;
// No attempt times out, however slow the machine is.
Object.defineProperty(Link.prototype, "patienceMs", { value: AGES_MS });

async function until(condition) {
  for (const end = monotonic() + TIMEOUT_MS; !(await condition()); await setTimeout(10)) assert(monotonic() < end, String(condition));
}

/** A token is a set of letters, and a put adds its key. The put of `h` and each take wait for `released`. */
async function startNode(t, number) {
  const hello = { clusterId: new Uint8Array(16), node: number, region: "eu", sessionSlots: 8, featureLevel: 9 };
  const node = { hello, onHello() {}, greetings: [], streams: [], calls: [], released: Promise.withResolvers() };
  const server = new grpc.Server();
  const serve = (method, kind, handler) => server.register(`/latitude.v1.${method}`, handler, Buffer.from, (bytes) => bytes, kind);
  serve("Latitude/Hello", "unary", async (call, reply) => {
    node.greetings.push(call);
    reply(await node.onHello(call), serialize(pb.HelloReplySchema, hello));
  });
  serve("Limiter/Take", "unary", async (_, reply) => {
    node.calls.push("take");
    await node.released.promise;
    reply(null, serialize(pb.TakeReplySchema, { allowed: true }));
  });
  serve("Latitude/Stream", "bidi", (stream) => {
    node.streams.push(stream);
    stream.on("data", async (frame) => {
      for (const { tag, token, operation } of fromBinary(pb.CommandFrameSchema, frame).commands) {
        const { key = [], tokens = [] } = operation.value;
        if (key.length) node.calls.push(String.fromCharCode(...key));
        if (String.fromCharCode(...key) === "h") await node.released.promise;
        const letters = new Set([token, key, ...tokens].flatMap((bytes) => [...bytes]));
        stream.write(serialize(pb.ReplyFrameSchema, { replies: [{ tag, token: Uint8Array.from(letters).sort() }] }));
      }
    });
  });
  const port = await promisify(server.bindAsync.bind(server))("127.0.0.1:0", grpc.ServerCredentials.createInsecure());
  t.after(() => server.forceShutdown());
  return Object.assign(node, { address: `127.0.0.1:${port}` });
}

async function connect(t, ...fakes) {
  const nodes = new Nodes({ seeds: fakes.map(({ address }) => address), region: "" }, undefined, TIMEOUT_MS);
  t.after(() => nodes.close());
  const context = new Context(nodes, new Session(false));
  await context.join([], now() + TIMEOUT_MS);
  const put = (key) => context.execute({ operation: { case: "put", value: { key: Buffer.from(key) } } }, now() + AGES_MS);
  return { nodes, put, session: context.session };
}

/** The client is at `old`, and prefers `next`, which has just restarted. */
async function afterRestart(t) {
  const [old, next] = [await startNode(t, 1), await startNode(t, 2)];
  next.hello.notServing = "it is starting";
  const client = await connect(t, old, next);
  const { nodes } = client;
  Object.assign(old.hello, { reachableNeighbours: [2] });
  Object.assign(next.hello, { reachableNeighbours: [1], notServing: "" });
  nodes.preferred.splice(0, 2, next.address, old.address);
  const passPeriod = () => ((skippedMs += RETURN_MS), nodes.usableLink());
  const moves = () => until(() => (passPeriod(), setTimeout(200).then(() => nodes.usableLink().node === 2)));
  const stays = async () => {
    const home = nodes.usableLink();
    await nodes.spread(home);
    assert.equal(nodes.usableLink(), home);
  };
  return { ...client, old, next, passPeriod, moves, stays };
}

test("new and old clients pass a node that hangs behind a balancer", async (t) => {
  const node = await startNode(t, 1);
  const open = () => new Set(node.greetings.filter(({ cancelled }) => !cancelled).map((call) => call.getPeer()));
  node.onHello = () => (open().size > 1 ? void node.greetings.pop() : NEVER);
  const { nodes } = await connect(t, node);
  await until(() => !open().size);
  nodes.usableLink().leave();
  await until(async () => (await nodes.connect(now() + TIMEOUT_MS)) instanceof Link);
});

test("the first connection outlasts the refusal of later ones", async (t) => {
  const node = await startNode(t, 1);
  const refusal = { code: grpc.status.UNAVAILABLE, details: "too many connections" };
  node.onHello = (call) => (call === node.greetings[0] ? until(() => node.greetings.length > 2) : refusal);
  await connect(t, node);
});

test("calls in flight finish at the old node, and the session keeps all tokens", async (t) => {
  const { old, next, put, session, moves } = await afterRestart(t);
  const held = put("h");
  await until(() => old.calls.length);
  await moves();
  await put("n");
  old.released.resolve();
  await held;
  assert.deepEqual([old.calls, next.calls, String.fromCharCode(...session.token)], [["h"], ["n"], "hn"]);
  await until(() => old.streams.every(({ cancelled }) => cancelled));
});

test("a call outside the stream finishes too", async (t) => {
  const { old, next, nodes, moves } = await afterRestart(t);
  const held = take(nodes, new Uint8Array(), now() + AGES_MS);
  await until(() => old.calls.length);
  await moves();
  // A link that counted as idle would end meanwhile.
  await setTimeout(300);
  for (const node of [old, next]) node.released.resolve();
  await held;
  assert.deepEqual([old.calls, next.calls], [["take"], []]);
});

test("a client stays until both nodes have reached each other for a period", async (t) => {
  const { old, next, stays, moves } = await afterRestart(t);
  for (const lists of [
    [[], []],
    [[3], [1]],
    [[3], [1]],
    [[2], [3]],
    [[2], [3]],
    [[2], [1]],
  ]) {
    [old.hello.reachableNeighbours, next.hello.reachableNeighbours] = lists;
    await stays();
  }
  await moves();
});

test("a node that was full attracts no client", async (t) => {
  const { nodes, next, stays } = await afterRestart(t);
  nodes.leaveFull({ connection: next, leave() {} });
  await stays();
});

test("a distant node is greeted only until its region is known", async (t) => {
  const { next, stays } = await afterRestart(t);
  Object.assign(next.hello, { region: "us", reachableNeighbours: [] });
  await until(async () => {
    next.greetings.length = 0;
    await stays();
    return !next.greetings.length;
  });
});

test("no call waits for a preferred node that hangs", async (t) => {
  const { nodes, next, put, passPeriod } = await afterRestart(t);
  next.onHello = () => NEVER;
  // One round suffices in which the call overtakes the greeting.
  await until(async () => {
    next.greetings.length = 0;
    await until(() => (passPeriod(), setTimeout(200).then(() => next.greetings.length)));
    const [greeting] = next.greetings;
    nodes.usableLink().leave();
    await put("a");
    return !greeting.cancelled;
  });
});

test("each client has its own order of preference", () => {
  const firsts = Array.from({ length: 200 }, () => new Nodes({ seeds: ["a", "b", "c"] }).preferred[0]);
  assert.equal(new Set(firsts).size, 3);
});
