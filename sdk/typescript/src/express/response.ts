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
    if (!res.headersSent) OF_THE_CONTENT.forEach((name) => res.status(500).removeHeader(name));
    next(error);
  };
  const wait = async (prepared: Promise<void>, args: unknown[]) => {
    state = "waiting";
    await prepared.finally(freeze(res));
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

/** For the site, the response is sent, so a later handler must not change it. Returns a function that ends this. */
function freeze(res: Response): () => void {
  const { statusCode } = res;
  const fixed = { headersSent: true, setHeader: () => res, removeHeader: () => {}, write: () => false };
  const before = Object.keys(fixed).map((name) => [name, Object.getOwnPropertyDescriptor(res, name)] as const);
  for (const [name, value] of Object.entries(fixed)) Object.defineProperty(res, name, { value, configurable: true, writable: true });
  return () => {
    res.statusCode = statusCode;
    for (const [name, own] of before) {
      if (own) Object.defineProperty(res, name, own);
      else Reflect.deleteProperty(res, name);
    }
  };
}
