/** A store for Keyv. It does not import that package. */

import { EventEmitter } from "node:events";

import { type AdapterOptions, Database, limitTtl, succeeded } from "./adapter.js";
import type { Client } from "./client.js";
import { text } from "./data.js";
import { invalid, LatitudeError } from "./errors.js";
import { key as joinParts } from "./keys.js";
import * as ops from "./ops.js";
import type { Options } from "./options.js";
import { isCurrent } from "./own-writes.js";
import type { Entry } from "./results.js";
import { warn } from "./warn.js";

export type KeyvLatitudeOptions = AdapterOptions;

/** `ttl` is in milliseconds. */
export interface KeyvLatitudeEntry {
  key: string;
  value: unknown;
  ttl?: number;
}

/** Stores a cache in the keyspace `keyv`, at level causal. The URL can name another keyspace or level. */
export class KeyvLatitude extends EventEmitter {
  /** Keyv 5 offers `iterator` only for a dialect that it knows. */
  readonly opts = { dialect: "etcd" };
  readonly #database: Database;
  #namespace: string | undefined;
  #servesKeyv6 = false;

  constructor(options: string | KeyvLatitudeOptions) {
    super();
    this.#database = new Database(typeof options === "string" ? { url: options } : { ...options }, "keyv");
  }

  /** Tells Keyv 6 to pass TTLs instead of expiry times. Keyv 5 never asks, which tells the two apart. */
  get capabilities(): { expires: false } {
    this.#servesKeyv6 = true;
    return { expires: false };
  }

  /** Keyv sets it. Each namespace has its own prefix. */
  get namespace(): string | undefined {
    return this.#namespace;
  }

  set namespace(namespace: string | undefined) {
    if (this.#namespace !== undefined && this.#namespace !== namespace) {
      warn("the namespace of a `KeyvLatitude` has changed, which hides its earlier keys: give each Keyv its own store");
    }
    this.#namespace = namespace;
  }

  async get<Value>(key: string): Promise<Value | undefined> {
    try {
      return (await this.getMany<Value>([key]))[0];
    } catch (error) {
      // Keyv 5 turns this error into a silent miss. Keyv 6 reports it.
      if (!this.#servesKeyv6 && this.listenerCount("error")) this.emit("error", error);
      throw error;
    }
  }

  async getMany<Value>(keys: string[]): Promise<(Value | undefined)[]> {
    const stored = keys.map((key) => this.#prefix + key);
    return this.#run(async (db) => {
      const { writes } = this.#database;
      const times = stored.map((key) => writes.timeOf(key));
      const entries = await writes.readCurrent(db, (options) => read(db, stored, options));
      return entries.map((entry, index) => (entry && isCurrent(entry, times[index]) ? (text(entry.value) as Value) : undefined));
    });
  }

  async has(key: string): Promise<boolean> {
    return (await this.hasMany([key])).every(Boolean);
  }

  /** Keyv 6 leaves namespaces to the store only if it has this method, `has` and `deleteMany`. */
  async hasMany(keys: string[]): Promise<boolean[]> {
    return (await this.getMany(keys)).map((value) => value !== undefined);
  }

  /** A TTL of 0 or less deletes the key. A value that is too large deletes it too, and is an error. */
  async set(key: string, value: unknown, ttl?: number): Promise<boolean> {
    await this.setMany([{ key, value, ttl }]);
    return true;
  }

  /** Keyv declares no result for this method, but returns it to its own caller as a list of booleans. */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any
  async setMany(entries: KeyvLatitudeEntry[]): Promise<any> {
    // A batch has no order, so only the last entry of a key is sent.
    const latest = [...new Map(entries.map((entry) => [this.#prefix + entry.key, entry]))];
    const writes = latest.map(([stored, entry]) => write(stored, entry));
    await this.#run(async (db) => {
      const results = await db.batch(writes);
      this.#database.writes.add(latest.map(([stored]) => stored), results);
      // The old value must not outlive the write that was meant to replace it.
      const stale = latest.filter((_, index) => isTooLarge(results[index]));
      await this.#deleteAll(db, stale.map(([stored]) => stored));
      succeeded(results);
    });
    return entries.map(() => true);
  }

  /** Returns whether the key existed. */
  async delete(key: string): Promise<boolean> {
    return (await this.#delete([key])).every(Boolean);
  }

  /** Returns whether each key existed. Keyv 5 expects one boolean for all of them instead. */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any
  async deleteMany(keys: string[]): Promise<any> {
    const existed = await this.#delete(keys);
    return this.#servesKeyv6 ? existed : existed.every(Boolean);
  }

  /** Deletes the keys of the namespace. It needs a quorum, and can miss the latest writes of other processes. */
  async clear(): Promise<void> {
    const prefix = this.#prefix;
    await this.#run(async (db) => {
      await db.deletePrefix(prefix);
      this.#database.writes.addClear(db);
    });
  }

  /** The keys of the namespace with their values, in key order. */
  async *iterator<Value>(): AsyncGenerator<[key: string, value: Awaited<Value>], void> {
    const prefix = this.#prefix;
    const db = await this.#database.open();
    const [times, floor] = [this.#database.writes.copy(), this.#database.writes.floor(db)];
    for await (const entry of db.scan(prefix)) {
      const key = text(entry.key.subarray(Buffer.byteLength(prefix)));
      if (!isCurrent(entry, times.get(prefix + key))) continue;
      const value = isCurrent(entry, floor) ? text(entry.value) : await this.get(key);
      if (value !== undefined) yield [key, value as Awaited<Value>];
    }
  }

  /** Closes the connection, unless another store uses it. A later call connects again. */
  async disconnect(): Promise<void> {
    await this.#database.close();
  }

  async #delete(keys: string[]): Promise<boolean[]> {
    const existed = await this.hasMany(keys);
    // An absent key is deleted too, because a write from another region may be in flight.
    const stored = keys.map((key) => this.#prefix + key);
    await this.#run((db) => this.#deleteAll(db, stored));
    return existed;
  }

  async #deleteAll(db: Client, stored: string[]): Promise<void> {
    const results = await db.batch(stored.map((key) => ops.delete(key)));
    this.#database.writes.add(stored, results);
    succeeded(results);
  }

  /** A call is repeated once in the client's new session. There, a value that this process has overwritten is a miss. */
  async #run<T>(call: (db: Client) => Promise<T>): Promise<T> {
    const db = await this.#database.open();
    try {
      return await call(db);
    } catch (error) {
      if (!(error instanceof LatitudeError && error.reason === "SESSION_RESET")) throw error;
      return call(db);
    }
  }

  /** It is never empty, and never starts with the prefix of another namespace. */
  get #prefix(): string {
    return joinParts(this.#namespace ?? "");
  }
}

export default KeyvLatitude;

/** A batch, because `getMany` reads at most 128 keys. */
async function read(db: Client, keys: string[], options?: Options): Promise<Entry[]> {
  return succeeded(await db.batch(keys.map((key) => ops.get(key)), options)) as Entry[];
}

function write(key: string, { value, ttl }: KeyvLatitudeEntry): ops.Operation {
  if (typeof value !== "string") throw invalid("the store needs values as text: give Keyv a `serialize` that returns a string");
  return typeof ttl === "number" && ttl <= 0 ? ops.delete(key) : ops.put(key, value, { ttlMs: limitTtl(ttl ?? undefined) });
}

function isTooLarge(result: unknown): boolean {
  return result instanceof LatitudeError && result.reason === "VALUE_TOO_LARGE";
}
