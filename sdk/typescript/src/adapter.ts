/** The connection and the TTLs of the adapters for frameworks. */

import { milliseconds } from "./arguments.js";
import { type Client, connect } from "./client.js";
import { invalid, LatitudeError } from "./errors.js";
import type { Level } from "./options.js";
import { OwnWrites } from "./own-writes.js";
import { parse } from "./url.js";

const TIMEOUT_MS = 2000;
// The least time for creating the keyspace, whose range must elect a leader.
const SETUP_MS = 15_000;
// The longest TTL that a node accepts.
const TTL_MS_MAX = 3650 * 86_400_000;
// A keyspace with such a name exists while a restore is unfinished.
const OF_A_RESTORE = /^restore\.[0-9a-f]{16}$/;

export interface AdapterOptions {
  /** As for `connect`. It can name the keyspace, which must not be `default`. */
  url: string;
  /** The timeout of each request. The default is 2 s. */
  timeoutMs?: number;
  /** The maximum size of a value in bytes, if the adapter creates the keyspace. The default is 1 MiB. */
  valueLimit?: number;
}

interface Shared {
  /** Undefined after a failure. */
  client?: Promise<Client>;
  /** Those of `client`. */
  writes: OwnWrites;
  users: Set<Database>;
  addresses: string;
  /** The id of the first cluster that an open adapter has found at these addresses. */
  firstCluster?: string;
}

// The clients of this process, by keyspace and URL.
const clients = new Map<string, Shared>();

/** An adapter's keyspace. It connects at the first call, so a site starts while the database is down. */
export class Database {
  readonly #url: string;
  readonly #keyspace: string;
  readonly #name: string;
  readonly #addresses: string;
  readonly #defaults: { level: Level; timeoutMs: number };
  readonly #valueLimit: number | undefined;

  /** The URL overrides `keyspace`. */
  constructor({ url, timeoutMs = TIMEOUT_MS, valueLimit }: AdapterOptions, keyspace: string) {
    if (typeof url !== "string") throw invalid("the store needs the option `url`, such as latitude://127.0.0.1:7400");
    const parsed = parse(url, undefined);
    this.#url = url;
    this.#keyspace = parsed.keyspace || keyspace;
    if (this.#keyspace === "default") throw invalid("the store needs its own keyspace: name another one than `default`");
    this.#name = `${this.#keyspace} ${url}`;
    this.#addresses = parsed.seeds.toSorted().join();
    this.#defaults = { level: parsed.level ?? "causal", timeoutMs: milliseconds(timeoutMs, "timeoutMs") };
    this.#valueLimit = valueLimit;
  }

  /** That of the URL, or else causal. */
  get level(): Level {
    return this.#defaults.level;
  }

  /** A handle with the client's own session. After a failure, or the loss of the cluster, the next call connects again. */
  async open(level = this.level): Promise<Client> {
    const shared = clients.get(this.#name) ?? { writes: new OwnWrites(), users: new Set(), addresses: this.#addresses };
    clients.set(this.#name, shared);
    shared.users.add(this);
    const connecting = (shared.client ??= this.#connect(shared));
    const forget = () => {
      if (shared.client === connecting) shared.client = undefined;
    };
    const client = await connecting.catch((error: unknown) => {
      forget();
      throw error;
    });
    if (!client.cluster.isReplaced) return client.keyspace(this.#keyspace, { ...this.#defaults, level });
    forget();
    client.close();
    return this.open(level);
  }

  /** The latest writes of the adapters that share the client. */
  get writes(): OwnWrites {
    return clients.get(this.#name)?.writes ?? new OwnWrites();
  }

  /** Closes the client, unless another adapter uses it. */
  async close(): Promise<void> {
    const shared = clients.get(this.#name);
    if (!shared?.users.delete(this) || shared.users.size) return;
    clients.delete(this.#name);
    (await shared.client?.catch(() => undefined))?.close();
  }

  async #connect(shared: Shared): Promise<Client> {
    // The versions of another cluster say nothing about those of this one.
    shared.writes = new OwnWrites();
    const client = await connect(this.#url, { timeoutMs: this.#defaults.timeoutMs });
    const timeoutMs = Math.max(this.#defaults.timeoutMs, SETUP_MS);
    const earlier = clients.values().find(({ addresses, firstCluster }) => addresses === shared.addresses && firstCluster);
    shared.firstCluster ??= earlier?.firstCluster ?? client.cluster.id;
    try {
      const isFirstCluster = client.cluster.id === shared.firstCluster;
      await this.#checkRestored(client, isFirstCluster, timeoutMs);
      if (isFirstCluster) await client.ensureKeyspace(this.#keyspace, { defaultLevel: "causal", valueLimit: this.#valueLimit, timeoutMs });
      // The replicas of a new keyspace reject causal requests at first, possibly for longer than one timeout.
      await client.session().keyspace(this.#keyspace).get("ready", { level: "causal", timeoutMs });
    } catch (error) {
      client.close();
      throw error;
    }
    return client;
  }

  /** In an empty or half-filled keyspace, the site would log its users out, and its writes would block the restore. */
  async #checkRestored(client: Client, isFirstCluster: boolean, timeoutMs: number): Promise<void> {
    const names = (await client.listKeyspaces({ timeoutMs })).map(({ name }) => name);
    const isMissing = !names.includes(this.#keyspace);
    for (const restore of names.filter((name) => OF_A_RESTORE.test(name))) {
      // The restore of another keyspace must not stop the new processes of a running site.
      if (isFirstCluster && !isMissing && !(await this.#isFilling(client, restore))) continue;
      throw new LatitudeError("KEYSPACE_UNKNOWN", `the cluster has an unfinished restore: finish it, or drop the keyspace "${restore}"`);
    }
    if (isFirstCluster || !isMissing) return;
    const problem = `which lacks the keyspace "${this.#keyspace}": restore or create it`;
    throw new LatitudeError("KEYSPACE_UNKNOWN", `the nodes now belong to another cluster, ${problem}`);
  }

  /** A restore has a key for each keyspace that it fills. The site may lack the right or the quorum to read it. */
  async #isFilling(client: Client, restore: string): Promise<boolean> {
    const progress = client.session().keyspace(restore).get(this.#keyspace, { level: "strict" });
    return progress.then(({ exists }) => exists, () => false);
  }
}

/** A TTL beyond the limit of the nodes means that the key never expires. */
export function limitTtl(ttlMs: number | undefined): number | undefined {
  return ttlMs !== undefined && ttlMs > TTL_MS_MAX ? undefined : ttlMs;
}

/** Throws the first error of a batch. */
export function succeeded<T>(results: (T | LatitudeError)[]): T[] {
  const failure = results.find((result) => result instanceof LatitudeError);
  if (failure) throw failure;
  return results as T[];
}
