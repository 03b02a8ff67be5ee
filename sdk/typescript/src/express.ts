/** Logins for Express. It needs the package express-session. */

import type { Request, RequestHandler } from "express";
import session, { type SessionOptions } from "express-session";

import { type AdapterOptions, Database } from "./adapter.js";
import { milliseconds } from "./arguments.js";
import { invalid } from "./errors.js";
import { Logins } from "./express/logins.js";
import { LoginStore } from "./express/store.js";
import { type Site, Visit } from "./express/visit.js";
import type { Level } from "./options.js";

const TTL_MS = 86_400_000;

export interface LatitudeStoreOptions extends AdapterOptions {
  /** How long an unused login lasts if its cookie has no `maxAge`. The default is one day. */
  ttlMs?: number;
}

/** The options of express-session. Here `resave` and `saveUninitialized` are false by default. */
export interface MiddlewareOptions extends Omit<SessionOptions, "store"> {
  /**
   * Selects the requests that call `destroy` or `regenerate`. If the login cannot be loaded, they get an empty session,
   * and fail only if they call neither. All others fail at once. The default selects the paths that end in `/logout`.
   */
  endsLogin?: (req: Request) => boolean;
}

/** Stores logins in the keyspace `logins`, or in that of the URL. It connects at the first call. */
export class LatitudeStore extends LoginStore {
  readonly #database: Database;
  /** The level of a site with the middleware. */
  readonly #level: Level;
  readonly #ttlMs: number;
  #hasMiddleware = false;

  constructor(options: LatitudeStoreOptions) {
    const ttlMs = milliseconds(options?.ttlMs ?? TTL_MS, "ttlMs");
    super(ttlMs);
    this.#ttlMs = ttlMs;
    this.#database = new Database({ ...options }, "logins");
    // An eventual read ignores the user's token.
    this.#level = this.#database.level === "eventual" ? "causal" : this.#database.level;
  }

  /**
   * Use it in place of `session(options)`. It keeps the user's session token in a second cookie, so that every region
   * shows the user's own changes. Without it, all requests are strict.
   */
  middleware({ endsLogin = isLogoutPath, ...given }: MiddlewareOptions): RequestHandler {
    if (typeof endsLogin !== "function") throw invalid("`endsLogin` must be a function of the request");
    // `key` is express-session's old word for `name`.
    const name = given.name || (given as { key?: string }).key || "connect.sid";
    const options = { ...given, name, resave: given.resave ?? false, saveUninitialized: given.saveUninitialized ?? false };
    // Invalid options fail now, and not in each request. Only the checks are needed, so the middleware is discarded.
    session({ ...options, store: this });
    this.#hasMiddleware = true;
    const site: Site = { database: this.#database, level: this.#level, ttlMs: this.#ttlMs, options, endsLogin };
    return (req, res, next) => new Visit(site, req).serve(res, next);
  }

  /** Closes the connection, unless another store uses it. A later call connects again. */
  async close(): Promise<void> {
    await this.#database.close();
  }

  /** @internal */
  protected run<T>(call: (logins: Logins) => Promise<T>): Promise<T> {
    // Without a token, only strict shows a user's last save. Beside the middleware's causal saves, it would not.
    return call(new Logins(this.#database, this.#hasMiddleware ? this.#level : "strict"));
  }
}

function isLogoutPath(req: Request): boolean {
  return /^[^?]*\/logout\/?(\?|$)/i.test(req.originalUrl ?? req.url);
}
