// Connects the TypeScript SDK to the conformance suite. `tests/tests/sdks.rs` describes the protocol.
//
// Usage: node adapter.mjs URL

import { Buffer } from "node:buffer";
import process from "node:process";
import { createInterface } from "node:readline";

import { connect, LatitudeError, ops, text, UnknownOutcomeError } from "latitude";

const SECONDS = ["ttl", "timeout", "wait", "max_staleness", "default_ttl"];
const [sessions, watches, guards] = [new Map(), new Map(), new Map()];

const camelCase = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());

/** Parses JSON. Integers that a number cannot hold become bigints. */
function parse(line) {
  const marked = line.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g, (token) =>
    /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `{"$bigint":"${token}"}` : token,
  );
  return JSON.parse(marked, (_, value) => (value?.$bigint ? BigInt(value.$bigint) : value));
}

function stringify(value) {
  if (typeof value === "bigint") return String(value);
  if (value instanceof Uint8Array) return JSON.stringify(text(value));
  if (Array.isArray(value)) return `[${value.map(stringify)}]`;
  if (typeof value !== "object" || value === null) return JSON.stringify(value ?? null);
  return `{${Object.entries(value).map(([name, item]) => `${JSON.stringify(name)}:${stringify(item)}`)}}`;
}

function toOption([name, value]) {
  if (SECONDS.includes(name)) return [`${camelCase(name)}Ms`, value * 1000];
  if (name === "least" || name === "most") return [name, BigInt(value)];
  return [camelCase(name), name === "context" ? Buffer.from(value, "hex") : value];
}

function toArguments(op, args) {
  if (op === "touch") return [args[0], args[1] * 1000];
  if (op === "put_json") return args;
  return op === "add" ? [args[0], BigInt(args[1])] : args.map((arg) => arg ?? undefined);
}

function version({ time, writer, sequence }) {
  if (writer.case === "node") return [time, 1, writer.value, sequence];
  const client = Buffer.concat([writer.value ?? Buffer.of()], 16);
  return [time, 0, client.readBigUInt64BE(0), client.readBigUInt64BE(8), sequence];
}

/** A result with the field names of the Python SDK. */
function plain(result) {
  if (result instanceof LatitudeError) {
    const details = result.keyspaceFull ? { keyspace_full: true } : {};
    return { error: result.reason, unknown: result instanceof UnknownOutcomeError, ...details };
  }
  if (result instanceof Error) return { error: result.stack };
  if (Array.isArray(result)) return result.map(plain);
  if (typeof result !== "object" || result instanceof Uint8Array) return result;
  const { kind, fields, context, receipt, ttlMs, sum, failedCondition } = result;
  return {
    ...result,
    kind: kind === "caughtUp" ? "caught_up" : kind,
    fields: fields && Object.fromEntries(fields.map(([field, value]) => [text(field), value])),
    context: Buffer.from(context ?? []).toString("hex"),
    expires: ttlMs !== undefined,
    version: result.version && version(result.version),
    receipt: receipt && {
      level: receipt.level,
      node: receipt.node,
      region: receipt.region,
      not_closed: receipt.notClosed,
      superseded: receipt.superseded,
    },
    not_closed: result.notClosed,
    sum,
    existed: result.existed,
    log_only: result.logOnly,
    value_limit: result.valueLimit,
    failed_condition: failedCondition,
    failed_bound: result.failedBound,
  };
}

function toOperation([kind, ...values]) {
  const bounds = kind === "add" && values[2] ? [{ least: BigInt(values[2].least) }] : [];
  return ops[camelCase(kind)](...toArguments(kind, values), ...bounds);
}

function toChanges([name, conditions, writes, ttl]) {
  const keyspace = sessions.get(null).keyspace(name, { ttlMs: ttl && ttl * 1000 });
  return { keyspace, conditions: conditions.map(toOperation), writes: writes.map(toOperation) };
}

async function transaction(db, op, steps, options) {
  let runs = 0;
  const work = async (tx) => {
    const found = [];
    runs++;
    for (const [step, name, key, value] of steps) {
      if (step === "throw") throw new LatitudeError("INTERNAL", "the function fails");
      const keys = db.keyspace(name);
      if (step === "get" || step === "counter") found.push(await tx[step](keys, key));
      if (step === "put" || step === "delete") tx[step](keys, key, value);
      if (step === "get_json") found.push(await tx.getJson(keys, key));
      if (step === "put_json") tx.putJson(keys, key, value);
      if (step === "get_many") found.push((await tx.getMany(keys, key)).length);
      if (step.startsWith("nest")) await db.transaction((inner) => inner.put(keys, key, value), { repeatable: step !== "nest" });
      if (step === "try_get") await tx.get(keys, key).catch(() => {});
      if (step === "put_later" && runs > 1) tx.put(keys, key, value);
      if (step === "scan") {
        const rows = await tx.scan(keys, key, Object.fromEntries(Object.entries(value).map(toOption)));
        found.push(rows.map((row) => `${text(row.key)}=${text(row.value)}`).join(" "));
      }
      if (step === "add") tx.add(keys, key, BigInt(value), { least: 0n });
      if (step === "append") tx.put(keys, key, (text(await tx.get(keys, key)) ?? "") + value);
      if (step === "disturb" || (step === "interfere" && runs === 1)) await keys.put(key, value);
    }
    return found;
  };
  const result = await db[op](work, options).catch(plain);
  return { runs, result };
}

async function perform({ op, args = [], session = null, name, keyspace, handle = {}, ...rest }) {
  const options = Object.fromEntries(Object.entries(rest).filter(([, value]) => value !== null).map(toOption));
  if (op === "connect") return void sessions.set(null, await connect(process.argv[2], options));
  if (op === "session") return void sessions.set(session, sessions.get(null).session(...args));
  const defaults = Object.fromEntries(Object.entries(handle).map(toOption));
  const db = keyspace === undefined ? sessions.get(session) : sessions.get(session).keyspace(keyspace, defaults);
  switch (op) {
    case "token":
      return db.token;
    case "join":
      return db.join(args, options);
    case "scan": {
      const rows = [];
      for await (const row of db.scan(args[0], options)) rows.push(row);
      return rows;
    }
    case "count":
    case "aggregate":
      return db[op](args[0], options);
    case "update":
      return db.update(args[0], (old) => (args[1] === null ? null : (text(old) ?? "") + args[1]), options);
    case "batch":
    case "transact":
      return db[op](...args.map((items) => items.map(toOperation)), options);
    case "commit":
      return db.commit(args.map(toChanges), options);
    case "transaction":
    case "read":
      return transaction(db, op, args, options);
    case "take":
      return db.take(args[0], args[1], { perMs: (args[2] ?? 1) * 1000, ...options });
    case "edit": {
      const { add, put, remove, report, ...others } = options;
      return db.edit(args[0], { add, put, remove, report }, others);
    }
    case "observe":
      return void watches.set(name, db.observe(args[0], options));
    case "leader":
      return (await watches.get(name).next()).value;
    case "watch":
    case "watch_key":
      return void watches.set(name, await db[camelCase(op)](args[0], options).ready());
    case "next":
      return watches.get(name).receive(options.timeoutMs);
    case "position":
      return watches.get(name).position;
    case "lock":
    case "try_lock":
      guards.set(name, await db[camelCase(op)](args[0], options));
      return guards.get(name)?.fence;
    case "held":
      return guards.get(name).held;
    case "release":
      return guards.get(name).release();
    default:
      return db[camelCase(op)](...toArguments(op, args), options);
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  const { id, ...request } = parse(line);
  const failure = (error) => ({ ...plain(error), ...(request.op === "connect" && { message: error.message }) });
  perform(request)
    .then((result) => (["get_json", "transaction", "read"].includes(request.op) ? result : plain(result)), failure)
    .then((result) => process.stdout.write(`${stringify({ id, result })}\n`));
}
sessions.get(null)?.close();
