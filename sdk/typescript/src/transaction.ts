/**
 * Transactions on any keys.
 *
 * A transaction's function takes no locks. Each key and each span that it reads becomes a condition of the commit, and
 * its writes are buffered. It runs again only after a failed condition, which proves that nothing was written.
 *
 * After a conflict, a function without writes runs at one moment. If all replies are exact, they show one position of
 * one log, so that run needs no commit. It abandons the moment when it reads a key that its session has written
 * meanwhile. The function of `read` always runs at one moment, and never commits.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { randomBytes } from "node:crypto";
import { types } from "node:util";

import { create } from "@bufbuild/protobuf";

import { checkOptions, checkTransactWrite } from "./check.js";
import type { Client } from "./client.js";
import { copy, type Data, encodeAll, text } from "./data.js";
import { invalid, LatitudeError, UnknownOutcomeError } from "./errors.js";
import * as pb from "./generated/latitude/v1/latitude_pb.js";
import { encodeJson, json } from "./json.js";
import { Moment, type Send } from "./moment.js";
import type { Nodes } from "./nodes.js";
import * as ops from "./ops.js";
import type { Bounds, Expiring, KeepingExpiry, Limits, Rows } from "./options.js";
import { type Entry, entry, resultOf, type Written, written } from "./results.js";
import { marked, type Scan, type Seen, select } from "./scan.js";
import type { Session } from "./session.js";
import { contains, covers } from "./span.js";
import type { InRun } from "./trace.js";
import { now, real, sleep } from "./wait.js";
import { warn } from "./warn.js";
import { WrittenKeys } from "./written-keys.js";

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
  session: Session;
  describe(keyspace: Client): { name: string; ttlMs: bigint | undefined };
  /** Prepares a request with the whole timeout. A commit that is cut short would have an unknown outcome. */
  prepare(keyspace: string, operation: ops.Operation["operation"], call?: CallFields): Send;
}

/** The fields of a command that describe its call. */
export type CallFields = Partial<Pick<pb.Command, "checksReads" | "contendedCall" | "mayBeStale">>;

/** Names a call after its first conflict, so that folds of local writes do not fail it again. */
export function newCallId(): bigint {
  return randomBytes(8).readBigUInt64LE() | 1n;
}

/** The refusals of a commit that depend on its writes, and so on the values that the function has read. */
const REFUSED_WRITES = [
  "ARGUMENT_INVALID",
  "BATCH_TOO_LARGE",
  "KEY_EMPTY",
  "KEY_TOO_LONG",
  "KEYSPACE_UNKNOWN",
  "OVERFLOW",
  "PERMISSION_DENIED",
  "TYPE_MISMATCH",
  "VALUE_TOO_LARGE",
];

type Work<T> = (tx: Transaction) => T | Promise<T>;

interface Read {
  keyspace: string;
  key: Uint8Array;
  result: pb.GetResult;
  reply: pb.Reply;
}

/** The reads of one run of a function, in `read` or in a transaction. */
export type View = Pick<Transaction, "get" | "getJson" | "counter" | "getMany" | "scan">;

/** One run of a transaction's function. Its writes are buffered. */
export class Transaction {
  readonly #sender: Sender;
  readonly #moment: Moment | undefined;
  /** For a transaction at a moment: the keys that its session has written since the run began. */
  readonly #sessionWrites: WrittenKeys | undefined;
  readonly #reads = new Map<string, Read>();
  /** The rows that scans have returned with their values. The spans protect them. */
  readonly #scanned = new Map<string, Seen>();
  readonly #spans: { keyspace: string; span: pb.SpanMark }[] = [];
  readonly #writes = new Map<string, pb.CommitWrite>();
  readonly #contendedCall: bigint | undefined;
  /** Whether its reads of keys need no round, as in a transaction's first run. A commit must check them. */
  #mayBeStale: boolean;
  /** Whether a read has returned the result of an earlier one. */
  #hasReusedRead = false;
  #isOpen = true;
  #readsInFlight = 0;
  /** Whether a part of the function was still running when it returned. */
  #isUnfinished = false;
  #hasNestedWrites = false;
  /** Whether the function has returned a generator instead of a promise. */
  #isGenerator = false;

  private constructor(sender: Sender, moment: Moment | undefined, contendedCall?: bigint) {
    [this.#sender, this.#moment, this.#contendedCall] = [sender, moment, contendedCall];
    this.#mayBeStale = !moment && contendedCall === undefined;
    this.#sessionWrites = moment && !moment.isRequired ? new WrittenKeys() : undefined;
  }

  /** @internal */
  static async run<T>(sender: Sender, work: Work<T>, deadline: number, isRepeatable: boolean, inRun: InRun): Promise<T> {
    let moment: Moment | undefined;
    let contendedCall: bigint | undefined;
    for (let pauseMs = PAUSE_MS_MIN; ; pauseMs = Math.min(2 * pauseMs, PAUSE_MS_MAX)) {
      const tx: Transaction = new Transaction(sender, moment, contendedCall);
      const { outcome, changed } = await inRun(() => tx.#runOnce(work, isRepeatable));
      if (!changed) return settle(outcome);
      tx.#checkRepeatable(changed);
      contendedCall ??= newCallId();
      if (now() + pauseMs >= deadline) {
        const advice = tx.#writes.size ? "" : ": use `read`, which has no conflicts";
        const message = `other writes changed a key during every run of the transaction, last ${changed}${advice}`;
        throw new LatitudeError("DEADLINE_EXCEEDED", message);
      }
      await sleep((pauseMs * (1 + Math.random())) / 2, sender.limits.signal);
      // The rows of a moment are older, so they fail a check more often. Every other run reads current ones.
      moment = moment || tx.#writes.size ? undefined : new Moment(false);
    }
  }

  /** @internal */
  static async read<T>(sender: Sender, work: Work<T>, deadline: number, inRun: InRun): Promise<T> {
    for (let moment = new Moment(true); ; moment = new Moment(true, moment.opaque)) {
      const tx = new Transaction(sender, moment);
      const outcome = await inRun(() => tx.#call(work));
      // The moment decides, because the function may have caught the error of a discarded run.
      if (!moment.isLost) {
        await tx.#checkFinished(settle(outcome));
        return settle(outcome);
      }
      tx.#checkRepeatable("the moment");
      if (now() >= deadline) {
        const message = "no run of the function could finish at one moment: make it shorter, or raise the timeout";
        throw new LatitudeError("DEADLINE_EXCEEDED", message);
      }
    }
  }

  /** Reads a register, or returns the value that this transaction has written. Undefined if the key does not exist. */
  get(keyspace: Client, key: Data): Promise<Uint8Array | undefined> {
    return this.#discardable(this.#read(keyspace, [key], "register").then(([found]) => found!.value));
  }

  /** Like `get`, and parses the value as JSON. The type is not checked. */
  getJson<T = unknown>(keyspace: Client, key: Data): Promise<T | undefined> {
    return this.#discardable(this.#read(keyspace, [key], "register").then(([found]) => json<T>(found!)));
  }

  counter(keyspace: Client, key: Data): Promise<bigint> {
    return this.#discardable(this.#read(keyspace, [key], "counter").then(([found]) => found!.counter));
  }

  /** Reads keys of any type in parallel. After a write, only a put or a delete of a register can be read. */
  getMany(keyspace: Client, keys: readonly Data[]): Promise<Entry[]> {
    return this.#discardable(this.#read(keyspace, keys));
  }

  /**
   * Like `Client.scan`, with this transaction's puts and deletes of registers. A transaction runs again if a key
   * appears, changes or goes in the span, up to the last row within `limit`.
   */
  scan(keyspace: Client, prefix: Data = "", options: Rows = {}): Promise<Entry[]> {
    return this.#discardable(this.#scan(keyspace, prefix, options));
  }

  /** Writes a register. It replaces an earlier put or delete of the key. */
  put(keyspace: Client, key: Data, value: Data, options: Expiring & KeepingExpiry = {}): void {
    this.write(keyspace, ops.put(key, value, options));
  }

  /** Like `put`, and encodes the value as JSON. */
  putJson(keyspace: Client, key: Data, value: unknown, options: Expiring & KeepingExpiry = {}): void {
    this.put(keyspace, key, encodeJson(value), options);
  }

  delete(keyspace: Client, key: Data): void {
    this.write(keyspace, ops.delete(key));
  }

  /**
   * Adds to a counter or to a register. The transaction fails with OUT_OF_BOUNDS if the sum would leave the bounds.
   * The function cannot read the key afterwards, and cannot have another write of it.
   */
  add(keyspace: Client, key: Data, amount: bigint, options: Bounds & Expiring = {}): void {
    this.write(keyspace, ops.add(key, amount, options));
  }

  /** Adds a write from `ops`. Except for puts and deletes, a key can have only one. */
  write(keyspace: Client, operation: ops.Operation): void {
    this.#checkOpen();
    if (!this.#hasCommit) throw invalid("the function of `read` cannot write: use `transaction`");
    // The caller may reuse its buffers.
    const write = structuredClone(toWrite(this.#sender, keyspace, operation));
    const target = address(write.keyspace, keyOf(write));
    const earlier = this.#writes.get(target);
    if (earlier && !(registerAfter(earlier) && registerAfter(write))) {
      throw invalid(`the transaction writes ${shown(write)} twice: use one add or one edit`);
    }
    if (earlier) keepExpiryOf(earlier.write!, write.write!);
    this.#writes.set(target, write);
  }

  get #hasCommit(): boolean {
    return !this.#moment?.isRequired;
  }

  async #runOnce<T>(work: Work<T>, isRepeatable: boolean): Promise<{ outcome: PromiseSettledResult<T>; changed?: string }> {
    const outcome = await this.#call(work);
    if (outcome.status === "rejected") return { outcome, changed: await this.#validate() };
    await this.#checkFinished(outcome.value);
    return { outcome, changed: await this.#commit(isRepeatable) };
  }

  async #call<T>(work: Work<T>): Promise<PromiseSettledResult<T>> {
    const start = () => {
      const result = work(this);
      this.#isGenerator = types.isGeneratorObject(result);
      return result;
    };
    if (this.#sessionWrites) this.#sender.session.records.add(this.#sessionWrites);
    const started = running.run([...Transaction.#enclosing(), this], () => Promise.resolve().then(start));
    const [outcome] = await Promise.allSettled([started]);
    [this.#isOpen, this.#isUnfinished] = [false, this.#readsInFlight > 0];
    if (this.#sessionWrites) this.#sender.session.records.delete(this.#sessionWrites);
    return outcome;
  }

  /** A discarded run fails all its reads, but its function stops at the first. The others must not end the process. */
  #discardable<T>(read: Promise<T>): Promise<T> {
    if (!this.#hasCommit) read.catch(() => {});
    return read;
  }

  async #scan(keyspace: Client, prefix: Data, options: Rows): Promise<Entry[]> {
    this.#checkOpen();
    checkOptions("tx.scan", options);
    const [{ name }, scan] = [this.#sender.describe(keyspace), select(prefix, options)];
    if (this.#sessionWrites?.hasKeyIn(name, scan)) this.#moment?.abandon();
    const read = (value: pb.Scan) => this.#send(name, { case: "scan", value });
    const { entries, marks } = await marked(read, scan, this.#writesIn(name, scan), this.#hasCommit);
    this.#checkOpen();
    // The spans of one scan are disjoint, and are not compared with each other.
    const earlier = [...this.#spans];
    for (const span of marks) {
      // An earlier mark also protects the later scans within its span.
      const implies = (known: pb.SpanMark) => known.keyspaceId === span.keyspaceId && known.mark <= span.mark && covers(known, span);
      if (!earlier.some((known) => implies(known.span))) this.#spans.push({ keyspace: name, span });
    }
    for (const seen of scan.keysOnly ? [] : entries) {
      const target = address(name, seen.key);
      if (!this.#scanned.has(target) && !this.#writes.has(target)) this.#scanned.set(target, seen);
    }
    return entries.map(({ key, result, reply }) => entry(key, result, reply));
  }

  /** The writes that can affect the result of a scan. Once puts fill its limit, further ones cannot. */
  #writesIn(name: string, scan: Scan): { key: Uint8Array; state: pb.GetResult }[] {
    const states = [];
    // Addresses sort like their keys.
    const targets = [...this.#writes.keys()].sort();
    let puts = 0;
    for (const target of scan.reverse ? targets.reverse() : targets) {
      if (puts === scan.limit) break;
      const write = this.#writes.get(target)!;
      if (write.keyspace !== name || !contains(scan, keyOf(write))) continue;
      const state = buffered(write);
      states.push({ key: keyOf(write), state });
      if (state.version) puts++;
    }
    return states;
  }

  async #read(keyspace: Client, names: readonly Data[], wanted?: "register" | "counter"): Promise<Entry[]> {
    this.#checkOpen();
    const [{ name }, keys] = [this.#sender.describe(keyspace), encodeAll(names, "`keys`").map(copy)];
    // This includes the keys that the run has read already: only the check notices that their values are old.
    if (keys.some((key) => this.#sessionWrites?.hasKey(name, key))) this.#moment?.abandon();
    // A scanned row lacks `changed`, so it serves only the calls that return a bare value.
    const known = (target: string) => this.#reads.get(target) ?? (wanted && this.#scanned.get(target));
    const unread = keys.filter((key) => !known(address(name, key)));
    this.#hasReusedRead ||= unread.length < keys.length;
    for (const together of chunks(unread, ITEMS_MAX)) {
      // The function may catch an error and return, so no read may stay in flight.
      (await Promise.allSettled(chunks(together, READ_KEYS_MAX).map((chunk) => this.#fetch(name, chunk)))).forEach(settle);
    }
    return keys.map((key) => {
      const [{ result, reply }, write] = [known(address(name, key))!, this.#writes.get(address(name, key))];
      const type = result.typed?.value.case ?? "register";
      if (wanted && type !== wanted) {
        throw new LatitudeError("TYPE_MISMATCH", `the keyspace's type is ${type}, not ${wanted}: use \`getMany\``);
      }
      return entry(key, write ? buffered(write, type) : result, reply);
    });
  }

  async #send(keyspace: string, read: ops.Operation["operation"]): Promise<pb.Reply> {
    this.#checkOpen();
    const mayBeStale = this.#mayBeStale && read.case === "getMany";
    const request = this.#sender.prepare(keyspace, read, { contendedCall: this.#contendedCall, mayBeStale });
    const sent = this.#moment?.read(request) ?? request();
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
    if (this.#isGenerator || (types.isGeneratorObject(result) && this.#writes.size)) {
      throw invalid("the transaction's function returned a generator, whose code has not run: use an async function");
    }
    // A promise that waits for no request can show itself before the commit.
    await new Promise((resolve) => real.setImmediate(resolve));
    if (this.#isUnfinished) throw invalid(USED_LATE);
  }

  #checkRepeatable(changed: string): void {
    if (!this.#hasNestedWrites) return;
    const problem = "another run would repeat the writes of a nested transaction, which stay";
    const advice = "pass `tx` on instead of nesting, or nest with `repeatable: true` if repeating is safe";
    throw invalid(`${changed} has changed, and ${problem}: ${advice}`);
  }

  /** Applies the writes, or else names a key or a span that has changed since it was read. */
  async #commit(isRepeatable: boolean): Promise<string | undefined> {
    const writes = [...this.#writes.values()];
    if (!writes.length) return this.#validate();
    const conditions = this.#conditions();
    let result: Written;
    try {
      await this.#announceWrites(isRepeatable);
      result = await this.#sendCommit(conditions, writes);
    } catch (error) {
      const isRefused = error instanceof LatitudeError && error.outcome === "notApplied" && REFUSED_WRITES.includes(error.reason);
      // If the check fails too, the first refusal explains more.
      const changed = isRefused && (await this.#validate().catch(() => undefined));
      if (changed) return changed;
      throw error;
    }
    if (result.failedBound === undefined) return changedRead(conditions, result);
    // With current values, the function might not have made the add.
    const changed = await this.#validate();
    if (changed) return changed;
    const counter = shown(writes[result.failedBound]!);
    throw new LatitudeError("OUT_OF_BOUNDS", `the add would take ${counter} out of bounds: nothing was written`);
  }

  /** Keeps the enclosing functions from running again. Fails if these writes would make one of them conflict. */
  async #announceWrites(isRepeatable: boolean): Promise<void> {
    for (const outer of Transaction.#enclosing()) {
      const write = [...this.#writes.values()].find((own) => outer.#hasRead(own.keyspace, keyOf(own)));
      if (!write || !outer.#hasCommit || !outer.#sender.nodes.sharesCluster(this.#sender.nodes)) continue;
      throw invalid(`a nested transaction writes ${shown(write)}, which the outer one has read: pass \`tx\` on instead`);
    }
    for (const outer of Transaction.#enclosing()) await outer.#requireCurrent();
    for (const outer of Transaction.#enclosing()) {
      // The later reads of a transaction must see these writes.
      outer.#moment?.abandon();
      if (isRepeatable) continue;
      warn("a nested transaction commits separately from the outer one: pass `tx` on instead");
      outer.#hasNestedWrites = true;
    }
  }

  /** Fails if the run has read a stale value. The writes of a nested transaction stay, whatever becomes of it. */
  async #requireCurrent(): Promise<void> {
    if (this.#mayBeStale && this.#reads.size && (await this.#validate())) {
      throw new LatitudeError("CONFLICT", "a key that the outer transaction has read has changed, so it must run again");
    }
    this.#mayBeStale = false;
  }

  /** A callback inherits the list, and may outlive the function that has scheduled it. */
  static #enclosing(): Transaction[] {
    return running.getStore()?.filter((outer) => outer.#isOpen) ?? [];
  }

  #hasRead(name: string, key: Uint8Array): boolean {
    const isScanned = this.#spans.some(({ keyspace, span }) => keyspace === name && contains(span, key));
    return isScanned || this.#reads.has(address(name, key));
  }

  /** Names a key or a span that has changed since it was read. Without one, all reads agree with each other. */
  async #validate(): Promise<string | undefined> {
    if (!this.#writes.size && this.#moment && !this.#moment.isLost) return undefined;
    const conditions = this.#conditions();
    try {
      return conditions.length ? changedRead(conditions, await this.#sendCommit(conditions, [])) : undefined;
    } catch (error) {
      const [first] = this.#mayBeStale ? this.#reads.values() : [];
      // With current values, the function might have read fewer keys.
      if (first && error instanceof LatitudeError && error.reason === "BATCH_TOO_LARGE") return shown(first);
      if (!(error instanceof UnknownOutcomeError)) throw error;
      // The request has no writes.
      throw new LatitudeError(error.reason, "the reads of the transaction could not be checked", { cause: error });
    }
  }

  /** After a reused read, the commit must check even the session's latest writes. So it names no call. */
  #sendCommit(conditions: pb.CommitCondition[], writes: pb.CommitWrite[]): Promise<Written> {
    const contendedCall = this.#hasReusedRead ? undefined : this.#contendedCall;
    return send(this.#sender, conditions, writes, { checksReads: true, contendedCall });
  }

  #conditions(): pb.CommitCondition[] {
    const keys = Array.from(this.#reads.values(), ({ keyspace, key, result }) =>
      toCondition(keyspace, { key, expected: { case: "changed", value: result.changed } }),
    );
    const spans = this.#spans.map(({ keyspace, span }) =>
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
  const hint = "Each read or scan is a condition";
  const scans = "for each of its ranges, even an empty one, so give scans a lower bound";
  throw new LatitudeError("BATCH_TOO_LARGE", `${message}. ${hint} ${scans}`);
}

async function send(sender: Sender, conditions: pb.CommitCondition[], writes: pb.CommitWrite[], call?: CallFields): Promise<Written> {
  checkSize(conditions.length + writes.length);
  const first = conditions[0] ?? writes[0];
  if (!first) throw invalid("the transaction is empty: add a condition or a write");
  return written(await sender.prepare(first.keyspace, { case: "commit", value: { conditions, writes } }, call)());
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

function settle<T>(outcome: PromiseSettledResult<T>): T {
  if (outcome.status === "rejected") throw outcome.reason;
  return outcome.value;
}

function chunks(keys: Uint8Array[], size: number): Uint8Array[][] {
  return Array.from({ length: Math.ceil(keys.length / size) }, (_, index) => keys.slice(index * size, (index + 1) * size));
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
  if ((kind !== "put" && kind !== "putKeepingExpiry" && kind !== "delete") || value.context.length) return undefined;
  return create(pb.GetResultSchema, kind === "delete" ? {} : { value: value.value, version: {} });
}

/** A put that keeps the expiry and replaces an earlier write must keep the expiry of that write. */
function keepExpiryOf(earlier: pb.TransactWrite, later: pb.TransactWrite): void {
  if (later.operation.case !== "putKeepingExpiry") return;
  if (earlier.operation.case !== "putKeepingExpiry") later.operation = { case: "put", value: later.operation.value };
  if (earlier.operation.case !== "delete") later.ttlMs = earlier.ttlMs;
}

/** The state that a read sees after the transaction's own write. */
function buffered(write: pb.CommitWrite, type = "register"): pb.GetResult {
  const state = type === "register" && registerAfter(write);
  if (state) return state;
  const problem = `the transaction reads ${shown(write)} after writing it`;
  throw invalid(`${problem}, which only a put or a delete of a register allows: read it first`);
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
