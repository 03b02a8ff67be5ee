/** The client and its calls. */

import { addPage, type Aggregate, emptyAggregate } from "./aggregate.js";
import { level, merge, milliseconds, natural, ttl } from "./arguments.js";
import { type Command, Context } from "./call.js";
import { type CallName, checkOptions, checkPlaintext, checkRecord } from "./check.js";
import { copy, type Data, encode, encodeAll } from "./data.js";
import { invalid, LatitudeError, unfinished } from "./errors.js";
import type * as pb from "./generated/latitude/v1/latitude_pb.js";
import { ReceiptDetail } from "./generated/latitude/v1/types_pb.js";
import { encodeJson, json, serializable, type VersionJson } from "./json.js";
import { type KeyspaceInfo, Keyspaces } from "./keyspaces.js";
import { take, takeRequest } from "./limiter.js";
import { Guard } from "./lock.js";
import { Nodes } from "./nodes.js";
import { type Leader, observe } from "./observe.js";
import * as ops from "./ops.js";
import type {
  AggregateOptions,
  Bounds,
  CommitOptions,
  ConnectOptions,
  Defaults,
  Expiring,
  Filter,
  HomeOptions,
  KeepingExpiry,
  KeyspaceSettings,
  Limits,
  LockOptions,
  ObserveOptions,
  Options,
  ReadOptions,
  Replacing,
  ScanOptions,
  Snapshot,
  Span,
  TakeOptions,
  TransactionOptions,
  TryLockOptions,
  WatchOptions,
} from "./options.js";
import type { Entry, Part, Taken, Version, Written } from "./results.js";
import { entry, pageEntries, part, resultOf, written } from "./results.js";
import { pages, select } from "./scan.js";
import { decodeToken, Session } from "./session.js";
import { span, successor } from "./span.js";
import { type RequestSpan, traceFunction, type Tracer } from "./trace.js";
import {
  type CallFields,
  type Changes,
  checkSize,
  checkWrite,
  commit,
  newCallId,
  type Sender,
  Transaction,
  type View,
} from "./transaction.js";
import { parse } from "./url.js";
import { now, sleep } from "./wait.js";
import { warn } from "./warn.js";
import { Watch } from "./watch.js";

const TIMEOUT_MS = 10_000;
// The commands of a batch that are in flight together.
const BATCH_WINDOW = 256;
/** The most times that an aggregate begins, if nodes lose its moment. */
const AGGREGATE_RUNS_MAX = 3;
const TOP_MAX = 1000;
// The least default timeout of admin calls. The ranges of a new keyspace must elect leaders.
const ADMIN_TIMEOUT_MS = 30_000;
const NEED_LOG = ["compareAndSet", "compareAndSetKeepingExpiry", "putKeepingExpiry", "transact", "counterReset"];
// The operations that do not get the TTL of their handle or batch.
const WITHOUT_TTL = ["get", "getMany", "getPart", "scan", "query", "delete", "deletePrefix", "touch", "persist", "commit"];

/** The URL is `latitude://[USER[:PASSWORD]@]HOST[:PORT],…[/KEYSPACE][?level=…&region=…&ca=…&cert=…&key=…]`. */
export async function connect(url: string, options: ConnectOptions = {}): Promise<Client> {
  checkRecord("connect", options);
  const { token, maxInFlight, signal, ...defaults } = options;
  level(defaults.level);
  if (natural(maxInFlight ?? 1, "maxInFlight") < 1) throw invalid("`maxInFlight` must be at least 1");
  const parsed = parse(url, token);
  if (!parsed.tls) checkPlaintext(options);
  const nodes = new Nodes(parsed, maxInFlight, milliseconds(defaults.timeoutMs ?? TIMEOUT_MS, "timeoutMs"));
  const context = new Context(nodes, new Session(true));
  const client = new Client(context, parsed.keyspace, merge({ level: parsed.level }, defaults));
  try {
    await client.join([], { signal });
  } catch (error) {
    client.close();
    throw error;
  }
  return client;
}

/** A keyspace and a session. Calls may run concurrently. The handles that it makes share its connection. */
export class Client {
  readonly #context: Context;
  readonly #keyspace: string;
  readonly #defaults: Defaults & Expiring;
  /** For the access log: the length of the prefix that the handle is deleting. */

  /** @internal */
  constructor(context: Context, keyspace: string, defaults: Defaults & Expiring) {
    this.#context = context;
    this.#keyspace = keyspace;
    this.#defaults = defaults;
  }

  /** @internal */
  setTracer(tracer: Tracer): void {
    this.#context.nodes.tracer = tracer;
  }

  /** @internal The client's cluster. It is replaced if all addresses lead to another one, which only a new client can use. */
  get cluster(): { id: string; isReplaced: boolean } {
    const { clusterId, isForeign } = this.#context.nodes;
    return { id: clusterId, isReplaced: isForeign };
  }

  /** @internal The number of the session's resets, and a time above every version that the client has seen. */
  get progress(): { resets: number; time: bigint } {
    return { resets: this.#context.session.generation, time: this.#context.nodes.ids.birth };
  }

  /** Closes this handle and all that share its connection, with their watches. Locks expire after their TTL. */
  close(): void {
    this.#context.nodes.close();
  }

  /**
   * A handle to another keyspace in the same session. Its `ttlMs` is the default TTL of its writes. It inherits
   * the other defaults, but `ttlMs` only within the same keyspace.
   */
  keyspace(name: string, defaults: Defaults & Expiring = {}): Client {
    checkOptions("keyspace", defaults);
    const isSame = (name || "default") === (this.#keyspace || "default");
    const inherited = isSame ? this.#defaults : { ...this.#defaults, ttlMs: undefined };
    return new Client(this.#context, name, merge(inherited, defaults));
  }

  /** Fails with KEYSPACE_EXISTS if the name is taken. */
  async createKeyspace(name: string, options: KeyspaceSettings & Limits = {}): Promise<KeyspaceInfo> {
    return this.#keyspaces("createKeyspace", options).create(name, options);
  }

  /**
   * Creates a keyspace unless it exists. Fails with KEYSPACE_EXISTS if its `type`, `group` or `logOnly` differ, or if its
   * voters can be outside `place`.
   */
  async ensureKeyspace(name: string, options: KeyspaceSettings & Limits = {}): Promise<KeyspaceInfo> {
    return this.#keyspaces("ensureKeyspace", options).ensure(name, options);
  }

  /** The keyspaces that the client's node knows. */
  async listKeyspaces(options: Limits = {}): Promise<KeyspaceInfo[]> {
    return this.#keyspaces("listKeyspaces", options).list();
  }

  /** Deletes a keyspace with all its keys. */
  async dropKeyspace(name: string, options: Limits = {}): Promise<void> {
    await this.#keyspaces("dropKeyspace", options).drop(name);
  }

  /** Gives the keys with a prefix a home region, and waits until their replicas are there. Safe to repeat. */
  async setHome(prefix: Data, region: string, options: HomeOptions): Promise<void> {
    await this.#keyspaces("setHome", options).setHome(this.#keyspace || "default", copy(prefix), region, options);
  }

  /** A handle with another session: a new one, or the one that `token` continues. */
  session(token?: string): Client {
    const session = new Session(false, decodeToken(token ?? ""), this.#context.nodes.ids.confirmedEpoch);
    return new Client(new Context(this.#context.nodes, session), this.#keyspace, this.#defaults);
  }

  /** The session as text. It covers all calls that have returned. */
  get token(): string {
    return Buffer.from(this.#context.session.token).toString("base64");
  }

  /** Makes this session see all that up to 16 others have seen. */
  async join(tokens: readonly string[], options: Limits = {}): Promise<void> {
    checkOptions("join", options);
    await this.#context.join(tokens.map(decodeToken), this.#deadline(options), options.signal);
  }

  async get(key: Data, options: Options = {}): Promise<Entry> {
    checkOptions("get", options);
    const name = typeof key === "string" ? encode(key) : copy(key);
    const reply = await this.#execute(ops.get(name, options), options);
    return entry(name, resultOf(reply, "get"), reply);
  }

  /** Reads and parses a register. Undefined if the key does not exist. The type is not checked. */
  async getJson<T = unknown>(key: Data, options: Options = {}): Promise<T | undefined> {
    return json<T>(await this.get(key, options));
  }

  /** Reads up to 1024 elements of a set or fields of a map, and its size. */
  async getPart(key: Data, names: readonly Data[], options: Options = {}): Promise<Part> {
    return this.#part(key, names, options);
  }

  /** Reads one field of a map. */
  async mapGet(key: Data, field: Data, options: Options = {}): Promise<Uint8Array | undefined> {
    return (await this.#part(key, [field], options, "map")).fields[0]?.[1];
  }

  async setContains(key: Data, element: Data, options: Options = {}): Promise<boolean> {
    return (await this.#part(key, [element], options, "set")).elements.length > 0;
  }

  /** The number of elements of a set, or of fields of a map. */
  async size(key: Data, options: Options = {}): Promise<number> {
    return (await this.#part(key, [], options)).size;
  }

  /** Reads up to 128 keys. At strict and sequential, the results are those of one moment. */
  async getMany(names: readonly Data[], options: Options = {}): Promise<Entry[]> {
    checkOptions("getMany", options);
    const keys = names.map(copy);
    if (!keys.length) return [];
    const reply = await this.#execute({ operation: { case: "getMany", value: { keys } } }, options);
    return resultOf(reply, "getMany").results.map((result, index) => entry(keys[index]!, result, reply));
  }

  /** The keys with a prefix. Each page is a read of its own. */
  async *scan(prefix: Data = "", options: ScanOptions = {}): AsyncGenerator<Entry, void> {
    checkOptions("scan", options);
    const { where = [] } = options;
    const filter = [where].flat();
    const pinned = this.#pinned();
    const read = (scan: pb.Scan) =>
      pinned.#execute(
        { operation: filter.length ? { case: "query", value: { scan, filter } } : { case: "scan", value: scan } },
        options,
      );
    for await (const { reply, result, isSnapshot } of pages(read, select(prefix, options), options.snapshot)) {
      result.warnings.forEach(warn);
      for (const row of pageEntries(reply, isSnapshot)) yield row;
    }
  }

  /** The number of keys with a prefix that match `where`. */
  async count(prefix: Data = "", options: Options & Span & Filter & Snapshot = {}): Promise<number> {
    checkOptions("count", options);
    return (await this.#aggregate(prefix, options)).count;
  }

  /** Aggregates on the nodes. At strict and sequential, the rows are those of one moment. */
  async aggregate(prefix: Data = "", options: AggregateOptions = {}): Promise<Aggregate> {
    checkOptions("aggregate", options);
    return this.#aggregate(prefix, options);
  }

  async #aggregate(prefix: Data, options: AggregateOptions): Promise<Aggregate> {
    const { start, end, where = [], sum, min, max, top = 0, topBy } = options;
    if (natural(top, "top") > TOP_MAX) throw invalid(`\`top\` must be at most ${TOP_MAX}`);
    if (topBy !== undefined && options.top === undefined) warn("the option `topBy` has no effect without `top`");
    const query = { filter: [where].flat(), reduce: { sum, min, max, top, topBy } };
    const pinned = this.#pinned();
    const read = (scan: pb.Scan) => pinned.#execute({ operation: { case: "query", value: { ...query, scan } } }, options);
    const scan = select(prefix, { start, end });
    for (let runs = 1; ; runs++) {
      const total = serializable(emptyAggregate());
      try {
        for await (const { reply, result, isSnapshot } of pages(read, scan, options.snapshot, true)) {
          addPage(total, result, top);
          total.snapshot = isSnapshot;
          total.notClosed = reply.receipt?.notClosed ?? false;
        }
        return total;
      } catch (error) {
        if (!(error instanceof LatitudeError && error.reason === "PIN_LOST" && runs < AGGREGATE_RUNS_MAX)) throw error;
      }
    }
  }

  /**
   * Replaces a value with the result of `change`, and returns that. `change` gets undefined if the key does not
   * exist, and returns null to delete it. It reads and writes at level strict,
   * and calls `change` again after a concurrent write.
   */
  async update(
    key: Data,
    change: (old: Uint8Array | undefined) => Data | null | Promise<Data | null>,
    options: Limits & Expiring & KeepingExpiry & Pick<Options, "ackReplicas"> = {},
  ): Promise<Uint8Array | undefined> {
    checkOptions("update", options);
    const { timeoutMs, signal, ttlMs, keepExpiry, ackReplicas } = options;
    const [pinned, deadline] = [this.#pinned(), this.#deadline(options)];
    const name = copy(key);
    const read: Options = { timeoutMs, signal, level: "strict", accept: [] };
    const write = { timeoutMs, signal, ttlMs, keepExpiry, ackReplicas };
    let contendedCall: bigint | undefined;
    for (let pauseMs = 2; ; pauseMs = Math.min(2 * pauseMs, 100)) {
      const reply = await pinned.#execute(ops.get(name, read), read, { contendedCall });
      const old = entry(name, resultOf(reply, "get"), reply);
      const result = await change(old.value);
      const next = result === null ? undefined : copy(result);
      const swap = ops.compareAndSet(name, old.version, next, write);
      if (written(await pinned.#execute(swap, write, { checksReads: true, contendedCall })).applied) return next;
      contendedCall ??= newCallId();
      if (now() >= deadline) {
        throw new LatitudeError("DEADLINE_EXCEEDED", "other writes changed the key during every attempt");
      }
      await sleep((pauseMs * (1 + Math.random())) / 2, signal);
    }
  }

  /** Writes a register, or replaces the siblings that `context` names. */
  async put(key: Data, value: Data, options: Options & Expiring & KeepingExpiry & Replacing = {}): Promise<Written> {
    checkOptions("put", options);
    return written(await this.#execute(ops.put(key, value, options), options));
  }

  /** Like `put`, and encodes the value as JSON. */
  async putJson(key: Data, value: unknown, options: Options & Expiring & KeepingExpiry & Replacing = {}): Promise<Written> {
    return this.put(key, encodeJson(value), options);
  }

  /** Makes a key expire after `ttlMs`, and returns whether it exists. It never undoes a delete. */
  async touch(key: Data, ttlMs: number, options: Options = {}): Promise<boolean> {
    return written(await this.#execute(ops.touch(key, ttlMs, options), options)).applied;
  }

  /** Removes the expiry of a key, and returns whether it exists. */
  async persist(key: Data, options: Options = {}): Promise<boolean> {
    return written(await this.#execute(ops.persist(key, options), options)).applied;
  }

  async delete(key: Data, options: Options & Replacing = {}): Promise<Written> {
    checkOptions("delete", options);
    return written(await this.#execute(ops.delete(key, options), options));
  }

  /**
   * Deletes the keys with a prefix at level strict, and returns their number. Each request has the timeout. It is not
   * atomic, and concurrent writes can survive. After an `UnknownOutcomeError`, call it again.
   */
  async deletePrefix(prefix: Data, options: Limits = {}): Promise<number> {
    checkOptions("deletePrefix", options);
    if (!encode(prefix).length) {
      throw invalid("the prefix is empty, so it would match every key: name one, or drop the keyspace");
    }
    const strict = { timeoutMs: options.timeoutMs, signal: options.signal, level: "strict", accept: [] } as const;
    const pinned = this.#pinned();
    const value: { prefix: Uint8Array; page?: Uint8Array } = { prefix: copy(prefix) };
    let deleted = 0;
    try {
      do {
        const result = resultOf(await pinned.#execute({ operation: { case: "deletePrefix", value } }, strict), "deletePrefix");
        deleted += Number(result.deleted);
        value.page = result.nextPage;
      } while (value.page.length);
    } catch (error) {
      throw deleted ? unfinished(error, `${deleted} keys are deleted`) : error;
    }
    return deleted;
  }

  /** Writes `next` if the key has the expected value or version. Undefined stands for a key that does not exist. */
  async compareAndSet(
    key: Data,
    expected: Data | Version | VersionJson | undefined,
    next: Data | undefined,
    options: Options & Expiring & KeepingExpiry = {},
  ): Promise<Written> {
    checkOptions("compareAndSet", options);
    return written(await this.#execute(ops.compareAndSet(key, expected, next, options), options));
  }

  async putIfAbsent(key: Data, value: Data, options: Options & Expiring = {}): Promise<Written> {
    checkOptions("putIfAbsent", options);
    return written(await this.#execute(ops.compareAndSet(key, undefined, encode(value), options), options));
  }

  /**
   * Adds to a counter or to a register, unless the sum would leave the bounds. A register must be absent or hold a
   * decimal 64-bit integer, and needs level strict or sequential. It keeps its expiry, unless the call or the handle
   * has a TTL.
   */
  async add(key: Data, amount: bigint, options: Options & Bounds & Expiring = {}): Promise<Written> {
    checkOptions("add", options);
    return written(await this.#execute(ops.add(key, amount, options), options));
  }

  /** Sets a counter to zero. */
  async reset(key: Data, options: Options & Expiring = {}): Promise<Written> {
    checkOptions("reset", options);
    return written(await this.#execute(ops.reset(key, options), options));
  }

  async setAdd(key: Data, element: Data, options: Options & Expiring = {}): Promise<Written> {
    checkOptions("setAdd", options);
    return written(await this.#execute(ops.setAdd(key, element, options), options));
  }

  async setRemove(key: Data, element: Data, options: Options & Expiring = {}): Promise<Written> {
    checkOptions("setRemove", options);
    return written(await this.#execute(ops.setRemove(key, element, options), options));
  }

  async mapPut(key: Data, field: Data, value: Data, options: Options & Expiring = {}): Promise<Written> {
    checkOptions("mapPut", options);
    return written(await this.#execute(ops.mapPut(key, field, value, options), options));
  }

  async mapRemove(key: Data, field: Data, options: Options & Expiring = {}): Promise<Written> {
    checkOptions("mapRemove", options);
    return written(await this.#execute(ops.mapRemove(key, field, options), options));
  }

  /** Changes several elements or fields in one write. Readers see all changes or none. */
  async edit(key: Data, changes: ops.Edit, options: Options & Expiring = {}): Promise<Written> {
    checkOptions("edit", options);
    return written(await this.#execute(ops.edit(key, changes, options), options));
  }

  /** Turns a flag on. */
  async enable(key: Data, options: Options & Expiring = {}): Promise<Written> {
    checkOptions("enable", options);
    return written(await this.#execute(ops.enable(key, options), options));
  }

  async disable(key: Data, options: Options & Expiring = {}): Promise<Written> {
    checkOptions("disable", options);
    return written(await this.#execute(ops.disable(key, options), options));
  }

  /** Applies all writes atomically if all conditions and bounds hold. The keys can be in any keyspaces. */
  async commit(changes: readonly Changes[], options: CommitOptions = {}): Promise<Written> {
    return commit(this.#sender("commit", options), changes);
  }

  /**
   * Runs `work` as one strictly serializable transaction, and returns its result. If it throws, nothing is written.
   * It runs again if another client changes a key that it has read, or if its first run has read a stale value. So it
   * must have no other effects. It never runs again after an unknown outcome.
   */
  async transaction<T>(work: (tx: Transaction) => T | Promise<T>, options: TransactionOptions = {}): Promise<T> {
    if (typeof work !== "function") throw invalid("`transaction` needs a function: use `commit` for a list of changes");
    const sender = this.#sender("transaction", options);
    return traceFunction(sender.nodes.tracer, "transaction", (inRun) =>
      Transaction.run(sender, work, this.#deadline(options), options.repeatable === true, inRun),
    );
  }

  /**
   * Runs `work`, whose reads all show one moment, and returns its result. Writers cause no conflict. A node can make it
   * run again at a later moment, so it must have no other effects.
   */
  async read<T>(work: (view: View) => T | Promise<T>, options: ReadOptions = {}): Promise<T> {
    if (typeof work !== "function") throw invalid("`read` needs a function: use `get` for one key");
    checkOptions("read", options);
    if (!["strict", "sequential"].includes(options.level ?? "strict")) {
      throw invalid(`\`read\` needs the level strict or sequential, not ${options.level}`);
    }
    // A moment has no bound on its staleness, but a strict one meets every bound.
    const isSequential = (options.level ?? this.#defaults.level) === "sequential" && !this.#defaults.maxStalenessMs;
    const sender = this.#sender("read", options, isSequential ? "sequential" : "strict");
    return traceFunction(sender.nodes.tracer, "read", (inRun) => Transaction.read(sender, work, this.#deadline(options), inRun));
  }

  /** Like `commit`, for the keys of one group. */
  async transact(
    conditions: readonly ops.Condition[],
    writes: readonly ops.Operation[],
    options: Options & Expiring = {},
  ): Promise<Written> {
    checkOptions("transact", options);
    for (const write of writes) checkWrite(write, options);
    const value = { conditions: [...conditions], writes: writes as pb.TransactWrite[] };
    checkSize(value.conditions.length + writes.length);
    return written(await this.#execute({ operation: { case: "transact", value } }, options));
  }

  /** Runs independent operations concurrently, in no order. Returns the result or the error of each. */
  async batch(
    operations: Iterable<ops.Operation>,
    options: Options & Expiring = {},
  ): Promise<(Entry | Written | LatitudeError)[]> {
    checkOptions("batch", options);
    // Invalid arguments fail the batch before anything is sent.
    const calls = Array.from(operations, (operation) => {
      const own = merge(options, operation.options ?? {});
      return { command: this.#complete(operation, own), timeoutMs: this.#timeoutMs(own), signal: own.signal };
    });
    const context = this.#context.pinned();
    const run = async ({ command, timeoutMs, signal }: (typeof calls)[number]) => {
      try {
        const reply = await context.execute(command, now() + timeoutMs, signal);
        const key = command.operation?.case === "get" && command.operation.value.key;
        return key ? entry(key, resultOf(reply, "get"), reply) : written(reply);
      } catch (error) {
        if (error instanceof LatitudeError) return error;
        throw error;
      }
    };
    const results = [];
    for (let start = 0; start < calls.length; start += BATCH_WINDOW) {
      results.push(...(await Promise.all(calls.slice(start, start + BATCH_WINDOW).map(run))));
    }
    return results;
  }

  /** Starts to watch the keys with a prefix. It reports all writes that begin after `ready()` has resolved. */
  watch(prefix: Data = "", options: WatchOptions = {}): Watch {
    checkOptions("watch", options);
    return this.#watch(prefix, options);
  }

  /** Like `watch` for one key. */
  watchKey(key: Data, options: Omit<WatchOptions, keyof Span> = {}): Watch {
    checkOptions("watchKey", options);
    if (!encode(key).length) throw new LatitudeError("KEY_EMPTY", "a key needs at least one byte");
    return this.#watch(key, { ...options, end: successor(encode(key)) });
  }

  #watch(prefix: Data, options: WatchOptions): Watch {
    const sinceMs = options.sinceMs === undefined ? 0 : milliseconds(options.sinceMs, "sinceMs");
    if (sinceMs && options.initial) throw invalid("a watch cannot have both `initial` and `sinceMs`: remove one of them");
    const request = {
      keyspace: this.#keyspace,
      ...span(prefix, options.start, options.end),
      level: level(options.level ?? this.#defaults.level),
      initial: options.initial ?? false,
      everyChange: Boolean(options.everyChange || sinceMs),
      sinceMs: BigInt(sinceMs),
    };
    return new Watch(this.#context, request, this.#timeoutMs(options), options);
  }

  /** Takes a lock if it is free. */
  async tryLock(name: Data, options: TryLockOptions = {}): Promise<Guard | undefined> {
    checkOptions("tryLock", options);
    return Guard.take(this.#context, name, options, this.#deadline(options));
  }

  /** Waits for a lock, also through an outage. Waiters are not served in order. */
  async lock(name: Data, options: LockOptions = {}): Promise<Guard> {
    checkOptions("lock", options);
    return Guard.wait(this.#context.pinned(), copy(name), options, this.#timeoutMs(options));
  }

  /**
   * Yields the holder of a lock, and then each change. Undefined means that the lock is free. A result may be stale,
   * and a holder that is replaced quickly may be skipped. Only a guard proves that a lock is held.
   */
  observe(name: Data, options: ObserveOptions = {}): AsyncGenerator<Leader | undefined, void> {
    checkOptions("observe", options);
    const [key, watching] = [copy(name), { level: "strict", initial: true, signal: options.signal } as const];
    const handle = new Client(this.#context.inBackground(), this.#keyspace, this.#defaults);
    return observe((keyspace) => handle.keyspace(keyspace).watchKey(key, watching), options, this.#context.nodes.closed);
  }

  /** Runs `work` under a lock, and releases it. Rejects with `LockLostError` if the lock was lost meanwhile. */
  async withLock<T>(name: Data, options: LockOptions, work: (guard: Guard) => T | Promise<T>): Promise<T> {
    return (await this.lock(name, options)).protect(work);
  }

  /** Takes tokens from a cluster-wide bucket that gains `count` of them every `perMs`. */
  async take(key: Data, count: number, options: TakeOptions = {}): Promise<Taken> {
    checkOptions("take", options);
    const request = takeRequest(this.#keyspace, key, count, options);
    const { nodes } = this.#context;
    const send = (trace?: RequestSpan) => take(nodes, request, this.#deadline(options), options.signal, trace);
    return nodes.tracer ? nodes.tracer.request("take", this.#keyspace, undefined, send) : send();
  }

  /** The handle for all requests of a call that begins now. */
  #pinned(): Client {
    return new Client(this.#context.pinned(), this.#keyspace, this.#defaults);
  }

  #sender(call: CallName, limits: CommitOptions, chosen: ReadOptions["level"] = "strict"): Sender {
    checkOptions(call, limits);
    const options = { ...limits, level: chosen, accept: [] } as const;
    const context = this.#context.pinned();
    const { nodes, session } = context;
    return {
      limits,
      nodes,
      session,
      describe(handle) {
        if (!(handle instanceof Client)) throw invalid("a keyspace must be a handle, such as `db.keyspace(name)`");
        if (!nodes.sharesCluster(handle.#context.nodes)) {
          throw invalid("a keyspace handle belongs to another cluster: use handles of the transaction's client");
        }
        return { name: handle.#keyspace || "default", ttlMs: ttl(handle.#defaults.ttlMs) };
      },
      prepare: (keyspace, operation, fields) => {
        const [command, deadline] = [this.keyspace(keyspace).#complete({ operation }, options), this.#deadline(options)];
        return (moment) => context.execute({ ...command, ...fields, maxStalenessMs: undefined, moment }, deadline, options.signal);
      },
    };
  }

  #keyspaces(call: CallName, options: Limits): Keyspaces {
    checkOptions(call, options);
    const timeoutMs = Math.max(this.#timeoutMs(options), options.timeoutMs ? 0 : ADMIN_TIMEOUT_MS);
    return new Keyspaces(this.#context.nodes, now() + timeoutMs, options.signal);
  }

  async #part(key: Data, names: readonly Data[], options: Options, type?: "set" | "map"): Promise<Part> {
    checkOptions("getPart", options);
    const value = { key: copy(key), names: encodeAll(names, "`names`") };
    const reply = await this.#execute({ operation: { case: "getPart", value } }, options);
    const found = resultOf(reply, "getPart").found?.value.case;
    if (type && found !== type) throw new LatitudeError("TYPE_MISMATCH", `the keyspace has ${found}s, not ${type}s`);
    return part(value.key, reply);
  }

  #timeoutMs(options: Limits): number {
    return milliseconds(options.timeoutMs ?? this.#defaults.timeoutMs ?? TIMEOUT_MS, "timeoutMs");
  }

  #deadline(options: Limits): number {
    return now() + this.#timeoutMs(options);
  }

  #execute(operation: ops.Operation, options: Options, fields?: CallFields): Promise<pb.Reply> {
    const command = Object.assign(this.#complete(operation, options), fields);
    return this.#context.execute(command, this.#deadline(options), options.signal);
  }

  #complete({ operation, ttlMs }: ops.Operation, options: Options & Expiring): Command {
    const defaults = this.#defaults;
    const stalenessMs = options.maxStalenessMs ?? defaults.maxStalenessMs;
    // Conditions need the log, so they ignore a weaker default of the handle.
    const isConditional =
      NEED_LOG.includes(operation.case ?? "") ||
      (operation.case === "counterAdd" && (operation.value.least ?? operation.value.most) !== undefined);
    const chosen = level(options.level ?? (isConditional ? "strict" : defaults.level));
    // The fallbacks of a handle apply only to calls at a stronger level.
    const accept = options.accept?.map(level) ?? defaults.accept?.map(level).filter((weaker) => weaker > chosen);
    return {
      operation,
      ttlMs: ttlMs ?? (WITHOUT_TTL.includes(operation.case ?? "") ? undefined : ttl(options.ttlMs ?? defaults.ttlMs)),
      keyspace: this.#keyspace,
      region: this.#context.nodes.url.region,
      level: chosen,
      hasDefaultLevel: !options.level,
      accept: isConditional ? undefined : accept,
      maxStalenessMs:
        stalenessMs === undefined ? undefined : Math.min(milliseconds(stalenessMs, "maxStalenessMs"), 2 ** 32 - 1),
      ackReplicas: options.ackReplicas ?? defaults.ackReplicas,
      receipt: (options.fullReceipt ?? defaults.fullReceipt) ? ReceiptDetail.FULL : undefined,
      traceparent: options.traceparent ?? defaults.traceparent,
    };
  }
}
