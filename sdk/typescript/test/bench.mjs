// Compares the SDK with plain unary gRPC: eventual reads of one key, with 64 calls in flight.
//
// Usage: npm run build && node test/bench.mjs HOST:PORT

import { Buffer } from "node:buffer";
import { performance } from "node:perf_hooks";
import process from "node:process";

import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { Client, credentials } from "@grpc/grpc-js";
import { connect } from "latitude";
import { CommandSchema, ReplySchema } from "latitude/v1/latitude_pb.js";
import { Level } from "latitude/v1/types_pb.js";

const [IN_FLIGHT, ROUND_MS, ROUNDS] = [64, 2000, 3];

async function measure(call, totals) {
  const [started, cpu] = [performance.now(), process.cpuUsage()];
  const work = async () => {
    for (; performance.now() < started + ROUND_MS; totals.count++) await call();
  };
  await Promise.all(Array.from({ length: IN_FLIGHT }, work));
  const { user, system } = process.cpuUsage(cpu);
  totals.ms += performance.now() - started;
  totals.cpuUs += user + system;
}

const address = process.argv[2];
const db = await connect(`latitude://${address}`);
await db.put("bench", "v".repeat(100));
const channel = new Client(address, credentials.createInsecure());
const encode = (command) => Buffer.from(toBinary(CommandSchema, create(CommandSchema, command)));
const decode = (bytes) => fromBinary(ReplySchema, bytes);

function unary() {
  const command = { operation: { case: "get", value: { key: Buffer.from("bench") } }, level: Level.EVENTUAL };
  return new Promise((resolve, reject) => {
    const done = (error, reply) => (error ? reject(error) : resolve(reply));
    const options = { deadline: Date.now() + 10_000 };
    channel.makeUnaryRequest("/latitude.v1.Latitude/Execute", encode, decode, command, options, done);
  });
}

const calls = { unary, sdk: () => db.get("bench", { level: "eventual" }) };
const runs = Object.entries(calls).map(([name, call]) => ({ name, call, count: 0, ms: 0, cpuUs: 0 }));
for (let round = 0; round < ROUNDS; round++) {
  for (const run of runs) await measure(run.call, run);
}
for (const { name, count, ms, cpuUs } of runs) {
  const [rate, each] = [(count / ms) * 1000, cpuUs / count].map(Math.round);
  process.stdout.write(`${name}: ${rate} operations per second, ${each} µs of CPU each\n`);
}
channel.close();
db.close();
