/** Hooks into an HTTP response. */

import type { NextFunction, Response } from "express";

// These describe a response that an error page replaces.
const OF_THE_CONTENT = ["Content-Length", "Content-Type", "Content-Disposition", "ETag", "Last-Modified", "Location", "Cache-Control"];

/** Calls `listener` just before the headers are fixed, after the hooks of later middleware. */
export function afterHeaders(res: Response, listener: () => void): void {
  const writeHead = res.writeHead.bind(res) as (...args: unknown[]) => Response;
  res.writeHead = (...args: unknown[]) => {
    listener();
    return writeHead(...args);
  };
}

interface Ending {
  /** Returns a promise if the response must wait. */
  prepare(): Promise<void> | undefined;
  /** Calls `end`. After a failure of `prepare`, that ends the error page. */
  end(end: () => void, hasFailed: boolean): void;
}

/** Delays `res.end` until `prepare` is done. If that fails, the site's error handlers write the response instead. */
export function beforeEnd(res: Response, next: NextFunction, hooks: Ending): void {
  const end = res.end.bind(res) as (...args: unknown[]) => Response;
  let state: "open" | "waiting" | "prepared" | "failed" = "open";
  const finish = (args: unknown[]) => hooks.end(() => end(...args), state === "failed");
  const fail = (error: unknown) => {
    state = "failed";
    if (!res.headersSent) {
      // A response of `node:http` has no method `status`.
      res.statusCode = 500;
      OF_THE_CONTENT.forEach((name) => res.removeHeader(name));
    }
    next(error);
  };
  const wait = async (prepared: Promise<void>, args: unknown[]) => {
    state = "waiting";
    await prepared.finally(hold(res));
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
}

/**
 * Makes a response behave as a sent one while its save runs. Returns a function that ends this.
 *
 * Its headers cannot really be sent, because their cookie needs the token of that save. But sites rely on `headersSent`
 * right after `res.send`: a guard stops its handler by it, and Express omits its page for 404.
 */
function hold(res: Response): () => void {
  const ignore = () => res;
  const held = { setHeader: ignore, appendHeader: ignore, removeHeader: ignore, writeHead: ignore, flushHeaders: ignore, write: () => false };
  // eslint-disable-next-line @typescript-eslint/unbound-method -- They return to the same object.
  const { statusCode, setHeader, appendHeader, removeHeader, writeHead, flushHeaders, write } = res;
  Object.assign(res, held);
  // This hides Node's getter, which is on the prototype.
  Object.defineProperty(res, "headersSent", { value: true, configurable: true });
  return () => {
    Object.assign(res, { statusCode, setHeader, appendHeader, removeHeader, writeHead, flushHeaders, write });
    Reflect.deleteProperty(res, "headersSent");
  };
}
