/** The client and its calls. */

import { addPage, type Aggregate } from "./aggregate.js";
import { checkNames, level, milliseconds, natural } from "./arguments.js";
import { type Command, Context } from "./call.js";
import { copy, type Data, encode, span, text } from "./data.js";
import { invalid, LatitudeError } from "./errors.js";
import * as pb from "./generated/latitude/v1/latitude_pb.js";
import { ReceiptDetail } from "./generated/latitude/v1/types_pb.js";
import { take, takeRequest } from "./limiter.js";
import { Guard } from "./lock.js";
import { Nodes } from "./nodes.js";
import * as ops from "./ops.js";
import type {
  AggregateOptions,
  Bounds,
  ConnectOptions,
  Defaults,
  Expiring,
  Filter,
  Limits,
  LockOptions,
  Options,
  Replacing,
  ScanOptions,
  TakeOptions,
  TryLockOptions,
  WatchOptions,
} from "./options.js";
import { type Entry, entry, resultOf, type Taken, type Version, type Written, written } from "./results.js";
import { decodeToken, Session } from "./session.js";
import { parse } from "./url.js";
import { now, sleep } from "./wait.js";
import { Watch } from "./watch.js";

const TIMEOUT_MS = 10_000;
// The commands of a batch that are in flight together.
const BATCH_WINDOW = 256;
const SCAN_PAGE = 1000;
const TOP_MAX = 1000;

/** The URL is `latitude://[USER[:PASSWORD]@]HOST[:PORT],…[/KEYSPACE][?level=…&region=…&ca=…&cert=…&key=…]`. */
export async function connect(url: string, options: ConnectOptions = {}): Promise<Client> {
  const { token, timeoutMs, maxInFlight, signal } = options;
  if (natural(maxInFlight ?? 1, "maxInFlight") < 1) throw invalid("`maxInFlight` must be at least 1");
  const parsed = parse(url, token);
  const context = new Context(new Nodes(parsed, maxInFlight), new Session(true));
  const client = new Client(context, parsed.keyspace, { level: parsed.level, timeoutMs });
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
  readonly #defaults: Defaults;

  /** @internal */
  constructor(context: Context, keyspace: string, defaults: Defaults) {
    this.#context = context;
    this.#keyspace = keyspace;
    this.#defaults = defaults;
  }

  /** Closes this handle and all that share its connection, with their watches. Locks expire after their TTL. */
  close(): void {
    this.#context.nodes.close();
  }

  /** A handle to another keyspace in the same session. */
  keyspace(name: string, defaults: Defaults = {}): Client {
    checkNames(defaults);
    const given = Object.entries(defaults).filter(([, value]) => value !== undefined);
    return new Client(this.#context, name, { ...this.#defaults, ...Object.fromEntries(given) });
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
    await this.#context.join(tokens.map(decodeToken), this.#deadline(options), options.signal);
  }

  async get(key: Data, options: Options = {}): Promise<Entry> {
    const name = typeof key === "string" ? encode(key) : copy(key);
    const reply = await this.#execute(ops.get(name), options);
    return entry(name, resultOf(reply, "get"), reply);
  }

  /** Reads up to 128 keys. At strict and sequential, the results are those of one moment. */
  async getMany(names: readonly Data[], options: Options = {}): Promise<Entry[]> {
    const keys = names.map(copy);
    const reply = await this.#execute({ operation: { case: "getMany", value: { keys } } }, options);
    return resultOf(reply, "getMany").results.map((result, index) => entry(keys[index]!, result, reply));
  }

  /** The keys with a prefix. Each page is a read of its own. */
  async *scan(prefix: Data = "", options: ScanOptions = {}): AsyncGenerator<Entry, void> {
    const { reverse, keysOnly, where = [] } = options;
    const filter = [where].flat();
    let { start, end } = span(prefix, options.start, options.end);
    let left = options.limit === undefined ? Infinity : natural(options.limit, "limit");
    while (left > 0 && (!end || Buffer.compare(start, end) < 0)) {
      const scan = { start, end, reverse, keysOnly, limit: Math.min(left, SCAN_PAGE) };
      const reply = await this.#execute(
        { operation: filter.length ? { case: "query", value: { scan, filter } } : { case: "scan", value: scan } },
        options,
      );
      const { rows, resume } = resultOf(reply, "scan");
      for (const row of rows) yield entry(row.key, row, reply);
      if (!resume) return;
      [start, end] = reverse ? [start, resume] : [resume, end];
      left -= rows.length;
    }
  }

  /** The number of keys with a prefix that match `where`. */
  async count(prefix: Data = "", options: Options & Filter = {}): Promise<number> {
    return (await this.aggregate(prefix, options)).count;
  }

  /** Aggregates on the nodes. Each page is a read of its own. */
  async aggregate(prefix: Data = "", options: AggregateOptions = {}): Promise<Aggregate> {
    const { where = [], sum, min, max, top = 0, topBy } = options;
    if (natural(top, "top") > TOP_MAX) throw invalid(`\`top\` must be at most ${TOP_MAX}`);
    const value = { scan: span(prefix), filter: [where].flat(), reduce: { sum, min, max, top, topBy } };
    const total: Aggregate = { count: 0, skipped: 0, sum: 0n, min: undefined, max: undefined, top: [] };
    for (;;) {
      const page = resultOf(await this.#execute({ operation: { case: "query", value } }, options), "scan");
      addPage(total, page, top);
      if (!page.resume) return total;
      value.scan.start = page.resume;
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
    given: Limits & Expiring = {},
  ): Promise<Uint8Array | undefined> {
    const options = { ...given, level: "strict", accept: [] } as const;
    const deadline = this.#deadline(options);
    for (let pauseMs = 2; ; pauseMs = Math.min(2 * pauseMs, 100)) {
      const old = await this.get(key, options);
      const result = await change(old.value);
      const next = result === null ? undefined : copy(result);
      const { applied } = await this.compareAndSet(old.key, old.version, next, options);
      if (applied) return next;
      if (now() >= deadline) {
        throw new LatitudeError("DEADLINE_EXCEEDED", "other writes changed the key during every attempt");
      }
      await sleep((pauseMs * (1 + Math.random())) / 2, given.signal);
    }
  }

  /** Writes a register, or replaces the siblings that `context` names. */
  async put(key: Data, value: Data, options: Options & Expiring & Replacing = {}): Promise<Written> {
    return written(await this.#execute(ops.put(key, value, options), options));
  }

  async delete(key: Data, options: Options & Replacing = {}): Promise<Written> {
    return written(await this.#execute(ops.delete(key, options), options));
  }

  /** Writes `next` if the key has the expected value or version. Undefined stands for a key that does not exist. */
  async compareAndSet(
    key: Data,
    expected: Data | Version | undefined,
    next: Data | undefined,
    options: Options & Expiring = {},
  ): Promise<Written> {
    return written(await this.#execute(ops.compareAndSet(key, expected, next, options), options));
  }

  async putIfAbsent(key: Data, value: Data, options: Options & Expiring = {}): Promise<Written> {
    return this.compareAndSet(key, undefined, encode(value), options);
  }

  /** Adds to a counter, unless the sum would leave the bounds. */
  async add(key: Data, amount: bigint, options: Options & Bounds & Expiring = {}): Promise<Written> {
    return written(await this.#execute(ops.add(key, amount, options), options));
  }

  /** Sets a counter to zero. */
  async reset(key: Data, options: Options = {}): Promise<Written> {
    return written(await this.#execute(ops.reset(key), options));
  }

  async setAdd(key: Data, element: Data, options: Options & Expiring = {}): Promise<Written> {
    return written(await this.#execute(ops.setAdd(key, element, options), options));
  }

  async setRemove(key: Data, element: Data, options: Options = {}): Promise<Written> {
    return written(await this.#execute(ops.setRemove(key, element), options));
  }

  async mapPut(key: Data, field: Data, value: Data, options: Options & Expiring = {}): Promise<Written> {
    return written(await this.#execute(ops.mapPut(key, field, value, options), options));
  }

  async mapRemove(key: Data, field: Data, options: Options = {}): Promise<Written> {
    return written(await this.#execute(ops.mapRemove(key, field), options));
  }

  /** Turns a flag on. */
  async enable(key: Data, options: Options & Expiring = {}): Promise<Written> {
    return written(await this.#execute(ops.enable(key, options), options));
  }

  async disable(key: Data, options: Options = {}): Promise<Written> {
    return written(await this.#execute(ops.disable(key), options));
  }

  /** Applies all writes atomically if all conditions hold. All keys must be in one group. */
  async transact(
    conditions: readonly ops.Condition[],
    writes: readonly ops.Operation[],
    options: Options = {},
  ): Promise<Written> {
    const other = writes.find(({ operation }) => !(operation.case && operation.case in pb.TransactWriteSchema.field));
    if (other) throw invalid(`a transaction cannot have \`${other.operation.case}\`: use a condition`);
    const value = { conditions: [...conditions], writes: writes as pb.TransactWrite[] };
    return written(await this.#execute({ operation: { case: "transact", value } }, options));
  }

  /** Runs independent operations concurrently, in no order. Returns the result or the error of each. */
  async batch(
    operations: Iterable<ops.Operation>,
    options: Options = {},
  ): Promise<(Entry | Written | LatitudeError)[]> {
    const commands = Array.from(operations, (operation) => this.#complete(operation, options));
    const run = async (command: Command, deadline: number) => {
      try {
        const reply = await this.#context.execute(command, deadline, options.signal);
        const key = command.operation?.case === "get" && command.operation.value.key;
        return key ? entry(key, resultOf(reply, "get"), reply) : written(reply);
      } catch (error) {
        if (error instanceof LatitudeError) return error;
        throw error;
      }
    };
    const results = [];
    for (let start = 0; start < commands.length; start += BATCH_WINDOW) {
      const deadline = this.#deadline(options);
      results.push(...(await Promise.all(commands.slice(start, start + BATCH_WINDOW).map((of) => run(of, deadline)))));
    }
    return results;
  }

  /** Starts to watch the keys with a prefix. It reports all writes that begin after `ready()` has resolved. */
  watch(prefix: Data = "", options: WatchOptions = {}): Watch {
    const request = {
      keyspace: this.#keyspace,
      ...span(prefix, options.start, options.end),
      level: level(options.level ?? this.#defaults.level),
      initial: options.initial ?? false,
    };
    return new Watch(this.#context, request, this.#timeoutMs(options), options);
  }

  /** Takes a lock if it is free. */
  async tryLock(name: Data, options: TryLockOptions = {}): Promise<Guard | undefined> {
    return Guard.take(this.#context, name, options, this.#deadline(options));
  }

  /** Waits for a lock. Waiters are not served in order. */
  async lock(name: Data, options: LockOptions = {}): Promise<Guard> {
    const deadline = now() + (options.waitMs ?? Infinity);
    for (let pauseMs = 20; ; pauseMs = Math.min(2 * pauseMs, 250)) {
      const guard = await this.tryLock(name, options);
      if (guard) return guard;
      if (now() >= deadline) {
        throw new LatitudeError("DEADLINE_EXCEEDED", `the lock "${text(encode(name))}" is still held`);
      }
      await sleep(Math.min(pauseMs * (0.5 + Math.random()), deadline - now()), options.signal);
    }
  }

  /** Runs `work` under a lock, and releases it. Rejects with `LockLostError` if the lock was lost meanwhile. */
  async withLock<T>(name: Data, options: LockOptions, work: (guard: Guard) => T | Promise<T>): Promise<T> {
    return (await this.lock(name, options)).protect(work);
  }

  /** Takes tokens from a cluster-wide bucket that gains `count` of them every `perMs`. */
  async take(key: Data, count: number, options: TakeOptions = {}): Promise<Taken> {
    const request = takeRequest(this.#keyspace, key, count, options);
    return take(this.#context.nodes, request, this.#deadline(options), options.signal);
  }

  /** Every call passes its options through here. */
  #timeoutMs(options: Limits): number {
    checkNames(options);
    return milliseconds(options.timeoutMs ?? this.#defaults.timeoutMs ?? TIMEOUT_MS, "timeoutMs");
  }

  #deadline(options: Limits): number {
    return now() + this.#timeoutMs(options);
  }

  #execute(operation: ops.Operation, options: Options): Promise<pb.Reply> {
    return this.#context.execute(this.#complete(operation, options), this.#deadline(options), options.signal);
  }

  #complete({ operation, ttlMs }: ops.Operation, options: Options): Command {
    const defaults = this.#defaults;
    const stalenessMs = options.maxStalenessMs ?? defaults.maxStalenessMs;
    // Conditions need the log, so they ignore a weaker default of the handle.
    const isConditional =
      operation.case === "compareAndSet" ||
      operation.case === "transact" ||
      (operation.case === "counterAdd" && (operation.value.least ?? operation.value.most) !== undefined);
    return {
      operation,
      ttlMs,
      keyspace: this.#keyspace,
      region: this.#context.nodes.url.region,
      level: level(options.level ?? (isConditional ? "strict" : defaults.level)),
      accept: isConditional ? undefined : (options.accept ?? defaults.accept)?.map(level),
      maxStalenessMs:
        stalenessMs === undefined ? undefined : Math.min(milliseconds(stalenessMs, "maxStalenessMs"), 2 ** 32 - 1),
      ackReplicas: options.ackReplicas ?? defaults.ackReplicas,
      receipt: (options.fullReceipt ?? defaults.fullReceipt) ? ReceiptDetail.FULL : undefined,
    };
  }
}
