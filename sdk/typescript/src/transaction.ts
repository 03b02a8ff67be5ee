/**
 * Transactions on any keys.
 *
 * A transaction's function takes no locks. Each key and each span that it reads becomes a condition of the commit, and
 * its writes are buffered. It runs again only after a failed condition, which proves that nothing was written.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { setImmediate } from "node:timers/promises";
import { types } from "node:util";

import { create } from "@bufbuild/protobuf";

import { checkOptions, checkTransactWrite } from "./check.js";
import type { Client } from "./client.js";
import { copy, type Data, encodeAll, text } from "./data.js";
import { invalid, LatitudeError, UnknownOutcomeError } from "./errors.js";
import * as pb from "./generated/latitude/v1/latitude_pb.js";
import { encodeJson, json } from "./json.js";
import type { Nodes } from "./nodes.js";
import * as ops from "./ops.js";
import type { Bounds, Expiring, Limits, Rows } from "./options.js";
import { type Entry, entry, resultOf, type Written, written } from "./results.js";
import { marked, select } from "./scan.js";
import { contains } from "./span.js";
import { now, sleep } from "./wait.js";
import { warn } from "./warn.js";

// The first and the longest pause before a function runs again.
const [PAUSE_MS_MIN, PAUSE_MS_MAX] = [2, 500];
// The most conditions and writes of a transaction.
const ITEMS_MAX = 1024;
// The most keys of one GetMany.
const READ_KEYS_MAX = 128;
const USED_LATE = "the transaction is used after its function has returned: await each read, and avoid `forEach(async …)`";

// The runs whose functions have called the current code, from the outermost one.
const running = new AsyncLocalStorage<Transaction[]>();

/** The conditions and writes of a commit in one keyspace. */
export interface Changes {
  /** It also gives the writes its default TTL. Its other options do not apply. */
  keyspace: Client;
  conditions?: readonly ops.Condition[];
  writes?: readonly ops.Operation[];
}

/** The parts of a client that a transaction needs. */
export interface Sender {
  limits: Limits;
  nodes: Nodes;
  describe(keyspace: Client): { name: string; ttlMs: bigint | undefined };
  /** Sends a strict request with the whole timeout. A commit that is cut short would have an unknown outcome. */
  send(keyspace: string, operation: ops.Operation["operation"]): Promise<pb.Reply>;
}

interface Read {
  keyspace: string;
  key: Uint8Array;
  result: pb.GetResult;
  reply: pb.Reply;
}

/** One run of a transaction's function. Its writes are buffered. */
export class Transaction {
  readonly #sender: Sender;
  readonly #reads = new Map<string, Read>();
  readonly #spans = new Map<string, { keyspace: string; span: pb.SpanMark }>();
  readonly #writes = new Map<string, pb.CommitWrite>();
  #isOpen = true;
  #readsInFlight = 0;
  /** Whether a part of the function was still running when it returned. */
  #isUnfinished = false;
  #hasNestedWrites = false;

  private constructor(sender: Sender) {
    this.#sender = sender;
  }

  /** @internal */
  static async run<T>(sender: Sender, work: (tx: Transaction) => T | Promise<T>, deadline: number): Promise<T> {
    for (let pauseMs = PAUSE_MS_MIN; ; pauseMs = Math.min(2 * pauseMs, PAUSE_MS_MAX)) {
      const tx = new Transaction(sender);
      const started = running.run([...Transaction.#enclosing(), tx], () => Promise.resolve(tx).then(work));
      const [outcome] = await Promise.allSettled([started]);
      [tx.#isOpen, tx.#isUnfinished] = [false, tx.#readsInFlight > 0];
      if (outcome.status === "fulfilled") await tx.#checkFinished(outcome.value);
      const changed = await (outcome.status === "fulfilled" ? tx.#commit() : tx.#validate());
      if (!changed) return started;
      if (tx.#hasNestedWrites) {
        const problem = "another run would repeat the writes of a nested transaction, which stay";
        throw invalid(`${changed} has changed, and ${problem}: pass \`tx\` on instead of nesting`);
      }
      if (now() + pauseMs >= deadline) {
        const message = `other writes changed a key during every run of the transaction, last ${changed}`;
        throw new LatitudeError("DEADLINE_EXCEEDED", message);
      }
      await sleep((pauseMs * (1 + Math.random())) / 2, sender.limits.signal);
    }
  }

  /** Reads a register, or returns the value that this transaction has written. Undefined if the key does not exist. */
  async get(keyspace: Client, key: Data): Promise<Uint8Array | undefined> {
    return (await this.#read(keyspace, [key], "register"))[0]!.value;
  }

  /** Like `get`, and parses the value as JSON. The type is not checked. */
  async getJson<T = unknown>(keyspace: Client, key: Data): Promise<T | undefined> {
    return json<T>((await this.#read(keyspace, [key], "register"))[0]!);
  }

  async counter(keyspace: Client, key: Data): Promise<bigint> {
    return (await this.#read(keyspace, [key], "counter"))[0]!.counter;
  }

  /** Reads keys of any type, 128 in each request. Only a register can be read after it was written. */
  async getMany(keyspace: Client, keys: readonly Data[]): Promise<Entry[]> {
    return this.#read(keyspace, keys);
  }

  /**
   * Like `Client.scan`, with this transaction's puts and deletes of registers. The function runs again if a key
   * appears, changes or goes in the span, up to the last row within `limit`.
   */
  async scan(keyspace: Client, prefix: Data = "", options: Rows = {}): Promise<Entry[]> {
    this.#checkOpen();
    checkOptions("tx.scan", options);
    const [{ name }, scan] = [this.#sender.describe(keyspace), select(prefix, options)];
    const writes = [...this.#writes.values()].filter((write) => write.keyspace === name && contains(scan, keyOf(write)));
    const states = writes.map((write) => ({ key: keyOf(write), state: buffered(write) }));
    const { entries, marks } = await marked((value) => this.#send(name, { case: "scan", value }), scan, states);
    this.#checkOpen();
    for (const span of marks) {
      const target = [span.keyspaceId, span.start.join(), span.end?.join()].join(" ");
      // The earliest mark of a span also protects its later scans.
      const known = this.#spans.get(target);
      if (!known || span.mark < known.span.mark) this.#spans.set(target, { keyspace: name, span });
    }
    return entries;
  }

  /** Writes a register. It replaces an earlier put or delete of the key. */
  put(keyspace: Client, key: Data, value: Data, options: Expiring = {}): void {
    this.write(keyspace, ops.put(key, value, options));
  }

  /** Like `put`, and encodes the value as JSON. */
  putJson(keyspace: Client, key: Data, value: unknown, options: Expiring = {}): void {
    this.put(keyspace, key, encodeJson(value), options);
  }

  delete(keyspace: Client, key: Data): void {
    this.write(keyspace, ops.delete(key));
  }

  /** Adds to a counter. The transaction fails with OUT_OF_BOUNDS if the sum would leave the bounds. */
  add(keyspace: Client, key: Data, amount: bigint, options: Bounds & Expiring = {}): void {
    this.write(keyspace, ops.add(key, amount, options));
  }

  /** Adds a write from `ops`. Except for puts and deletes, a key can have only one. */
  write(keyspace: Client, operation: ops.Operation): void {
    this.#checkOpen();
    // The caller may reuse its buffers.
    const write = structuredClone(toWrite(this.#sender, keyspace, operation));
    const target = address(write.keyspace, keyOf(write));
    const earlier = this.#writes.get(target);
    if (earlier && !(registerAfter(earlier) && registerAfter(write))) {
      throw invalid(`the transaction writes ${shown(write)} twice: use one add or one edit`);
    }
    this.#writes.set(target, write);
  }

  async #read(keyspace: Client, names: readonly Data[], wanted?: "register" | "counter"): Promise<Entry[]> {
    this.#checkOpen();
    const [{ name }, keys] = [this.#sender.describe(keyspace), encodeAll(names, "`keys`").map(copy)];
    const unread = keys.filter((key) => !this.#reads.has(address(name, key)));
    while (unread.length) await this.#fetch(name, unread.splice(0, READ_KEYS_MAX));
    return keys.map((key) => {
      const [{ result, reply }, write] = [this.#reads.get(address(name, key))!, this.#writes.get(address(name, key))];
      const type = result.typed?.value.case ?? "register";
      if (wanted && type !== wanted) {
        throw new LatitudeError("TYPE_MISMATCH", `the keyspace's type is ${type}, not ${wanted}: use \`getMany\``);
      }
      return entry(key, write ? buffered(write, type) : result, reply);
    });
  }

  async #send(keyspace: string, read: ops.Operation["operation"]): Promise<pb.Reply> {
    this.#checkOpen();
    const sent = this.#sender.send(keyspace, read);
    this.#readsInFlight++;
    return sent.finally(() => this.#readsInFlight--);
  }

  async #fetch(keyspace: string, keys: Uint8Array[]): Promise<void> {
    const reply = await this.#send(keyspace, { case: "getMany", value: { keys } });
    this.#checkOpen();
    resultOf(reply, "getMany").results.forEach((result, index) => {
      const key = keys[index]!;
      const target = address(keyspace, key);
      // A concurrent read may have come first.
      if (!this.#reads.has(target)) this.#reads.set(target, { keyspace, key, result, reply });
    });
  }

  /** Rejects a function that has returned before all its code has run. */
  async #checkFinished(result: unknown): Promise<void> {
    // After reads alone, a generator may only process their values.
    if (types.isGeneratorObject(result) && (this.#writes.size || !(this.#reads.size || this.#spans.size))) {
      throw invalid("the transaction's function returned a generator, whose code has not run: use an async function");
    }
    // A promise that waits for no request can show itself before the commit.
    await setImmediate();
    if (this.#isUnfinished) throw invalid(USED_LATE);
  }

  /** Applies the writes, or else names a key or a span that has changed since it was read. */
  async #commit(): Promise<string | undefined> {
    const writes = [...this.#writes.values()];
    if (!writes.length) return this.#validate();
    this.#announceWrites();
    const conditions = this.#conditions();
    const result = await send(this.#sender, conditions, writes);
    if (result.failedBound === undefined) return changedRead(conditions, result);
    // With current values, the function might not have made the add.
    const changed = await this.#validate();
    if (changed) return changed;
    const counter = shown(writes[result.failedBound]!);
    throw new LatitudeError("OUT_OF_BOUNDS", `the add would take ${counter} out of bounds: nothing was written`);
  }

  /** Keeps the enclosing functions from running again. Fails if these writes would make one of them conflict. */
  #announceWrites(): void {
    for (const outer of Transaction.#enclosing()) {
      const write = [...this.#writes.values()].find((own) => outer.#hasRead(own.keyspace, keyOf(own)));
      if (!write || !outer.#sender.nodes.sharesCluster(this.#sender.nodes)) continue;
      throw invalid(`a nested transaction writes ${shown(write)}, which the outer one has read: pass \`tx\` on instead`);
    }
    for (const outer of Transaction.#enclosing()) {
      warn("a nested transaction commits separately from the outer one: pass `tx` on instead");
      outer.#hasNestedWrites = true;
    }
  }

  /** A callback inherits the list, and may outlive the function that has scheduled it. */
  static #enclosing(): Transaction[] {
    return running.getStore()?.filter((outer) => outer.#isOpen) ?? [];
  }

  #hasRead(name: string, key: Uint8Array): boolean {
    const isScanned = [...this.#spans.values()].some(({ keyspace, span }) => keyspace === name && contains(span, key));
    return isScanned || this.#reads.has(address(name, key));
  }

  /** Names a key or a span that has changed since it was read. Without one, all reads agree with each other. */
  async #validate(): Promise<string | undefined> {
    const conditions = this.#conditions();
    try {
      return conditions.length ? changedRead(conditions, await send(this.#sender, conditions, [])) : undefined;
    } catch (error) {
      if (!(error instanceof UnknownOutcomeError)) throw error;
      // The request has no writes.
      throw new LatitudeError(error.reason, "the reads of the transaction could not be checked", { cause: error });
    }
  }

  #conditions(): pb.CommitCondition[] {
    const keys = Array.from(this.#reads.values(), ({ keyspace, key, result }) =>
      toCondition(keyspace, { key, expected: { case: "changed", value: result.changed } }),
    );
    const spans = Array.from(this.#spans.values(), ({ keyspace, span }) =>
      toCondition(keyspace, { expected: { case: "span", value: span } }),
    );
    return [...keys, ...spans];
  }

  #checkOpen(): void {
    if (this.#isOpen) return;
    this.#isUnfinished = true;
    throw invalid(USED_LATE);
  }
}

export function commit(sender: Sender, changes: readonly Changes[]): Promise<Written> {
  const all = create(pb.CommitSchema);
  for (const { keyspace, conditions = [], writes = [], ...others } of changes) {
    const [unknown] = Object.keys(others);
    if (unknown) throw invalid(`changes have \`keyspace\`, \`conditions\` and \`writes\`, but not \`${unknown}\``);
    const { name } = sender.describe(keyspace);
    for (const condition of conditions) all.conditions.push(toCondition(name, condition));
    for (const write of writes) all.writes.push(toWrite(sender, keyspace, write));
  }
  return send(sender, all.conditions, all.writes);
}

/** Rejects an operation that a transaction with these options cannot have. */
export function checkWrite({ operation, options = {} }: ops.Operation, shared: object): void {
  checkTransactWrite(options, shared);
  if (!(operation.case && operation.case in pb.TransactWriteSchema.field)) {
    throw invalid(`a transaction cannot have \`${operation.case}\`: use a condition`);
  }
}

/** A node stops counting at the limit, so only the client can name the number of items. */
export function checkSize(items: number): void {
  if (items <= ITEMS_MAX) return;
  const message = `the transaction has ${items} conditions and writes, but the limit is ${ITEMS_MAX}: split it`;
  throw new LatitudeError("BATCH_TOO_LARGE", `${message}. Each read or scan is a condition`);
}

async function send(sender: Sender, conditions: pb.CommitCondition[], writes: pb.CommitWrite[]): Promise<Written> {
  checkSize(conditions.length + writes.length);
  const first = conditions[0] ?? writes[0];
  if (!first) throw invalid("the transaction is empty: add a condition or a write");
  return written(await sender.send(first.keyspace, { case: "commit", value: { conditions, writes } }));
}

/** Names the key or the span of the failed condition. */
function changedRead(conditions: pb.CommitCondition[], { applied, failedCondition = 0 }: Written): string | undefined {
  if (applied) return undefined;
  const failed = conditions[failedCondition];
  if (!failed) throw new Error("the node reported a failed condition that the transaction does not have");
  const [{ keyspace }, { key, expected }] = [failed, failed.condition!];
  if (expected.case === "span") return `the span from ${shown({ keyspace, key: expected.value.start })}`;
  return shown({ keyspace, key });
}

function toCondition(keyspace: string, condition: ops.Condition): pb.CommitCondition {
  return create(pb.CommitConditionSchema, { keyspace, condition });
}

function toWrite(sender: Sender, keyspace: Client, write: ops.Operation): pb.CommitWrite {
  checkWrite(write, sender.limits);
  const { name, ttlMs } = sender.describe(keyspace);
  const operation = write.operation as pb.TransactWrite["operation"];
  return create(pb.CommitWriteSchema, { keyspace: name, write: { operation, ttlMs: write.ttlMs ?? ttlMs } });
}

/** The state of a register after a put or a delete. Undefined for any other write. */
function registerAfter({ write }: pb.CommitWrite): pb.GetResult | undefined {
  const { case: kind, value } = write!.operation;
  if ((kind !== "put" && kind !== "delete") || value.context.length) return undefined;
  return create(pb.GetResultSchema, kind === "put" ? { value: value.value, version: {} } : {});
}

/** The state that a read sees after the transaction's own write. */
function buffered(write: pb.CommitWrite, type = "register"): pb.GetResult {
  const state = type === "register" && registerAfter(write);
  if (!state) throw invalid(`the transaction reads ${shown(write)} after writing it, which only registers allow`);
  return state;
}

function keyOf({ write }: pb.CommitWrite): Uint8Array {
  return write!.operation.value!.key;
}

function address(keyspace: string, key: Uint8Array): string {
  return `${Buffer.from(key).toString("hex")} ${keyspace}`;
}

function shown(step: Pick<Read, "keyspace" | "key"> | pb.CommitWrite): string {
  return `${JSON.stringify(text("key" in step ? step.key : keyOf(step)))} in keyspace "${step.keyspace}"`;
}
