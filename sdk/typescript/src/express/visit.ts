/**
 * One HTTP request. It is a store of its own, because express-session does not pass the request to a store, and an
 * `AsyncLocalStorage` is wrong in the callbacks of libraries that pool connections.
 */

import type { CipherKey } from "node:crypto";

import type { NextFunction, Request, Response } from "express";
import session, { type Cookie, type SessionData, type SessionOptions } from "express-session";

import type { Database } from "../adapter.js";
import type { Level } from "../options.js";
import { real } from "../wait.js";
import { warn } from "../warn.js";
import { Logins } from "./logins.js";
import { afterHeaders, beforeSending } from "./response.js";
import { type Callback, LoginStore, report } from "./store.js";
import { sign, verifiedToken } from "./token-cookie.js";

const LATE_SAVE = "a session was saved after the headers, so another region may miss the change: change it before you stream";

/** The settings of a middleware. */
export interface Site {
  database: Database;
  level: Level;
  ttlMs: number;
  options: SessionOptions & { name: string; resave: boolean; saveUninitialized: boolean };
  endsLogin(this: void, req: Request): boolean;
}

export class Visit extends LoginStore {
  readonly #site: Site;
  readonly #req: Request;
  readonly #secrets: CipherKey[];
  readonly #sentToken: string;
  readonly #logins: Logins;
  /** Calls run in order, and the response waits for them, even if the site does not. */
  #queue: Promise<unknown> = Promise.resolve();
  #queued = 0;
  /** The id in the request's cookie, until a logout has deleted it. */
  #sentId: string | undefined;
  /** The attributes of the site's cookie. Undefined until the request has a session. */
  #cookie: Cookie | undefined;
  /** The id with which the handler began. */
  #firstId: string | undefined;
  /** The state of the session that needs no save. */
  #clean: string | undefined;
  #hasSaved = false;
  #hasLoggedOut = false;
  /** The error of a login that could not be loaded. The request has an empty session instead. */
  #loadError: Error | undefined;
  /** The error of a logout whose caller has passed no callback. */
  #logoutError: Error | undefined;
  /** Whether express-session's own `res.end` runs. It would repeat the writes of `#finish`. */
  #isEnding = false;

  constructor(site: Site, req: Request) {
    super(site.ttlMs);
    this.#site = site;
    this.#req = req;
    // cookie-parser sets `req.secret`.
    this.#secrets = [site.options.secret || ((req as { secret?: string }).secret ?? [])].flat();
    this.#sentToken = verifiedToken(req.headers.cookie, this.#tokenName, this.#secrets);
    this.#logins = new Logins(site.database, site.level, this.#sentToken);
  }

  /** Runs express-session with this store. */
  serve(res: Response, next: NextFunction): void {
    const req = this.#req;
    // The upgrade to a WebSocket has no response, so sites pass `{}`.
    if (typeof res.writeHead === "function") afterHeaders(res, () => this.#setCookies(res));
    void session({ ...this.#site.options, store: this })(req, res, (error?: unknown) => {
      if (!error && req.sessionStore === (this as object) && req.session) this.#begin(res, next);
      next(error);
    });
  }

  override get(id: string, callback: Callback<SessionData | null>): void {
    if (this.#cookie) return super.get(id, callback);
    this.#sentId = id;
    const mayGoOn = this.#site.endsLogin(this.#req);
    super.get(id, (error, data) => {
      if (error && mayGoOn) this.#loadError = error as Error;
      callback(mayGoOn ? null : error, data);
    });
  }

  override set(id: string, data: SessionData, callback?: Callback): void {
    if (this.#isEnding) callback?.(null);
    else report(id === this.#req.sessionID ? this.#saveOwn(data) : this.write(id, data), callback);
  }

  override touch(id: string, data: SessionData, callback?: Callback): void {
    if (this.#isEnding && this.#hasSaved) callback?.(null);
    else super.touch(id, data, callback);
  }

  override destroy(id: string, callback?: Callback): void {
    if (this.#isEnding) callback?.(null);
    else if (id !== this.#req.sessionID) super.destroy(id, callback);
    else report(this.#logOut(), callback ?? ((error) => (this.#logoutError = (error as Error | null) ?? undefined)));
  }

  protected run<T>(call: (logins: Logins) => Promise<T>): Promise<T> {
    this.#queued++;
    const result = this.#queue.then(() => call(this.#logins)).finally(() => this.#queued--);
    this.#queue = result.catch(() => {});
    return result;
  }

  get #tokenName(): string {
    return `${this.#site.options.name}_token`;
  }

  #begin(res: Response, next: NextFunction): void {
    const [req, { resave, saveUninitialized }] = [this.#req, this.#site.options];
    [this.#cookie, this.#firstId] = [req.session.cookie, req.sessionID];
    const savesUnchanged = req.sessionID === this.#sentId ? resave : saveUninitialized;
    if (!savesUnchanged || this.#loadError) this.#clean = this.#stateOf(req.sessionID, req.session);
    beforeSending(res, next, {
      prepareHeaders: () => {
        try {
          return this.#mustFinish(this.#isDirty()) ? this.#finish() : undefined;
        } catch (error) {
          // The session is not JSON. A pipe would not catch this exception.
          return Promise.reject(error as Error);
        }
      },
      prepare: () => {
        // The handler has taken the user for a visitor, so its page could report a logout that has not happened.
        if (this.#loadError && !this.#isUnset() && res.statusCode < 500) return Promise.reject(this.#loadError);
        const isDirty = this.#isDirty();
        if (isDirty && res.headersSent) warn(LATE_SAVE);
        return this.#mustFinish(isDirty) ? this.#finish() : undefined;
      },
      end: (end, hasFailed) => {
        // Without a session, express-session neither saves nor sets its cookie.
        if (hasFailed) delete (req as Partial<Request>).session;
        this.#isEnding = true;
        try {
          end();
        } finally {
          this.#isEnding = false;
        }
      },
    });
  }

  #mustFinish(isDirty: boolean): boolean {
    return isDirty || this.#queued > 0 || this.#logoutError !== undefined || this.#isUnset();
  }

  /** Writes before the headers are sent, so that the token in the cookie covers the writes. */
  async #finish(): Promise<void> {
    while (this.#queued) await this.#queue;
    // The callbacks of those calls may still have to run.
    await new Promise((resolve) => real.setImmediate(resolve));
    if (this.#logoutError) throw this.#logoutError;
    if (this.#isUnset()) await this.#logOut();
    else if (this.#isDirty()) await this.#saveOwn(this.#req.session.touch());
  }

  #isUnset(): boolean {
    return !this.#req.session && this.#site.options.unset === "destroy" && !this.#hasLoggedOut;
  }

  #isDirty(): boolean {
    const { session: data, sessionID } = this.#req;
    return Boolean(data) && typeof sessionID === "string" && this.#stateOf(sessionID, data) !== this.#clean;
  }

  /** As in express-session, a change of `cookie` alone needs a save only after `regenerate`. */
  #stateOf(id: string, data: SessionData): string {
    // `expires` moves with each touch, while `originalMaxAge` has the lifetime.
    const cookie = id === this.#firstId ? undefined : { ...data.cookie, _expires: undefined };
    return JSON.stringify([id, { ...data, cookie }]);
  }

  async #saveOwn(data: SessionData): Promise<void> {
    const state = this.#stateOf(this.#req.sessionID, data);
    if (this.#loadError) {
      // The empty session must not replace the user's login. Passport saves it unchanged before a logout.
      if (state === this.#clean) return;
      throw this.#loadError;
    }
    await this.write(this.#req.sessionID, data);
    [this.#clean, this.#hasSaved] = [state, true];
  }

  /** After a miss or a failed load, the request has a new id. The login that must end is the one in the cookie. */
  async #logOut(): Promise<void> {
    const ids = new Set([this.#req.sessionID, this.#sentId ?? this.#req.sessionID]);
    [this.#hasLoggedOut, this.#loadError] = [true, undefined];
    await this.run((logins) => logins.end([...ids]));
    this.#sentId = undefined;
  }

  #setCookies(res: Response): void {
    if (!this.#cookie) return;
    const { name } = this.#site.options;
    const attributes = this.#req.session?.cookie ?? this.#cookie;
    const all = [res.getHeader("Set-Cookie") ?? []].flat().map(String);
    const isOwn = (cookie: string) => cookie.startsWith(`${name}=`);
    if (this.#loadError) return void res.setHeader("Set-Cookie", all.filter((cookie) => !isOwn(cookie)));
    const added = [];
    // Even if the delete has failed, the logout holds in this browser.
    if (this.#hasLoggedOut && !all.some(isOwn)) added.push(serialize(name, "", attributes));
    const { token } = this.#logins;
    if (token !== this.#sentToken) added.push(serialize(this.#tokenName, token && sign(token, this.#secrets[0]!), attributes));
    if (added.length) res.setHeader("Set-Cookie", [...all, ...added]);
  }
}

/** The parts of express-session's class that its published types omit. */
interface FullCookie extends Cookie {
  data: object;
  serialize(name: string, value: string): string;
}

/** A `Set-Cookie` value with the attributes of the site's cookie. An empty value removes the cookie. */
function serialize(name: string, value: string, attributes: Cookie): string {
  const cookie = Object.assign(new session.Cookie(), (attributes as FullCookie).data) as FullCookie;
  if (!value) cookie.expires = new Date(0);
  else if (typeof attributes.originalMaxAge === "number") cookie.maxAge = attributes.originalMaxAge;
  return cookie.serialize(name, value);
}
