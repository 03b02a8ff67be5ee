/**
 * The requests for logins. At causal, they all work in a region that is cut off.
 *
 * A login has the keys `ID/alive` and `ID/data`, and exists only while both do. Only `create` puts `ID/alive`. A save
 * touches it, and a touch never undoes a delete. So a logout wins over any save in another region, even a later one.
 */

import { type Database, limitTtl, succeeded } from "../adapter.js";
import { OF_THE_TOKEN } from "../call.js";
import type { Client } from "../client.js";
import { text } from "../data.js";
import { LatitudeError } from "../errors.js";
import * as ops from "../ops.js";
import type { Level } from "../options.js";
import type { Written } from "../results.js";

const alive = (id: string) => `${id}/alive`;
const data = (id: string) => `${id}/data`;

/**
 * The logins as one session sees them. Its calls must not overlap.
 *
 * While a user's token is blocked, a new session could load old data, and its save would erase the user's last change.
 * So only a logout or a new login gives up that token.
 */
export class Logins {
  readonly #database: Database;
  readonly #level: Level;
  readonly #firstToken: string | undefined;
  #session: Client | undefined;
  /** The error for which the client's own session was given up. A login that is missing since then may exist elsewhere. */
  #blocked: LatitudeError | undefined;
  #hasFailedToLoad = false;

  /** Without a token, it uses the client's own session. */
  constructor(database: Database, level: Level, token?: string) {
    this.#database = database;
    this.#level = level;
    this.#firstToken = token;
  }

  get token(): string {
    return this.#session?.token ?? this.#firstToken ?? "";
  }

  /** The id must be new. */
  async create(id: string, value: string, ttlMs: number): Promise<void> {
    const options = { ttlMs: limitTtl(ttlMs) };
    const puts = [ops.put(alive(id), "", options), ops.put(data(id), value, options)];
    await this.#writeInAnySession(puts);
  }

  /** Undefined only if the login does not exist. If this region cannot know that, it fails. */
  async load(id: string): Promise<string | undefined> {
    try {
      const [marker, stored] = await this.#run((db) => copyOf(db).getMany([alive(id), data(id)]));
      if (marker?.exists && stored?.exists) return text(stored.value);
      if (this.#blocked) throw this.#blocked;
      return undefined;
    } catch (error) {
      this.#hasFailedToLoad = true;
      throw error;
    }
  }

  /** Writes nothing if the login has ended. */
  async save(id: string, value: string, ttlMs: number): Promise<void> {
    await this.#run(async (db) => {
      const [touched] = succeeded(await db.batch([refresh(alive(id), ttlMs)])) as Written[];
      if (touched?.applied) await db.put(data(id), value, { ttlMs: limitTtl(ttlMs) });
      else if (this.#blocked) throw this.#blocked;
    });
  }

  async extend(id: string, ttlMs: number): Promise<void> {
    await this.#run(async (db) => succeeded(await copyOf(db).batch([refresh(alive(id), ttlMs), refresh(data(id), ttlMs)])));
  }

  /** It also ends a login that has not reached this region yet. */
  async end(ids: string[]): Promise<void> {
    await this.#writeInAnySession(ids.flatMap((id) => [ops.delete(alive(id)), ops.delete(data(id))]));
  }

  /** For writes that depend on no earlier save. */
  async #writeInAnySession(writes: ops.Operation[]): Promise<void> {
    // The token may be the cause, and the user must not wait for it a second time.
    if (this.#hasFailedToLoad) this.#session = this.#session?.session();
    this.#hasFailedToLoad = false;
    await this.#run(async (db) => succeeded(await db.batch(writes)), { needsToken: false });
  }

  /** If no node can serve the session, repeats the call once in a new one, unless it needs the user's token. */
  async #run<T>(call: (db: Client) => Promise<T>, { needsToken = true } = {}): Promise<T> {
    if (!this.#session) {
      const db = await this.#database.open(this.#level);
      this.#session = this.#firstToken === undefined ? db : db.session(this.#firstToken);
    }
    try {
      return await call(this.#session);
    } catch (error) {
      if (!(error instanceof LatitudeError && error.blocksSession) || error === this.#blocked) throw error;
      // A rejected token, such as that of another cluster, promises no write of this one.
      if (!OF_THE_TOKEN.includes(error.reason)) {
        // All users share the client's own session, so one unreachable save would lock them all out.
        if (this.#firstToken === undefined) this.#blocked = error;
        else if (needsToken) throw error;
      }
      // The client has replaced its own session already.
      if (error.reason !== "SESSION_RESET") this.#session = this.#session.session();
      return call(this.#session);
    }
  }
}

/** A copy keeps extensions and the writes of other users out of the token, where they could block the user. */
function copyOf(db: Client): Client {
  return db.session(db.token);
}

function refresh(key: string, ttlMs: number): ops.Operation {
  return limitTtl(ttlMs) === undefined ? ops.persist(key) : ops.touch(key, ttlMs);
}
