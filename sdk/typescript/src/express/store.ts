/** Maps the calls of express-session to requests for logins. */

import type { Request } from "express";
import session, { type Session, type SessionData } from "express-session";

import { LatitudeError } from "../errors.js";
import { real } from "../wait.js";
import { warn } from "../warn.js";
import type { Logins } from "./logins.js";

export type Callback<T = void> = (error: unknown, result?: T) => void;

// `set` does not tell a new login from a changed one. So this has the id under which a session was loaded or created.
// Its `cookie` is marked too, because a shallow copy of the session shares that.
const storedAs = new WeakMap<object, string>();

export abstract class LoginStore extends session.Store {
  readonly #defaultTtlMs: number;

  protected constructor(defaultTtlMs: number) {
    super();
    this.#defaultTtlMs = defaultTtlMs;
  }

  /** @internal Runs one call of the store. */
  protected abstract run<T>(call: (logins: Logins) => Promise<T>): Promise<T>;

  override get(id: string, callback: Callback<SessionData | null>): void {
    const loaded = this.run(async (logins) => {
      const value = await logins.load(id);
      return value === undefined ? null : mark(JSON.parse(value) as SessionData, id);
    });
    report(loaded, callback);
  }

  /** Creates a login, or saves one that this store has loaded. The save of a login that has ended has no effect. */
  override set(id: string, data: SessionData, callback?: Callback): void {
    report(this.write(id, data), callback);
  }

  /** Extends a login. A failure only gives a warning, because the page has already been served. */
  override touch(id: string, data: SessionData, callback?: Callback): void {
    const ttlMs = this.#ttlMs(data);
    const extended = this.run((logins) => (ttlMs > 0 ? logins.extend(id, ttlMs) : logins.end([id]))).catch((error) => {
      if (!(error instanceof LatitudeError)) throw error;
      warn(`a login was not extended, so it may expire early: ${error.reason}`);
    });
    report(extended, callback);
  }

  override destroy(id: string, callback?: Callback): void {
    const ended = this.run((logins) => logins.end([id]));
    report(ended, callback);
  }

  override createSession(req: Request, data: SessionData): Session & SessionData {
    return mark(super.createSession(req, data), req.sessionID);
  }

  /** @internal */
  protected async write(id: string, data: SessionData): Promise<void> {
    const [value, ttlMs] = [JSON.stringify(data), this.#ttlMs(data)];
    await this.run(async (logins) => {
      if (ttlMs <= 0) await logins.end([id]);
      else if (storedAs.get(data) === id || storedAs.get(data.cookie) === id) await logins.save(id, value, ttlMs);
      else await logins.create(id, value, ttlMs);
      mark(data, id);
    });
  }

  /** A loaded `expires` may have passed, because an extension does not rewrite it. So the lifetime comes first. */
  #ttlMs({ cookie }: Partial<SessionData>): number {
    if (typeof cookie?.originalMaxAge === "number") return cookie.originalMaxAge;
    return cookie?.expires ? new Date(cookie.expires).getTime() - real.wall() : this.#defaultTtlMs;
  }
}

function mark<T extends SessionData>(data: T, id: string): T {
  storedAs.set(data, id);
  if (data.cookie) storedAs.set(data.cookie, id);
  return data;
}

/** Calls back outside the promise, so that an exception of the callback is not taken for one of the store. */
export function report<T>(result: Promise<T>, callback: Callback<T> | undefined): void {
  result.then(
    (value) => callback && queueMicrotask(() => callback(null, value)),
    (error: Error) => (callback ? queueMicrotask(() => callback(error)) : process.emitWarning(error)),
  );
}
