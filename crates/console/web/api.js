// Polls the node. A view calls `feed` for each route that it shows, and a route that no view shows is dropped.

/** @import { Routes } from "./types.js" */

/**
 * @typedef {object} Failure
 * @property {number} status The HTTP status, or 0 if the node did not respond.
 * @property {string} message
 */

/**
 * @template T
 * @typedef {object} Feed
 * @property {T} [data] The last reply. It stays while later requests fail, unless they are refused.
 * @property {number} at The time of that reply, on the clock of `now`.
 * @property {Failure} [error] The failure of the last request.
 */

/** @typedef {Feed<unknown> & {every: number, sent: number, isBusy: boolean, isShown: boolean}} Entry */

export const POLL_MS = 2000;
const TIMEOUT_MS = 10_000;
/** A node counts as silent after this time, even before the request times out. */
const SILENT_MS = 2 * POLL_MS;
/** A right is rarely granted, and each refusal is a line in the node's access log. */
const REFUSED_POLL_MS = 60_000;

/** @type {Map<string, Entry>} */
const entries = new Map();
/** The value of the `authorization` header. It is stored nowhere else. */
let authorization = "";

/** Milliseconds on a clock that continues while the computer sleeps. */
export const now = Date.now;

/**
 * Replaces the credentials, and forgets all data that was read with the old ones.
 * @param {string} header
 */
export function setAuthorization(header) {
  authorization = header;
  entries.clear();
}

/**
 * The latest state of a route. If a page asks for it several times, the shortest interval applies.
 * @template {keyof Routes} Name
 * @param {Name} name
 * @param {Record<string, string>} [parameters]
 * @param {number | ((data: Routes[Name]) => number)} [every] The milliseconds between requests.
 * @returns {Feed<Routes[Name]>}
 */
export function feed(name, parameters = {}, every = POLL_MS) {
  const url = `api/${name}?${new URLSearchParams(parameters).toString()}`;
  const entry = entries.get(url) ?? { at: 0, every: POLL_MS, sent: 0, isBusy: false, isShown: false };
  entries.set(url, entry);
  const typed = /** @type {Feed<Routes[Name]>} */ (entry);
  const retry = entry.error && (entry.error.status === 403 ? REFUSED_POLL_MS : POLL_MS);
  const wanted = retry ?? (typeof every === "number" ? every : typed.data ? every(typed.data) : POLL_MS);
  entry.every = entry.isShown ? Math.min(entry.every, wanted) : wanted;
  entry.isShown = true;
  return typed;
}

/**
 * Runs a function that draws the page, and drops the feeds that it did not use.
 * @template T
 * @param {() => T} draw
 */
export function withFeeds(draw) {
  for (const entry of entries.values()) entry.isShown = false;
  const drawn = draw();
  for (const [url, entry] of entries) if (!entry.isShown) entries.delete(url);
  return drawn;
}

/** Whether the node has stopped responding, and the time of its last reply. */
export function contact() {
  const status = feed("status");
  // Every user may list the keyspaces.
  const { error, at, isBusy, sent } = /** @type {Entry} */ (status.error?.status === 403 ? feed("keyspaces") : status);
  return { isLost: error ? error.status === 0 : isBusy && now() - sent > SILENT_MS, at };
}

/** Makes every request due. */
export function refresh() {
  for (const entry of entries.values()) entry.sent = 0;
}

/**
 * Sends the requests that are due. They start at multiples of their interval, so that related reads run together.
 * @param {(error: Failure | undefined) => void} onReply
 */
export function poll(onReply) {
  const time = now();
  for (const [url, entry] of entries) {
    const isNewPeriod = Math.floor(time / entry.every) !== Math.floor(entry.sent / entry.every);
    if (entry.isBusy || !isNewPeriod || Math.abs(time - entry.sent) < entry.every / 2) continue;
    entry.isBusy = true;
    entry.sent = time;
    void request(url, authorization).then(({ data, error }) => {
      if (entries.get(url) !== entry) return;
      entry.isBusy = false;
      entry.error = error;
      if (!error || [400, 403, 404].includes(error.status)) Object.assign(entry, { data, at: now() });
      onReply(error);
    });
  }
}

/**
 * @param {string} url
 * @param {string} header The value of `authorization`, or empty.
 * @returns {Promise<{data?: unknown, error?: Failure}>}
 */
export async function request(url, header) {
  try {
    /** @type {Record<string, string>} */
    const headers = header ? { authorization: header } : {};
    const response = await fetch(url, { headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
    const isJson = response.headers.get("content-type") === "application/json";
    if (response.ok && isJson) return { data: await response.json() };
    if (response.status === 414) return { error: { status: 400, message: "the key or prefix is too long" } };
    /** @type {string} */
    const message = isJson ? (await response.json()).error.message : (await response.text()).slice(0, 300);
    return { error: { status: response.status, message: message || `HTTP status ${response.status}` } };
  } catch {
    return { error: { status: 0, message: `the node at ${location.host} does not respond` } };
  }
}
