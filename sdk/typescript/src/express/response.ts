/** Hooks into an HTTP response. */

import type { NextFunction, Response } from "express";

// These describe a response that an error page replaces.
const OF_THE_CONTENT = ["Content-Length", "Content-Type", "Content-Encoding", "Content-Disposition", "ETag", "Last-Modified", "Location", "Cache-Control"];
// It exceeds the buffers of a socket and of `compression`, which moves the listeners for "drain" to its own stream.
const QUEUED_BYTES_MAX = 1 << 20;

type Method = (...args: unknown[]) => unknown;
type Call = { name: string; run(): unknown };

/** Calls `listener` just before the headers are fixed, after the hooks of later middleware. */
export function afterHeaders(res: Response, listener: () => void): void {
  const writeHead = res.writeHead.bind(res) as (...args: unknown[]) => Response;
  res.writeHead = (...args: unknown[]) => {
    listener();
    return writeHead(...args);
  };
}

interface Hooks {
  /** For a response that sends its headers before its end. Returns a promise if they must wait. */
  prepareHeaders(this: void): Promise<void> | undefined;
  /** Returns a promise if the end must wait. */
  prepare(): Promise<void> | undefined;
  /** Calls `end`. After a failure of `prepare`, that ends the error page. */
  end(end: () => void, hasFailed: boolean): void;
}

/**
 * Delays `res.end` until `prepare` is done. If that fails, the site's error handlers write the response instead.
 *
 * Earlier headers wait for `prepareHeaders`. If that fails, the error page is empty, because the handler may still write.
 */
export function beforeSending(res: Response, next: NextFunction, hooks: Hooks): void {
  const end = res.end.bind(res) as (...args: unknown[]) => Response;
  let state: "open" | "waiting" | "prepared" | "failed" = "open";
  const finish = (args: unknown[]) => hooks.end(() => end(...args), state === "failed");
  const fail = (error: unknown) => {
    state = "failed";
    if (!res.headersSent) resetToError(res);
    next(error);
  };
  const wait = async (prepared: Promise<void>, args: unknown[]) => {
    state = "waiting";
    const ignore = () => res;
    const headers = { setHeader: ignore, appendHeader: ignore, removeHeader: ignore };
    await prepared.finally(hold(res, { ...headers, writeHead: ignore, flushHeaders: ignore, write: () => false }));
    state = "prepared";
    finish(args);
  };
  res.end = (...args: unknown[]) => {
    if (state === "waiting") return res;
    const isFirst = state === "open";
    // If `prepare` throws, the next call ends an error page.
    if (isFirst) state = "failed";
    const prepared = isFirst ? hooks.prepare() : undefined;
    if (isFirst) state = "prepared";
    if (prepared) wait(prepared, args).catch(fail);
    else finish(args);
    return res;
  };
  // The upgrade to a WebSocket has only a substitute for a response, whose headers cannot wait.
  if (typeof res.flushHeaders !== "function") return;
  beforeHeaders(res, hooks.prepareHeaders, (error) => {
    state = "failed";
    if (!res.headersSent) {
      resetToError(res);
      // The handler's later writes are errors, and Express closes the connection after an error in a sent response.
      res.on("error", () => {}).setHeader("Connection", "close");
      finish([]);
    }
    next(error);
  });
}

/** Queues the call that would send the headers, and all later ones, until `prepare` is done. */
function beforeHeaders(res: Response, prepare: Hooks["prepareHeaders"], fail: (error: unknown) => void): void {
  let hasBegun = res.headersSent;
  let queue: Call[] | undefined;
  let queuedBytes = 0;
  const wait = async (prepared: Promise<void>) => {
    const calls: Call[] = (queue = []);
    const release = hold(res, { setHeader: rejectHeader, appendHeader: rejectHeader, removeHeader: rejectHeader });
    try {
      // `prepared.finally` would let a later write overtake the queue.
      try {
        await prepared;
      } finally {
        release();
        queue = undefined;
      }
      while (calls.length) calls.shift()!.run();
    } catch (error) {
      fail(error);
      // Their callbacks get an error.
      return calls.filter(({ name }) => name === "write").forEach((call) => call.run());
    }
    // `compression` has ignored the handler's own `flush`, which came before the data.
    (res as { flush?: () => void }).flush?.();
    if (queuedBytes >= QUEUED_BYTES_MAX && !res.writableNeedDrain) res.emit("drain");
  };
  for (const name of ["writeHead", "flushHeaders", "write", "end"] as const) {
    const send = (res[name] as Method).bind(res);
    (res[name] as Method) = (...args) => {
      const isFirst = !hasBegun;
      hasBegun = true;
      const prepared = isFirst && name !== "end" ? prepare() : undefined;
      if (prepared) wait(prepared).catch(fail);
      if (!queue) return send(...args);
      // The handler cannot see an end that is queued. A write after it would be an "error" event, which ends the process.
      if (queue.at(-1)?.name === "end") return name === "write" ? false : res;
      // Middleware that asks Node itself whether the headers are sent calls `writeHead` before each write.
      if (isFirst || name !== "writeHead") queue.push({ name, run: () => send(...args) });
      if (name !== "write") return res;
      queuedBytes += (args[0] as Uint8Array | string | undefined)?.length ?? 0;
      return queuedBytes < QUEUED_BYTES_MAX;
    };
  }
}

function resetToError(res: Response): void {
  // A response of `node:http` has no method `status`.
  res.statusCode = 500;
  OF_THE_CONTENT.forEach((name) => res.removeHeader(name));
}

/** Throws as Node does. Otherwise the page of an error handler would become part of the stream. */
function rejectHeader(): never {
  throw Object.assign(new Error("Cannot change headers after they are sent to the client"), { code: "ERR_HTTP_HEADERS_SENT" });
}

/**
 * Makes a response behave as a sent one while its save runs. Returns a function that ends this.
 *
 * Its headers cannot really be sent, because their cookie needs the token of that save. But sites rely on `headersSent`
 * right after `res.send`: a guard stops its handler by it, and Express omits its page for 404.
 */
function hold(res: Response, methods: Partial<Record<keyof Response, Method>>): () => void {
  const before = Object.fromEntries(["statusCode", ...Object.keys(methods)].map((name) => [name, Reflect.get(res, name) as unknown]));
  Object.assign(res, methods);
  // This hides Node's getter, which is on the prototype.
  Object.defineProperty(res, "headersSent", { value: true, configurable: true });
  return () => {
    Object.assign(res, before);
    Reflect.deleteProperty(res, "headersSent");
  };
}
