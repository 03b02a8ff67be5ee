/** Clocks, and waits that end at a timeout or an abort. Times are in milliseconds. */

import { performance } from "node:perf_hooks";
import { clearInterval, clearTimeout, setImmediate, setInterval, setTimeout } from "node:timers";

import { cancelled } from "./errors.js";

const TIMER_MS_MAX = 2 ** 31 - 1;

/** The clocks and timers from before a test can fake them. The nodes run in real time, so the client must too. */
export const real = {
  monotonic: performance.now.bind(performance),
  wall: Date.now,
  setTimeout,
  clearTimeout,
  setInterval,
  clearInterval,
  setImmediate,
};

/** The monotonic clock. It may stop while the machine sleeps. */
export function now(): number {
  return real.monotonic();
}

/** A point in time on both clocks, because only the wall clock counts the time that the machine sleeps. */
export class Moment {
  readonly monotonic = now();
  readonly #wall = real.wall();

  /** An upper bound on the time since then. */
  get age(): number {
    return Math.max(now() - this.monotonic, real.wall() - this.#wall);
  }
}

// Calls that share a signal share one listener, because Node warns of more than ten.
const listeners = new WeakMap<AbortSignal, Set<() => void>>();

/** Calls `listener` when the signal aborts, unless the returned function was called before. */
export function onAbort(signal: AbortSignal, listener: () => void): () => void {
  const all = listeners.get(signal) ?? new Set();
  if (!listeners.has(signal)) {
    listeners.set(signal, all);
    signal.addEventListener("abort", () => all.forEach((each) => each()), { once: true });
  }
  all.add(listener);
  return () => all.delete(listener);
}

/** The result of the promise, or undefined after `ms`. Rejects with CANCELLED when the signal aborts. */
export function within<T>(promise: Promise<T>, ms: number, signal?: AbortSignal): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    const ending = <V>(settle: (value: V) => void, value: V) => {
      real.clearTimeout(timer);
      forget?.();
      settle(value);
    };
    // Timers run before I/O. After a blocked event loop, replies that have arrived must win.
    const expire = () => real.setImmediate(() => ending(resolve, undefined));
    const delayMs = Math.min(Math.max(Math.ceil(ms), 0), TIMER_MS_MAX);
    const timer = ms === Infinity ? undefined : real.setTimeout(expire, delayMs);
    const forget = signal && onAbort(signal, () => ending(reject, cancelled(signal)));
    if (signal?.aborted) ending(reject, cancelled(signal));
    promise.then(
      (value) => ending(resolve, value),
      (error) => ending(reject, error),
    );
  });
}

export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  await within(new Promise(() => {}), ms, signal);
}
